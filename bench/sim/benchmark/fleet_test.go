package benchmark

import (
	"fmt"
	"math"
	"sort"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/recording"
	"kvca/bench/sim/trace"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state/ring"
)

// hybridFleet returns the configuration of one simulated engine, and the fleet that the check would
// find for it.
func hybridFleet(kind engine.Attention) (sim.Config, fleet) {
	cfg := sim.Config{Policy: "cost", Profile: engine.Profile8B, Layout: sim.Layout(kind)}
	l := cfg.EngineLayout()
	facts := Facts{CacheTokens: l.ReportedTokens(), Layout: recording.Layout{Attention: kind.String(), BlockTokens: l.Profile.BlockTokens, PoolTokens: l.Profile.KVTokens}}
	if kind == engine.LinearAttention {
		facts.CheckpointTokens = l.CheckpointTokens()
	}
	return cfg, fleetOf([]EngineCheck{{Facts: facts, PrefillSpeed: 40_000, DecodeSpeed: 150, bytesPerToken: 4}})
}

// keepsSessions reports whether an engine serves most follow-ups of the given number of sessions
// from its cache. Each turn adds 256 tokens.
func keepsSessions(t *testing.T, cfg sim.Config, sessions, contextTokens int) bool {
	const turns, period = 5, 5 * time.Minute
	work := new(trace.Trace)
	for i := range sessions {
		first := contextTokens/trace.UnitTokens - turns + i%4 - 1
		names := make([]uint64, first+2*turns)
		for unit := range names {
			names[unit] = ring.Mix(uint64(i<<16 + unit + 1))
		}
		s := trace.Session{Start: period / time.Duration(sessions) * time.Duration(i)}
		for turn := range turns {
			units := first + 2*turn
			s.Requests = append(s.Requests, trace.Request{
				After: turn - 1, Think: period, FollowUp: turn > 0, PromptTokens: units*trace.UnitTokens + 1, OutputTokens: trace.UnitTokens,
				Names: names[:units], Answer: names[units : units+1],
			})
		}
		work.Sessions = append(work.Sessions, s)
	}
	result, err := sim.Run(t.Context(), cfg, work)
	if err != nil {
		t.Fatal(err)
	}
	return result.FollowUpHitRate > 0.6
}

func TestHeldTokensAreWhatASimulatedHybridKeeps(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, kind := range []engine.Attention{engine.LinearAttention, engine.SlidingWindow} {
		for _, contextTokens := range []int{3000, 16_000} {
			cfg, f := hybridFleet(kind)
			kept := sort.Search(200, func(n int) bool { return !keepsSessions(t, cfg, n+1, contextTokens) })
			got := f.heldTokens(contextTokens) / contextTokens
			t.Logf("%s, %d tokens: %d sessions are expected to fit, and %d do", kind, contextTokens, got, kept)
			if math.Abs(float64(got)/float64(kept)-1) > 0.25 {
				t.Error("want them within a quarter")
			}
		}
	}
}

func TestLoadOfAHybridIsSizedByWhatItsCacheHolds(t *testing.T) {
	_, f := hybridFleet(engine.LinearAttention)
	for workload, want := range map[string]float64{"chats": cacheShare, tooManyAgents: cacheOverload} {
		w := mustPlan(t, planner{Load: Load{Workload: workload}, fleet: f}, time.Hour)
		if fill := float64(w.sessions*w.promptTokens) / float64(f.heldTokens(w.promptTokens)); math.Abs(fill/want-1) > 0.05 {
			t.Errorf("%s fill %.2f of the cache, want %.2f", w.description, fill, want)
		}
	}
	if got := heldTokens(400_000, recording.Layout{MaxCheckpoints: 90}, 3000); got != 180_000 {
		t.Errorf("90 checkpoints in a pool of their own hold %d tokens of chats", got)
	}
}

func TestPlanFlagsHaveTheAttentionAndTheLoggedSize(t *testing.T) {
	if _, f := hybridFleet(engine.SlidingWindow); !strings.HasSuffix(f.planFlags(), fmt.Sprintf("--cache-tokens %d --attention window", f.cacheTokens)) {
		t.Error(f.planFlags())
	}
	if flags := two70B.planFlags(); strings.Contains(flags, "--attention") {
		t.Errorf("engines that tell no layout have %s", flags)
	}
}
