package admissiontest

import (
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
)

// neededHeuristics has draws that are clearly worse without one heuristic. Each bound lies between the draw's figures with and without
// that heuristic, and a bound of 0 is not checked. `make heuristics` runs each row without its heuristic.
var neededHeuristics = []struct {
	name                        string
	seed                        uint64
	leastWork                   float64
	mostFirstP90, mostTokenTime float64 // in seconds
}{
	{name: "memory", seed: firstHybrid + 1155, leastWork: 0.68},
	{name: "review", seed: 2279, leastWork: 0.92},
	{name: "backlog", seed: firstVisit + 1864, leastWork: 0.66, mostFirstP90: 1.6},
	{name: "debt", seed: 1404, mostTokenTime: 0.041},
}

// Plays of one draw differ, because Go's scheduler is random. The test judges their mean.
const playsOfADraw = 4

func TestStudyDrawsThatNeedAHeuristic(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for _, c := range neededHeuristics {
		t.Run(c.name, func(t *testing.T) {
			var r struct{ Work, FirstP90, SecondsPerToken float64 }
			for range playsOfADraw {
				one, err := thisVersion.play(t.Context(), newDraw(c.seed), withAuto)
				if err != nil {
					t.Fatal(err)
				}
				r.Work += one.Work / playsOfADraw
				r.FirstP90 += one.FirstP90 / playsOfADraw
				r.SecondsPerToken += one.SecondsPerToken / playsOfADraw
			}
			switch {
			case r.Work < c.leastWork:
				t.Errorf("the batches get %.2f of the fleet's throughput, want %.2f at least", r.Work, c.leastWork)
			case c.mostFirstP90 > 0 && r.FirstP90 > c.mostFirstP90:
				t.Errorf("the chats' first token takes %.1f s at p90, want %.1f at most", r.FirstP90, c.mostFirstP90)
			case c.mostTokenTime > 0 && r.SecondsPerToken > c.mostTokenTime:
				t.Errorf("a chat's token takes %.0f ms, want %.0f at most", 1000*r.SecondsPerToken, 1000*c.mostTokenTime)
			default:
				t.Logf("throughput %.2f, first token %.1f s, token %.0f ms", r.Work, r.FirstP90, 1000*r.SecondsPerToken)
			}
		})
	}
}
