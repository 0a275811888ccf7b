package cluster

import (
	"context"
	"math"
	"slices"
	"time"

	"kvca/cluster/wire"
	"kvca/state/ledger"
)

const (
	// rosterMargin is how long a list of backends may take from its turn to be sent until the peers act on it.
	rosterMargin = 2 * wire.RosterEvery
	// flushesPerStep is the time in which a node takes one share of the free slots without their owner. Peers normally hear of that
	// after one flush, and later on a busy host.
	flushesPerStep = 4
	// maxStepWait bounds a request's wait for such a share. It then counts the backends as full.
	maxStepWait = 500 * time.Millisecond
)

// newOwnerWait returns how long a node with so many backends gives away no slot of one that it has just got.
//
// Normally only a backend's owner gives away its free slots. In two situations several nodes could each give away the same ones.
// Take an engine with 8 free slots, and four nodes at which requests wait:
//
//   - The engine is new. Each node takes itself for the owner until it has the others' lists of backends, so it would get 32 requests.
//     A new backend's owner therefore calls it full until those lists have gone round.
//   - The owner does not answer. Each other node decides by the loads that it knows, so the engine would get 24. They therefore take the
//     slots a few at a time, and hear of each other's in between. The engine gets 10 at most.
func newOwnerWait(backends int) time.Duration { return wire.RosterPause(backends) + rosterMargin }

// markNew starts that wait for a backend.
func (l *Loads) markNew(e *backendState) {
	until := int64(l.cfg.Now() + newOwnerWait(l.backends.count()))
	e.newUntil.Store(until)
	l.anyNewUntil.Store(max(until, l.anyNewUntil.Load()))
}

// isTooNew reports whether a candidate has a limit, and this node has had it for too short a time to decide on its slots.
func (l *Loads) isTooNew(c *ledger.Candidate, now time.Duration) bool {
	if c.MaxActive == 0 || int64(now) >= l.anyNewUntil.Load() {
		return false
	}
	e := l.backends.withNumber(c.Backend)
	return e != nil && int64(now) < e.newUntil.Load()
}

// reserveDegradedSlot is reserveDegraded among the collected candidates, whose owner is unavailable. If none has a free slot by the loads
// here, it excludes them and returns false.
func (a *attempt) reserveDegradedSlot(ctx context.Context, why string) (ledger.Grant, bool) {
	l := a.loads
	for end := l.cfg.Now() + maxStepWait; l.cfg.Now() < end; {
		l.catchUp.wait(ctx) // the call may have failed because this node hung
		i, isFree := a.pickFreeCandidate()
		if !isFree {
			break
		}
		if g, ok := a.bookWithinShare(i); ok {
			return l.markDegraded(g, why), true
		}
		if l.waiter.wait(ctx, nil, l.cfg.FlushEvery) == Cancelled {
			break
		}
	}
	a.excludeCollected()
	return ledger.Grant{}, false
}

// pickFreeCandidate returns the index of a collected candidate with a free slot: the better of two random good ones, or else the best.
func (a *attempt) pickFreeCandidate() (i int, isFree bool) {
	books, collected := a.loads.cfg.Ledger, &a.s.order
	best := books.Peek(collected)
	if best.Full {
		return 0, false
	}
	pair := *collected
	pair.Candidates = a.drawGoodPair(best.Index)
	g := books.Peek(&pair)
	if g.Full {
		return best.Index, true
	}
	return slices.IndexFunc(collected.Candidates, func(c ledger.Candidate) bool { return c.Backend == pair.Candidates[g.Index].Backend }), true
}

// drawGoodPair returns two random collected candidates that cost little more than the best one.
func (a *attempt) drawGoodPair(best int) []ledger.Candidate {
	cfg, s := &a.loads.cfg, a.s
	limit := s.order.Candidates[best].Cost + a.o.ActiveBytes
	s.offers = s.offers[:0]
	for i, c := range s.order.Candidates {
		if i == best || c.Cost <= limit {
			s.offers = append(s.offers, c)
		}
	}
	n := uint64(len(s.offers))
	first, second := s.offers[cfg.Rand()%n], s.offers[cfg.Rand()%n]
	return append(s.offers[:0], first, second)
}

// bookWithinShare books collected candidate i without its owner. It returns false if the candidate is full, or if this node has just had
// its share: one slot, or more while all nodes' shares together leave half of the free ones.
func (a *attempt) bookWithinShare(i int) (ledger.Grant, bool) {
	l, only := a.loads, a.s.order
	only.Candidates = only.Candidates[i : i+1]
	c := &only.Candidates[0]
	if c.MaxActive > 0 {
		free := int64(c.MaxActive) - c.Bypass - l.cfg.Ledger.Load(c.Backend).Active
		share := max(free/int64(2*a.v.Size()), 1)
		if !l.degradedSlots.add(c.Backend, 1, float64(share-1), l.cfg.Now(), flushesPerStep*l.cfg.FlushEvery) {
			return ledger.Grant{}, false
		}
	}
	g, ok := l.cfg.Ledger.ReserveFor(ledger.Self, &only, math.Inf(1))
	if ok {
		l.notifyHeld(a.v, ledger.Held{ID: a.o.ID, Backend: c.Backend, Novel: max(c.Novel, 0)})
		g.Index = int(a.s.index[i])
	}
	return g, ok
}
