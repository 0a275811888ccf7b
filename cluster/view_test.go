package cluster

import (
	"runtime"
	"testing"
	"time"

	"kvca/state"
	"kvca/state/ledger"
)

// TestPlacedBackendHasTheOwnerThatRevisionGives opens backends one by one and compares
// their owners with a view that is made anew.
func TestPlacedBackendHasTheOwnerThatRevisionGives(t *testing.T) {
	inBubble(t, 1, func(w *world) {
		w.start(3, 16, nil)
		w.eventually("together", 10*time.Second, w.together)
		n := w.nodes[0]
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
			s := n.fleet.slot(id)
			if role := n.c.backends.atSlot(s).role; placed.owner(s) != revised.owner(s) || roles[id] != role {
				t.Errorf("%s: owner %d, role %v; made anew %d, %v", id, placed.owner(s), roles[id], revised.owner(s), role)
			}
		}
	})
}

// bytesToOpen is how many bytes are allocated while n backends come and go.
func bytesToOpen(t *testing.T, n int) uint64 {
	var before, after runtime.MemStats
	inBubble(t, 1, func(w *world) {
		w.start(1, 0, nil)
		w.eventually("alone", 10*time.Second, w.together)
		c := w.nodes[0].c
		runtime.ReadMemStats(&before)
		for i := range n {
			c.Open(state.Slot(i), backendID(i))
		}
		for i := range n {
			c.Close(state.Slot(i))
		}
		runtime.ReadMemStats(&after)
	})
	return after.TotalAlloc - before.TotalAlloc
}

// TestCostOfOpeningBackendsIsLinear counts allocated bytes: a view that is made anew for
// each backend shows in them.
func TestCostOfOpeningBackendsIsLinear(t *testing.T) {
	few, many := bytesToOpen(t, 250), bytesToOpen(t, 1000)
	if many > 6*few {
		t.Errorf("250 backends cost %d bytes, 1,000 cost %d: want at most six times as many", few, many)
	}
	t.Logf("250 backends: %d bytes; 1,000: %d", few, many)
}
