package router_test

import (
	"testing"

	"kvca/router/routertest"
	"kvca/state/ledger"
)

// The queue's scheduler stops counting an admitted request once its node has reported it. A reply
// from the backend's owner that predates the request can still be in flight.
func TestOwnersLateReplyFreesNoSlot(t *testing.T) {
	g := routertest.New(t, 1, nil)
	number := g.Members[0].Number
	g.Ledger.SetRole(number, ledger.Follower)
	g.Ledger.SetPeerLoad(1, number, ledger.Load{Active: 1})
	g.Ledger.Note(number, ledger.Load{})
	if room := g.Room(g.Members, 4); room != 3 {
		t.Errorf("room for %d beside a peer's request, want 3", room)
	}
	g.Ledger.SetPeerLoad(1, number, ledger.Load{})
	if room := g.Room(g.Members, 4); room != 4 {
		t.Errorf("room for %d after its end, want 4", room)
	}
}
