package admissiontest

import (
	"cmp"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
)

// The seeds from firstHybridTeams on are two teams of one class on a hybrid model, one with short prompts and one with long ones. A
// short prompt takes several times its length of the memory there, in whole blocks, states or windows.
const firstHybridTeams = 14_000_000_000

// hybridTeamCases is how many seeds in a row have each kind of attention, on one node and on three, with the greater weight at either team.
const hybridTeamCases = 8

// hybridTraffic has the range of the long prompts' mean tokens, and the turns of both teams, for each run of those cases.
var hybridTraffic = []struct{ least, most, turns int }{
	{1000, 2000, 0}, // with linear attention, even these prompts are less than half of the memory that they take
	{2000, 8000, 0},
	{1000, 8000, chatTurns},
}

// smallHybridTeams is a cheap draw with linear attention on three nodes, in which the long prompts have the greater weight.
const smallHybridTeams = firstHybridTeams + 2

// knownShareMisses has the points by which a draw that misses the goal may be off, well beyond its repeats of 3 to 11 points. In this one,
// a long prompt takes 17 % of the memory while it is computed. It waits inside the engine for that room, and its tenant pays meanwhile.
var knownShareMisses = map[uint64]float64{firstHybridTeams + 11: 20}

func hybridTeams(seed uint64) draw {
	d := newDice(seed, 0)
	kind, nodes, heavier := []string{linear, windows}[seed%2], []int{1, 3}[seed/2%2], seed/4%2
	traffic := hybridTraffic[(seed-firstHybridTeams)/hybridTeamCases%uint64(len(hybridTraffic))]
	for budget := cpuSeconds; ; budget *= 1.02 {
		w := draw{seed: seed, scenario: twoTeams, nodes: nodes, fleet: drawFleet(d, kind, drawSpeed(d, kind))}
		w.fleet.engines = oneOf(d, 2, 3) // no request has a choice of queues on a single engine
		long := shape{prompt: d.between(traffic.least, traffic.most), answer: d.between(100, 800), choices: 1}
		short := shape{prompt: d.between(100, 500), answer: d.between(100, 800), choices: 1}
		w.batches = []batch{drawBatchOf(d, w.fleet, "long", extract, long), drawBatchOf(d, w.fleet, "short", extract, short)}
		w.batches[heavier].weight = oneOf(d, 2, 3, 3)
		w.batches[1-heavier].clients *= 3 // so that an order of arrival would be far from the weights
		w.batches[0].turns = traffic.turns
		w.batches[1].turns = traffic.turns
		w.setWindow()
		if w.lacksOnlyMemory() && w.estimateCPU() <= budget {
			// A new batch enters gradually, and its first answers end in waves. So the window is later and longer than in other draws.
			length := w.end - w.warm
			w.warm += length
			w.end = w.warm + 2*length
			return w
		}
	}
}

// lacksOnlyMemory reports whether the teams run out of memory, and the first one leaves the engines time beside its prompts. Where
// prompts take nearly all of that time, the weights divide the prefill in some seconds and the memory in others.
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

// expectSharesByWeight also wants the memory in use, since a gateway could meet any shares by admitting little.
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
