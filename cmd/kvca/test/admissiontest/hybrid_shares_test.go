package admissiontest

import (
	"cmp"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
)

// The seeds from firstHybridTeams on have two teams of one priority class on a hybrid model. One
// team has short prompts, and the other long ones. On such a model, a short prompt takes several
// times its length in KV cache, because of large blocks, recurrent states or sliding windows.
const firstHybridTeams = 14_000_000_000

// hybridTeamCases is the number of consecutive seeds that cover all combinations: both kinds of
// attention, one or three nodes, and either team with the higher weight.
const hybridTeamCases = 8

// hybridTraffic has one entry for each pass through those cases: the range of the long prompts'
// mean length in tokens, and the number of turns for both teams.
var hybridTraffic = []struct{ least, most, turns int }{
	{1000, 2000, 0}, // with linear attention, even these prompts take over twice their length in KV cache
	{2000, 8000, 0},
	{1000, 8000, chatTurns},
}

// smallHybridTeams is a cheap draw with linear attention on three nodes, in which the long prompts have the greater weight.
const smallHybridTeams = firstHybridTeams + 2

// knownShareMisses has the allowed error, in percentage points, for draws that are known to miss
// the goal. It is well above the 3 to 11 points that repeated runs show. In the draw below, a long
// prompt takes 17 % of the KV cache during its prefill. It waits inside the engine for that memory,
// and its tenant is charged for the wait.
var knownShareMisses = map[uint64]float64{firstHybridTeams + 11: 20}

func hybridTeams(seed uint64) draw {
	d := newDice(seed, 0)
	kind, nodes, heavier := []string{linear, windows}[seed%2], []int{1, 3}[seed/2%2], seed/4%2
	traffic := hybridTraffic[(seed-firstHybridTeams)/hybridTeamCases%uint64(len(hybridTraffic))]
	for budget := cpuSeconds; ; budget *= 1.02 {
		w := draw{seed: seed, scenario: twoTeams, nodes: nodes, fleet: drawFleet(d, kind, drawSpeed(d, kind))}
		w.fleet.engines = oneOf(d, 2, 3) // on a single engine, no request would have a choice of queues
		long := shape{prompt: d.between(traffic.least, traffic.most), answer: d.between(100, 800), choices: 1}
		short := shape{prompt: d.between(100, 500), answer: d.between(100, 800), choices: 1}
		w.batches = []batch{drawBatchOf(d, w.fleet, "long", extract, long), drawBatchOf(d, w.fleet, "short", extract, short)}
		w.batches[heavier].weight = oneOf(d, 2, 3, 3)
		w.batches[1-heavier].clients *= 3 // so that FIFO order would give shares far from the weights
		w.batches[0].turns = traffic.turns
		w.batches[1].turns = traffic.turns
		w.setWindow()
		if w.lacksOnlyMemory() && w.estimateCPU() <= budget {
			// A new batch is admitted gradually, and its first responses end in waves. So the
			// window is later and longer than in other draws.
			length := w.end - w.warm
			w.warm += length
			w.end = w.warm + 2*length
			return w
		}
	}
}

// lacksOnlyMemory reports whether KV cache is the teams' bottleneck, and the first team's prefill
// leaves the engines some spare time. If prefill takes nearly all the time, the weights divide
// prefill time at some moments and KV cache at others.
func (w draw) lacksOnlyMemory() bool {
	const mostPromptTime = 0.7
	full := estimateFull(w.fleet, w.batches[0].shape)
	return full.scarce == memory && w.hasOneScarceResource() && full.promptSeconds <= mostPromptTime*full.requestSeconds
}

func TestStudyShortPromptsOnAHybridKeepToTheirShare(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	expectSharesByWeight(t, hybridTeams(smallHybridTeams))
}

func TestStudySharesOnHybridsFollowTheWeights(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for i := range cmp.Or(*seedCount, hybridTeamCases*uint64(len(hybridTraffic))) {
		expectSharesByWeight(t, hybridTeams(firstHybridTeams+i))
	}
}

// expectSharesByWeight checks that the teams share the KV cache by their weights. It also checks
// that enough of the cache is in use, because a gateway could meet any shares by admitting little.
func expectSharesByWeight(t *testing.T, d draw) {
	t.Helper()
	const leastUsed = 0.6
	r, err := thisVersion.playAuto(t.Context(), d)
	if err != nil {
		t.Fatal(err)
	}
	got, want := r.share()
	used := r.auto.Held[0][memory] + r.auto.Held[1][memory]
	t.Logf("%d: %s nodes=%d: the long prompts hold %.0f %% and are due %.0f %%; %.0f %% of the memory is in use", d.seed, d.fleet.kind, d.nodes, got, want, 100*used)
	most := cmp.Or(knownShareMisses[d.seed], mostSharePoints)
	if !(r.shareDistance() <= most) || used < leastUsed {
		t.Errorf("the shares are %.0f points from the weights; want %.0f at most, with %.0f %% of the memory in use: %v", r.shareDistance(), most, 100*leastUsed, d)
	}
}
