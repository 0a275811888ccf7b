package cluster

import (
	"context"
	"runtime"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state"
	"kvca/state/ledger"
)

// The test adds backends one by one, and compares their owners with those in a view that is rebuilt
// from scratch.
func TestAddedBackendHasTheSameOwnerAsInARebuiltView(t *testing.T) {
	inBubble(t, 1, func(w *world) {
		w.start(3, 16, nil)
		w.Eventually("together", 10*time.Second, w.together)
		n := w.Nodes[0]
		for i := 16; i < 64; i++ {
			_ = n.fleet.Add(Backend{ID: backendID(i), URL: "http://" + backendID(i)})
		}
		placed, roles := n.c.owners.view.Load(), make(map[string]ledger.Role)
		for _, e := range n.c.backends.all() {
			roles[e.id] = e.role
		}
		n.c.owners.rebuildView()
		revised := n.c.owners.view.Load()
		for i := range 64 {
			id := backendID(i)
			s := n.fleet.number(id)
			if role := n.c.backends.withNumber(s).role; placed.owner(s) != revised.owner(s) || roles[id] != role {
				t.Errorf("%s: owner %d, role %v; made anew %d, %v", id, placed.owner(s), roles[id], revised.owner(s), role)
			}
		}
	})
}

// bytesToOpen returns the bytes that are allocated to add and remove n backends.
func bytesToOpen(t *testing.T, n int) uint64 {
	var before, after runtime.MemStats
	inBubble(t, 1, func(w *world) {
		w.start(1, 0, nil)
		w.Eventually("alone", 10*time.Second, w.together)
		c := w.Nodes[0].c
		runtime.ReadMemStats(&before)
		for i := range n {
			c.Open(state.BackendNumber(i), backendID(i))
		}
		for i := range n {
			c.Close(state.BackendNumber(i))
		}
		runtime.ReadMemStats(&after)
	})
	return after.TotalAlloc - before.TotalAlloc
}

// The test counts allocated bytes, which would reveal a view that is rebuilt for each backend.
func TestCostOfOpeningBackendsIsLinear(t *testing.T) {
	few, many := bytesToOpen(t, 250), bytesToOpen(t, 1000)
	if many > 6*few {
		t.Errorf("250 backends cost %d bytes, 1,000 cost %d: want at most six times as many", few, many)
	}
	t.Logf("250 backends: %d bytes; 1,000: %d", few, many)
}

// A backend may be removed, and the view rebuilt, while a request has it among its candidates.
func TestNodeOwnsTheCandidatesThatItsViewLacks(t *testing.T) {
	longtest.SkipIfShort(t)
	const step = 1000 // the cost of one active request
	for name, cost := range map[string]float64{"cheapest": 0, "equal": 2 * step, "dearest": 2.5 * step} {
		inBubble(t, 83, func(w *world) {
			for _, f := range w.startFronts(3, 16, time.Millisecond) {
				view := f.loads.owners.view.Load()
				removed := state.BackendNumber(len(view.ownerOf))
				f.loads.Reset(removed)
				for i, b := range f.members {
					gone := ledger.Candidate{Backend: removed, Slowness: 1, Cost: cost}
					known := ledger.Candidate{Backend: b.Number, Slowness: 1, Cost: 2 * step}
					order := &ledger.Order{ID: ledger.ID{uint64(view.self), uint64(i + 1)}, Candidates: []ledger.Candidate{gone, known}, ActiveBytes: step, LoadScale: 1, Contested: true}
					grant := f.loads.Reserve(context.Background(), order)
					if !grant.Booked || grant.Degraded || cost == 0 && grant.Index != 0 || grant.Index == 0 && grant.Owner != view.names[view.self] {
						t.Errorf("%s, at node %d beside %s: got %+v", name, view.self, b.ID, grant)
					}
					f.loads.Release(order.ID)
					time.Sleep(100 * time.Millisecond)
				}
			}
		})
	}
}
