package cluster

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// takeSlotsTogether has each node ask for count slots of the first backend at once, and returns how
// many they got in all.
func takeSlotsTogether(nodes []*testNode, slots int32, count int) int {
	var granted atomic.Int64
	var all sync.WaitGroup
	for _, n := range nodes {
		for range count {
			o := n.limitedOrder(slots, 0)
			all.Go(func() {
				if !n.loads.Reserve(n.w.T.Context(), o).Full {
					granted.Add(1)
				}
			})
		}
	}
	all.Wait()
	return int(granted.Load())
}

func TestNodesWithoutAnOwnerExceedItsLimitByOneEachAtMost(t *testing.T) {
	const nodes = 4
	for name, stop := range map[string]func(*testNode){"killed": (*testNode).kill, "paused": func(n *testNode) { n.Host.Pause() }} {
		for _, slots := range []int32{1, 4, 8, 200} {
			inBubble(t, 145, func(w *world) {
				w.Net.SetStreams(time.Millisecond, 0)
				w.start(nodes, 1, nil)
				w.Eventually("together", 5*time.Second, w.together)
				time.Sleep(2 * handover)
				var others []*testNode
				for _, n := range w.Nodes {
					if len(w.ownedBy(n, 1)) == 0 {
						others = append(others, n)
					} else {
						defer n.Host.Resume()
						stop(n)
					}
				}
				if got := takeSlotsTogether(others, slots, int(slots)); got < int(slots) || got > int(slots)+len(others)-1 {
					t.Errorf("with a %s owner, %d nodes took %d of %d slots", name, len(others), got, slots)
				}
			})
		}
	}
}

// A node does not know yet that the others have read the same edit, so each one believes that it is
// the owner.
func TestNodesThatGetABackendTogetherTakeEachSlotOnce(t *testing.T) {
	for _, apart := range []time.Duration{0, 2 * time.Millisecond, 60 * time.Millisecond, newOwnerWait(1)} {
		t.Run(fmt.Sprint(apart), func(t *testing.T) {
			inBubble(t, 146, func(w *world) {
				w.startSettled(0, time.Millisecond)
				var granted atomic.Int64
				var all sync.WaitGroup
				for _, n := range w.Nodes {
					n.fleet.Add(Backend{ID: backendID(0)})
					for range 8 {
						o := n.limitedOrder(8, 0)
						all.Go(func() {
							for end := time.Now().Add(time.Second); time.Now().Before(end); time.Sleep(time.Millisecond) {
								if !n.loads.Reserve(w.T.Context(), o).Full {
									granted.Add(1)
									return
								}
							}
						})
					}
					time.Sleep(apart)
				}
				if all.Wait(); granted.Load() != 8 {
					t.Errorf("the nodes took %d of 8 slots", granted.Load())
				}
			})
		})
	}
}

func TestNewOwnerWithholdsSlotsFromAllNodesButDelaysNoUnlimitedRequest(t *testing.T) {
	inBubble(t, 147, func(w *world) {
		w.startSettled(0, time.Millisecond)
		for _, n := range w.Nodes {
			n.fleet.Add(Backend{ID: backendID(0)})
		}
		time.Sleep(newOwnerWait(1) - 20*time.Millisecond)
		for _, n := range w.Nodes {
			if _, g := n.takeSlot(8, 0); !g.Full {
				t.Errorf("%s got a slot at once: %+v", n.Name, g)
			}
			if _, g := n.reserve(1, 0); !g.Booked {
				t.Errorf("a request of %s without a limit got %+v", n.Name, g)
			}
		}
	})
}

// The backends of a starting node are in use, and reporting them as full would send their
// conversations elsewhere.
func TestStartingNodeGrantsSlotsAtOnce(t *testing.T) {
	inBubble(t, 148, func(w *world) {
		w.startSettled(0, time.Millisecond)
		n := w.Nodes[0]
		n.c.readiness.ready.Store(false)
		n.fleet.Add(Backend{ID: backendID(0)})
		if _, g := n.takeSlot(8, 0); !g.Booked {
			t.Errorf("got %+v, want a slot", g)
		}
	})
}
