package router

import (
	"testing"

	"kvca/state/ledger"
)

// The queue's scheduler stops counting an admitted request once its node has reported it. An owner's answer from
// before that request can still be on its way.
func TestOwnersLateAnswerFreesNoSlot(t *testing.T) {
	g := newRig(t, 1, nil)
	slot := g.members[0].Slot
	g.ledger.SetRole(slot, ledger.Follower)
	g.ledger.SetPeerLoad(1, slot, ledger.Load{Active: 1})
	g.ledger.Note(slot, ledger.Load{})
	if room := g.Room(g.members, 4); room != 3 {
		t.Errorf("room for %d beside a peer's request, want 3", room)
	}
	g.ledger.SetPeerLoad(1, slot, ledger.Load{})
	if room := g.Room(g.members, 4); room != 4 {
		t.Errorf("room for %d after its end, want 4", room)
	}
}
