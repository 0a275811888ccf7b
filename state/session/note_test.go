package session

import "testing"

func TestNoteIsFoundButUsesNoSlot(t *testing.T) {
	var table Table
	table.Record(Turn{Key: NoteKey(7), At: 1})
	table.Record(Turn{Key: 7, At: 1})
	if _, found := table.Last(NoteKey(7), 2); !found {
		t.Error("the note is lost")
	}
	if got := table.CountSince(Turn{Key: 1}); got != 1 {
		t.Errorf("%d sessions have used the backend, want 1", got)
	}
}
