package session

import (
	"slices"

	"kvca/state"
)

// maxRecent is how many sessions of one backend CountSince tells apart.
const maxRecent = 32

// addRecent lists a turn among the latest of its backend, in place of the oldest if need be.
func (t *Table) addRecent(turn *Turn) {
	if t.recent == nil {
		t.recent = make(map[state.Slot][]*Turn)
	}
	turns := t.recent[turn.Slot]
	if len(turns) == maxRecent {
		turns = slices.Delete(turns, 0, 1)
	}
	t.recent[turn.Slot] = append(turns, turn)
}

func (t *Table) removeRecent(turn *Turn) {
	turns := t.recent[turn.Slot]
	if i := slices.Index(turns, turn); i >= 0 {
		t.recent[turn.Slot] = slices.Delete(turns, i, i+1)
	}
}

// CountSince returns how many other sessions had their last turn at since.At or later, on the same
// backend and in the same generation. It counts up to 32.
func (t *Table) CountSince(since Turn) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := 0
	for _, turn := range t.recent[since.Slot] {
		if turn.Key != since.Key && turn.Generation == since.Generation && turn.At >= since.At {
			n++
		}
	}
	return n
}
