package cluster

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/ledger"
)

func TestShortcutsSaveTheCallToAnOwner(t *testing.T) {
	const step = 1000 // the cost of one active request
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
			numbers := map[bool]state.BackendNumber{}
			for _, b := range f.members {
				numbers[view.owner(b.Number) == view.self] = b.Number
			}
			c.own.Backend, c.own.Slowness = numbers[true], 1
			c.other.Backend, c.other.Slowness = numbers[false], 1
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

// startSettled starts three nodes with the given network delay between them, and waits until the
// handovers of ownership are over.
func (w *world) startSettled(backends int, delay time.Duration) {
	w.Net.SetStreams(delay*9/10, delay/5)
	w.start(3, backends, nil)
	w.Eventually("together", 20*time.Second, w.together)
	time.Sleep(handover + time.Second)
}

// ownedBy returns the indexes of the backends that a node owns.
func (w *world) ownedBy(n *testNode, backends int) (list []int) {
	v := n.c.owners.view.Load()
	for i := range backends {
		if v.owner(n.fleet.number(backendID(i))) == v.self {
			list = append(list, i)
		}
	}
	return list
}

// limitedOrder returns an order for the given backends, each with the given number of slots. The
// first is by far the cheapest.
func (n *testNode) limitedOrder(slots int32, backends ...int) *ledger.Order {
	o := n.order(0, -1)
	for i, b := range backends {
		o.Candidates = append(o.Candidates, ledger.Candidate{
			Backend: n.fleet.number(backendID(b)), Slowness: 1, Novel: 512, Cost: 1e6 * float64(min(i, 1)), MaxActive: slots,
		})
	}
	return o
}

func (n *testNode) takeSlot(slots int32, backends ...int) (ledger.ID, ledger.Grant) {
	o := n.limitedOrder(slots, backends...)
	return o.ID, n.loads.Reserve(context.Background(), o)
}

func TestBurstTakesEachSlotOnce(t *testing.T) {
	for name, c := range map[string]struct {
		backends, holder, requests int
		slots                      int32
		maxNovel                   int64
	}{
		"one backend":              {1, -1, 30, 4, math.MaxInt64},
		"equal backends":           {8, -1, 90, 4, math.MaxInt64},
		"as many as slots":         {8, -1, 32, 4, math.MaxInt64},
		"one has the prompt":       {8, 2, 90, 4, math.MaxInt64},
		"replicas need a claim":    {8, 2, 90, 4, 1024},
		"more than a short list":   {240, -1, 270, 1, math.MaxInt64},
		"a short list of the last": {240, -1, 240, 1, math.MaxInt64},
	} {
		inBubble(t, 83, func(w *world) {
			w.startSettled(c.backends, 500*time.Microsecond)
			got := make([]atomic.Int32, c.backends)
			var clients sync.WaitGroup
			for i := range c.requests {
				n := w.Nodes[i%3]
				o := n.order(c.backends, c.holder)
				for k := range o.Candidates {
					o.Candidates[k].MaxActive = c.slots
				}
				clients.Go(func() {
					g, ok := n.loads.ReserveUpTo(context.Background(), o, c.maxNovel, func() {})
					if !ok {
						g = n.loads.Reserve(context.Background(), o)
					}
					if g.Degraded || g.Booked == g.Full {
						t.Errorf("%s: %+v", name, g)
					}
					if g.Booked {
						got[g.Index].Add(1)
					}
				})
			}
			clients.Wait()
			for b := range got {
				if n := got[b].Load(); n != c.slots {
					t.Errorf("%s: backend %d got %d requests for %d slots", name, b, n, c.slots)
				}
			}
			w.Eventually(name, 100*time.Millisecond, w.exact)
		})
	}
}

func TestRefusalAsFullIsPromptAndUpdatesTheView(t *testing.T) {
	for backends, calls := range map[int]time.Duration{90: 2, 480: 6} {
		inBubble(t, 84, func(w *world) {
			w.startSettled(backends, 100*time.Microsecond)
			var all []int
			for _, owner := range w.Nodes[1:] {
				for _, b := range w.ownedBy(owner, backends) {
					owner.takeSlot(1, b)
					all = append(all, b)
				}
			}
			asker, began := w.Nodes[0], time.Now()
			o := asker.limitedOrder(1, all...)
			g, ok := asker.loads.ReserveUpTo(context.Background(), o, math.MaxInt64, func() { t.Error("paused") })
			if took := time.Since(began); !ok || !g.Full || asker.l.Held() != 0 || took > calls*250*time.Microsecond {
				t.Errorf("%+v, %v after %v, with %d held; want Full after %d calls", g, ok, took, asker.l.Held(), int(calls))
			}
			if g := asker.loads.Peek(o); !g.Full {
				t.Errorf("backend %d still looks free", all[g.Index])
			}
			if c := o.Candidates[0]; c.Bypass != 0 {
				t.Errorf("the caller's order has changed: %+v", c)
			}
		})
	}
}

func TestFreedSlotIsFoundBeforeTheFlush(t *testing.T) {
	for name, releaser := range map[string]int{"by the asker": 0, "by the owner": 1} {
		inBubble(t, 85, func(w *world) {
			w.startSettled(12, 100*time.Microsecond)
			b := w.ownedBy(w.Nodes[1], 12)[0]
			id, _ := w.Nodes[releaser].takeSlot(1, b)
			time.Sleep(time.Second)
			w.Nodes[releaser].loads.Release(id)
			if _, g := w.Nodes[0].takeSlot(1, b); !g.Booked {
				t.Errorf("released %s: %+v", name, g)
			}
		})
	}
}

func TestUnavailableOwnerLeavesLimitsToTheLocalView(t *testing.T) {
	for name, stop := range map[string]func(*testNode){"killed": (*testNode).kill, "paused": func(n *testNode) { n.Host.Pause() }} {
		inBubble(t, 86, func(w *world) {
			w.startSettled(12, 100*time.Microsecond)
			asker, stopped, live := w.Nodes[0], w.Nodes[1], w.Nodes[2]
			orphans, other := w.ownedBy(stopped, 12)[:2], w.ownedBy(live, 12)[0]
			stop(stopped)
			got := map[int]int{}
			for range 4 {
				if _, g := asker.takeSlot(2, orphans...); g.Booked && g.Degraded {
					got[g.Index]++
				}
			}
			if got[0] != 2 || got[1] != 2 {
				t.Errorf("%s: the backends got %v, want 2 each", name, got)
			}
			for _, wantFull := range []bool{false, false, true} {
				if _, g := asker.takeSlot(2, orphans[0], other); g.Full != wantFull || g.Degraded || !g.Full && g.Index != 1 {
					t.Errorf("%s: beside a live owner: %+v, want Full %v", name, g, wantFull)
				}
			}
			stopped.Host.Resume()
		})
	}
}

func TestSilentOwnerCostsNeitherASlotNorTheNextOwnersTime(t *testing.T) {
	inBubble(t, 87, func(w *world) {
		w.startSettled(12, 100*time.Microsecond)
		asker, silent, live := w.Nodes[0], w.Nodes[1], w.Nodes[2]
		first, second := w.ownedBy(silent, 12)[0], w.ownedBy(live, 12)[0]
		for tie := range uint64(3) { // each owner is the first to be asked once
			silent.Host.Pause()
			o := asker.limitedOrder(1, first, second)
			o.Tie = tie
			for _, c := range o.Candidates {
				asker.l.Note(c.Backend, ledger.Load{Active: 1})
			}
			if g := asker.loads.Reserve(context.Background(), o); !g.Booked || g.Degraded || g.Index != 1 {
				t.Errorf("tie %d: %+v, want the live owner's grant", tie, g)
			}
			asker.loads.Release(o.ID)
			silent.Host.Resume()
			time.Sleep(4 * TickInterval)
			if why := w.exact(); why != "" {
				t.Error(why)
			}
		}
	})
}

func TestReserveFrameMayEndWithLimits(t *testing.T) {
	for name, c := range map[string]struct {
		limits []int32 // for an unknown backend, and for one with a request
		want   int64
	}{
		"a release without slots": {nil, 2},
		"full":                    {[]int32{9, 1}, 1},
		"a free slot":             {[]int32{1, 2}, 2},
		"cut short":               {[]int32{9}, 1},
	} {
		inBubble(t, 88, func(w *world) {
			w.startSettled(12, 100*time.Microsecond)
			asker, owner := w.Nodes[0], w.Nodes[1]
			b := w.ownedBy(owner, 12)[0]
			owner.takeSlot(1, b)
			number := owner.fleet.number(backendID(b))
			key, _ := owner.c.backends.keyAt(number)
			frame := wire.AppendAsk(nil, &wire.Ask{ID: ledger.ID{9, 9}, Bound: math.Inf(1)}, 2)
			frame = wire.AppendOffer(wire.AppendOffer(frame, &wire.Offer{Key: key + 1}), &wire.Offer{Key: key})
			for _, limit := range c.limits {
				frame = wire.AppendMaxActive(frame, limit)
			}
			asker.c.peers.get(owner.Name).calls.begin(asker.c.peers.get(owner.Name), ledger.ID{9, 9}, newCall(), frame)
			time.Sleep(time.Millisecond)
			if got := owner.l.Load(number).Active; got != c.want {
				t.Errorf("%s: %d active requests, want %d", name, got, c.want)
			}
		})
	}
}
