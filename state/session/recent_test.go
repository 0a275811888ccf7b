package session

import "testing"

func TestCountSinceCountsOtherSessionsOfOneBackend(t *testing.T) {
	var table Table
	for _, turn := range []Turn{
		{Key: 1, At: 1},
		{Key: 2, At: 5},
		{Key: 3, At: 6},
		{Key: 3, At: 7},
		{Key: 4, At: 7},
		{Key: 4, At: 8, Slot: 1},
		{Key: 5, At: 9, Generation: 1},
	} {
		table.Record(turn)
	}
	if n := table.CountSince(Turn{Key: 2, At: 5}); n != 1 {
		t.Errorf("%d sessions, want only the third", n)
	}
	for key := range Key(1000) {
		table.Record(Turn{Key: key + 1, At: 10})
	}
	if n := table.CountSince(Turn{}); n != maxRecent {
		t.Errorf("%d sessions, want the bound of %d", n, maxRecent)
	}
}
