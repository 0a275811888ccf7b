package admissiontest

import (
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
)

// knownLosses are draws whose throughput misses its goal, or comes close to that. Each has a floor of its own, well below the range of its repeats.
var knownLosses = []struct {
	seed  uint64
	what  string
	of    func(result) float64
	floor float64
}{
	{15034, "a paced batch on a single engine", result.pacedThroughput, 0.08},
	{15099, "a lone batch on llama.cpp, where one more request might overflow the context", result.throughput, 0.6},
	{21019, "a batch beside chats on one llama.cpp with four slots", result.throughput, 0.45},
	{20077, "a batch beside deferred chats on fast engines without metrics", result.throughput, 0.5},
	{20012, "a lone batch on one engine with four ranks", result.throughput, 0.8},
}

func TestStudyKnownLossesKeepTheirFloors(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for _, loss := range knownLosses {
		r, err := playDraw(t.Context(), newDraw(loss.seed), withGenerousGoal)
		if err != nil {
			t.Fatal(err)
		}
		t.Logf("%d: %s keeps %.2f", loss.seed, loss.what, loss.of(r))
		if !(loss.of(r) >= loss.floor) {
			t.Errorf("want %.2f at least: %v", loss.floor, r)
		}
	}
}
