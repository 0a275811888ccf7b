package session

import (
	"testing"
	"time"
)

// countMisses plays rounds in which 70 sessions take one turn each. A turn takes 9 s, and a pause 1 s. It returns the misses that have
// counted after each round.
func countMisses(rounds int, misses func(round, session int) bool) (counted []int) {
	const sessions, period, turn = 70, 10 * time.Second, 9 * time.Second
	var f FlushFilter
	sum := 0
	for round := range rounds {
		for i := range sessions {
			began := time.Duration(round+1)*period + time.Duration(i)*period/sessions
			sum += f.Add(Lookup{PreviousBegan: began - period, PreviousEnded: began - period + turn, Began: began, Missed: misses(round, i)})
		}
		counted = append(counted, sum)
	}
	return counted
}

func TestFlushFilterCountsOnlyTheMissesOfASmallCache(t *testing.T) {
	for name, c := range map[string]struct {
		misses      func(round, session int) bool
		least, most int // after nine rounds
	}{
		"one flush":                  {func(r, _ int) bool { return r == 2 }, 0, 0},
		"a flush each third round":   {func(r, _ int) bool { return r%3 == 1 }, 0, 0},
		"a flush among other misses": {func(r, i int) bool { return r == 2 || i == 5 }, 7, 9},
		"thrashing from the start":   {func(int, int) bool { return true }, 630, 630},
		"sudden thrashing":           {func(r, _ int) bool { return r >= 2 }, 490, 490},
		"each tenth misses":          {func(_, i int) bool { return i%10 == 0 }, 63, 63},
		"five neighbours miss":       {func(_, i int) bool { return i >= 20 && i < 25 }, 45, 45},
	} {
		if got := countMisses(9, c.misses); got[8] < c.least || got[8] > c.most {
			t.Errorf("%s: %v misses have counted, want %d to %d in the end", name, got, c.least, c.most)
		}
	}
}

func TestSuddenThrashingCountsInItsSecondRound(t *testing.T) {
	if got := countMisses(4, func(r, _ int) bool { return r >= 2 }); got[3] != 140 {
		t.Errorf("got %v", got)
	}
}
