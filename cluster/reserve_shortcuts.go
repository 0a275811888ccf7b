package cluster

import (
	"math"

	"kvca/state/ledger"
)

// clearMargin is the lead, in requests of this size, above which the owner is notified instead of
// asked. That many unseen requests would have to arrive within one flush to change the choice. The
// usual case is a follow-up whose backend is not busy. With short conversations on 240 backends, 45
// % of requests ask at a margin of 8 and 24 % at 3, and eight nodes add 2.6 and 1.5 % to mean TTFT.
// At 2 the load becomes less even.
const clearMargin = 3

// clearWinner returns the candidate that leads by clearMargin, if any.
func (a *attempt) clearWinner() (index int, ok bool) {
	place, next := a.cheapestOwner()
	best := &a.s.best[place]
	cand := &a.o.Candidates[best.Index]
	unit := a.o.ActiveBytes + float64(cand.Novel)
	if a.o.ByRequests {
		unit = 1
	}
	return best.Index, min(next, best.Next)-best.Score >= clearMargin*unit*a.o.LoadScale*cand.Slowness
}

// localMargin is how much busier, in active requests, a backend of this node may be than the
// cheapest and still be chosen without a call. It is below one, so requests stay evenly spread.
// With short conversations on 240 backends and a flush every 50 ms, eight nodes add 1.9 % to mean
// TTFT with this rule and 2.4 % without.
const localMargin = 0.9

// preferLocal books a backend of this node if no other is much cheaper.
func (a *attempt) preferLocal() (g ledger.Grant, ok bool) {
	if a.v.self >= len(a.s.best) || a.s.best[a.v.self].Index < 0 {
		return g, false
	}
	place, _ := a.cheapestOwner()
	own, best := &a.s.best[a.v.self], &a.s.best[place]
	unit := a.o.ActiveBytes
	if a.o.ByRequests {
		unit = 1
	}
	if place == a.v.self || a.o.Candidates[own.Index].Cost > a.o.Candidates[best.Index].Cost || own.Score-best.Score > localMargin*unit*a.o.LoadScale {
		return g, false
	}
	a.collectForOwner(a.v.self)
	return a.reserveLocal(math.Inf(1))
}
