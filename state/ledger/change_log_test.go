package ledger

import (
	"slices"
	"testing"

	"kvca/state"
)

func TestChangeLogNamesEachBackendWhoseOccupancyChanges(t *testing.T) {
	const peer = Self + 1
	l := New()
	l.SetRole(3, Follower)
	order := &Order{ID: ID{1}, LoadScale: 1, Candidates: []Candidate{{Slot: 3, Slowness: 1, Novel: 100}}}
	_, since, _ := l.AppendChanged(nil, 0)
	for i, change := range []func(){
		func() { l.Reserve(order) },
		func() { l.SetMemory(order.ID, Memory{Prompts: 100}) },
		func() { l.JoinBatch(order.ID, 100, 0) },
		func() { l.Prefilled(order.ID) },
		func() { l.SetPeerLoad(peer, 3, Load{Active: 1}) },
		func() { l.SetPeerMemory(peer, 3, Memory{Prompts: 50}) },
		func() { l.Release(order.ID) },
		func() { l.Drop(peer) },
	} {
		change()
		changed, next, isComplete := l.AppendChanged(nil, since)
		if !isComplete || !slices.Contains(changed, 3) {
			t.Errorf("change %d: got %v and %t, want backend 3 and no gap", i, changed, isComplete)
		}
		since = next
	}
}

func TestChangeLogSaysWhenItHasLostTrack(t *testing.T) {
	l := New()
	for i := range changeLogSize + 1 {
		l.SetRole(state.BackendNumber(i%2), Owner)
	}
	if _, _, isComplete := l.AppendChanged(nil, 0); isComplete {
		t.Error("it has kept more than its ring holds")
	}
	if changed, _, isComplete := l.AppendChanged(nil, 1); !isComplete || len(changed) != changeLogSize || changed[0] != 1 {
		t.Errorf("got %d changes and %t, want a whole ring from backend 1 on", len(changed), isComplete)
	}
}
