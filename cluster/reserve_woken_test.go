package cluster

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cluster/member"
	"kvca/state"
	"kvca/state/ledger"
)

const wokenTestSlots = 8

// tickStopper is a service that blocks its node's ticks. Pausing the host does not do that by
// itself.
type tickStopper struct{ until atomic.Pointer[time.Time] }

func (s *tickStopper) Register(*Host) Hooks {
	return Hooks{Tick: func(uint64, time.Duration) {
		if until := s.until.Load(); until != nil {
			time.Sleep(time.Until(*until))
		}
	}}
}

// startStoppable starts three nodes with one backend. hang freezes a node for the given time, and
// calls meanwhile shortly before the node resumes.
func (w *world) startStoppable() (hang func(n *testNode, length time.Duration, meanwhile func())) {
	stoppers := make(map[string]*tickStopper)
	w.Net.SetStreams(time.Millisecond, 0)
	w.start(3, 1, func(c *Config) {
		stoppers[c.Node] = new(tickStopper)
		c.Services = []Service{stoppers[c.Node]}
	})
	w.Eventually("together", 5*time.Second, w.together)
	time.Sleep(2 * handover)
	return func(n *testNode, length time.Duration, meanwhile func()) {
		end := time.Now().Add(length)
		stoppers[n.Name].until.Store(&end)
		n.Host.Pause()
		time.Sleep(length - 250*time.Millisecond)
		meanwhile()
		time.Sleep(time.Until(end))
		n.Host.Resume()
	}
}

// takeSlots asks for count slots of the first backend at once, and returns how many the node got.
func (n *testNode) takeSlots(count int) int {
	var granted atomic.Int64
	var all sync.WaitGroup
	for range count {
		o := n.order(1, 0)
		o.Candidates[0].MaxActive = wokenTestSlots
		all.Go(func() {
			if !n.loads.Reserve(n.w.T.Context(), o).Full {
				granted.Add(1)
			}
		})
	}
	all.Wait()
	return int(granted.Load())
}

// Each node hangs in turn, so that it is the backend's owner once. Its links survive only the two
// shortest hangs.
func TestResumedNodeGrantsNoSlotThatPeersHaveTaken(t *testing.T) {
	for _, length := range []time.Duration{400 * time.Millisecond, time.Second, 2 * time.Second, 4 * time.Second, 10 * time.Second} {
		for i := range 3 {
			t.Run(fmt.Sprint("n", i, " for ", length), func(t *testing.T) {
				inBubble(t, 141, func(w *world) {
					hang := w.startStoppable()
					woken, busy := w.Nodes[i], w.Nodes[(i+1)%3]
					taken := 0
					hang(woken, length, func() { taken = busy.takeSlots(5) })
					if got := woken.takeSlots(wokenTestSlots); taken != 5 || got != 3 {
						t.Errorf("of 8 slots, %s got %d during the hang and %s got %d after it, want 5 and 3", busy.Name, taken, woken.Name, got)
					}
				})
			})
		}
	}
}

func TestWokenNodeWaitsForALostPeerOnlyUntilItsDeadlineAndOnlyUnderALimit(t *testing.T) {
	for _, length := range []time.Duration{400 * time.Millisecond, 10 * time.Second} {
		inBubble(t, 142, func(w *world) {
			hang := w.startStoppable()
			woken := w.Nodes[0]
			hang(woken, length, w.Nodes[1].Host.Pause)
			began := time.Now()
			if woken.reserve(1, 0); time.Since(began) > 0 {
				t.Errorf("a request without a limit waited for %v", time.Since(began))
			}
			got := woken.takeSlots(1)
			if took, most := time.Since(began), min(length, maxCatchUp)+100*time.Millisecond; got != 1 || took > most {
				t.Errorf("after a hang of %v it got %d slots in %v, want 1 within %v", length, got, took, most)
			}
		})
	}
}

// ownerAndPeers returns the nodes of startStoppable, with the backend's owner first.
func (w *world) ownerAndPeers() (owner, second, third *testNode) {
	i := w.Nodes[0].c.owners.view.Load().owner(w.Nodes[0].fleet.number(backendID(0)))
	return w.Nodes[i], w.Nodes[(i+1)%3], w.Nodes[(i+2)%3]
}

func TestWokenOwnerLeavesTheDecisionToItsPeersUntilItHasHeardAll(t *testing.T) {
	inBubble(t, 143, func(w *world) {
		hang := w.startStoppable()
		owner, silent, asking := w.ownerAndPeers()
		hang(owner, 500*time.Millisecond, silent.Host.Pause)
		asking.c.peers.get(owner.Name).connected().Ping() // otherwise a ping from during the hang makes the owner seem too slow to ask
		time.Sleep(10 * time.Millisecond)
		for _, isBehind := range []bool{true, false} {
			o := asking.order(1, 0)
			o.Candidates[0].MaxActive = wokenTestSlots
			if g := asking.loads.Reserve(w.T.Context(), o); g.Full || g.Degraded != isBehind {
				t.Errorf("the grant is %+v, want a slot with Degraded %v", g, isBehind)
			}
			time.Sleep(600 * time.Millisecond)
		}
	})
}

// While two nodes disagree about the members, each makes reservations without the other, and only
// its subtotals reveal them.
func TestOwnerCountsSubtotalsOverANewLinkAndOfAPeerThatIsNoMember(t *testing.T) {
	for name, disturb := range map[string]func(owner, busy *testNode){
		"new link": func(owner, busy *testNode) { busy.c.peers.get(owner.Name).needsSubtotals.Store(true) },
		"no member": func(owner, busy *testNode) {
			owner.c.live.Store(new(slices.DeleteFunc(slices.Clone(*owner.c.live.Load()), func(m member.Member) bool { return m.Name == busy.Name })))
		},
	} {
		inBubble(t, 144, func(w *world) {
			w.startStoppable()
			owner, busy, asking := w.ownerAndPeers()
			disturb(owner, busy)
			for range 5 {
				busy.l.Adopt(ledger.Self, ledger.Held{ID: busy.order(1, 0).ID, Backend: busy.fleet.number(backendID(0))})
			}
			state.Wake(busy.c.flushDue)
			time.Sleep(10 * time.Millisecond)
			if got := asking.takeSlots(wokenTestSlots); got != 3 {
				t.Errorf("%s: %s got %d of 8 slots beside the 5 of %s, want 3", name, asking.Name, got, busy.Name)
			}
		})
	}
}

// hangingWaiter makes its node hang during the first wait.
type hangingWaiter struct{ hang func() }

func (h *hangingWaiter) wait(ctx context.Context, signal <-chan struct{}, limit time.Duration) WaitResult {
	if hang := h.hang; hang != nil {
		h.hang = nil
		hang()
		return TimedOut
	}
	return clockWaiter{}.wait(ctx, signal, limit)
}

func TestNodeThatHangsDuringACallGrantsNoSlotThatPeersHaveTaken(t *testing.T) {
	inBubble(t, 149, func(w *world) {
		hang := w.startStoppable()
		_, woken, busy := w.ownerAndPeers()
		woken.Host.Pause() // so that the call reaches the owner only after the hang
		woken.c.waiter = &hangingWaiter{func() { hang(woken, time.Second, func() { busy.takeSlots(wokenTestSlots) }) }}
		if got := woken.takeSlots(1); got != 0 {
			t.Errorf("it got a slot beside the %d of %s", busy.l.Held(), busy.Name)
		}
	})
}

func TestNodeThatHangsDuringABackOffCatchesUpBeforeItGoesOn(t *testing.T) {
	inBubble(t, 150, func(w *world) {
		hang := w.startStoppable()
		woken, _, busy := w.ownerAndPeers()
		woken.c.waiter = &hangingWaiter{func() { hang(woken, time.Second, func() { busy.takeSlots(wokenTestSlots) }) }}
		o := woken.limitedOrder(wokenTestSlots, 0)
		a := &attempt{loads: woken.loads, v: woken.c.owners.view.Load(), original: o, s: new(scratch), limited: true, reprice: func() {}}
		a.copyOrder()
		a.survey()
		if a.backOff(w.T.Context(), false); !a.looksFull() {
			t.Errorf("it sees a free slot beside the %d of %s", busy.l.Held(), busy.Name)
		}
	})
}

// The new node gets its link to the node that has filled the backends only after 300 ms.
func TestStartingNodeGrantsNoSlotUntilAllPeersHaveReported(t *testing.T) {
	const backends = 12
	inBubble(t, 151, func(w *world) {
		w.startSettled(backends, time.Millisecond)
		busy, asking := w.Nodes[0], w.Nodes[1]
		for b := range backends {
			busy.takeSlot(1, b)
		}
		time.Sleep(TickInterval)
		w.Net.SetPackets(0, 0, 0, 100*time.Millisecond, 0) // otherwise gossip would deliver the loads at once
		starting := w.addNode("a", backends, busy, 300*time.Millisecond)
		w.Eventually("linked", 250*time.Millisecond, func() string {
			if asking.c.owners.isLive(starting.Name) && asking.c.peers.get(starting.Name).Linked() {
				return ""
			}
			return "no link to the new node"
		})
		owned := w.ownedBy(starting, backends)
		if len(owned) == 0 || len(owned) == backends {
			t.Fatalf("the new node owns %v, want some backends", owned)
		}
		for _, n := range []*testNode{asking, starting} {
			for _, b := range owned {
				if _, g := n.takeSlot(1, b); !g.Full {
					t.Errorf("%s got the slot of backend %d: %+v", n.Name, b, g)
				}
			}
		}
	})
}

// A peer that learns of a new member first moves its reservations there, while the backend's
// previous owner still believes that it is the owner.
func TestOwnerCountsTheRequestsThatAPeerHasMovedToAnotherOwner(t *testing.T) {
	inBubble(t, 152, func(w *world) {
		w.startStoppable()
		owner, busy, asking := w.ownerAndPeers()
		busy.takeSlots(5)
		time.Sleep(10 * time.Millisecond)
		busy.loads.sendHeldSet(busy.c.peers.get(owner.Name), nil, nil)
		time.Sleep(10 * time.Millisecond)
		if got := asking.takeSlots(wokenTestSlots); got != 3 {
			t.Errorf("%s got %d of 8 slots beside the 5 of %s, want 3", asking.Name, got, busy.Name)
		}
	})
}
