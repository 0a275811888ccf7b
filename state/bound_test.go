package state

import "testing"

func TestNearBoundFiresOncePerCrossing(t *testing.T) {
	before, said := 0, 0
	for _, now := range []int{799, 800, 801, 900, 1200, 801, 800, 850, 900} {
		if NearBound(before, now, 1000) {
			said++
		}
		before = now
	}
	if said != 2 {
		t.Errorf("said %d times, want 2: at 801 and at 850", said)
	}
}
