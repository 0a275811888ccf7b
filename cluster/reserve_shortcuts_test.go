package cluster

import (
	"context"
	"testing"
	"time"

	"kvca/state"
	"kvca/state/ledger"
)

func TestShortcutsSaveTheCallToAnOwner(t *testing.T) {
	const step = 1000 // of an active request
	for _, c := range []struct {
		name       string
		own, other ledger.Candidate
		wantOwn    bool
		wantCall   bool
	}{
		{"an own backend is a little dearer", ledger.Candidate{Cost: step / 2}, ledger.Candidate{}, true, false},
		{"an own backend has less of the prompt", ledger.Candidate{Cost: step / 2, Novel: 100}, ledger.Candidate{}, false, true},
		{"the cache gives a lead of two requests", ledger.Candidate{Cost: 2 * step, Novel: 100}, ledger.Candidate{}, false, false},
	} {
		inBubble(t, 82, func(w *world) {
			f := w.startFronts(2, 16, 5*time.Millisecond)[0]
			view := f.loads.owners.view.Load()
			slots := map[bool]state.Slot{}
			for _, b := range f.members {
				slots[view.owner(b.Slot) == view.self] = b.Slot
			}
			c.own.Slot, c.own.Slowness = slots[true], 1
			c.other.Slot, c.other.Slowness = slots[false], 1
			began := time.Now()
			grant := f.loads.Reserve(context.Background(), &ledger.Order{
				ID: ledger.ID{1, 2}, Candidates: []ledger.Candidate{c.own, c.other}, ActiveBytes: step, LoadScale: 1,
			})
			if own, called := grant.Index == 0, time.Since(began) > 0; own != c.wantOwn || called != c.wantCall {
				t.Errorf("%s: took the own backend %v, called the owner %v; want %v and %v", c.name, own, called, c.wantOwn, c.wantCall)
			}
		})
	}
}
