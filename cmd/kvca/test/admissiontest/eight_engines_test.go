package admissiontest

import (
	"testing"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// The seeds from firstFixedFleet on are fixed setups: chats and a classification batch on eight
// engines. The last digit of the seed selects the kind of chats. If the digit before it is odd,
// there are three nodes, and otherwise one.
const (
	firstFixedFleet = 9_000_000_000

	shortConversations = 0
	longConversations  = 1
	tenfoldJump        = 2
)

func eightEngines(seed uint64) draw {
	profile := engine.Profile70B
	profile.KVTokens = 256 << 10
	w := draw{
		seed: seed, scenario: withChats, nodes: 1 + 2*int(seed/10%2), warm: 60, end: 180, chatsFrom: 60,
		fleet:   fleet{kind: dense, engines: 8, ServerConfig: engine.ServerConfig{Model: model, Profile: profile, Ranks: 1, MaxModelLen: 32_768}},
		batches: []batch{{shape: shape{prompt: 7000, answer: 3, choices: 1}, tenant: "batch", model: model, kind: classify, limit: exactLimit, weight: 1, clients: 128, rampSeconds: 5}},
		chats:   chats{model: model, prompt: 1500, answer: 120, rate: 4, pause: 10, from: -leadSeconds},
	}
	switch seed % 10 {
	case longConversations:
		w.chats.prompt = 9000
		w.chats.rate = 1
		w.chats.pause = 30
		w.chatsFrom = 100 // the gateway must first see follow-ups, to learn that conversations continue
		w.end = 280
	case tenfoldJump:
		w.chats.rate = 2
		w.chats.jumpAt = 70
		w.chatsFrom = 100
		w.end = 110
	}
	return w
}

// leastKept has the minimum fractions of the batch's throughput and of the chats' cache hits that
// must remain. The long conversations need more cache than the two engines that the chats may keep.
// Without those engines, they get under a tenth of their hits.
//
// Go's scheduler makes repeats of a seed differ, so each bound lies well outside their range. After
// the tenfold jump, the chats need much of the fleet, and each engine that they take costs the
// batch up to an eighth. That bound only checks that the batch does not starve.
var leastKept = [...]struct{ batch, hits float64 }{shortConversations: {0.8, 0.75}, longConversations: {0.75, 0.4}, tenfoldJump: {0.3, 0.6}}

func TestStudyChatsGatherOnFewOfEightEngines(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for i := range max(*seedCount, 1) {
		for chats := range uint64(tenfoldJump + 1) {
			r, err := playDraw(t.Context(), eightEngines(firstFixedFleet+10*(i+1)+chats))
			if err != nil {
				t.Fatal(err)
			}
			hits, slowdown := float64(r.auto.CachedTokens)/float64(r.alone.CachedTokens), r.auto.SecondsPerToken/r.alone.SecondsPerToken
			t.Logf("%d: the batch keeps %.2f, and the chats %.2f of their hits; their tokens take %.2f times as long", r.seed, r.pacedThroughput(), hits, slowdown)
			if want := leastKept[chats]; slowdown > 2.2 || r.isLate() || !(r.pacedThroughput() >= want.batch && hits >= want.hits) {
				t.Errorf("want 2.2 times at most, and %+v: %v", want, r)
			}
		}
	}
}
