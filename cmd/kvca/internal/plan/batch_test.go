package plan

import (
	"slices"
	"testing"
	"time"

	"kvca/bench/simtest/longtest"
	"kvca/cmd/kvca/internal/recording"
)

// slotted records one engine with so many slots. Two requests come a second, share nothing, and take 10 s.
func slotted(slots int) *recording.Recording {
	r := &recording.Recording{Fleet: recording.Fleet{Engines: 1}, HasCachedTokens: true}
	freeAt := make([]float64, slots)
	for i := range uint64(120) {
		arrival, units := float64(500*i), 4+i%9
		slices.Sort(freeAt)
		first := max(arrival, freeAt[0]) + 20 + 10*float64(units)
		freeAt[0] = first + 10_000
		r.Lines = append(r.Lines, &recording.Line{
			ID: i + 1, Timestamp: int64(arrival), Input: int(128 * units), Output: 500, TTFT: first - arrival, Duration: freeAt[0] - arrival,
			PromptOnly: true, Units: []recording.Run{{1 + 100*i, units}},
		})
	}
	return r
}

func TestFitHoldsWhatRanAtOnce(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, c := range []struct{ slots, given, wantRequests, leastTokens int }{{100, 0, 256, 25_000}, {12, 0, 12, 15_000}, {100, 64, 64, 25_000}} {
		f := mustFit(t, slotted(c.slots), Engines{MaxRequests: c.given, Goal: 2 * time.Second})
		if p := f.Config.Profile; p.MaxSeqs != c.wantRequests || p.KVTokens < c.leastTokens || f.Match == "poor" {
			t.Errorf("%+v: %s match of %s: %q", c, f.Match, f, f.Notes)
		}
	}
}

func TestDifferenceThatIsTinyAgainstTheGoalIsNoMiss(t *testing.T) {
	f := Fit{Recorded: Figures{TTFTMean: 0.03, TTFTP90: 0.05}, Simulated: Figures{TTFTMean: 0.05, TTFTP90: 0.08}}
	for goal, want := range map[time.Duration]int{2 * time.Second: 0, 100 * time.Millisecond: 2} {
		f.goal = goal
		if misses := f.misses(); len(misses) != want {
			t.Errorf("goal %v: %q", goal, misses)
		}
	}
}
