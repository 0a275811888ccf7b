package cluster

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/ledger"
	"kvca/state/ring"
)

// Loads books the router's requests with the owners of the backends.
//
// A node keeps all its own reservations in its ledger and is the authority on them. Owners have
// copies to decide by.
type Loads struct {
	*shared
	owners           *ownership
	scratches        sync.Pool
	count            struct{ refused, degraded atomic.Uint64 }
	changedSubtotals []ledger.Subtotal // scratch of the flush
}

// scratch holds the reusable buffers of one reservation.
type scratch struct {
	best  []ledger.Best
	order ledger.Order // the candidates of one owner
	index []int32      // their indexes in the whole order
	short []int32
	// offers are the candidates of the short list.
	offers []ledger.Candidate
	frame  []byte
	call   *call
}

// Reserve chooses a candidate and books the request. It never fails. It uses the first of these
// strategies that applies:
//
//   - Clear winner: one candidate leads by so much that its owner is only notified.
//   - Local: a backend that this node owns is nearly as good as the best.
//   - Ask: the cheapest owner chooses and books, with the next owner's score as a bound. If it
//     refuses, the next owner is asked.
//   - Degraded: an owner is unavailable, so this node chooses from what it knows.
func (l *Loads) Reserve(ctx context.Context, o *ledger.Order) ledger.Grant {
	v := l.owners.view.Load()
	if v.alone() {
		g := l.cfg.Ledger.Reserve(o)
		g.Owner = l.cfg.Node
		return g
	}
	defer state.Wake(l.flushDue) // loads have changed
	s := l.scratches.Get().(*scratch)
	defer l.scratches.Put(s)
	if len(o.Candidates) == 1 {
		return l.bookAndNotify(v, o, 0, "") // nothing is to be decided
	}
	s.best = l.cfg.Ledger.BestPerOwner(o, v.ownerOf, s.best)
	a := &attempt{loads: l, v: v, o: o, s: s, deadline: l.cfg.Now() + HealthyFactor*l.cfg.OwnerBudget}
	if i, ok := a.clearWinner(); ok {
		return l.bookAndNotify(v, o, i, "")
	}
	if g, ok := a.preferLocal(); ok {
		return g
	}
	return a.reserve(ctx)
}

// attempt is one reservation in progress.
type attempt struct {
	loads    *Loads
	v        *View
	o        *ledger.Order
	s        *scratch
	deadline time.Duration // the deadline for all owners together
	backoffs int           // pauses so far
	extended bool          // the deadline was extended for a distant owner
	// uncertain did not answer in time and may have booked the request.
	uncertain *Peer
}

func (a *attempt) reserve(ctx context.Context) ledger.Grant {
	for asks := 0; ; asks++ {
		if asks == backoffAfter && a.backOff(ctx) {
			asks = 0
		}
		place, bound := a.cheapestOwner()
		if a.isLastAsk(asks) {
			bound = math.Inf(1)
		}
		a.collectForOwner(place)
		if place == a.v.self {
			if g, ok := a.reserveLocal(bound); ok {
				return g
			}
			continue
		}
		g, done, why := a.askOwner(ctx, place, bound)
		switch {
		case done:
			return g
		case why != "":
			return a.reserveDegraded(place, why)
		}
	}
}

// A request may be refused for cost minAsks times, and up to asksPerPeer times for each peer while
// half of its time is left. In a burst it meets every owner several times before the loads are even.
const (
	minAsks     = 8
	asksPerPeer = 5
)

// isLastAsk reports whether the call after so many refusals has no bound.
func (a *attempt) isLastAsk(refusals int) bool {
	cfg := &a.loads.cfg
	return refusals >= minAsks && (refusals >= asksPerPeer*(a.v.Size()-1) || a.deadline-cfg.Now() < HealthyFactor*cfg.OwnerBudget/2)
}

// In a burst all nodes ask the same cheapest owner, which grants one request and refuses
// the others. They would all move on together, and at the last, unconditional try all be
// booked on one backend. So a large request that keeps being refused pauses for a time
// in proportion to its work. That lines the burst up, the smallest first.
const (
	// backoffAfter is the number of refusals before a pause, maxBackoffs that of pauses.
	backoffAfter = 3
	maxBackoffs  = 2
	// backoffBytes of novel work pause for a millisecond: 0.5 to 2 % of their prefill.
	backoffBytes = 8 << 10
	// Requests whose pause would be below minBackoff go on at once.
	minBackoff = 2 * time.Millisecond
	maxBackoff = 128 * time.Millisecond
)

// backOff pauses and surveys the loads again. It reports whether it did.
func (a *attempt) backOff(ctx context.Context) bool {
	place, _ := a.cheapestOwner()
	pause := time.Duration(a.o.Candidates[a.s.best[place].Index].Novel) * time.Millisecond / backoffBytes
	if pause < minBackoff || a.backoffs == maxBackoffs {
		return false
	}
	a.backoffs++
	a.loads.waiter.wait(ctx, nil, min(pause, maxBackoff))
	a.s.best = a.loads.cfg.Ledger.BestPerOwner(a.o, a.v.ownerOf, a.s.best)
	a.deadline, a.extended = a.loads.cfg.Now()+HealthyFactor*a.loads.cfg.OwnerBudget, false
	return true
}

// cheapestOwner returns the index of the owner with the lowest score, and the second-lowest score. Ties
// are weighted by the owners' numbers of equal candidates, so each candidate is equally likely.
func (a *attempt) cheapestOwner() (place int, bound float64) {
	place, bound = a.v.owner(a.o.Candidates[0].Slot), math.Inf(1)
	score, equal, tie := math.Inf(1), uint64(0), a.o.Tie
	for i := range a.s.best {
		b := &a.s.best[i]
		switch {
		case b.Index < 0:
		case b.Score < score:
			bound = score
			place, score, equal = i, b.Score, uint64(b.Equal)
		case b.Score == score:
			bound = score
			equal += uint64(b.Equal)
			tie = ring.Mix(tie)
			if tie%equal < uint64(b.Equal) {
				place = i
			}
		default:
			bound = min(bound, b.Score)
		}
	}
	return place, bound
}

// collectForOwner copies one owner's candidates into the scratch order.
func (a *attempt) collectForOwner(place int) {
	s := a.s
	candidates := s.order.Candidates[:0]
	s.order = *a.o
	s.order.Candidates, s.index = candidates, s.index[:0]
	for i := range a.o.Candidates {
		if a.v.owner(a.o.Candidates[i].Slot) == place {
			s.order.Candidates = append(s.order.Candidates, a.o.Candidates[i])
			s.index = append(s.index, int32(i))
		}
	}
}

// reserveLocal reserves on a backend of this node's own.
func (a *attempt) reserveLocal(bound float64) (ledger.Grant, bool) {
	g, ok := a.loads.cfg.Ledger.ReserveFor(ledger.Self, &a.s.order, bound)
	if !ok {
		a.updateScore(a.v.self, g.Score)
		return g, false
	}
	a.loads.metrics.reservations.own.Inc()
	g.Index, g.Owner = int(a.s.index[g.Index]), a.loads.cfg.Node
	return g, true
}

// updateScore raises an owner's best score to the one that it reported.
func (a *attempt) updateScore(place int, score float64) {
	b := &a.s.best[place]
	b.Score = max(score, b.Score)
	b.Equal = 1
}

// bookAndNotify books candidate i, which this node has chosen, and tells its owner.
func (l *Loads) bookAndNotify(v *View, o *ledger.Order, i int, degraded string) ledger.Grant {
	cand := &o.Candidates[i]
	h := ledger.Held{ID: o.ID, Slot: cand.Slot, Novel: max(cand.Novel, 0)}
	g := ledger.Grant{Index: i, Score: l.cfg.Ledger.Score(o, i), Owner: v.names[v.owner(cand.Slot)]}
	g.Booked = l.cfg.Ledger.Adopt(ledger.Self, h)
	l.notifyHeld(v, h)
	if degraded != "" {
		g.Degraded, g.Owner = true, l.cfg.Node
		l.metrics.reservations.degraded.WithLabelValues(degraded).Inc()
		l.count.degraded.Add(1)
		return g
	}
	l.metrics.reservations.clear.Inc()
	return g
}

// reserveDegraded picks the better of two random good candidates. Taking the best of a stale view would
// send all nodes to the same backend.
func (a *attempt) reserveDegraded(place int, why string) ledger.Grant {
	best := &a.o.Candidates[a.s.best[place].Index]
	limit := best.Cost + a.o.ActiveBytes
	good := a.s.index[:0]
	for i := range a.o.Candidates {
		if a.o.Candidates[i].Cost <= limit {
			good = append(good, int32(i))
		}
	}
	a.s.index = good
	n := uint64(len(good))
	first := int(good[a.loads.cfg.Rand()%n])
	second := int(good[a.loads.cfg.Rand()%n])
	if a.loads.cfg.Ledger.Score(a.o, second) < a.loads.cfg.Ledger.Score(a.o, first) {
		first = second
	}
	g := a.loads.bookAndNotify(a.v, a.o, first, why)
	if p := a.uncertain; p != nil && p != a.v.peer(a.o.Candidates[first].Slot) {
		a.loads.queueChange(p, wire.OpReleased, &wire.Hold{ID: a.o.ID})
	}
	return g
}

// Peek chooses by what is known here and books nothing.
func (l *Loads) Peek(o *ledger.Order) ledger.Grant {
	g := l.cfg.Ledger.Peek(o)
	v := l.owners.view.Load()
	g.Owner = v.names[v.owner(o.Candidates[g.Index].Slot)]
	return g
}

// Prefilled releases a reservation's prefill load, here and at its owner.
func (l *Loads) Prefilled(id ledger.ID) bool {
	s, held := l.cfg.Ledger.SlotOf(id)
	ok := l.cfg.Ledger.Prefilled(id)
	if held && ok {
		l.notifyOwner(s, wire.OpPrefilled, id)
	}
	return ok
}

// Release ends a reservation, here and at its owner.
func (l *Loads) Release(id ledger.ID) bool {
	s, held := l.cfg.Ledger.SlotOf(id)
	ok := l.cfg.Ledger.Release(id)
	if held {
		l.notifyOwner(s, wire.OpReleased, id)
	}
	return ok
}

// Load returns the whole cluster's load on a slot, as known here.
func (l *Loads) Load(s state.Slot) ledger.Load { return l.cfg.Ledger.Load(s) }

// Reset makes a slot a new backend without load.
func (l *Loads) Reset(s state.Slot) { l.cfg.Ledger.Reset(s) }
