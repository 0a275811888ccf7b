package admissiontest

import (
	"math"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// The seeds from firstStatedGoal on are like the set-up "goal" of make versus RUN=pace. The odd ones have three nodes.
const firstStatedGoal = 11_000_000_000

func statedGoal(seed uint64) draw {
	profile := engine.Profile70B
	profile.DecodeStep = 30 * time.Millisecond
	profile.KVTokens = 128 << 10
	return draw{
		seed: seed, scenario: withChats, nodes: 1 + 2*int(seed%2), warm: 25, end: 75, chatsFrom: 25,
		fleet:   fleet{kind: dense, engines: 2, ServerConfig: engine.ServerConfig{Model: model, Profile: profile, Ranks: 1, MaxModelLen: 65_536}},
		batches: []batch{{shape: shape{prompt: 7000, answer: 3, choices: 1}, tenant: "batch", model: model, kind: classify, limit: noLimit, weight: 1, clients: 48, rampSeconds: 1}},
		chats: chats{
			model: model, prompt: 300, answer: 120, rate: 1, pause: 10, from: -10,
			goal: 80 * time.Millisecond, silence: silence{reason: largeEvents, percent: 100},
		},
	}
}

// Nearly every event of these chats spans a prefill of the batch, so no event shows the gateway the
// time of a decode step alone.
func TestStudyBatchGetsAllThatAStatedGoalLeaves(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	seeds := max(*seedCount, 6)
	mean := 0.0
	for i := range seeds {
		d := statedGoal(firstStatedGoal + i)
		r, err := thisVersion.play(t.Context(), d, withAuto)
		if err != nil {
			t.Fatal(err)
		}
		t.Logf("%d: a token takes %.0f ms, and the batch has %.2f of the fleet", d.seed, 1000*r.SecondsPerToken, r.Work)
		mean += r.SecondsPerToken / d.chats.goal.Seconds() / float64(seeds)
	}
	if math.Abs(mean-1) > 0.1 {
		t.Errorf("tokens take %.2f of their goal, want 0.9 to 1.1", mean)
	}
}
