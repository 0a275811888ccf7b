package cluster

import (
	"math"
	"sync"
	"time"

	"kvca/state"
	"kvca/state/ledger"
)

// The owner is notified instead of asked above a lead, in requests of this size. That many unseen
// requests would have to arrive within one flush to change the choice.
const (
	// cachedMargin is for a backend that leads by what it has cached, as that of a follow-up does. It draws
	// no other node's requests. A wider margin makes follow-ups ask, and the answer is nearly always yes.
	cachedMargin = 1
	// clearMargin is for any other. At 2 the load becomes less even.
	clearMargin = 3
)

// clearWinner returns the candidate whose lead would last if every node did the same. A candidate
// with a limit is none, since only its owner knows whether a slot is free.
func (a *attempt) clearWinner() (index int, ok bool) {
	place, next := a.cheapestOwner()
	best := &a.s.best[place]
	cand := &a.o.Candidates[best.Index]
	if cand.MaxActive > 0 {
		return 0, false
	}
	step, nodes := a.step(cand), float64(a.v.Size())
	spare := min(next, best.Next) - best.Score - cachedMargin*step
	if spare < 0 || a.o.Contested || cand.Novel > a.maxNovel {
		return 0, false
	}
	if !a.leadsByCost(best.Index) {
		spare -= (clearMargin - cachedMargin + nodes) * step // an idle backend attracts the requests of all nodes
	}
	cfg := &a.loads.cfg
	return best.Index, a.loads.unasked.add(cand.Slot, step, leadShare*spare/nodes, cfg.Now(), 2*cfg.FlushEvery)
}

// leadsByCost reports whether candidate i would win without any load.
func (a *attempt) leadsByCost(i int) bool {
	lead := &a.o.Candidates[i]
	limit := lead.Cost + a.step(lead)
	for k := range a.o.Candidates {
		if k != i && a.o.Candidates[k].Cost < limit {
			return false
		}
	}
	return true
}

// unaskedBookings sums up, by slot, the scores that this node has lately added without asking.
type unaskedBookings struct {
	mu   sync.Mutex
	sums map[state.Slot]unaskedSum
}

type unaskedSum struct {
	score   float64
	expires time.Duration
}

// add counts a booking and returns true, unless the slot's sum is above limit. A sum lasts for window
// from its first booking.
func (u *unaskedBookings) add(s state.Slot, step, limit float64, now, window time.Duration) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	sum := u.sums[s]
	if now >= sum.expires {
		sum = unaskedSum{expires: now + window}
	}
	if sum.score > limit {
		return false
	}
	sum.score += step
	u.sums[s] = sum
	return true
}

// localMargin is how much busier, in active requests, a backend of this node may be than the
// cheapest and still be chosen without a call. It is below one, so requests stay evenly spread.
// With short conversations on 240 backends and eight nodes, the rule saves a quarter of the calls to
// owners. With 8 backends it saves up to a sixth.
const localMargin = 0.9

// preferLocal books a backend of this node if no other is much cheaper, or has more of the prompt.
func (a *attempt) preferLocal() (g ledger.Grant, ok bool) {
	if a.v.self >= len(a.s.best) || a.s.best[a.v.self].Index < 0 || a.o.Candidates[a.s.best[a.v.self].Index].Novel > a.maxNovel {
		return g, false
	}
	place, _ := a.cheapestOwner()
	own, best := &a.s.best[a.v.self], &a.s.best[place]
	unit := a.o.ActiveBytes
	if a.o.ByRequests {
		unit = 1
	}
	if place == a.v.self || math.IsInf(own.Score, 1) || a.o.Candidates[own.Index].Novel > a.o.Candidates[best.Index].Novel || own.Score-best.Score > localMargin*unit*a.o.LoadScale {
		return g, false
	}
	a.collectForOwner(a.v.self)
	if g, ok = a.reserveLocal(math.Inf(1)); !ok {
		a.survey() // another request took the last slot
	}
	return g, ok
}
