package cluster

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// Each node in turn sends the requests, so that the sender is the backend's owner once.
func TestRequestsCountOnTheirEngineWhicheverNodesListIt(t *testing.T) {
	for sender := range 3 {
		inBubble(t, 140, func(w *world) {
			w.start(3, 1, nil)
			w.Eventually("together", 5*time.Second, w.together)
			id, busy := backendID(0), w.Nodes[sender]
			others := slices.Delete(slices.Clone(w.Nodes), sender, sender+1)
			drop := func(n *testNode) {
				number := n.fleet.number(id)
				n.fleet.Remove(id)
				n.loads.Reset(number)
			}
			// count checks the load at once, and keeps checking until the periodic reports and the
			// owner's handover are over.
			count := func(when string, want int64, nodes ...*testNode) {
				t.Helper()
				for range 100 {
					for _, n := range nodes {
						if got := n.loads.Load(n.fleet.number(id)).Active; got != want {
							t.Fatalf("%s, %s counts %d of the requests of %s, want %d", when, n.Name, got, busy.Name, want)
						}
					}
					time.Sleep(50 * time.Millisecond)
				}
			}
			drop(others[0])
			time.Sleep(time.Second)
			for range 8 {
				busy.reserve(1, 0)
			}
			time.Sleep(time.Second)
			others[0].fleet.Add(Backend{ID: id})
			count("as the last to list it", 8, w.Nodes...)

			drop(busy)
			count("after the sender has dropped it", 8, others...)
			busy.release(0)
			time.Sleep(100 * time.Millisecond)
			count("after one has ended", 7, others...)

			for _, n := range others {
				drop(n)
			}
			time.Sleep(time.Second)
			for i, n := range append(others, busy) {
				n.fleet.Add(Backend{ID: id})
				count(fmt.Sprint("after all have dropped it, and ", i+1, " list it again"), 7, n)
			}
			for len(busy.held) > 0 {
				busy.release(0)
			}
			time.Sleep(100 * time.Millisecond)
			count("after all have ended", 0, w.Nodes...)
			if left := busy.c.loads.leftovers; left.count.Load() != 0 || len(left.keyOf)+len(left.unlisted)+len(left.changed) > 0 {
				t.Errorf("%s still has %+v", busy.Name, left)
			}
		})
	}
}
