package cluster

import (
	"context"
	"math"
	"slices"

	"kvca/cluster/wire"
	"kvca/state/ledger"
)

// An order has limits if a candidate has MaxActive. The owner checks a limit and books in one step, so
// such an order differs from others in these ways:
//
//   - No shortcut books a limited backend of another node.
//   - Each call has its own timeout, and follows this node's releases at that owner.
//   - Backends that an owner calls full are excluded for the rest of the reservation.
//   - If all others look full, their owners are still asked, since the loads here may be a flush old.
//   - In place of an unavailable owner, this node books only that owner's backends, and only one that
//     has a free slot by the loads here.

func hasLimits(o *ledger.Order) bool {
	for i := range o.Candidates {
		if o.Candidates[i].MaxActive > 0 {
			return true
		}
	}
	return false
}

// copyOrder makes the attempt work on a copy of an order with limits, in which it can exclude candidates.
// It follows each change of the caller's order.
func (a *attempt) copyOrder() {
	if !a.limited {
		return
	}
	s := a.s
	candidates := append(s.open.Candidates[:0], a.original.Candidates...)
	s.open = *a.original
	s.open.Candidates = candidates
	a.o = &s.open
	for i := range candidates {
		if slices.Contains(s.excluded, candidates[i].Slot) {
			a.exclude(i)
		}
	}
}

// exclude makes candidate i full at any load, so that it scores +Inf and is not offered again.
func (a *attempt) exclude(i int) {
	c := &a.o.Candidates[i]
	c.MaxActive, c.Bypass = 1, 1
	a.s.excluded = append(a.s.excluded, c.Slot)
}

// isExcluded reports whether a candidate is full at any load.
func isExcluded(c *ledger.Candidate) bool { return c.MaxActive > 0 && c.Bypass >= int64(c.MaxActive) }

// excludeCollected excludes the candidates of the last collectForOwner.
func (a *attempt) excludeCollected() {
	for _, i := range a.s.index {
		a.exclude(int(i))
	}
}

// excludeRefused excludes the backends of a refusal as full, and reports whether it named any that is
// still in question. The owner may have got only a short list, or may not own all of it.
func (a *attempt) excludeRefused(figures []wire.Figure) bool {
	before := len(a.s.excluded)
	for _, f := range figures {
		if i := a.candidateIndex(f.Key); a.limited && i >= 0 && !isExcluded(&a.o.Candidates[i]) {
			a.exclude(i)
		}
	}
	return len(a.s.excluded) > before
}

// looksFull reports whether the last survey found no free slot.
func (a *attempt) looksFull() bool { return a.limited && math.IsInf(a.cheapest().Score, 1) }

// askRemainingOwners offers each candidate that is not excluded to its owner, without a bound. Any free
// slot will do, whatever its novel work.
func (a *attempt) askRemainingOwners(ctx context.Context) ledger.Grant {
	a.maxNovel = math.MaxInt64
	owners := len(a.s.best)
	first := int(a.o.Tie % uint64(owners))
	for k := range owners {
		place := (first + k) % owners
		for a.collectForOwner(place); len(a.s.index) > 0; a.collectForOwner(place) {
			excluded := len(a.s.excluded)
			if g, done := a.reserveWithOwner(ctx, place, math.Inf(1)); done {
				return g
			}
			if len(a.s.excluded) == excluded {
				break // a faulty owner refuses without naming a backend
			}
		}
	}
	return ledger.Grant{Score: math.Inf(1), Owner: a.loads.cfg.Node, Full: true}
}

// reserveDegradedSlot is reserveDegraded among the collected candidates, whose owner is unavailable. If
// none has a free slot by the loads here, it excludes them and returns false.
func (a *attempt) reserveDegradedSlot(why string) (ledger.Grant, bool) {
	l, collected := a.loads, &a.s.order
	pair := *collected
	pair.Candidates = a.drawGoodPair()
	g, ok := l.cfg.Ledger.ReserveFor(ledger.Self, &pair, math.Inf(1))
	if ok {
		slot := pair.Candidates[g.Index].Slot
		g.Index = slices.IndexFunc(collected.Candidates, func(c ledger.Candidate) bool { return c.Slot == slot })
	} else if g, ok = l.cfg.Ledger.ReserveFor(ledger.Self, collected, math.Inf(1)); !ok {
		a.excludeCollected()
		return g, false
	}
	c := &collected.Candidates[g.Index]
	l.notifyHeld(a.v, ledger.Held{ID: a.o.ID, Slot: c.Slot, Novel: max(c.Novel, 0)})
	g.Index = int(a.s.index[g.Index])
	return l.markDegraded(g, why), true
}

// drawGoodPair returns up to two random collected candidates that cost little more than the best one.
func (a *attempt) drawGoodPair() []ledger.Candidate {
	cfg, s := &a.loads.cfg, a.s
	limit := s.order.Candidates[cfg.Ledger.Peek(&s.order).Index].Cost + a.o.ActiveBytes
	s.offers = s.offers[:0]
	for _, c := range s.order.Candidates {
		if c.Cost <= limit {
			s.offers = append(s.offers, c)
		}
	}
	n := uint64(len(s.offers))
	if n == 0 {
		return nil
	}
	first, second := s.offers[cfg.Rand()%n], s.offers[cfg.Rand()%n]
	return append(s.offers[:0], first, second)
}
