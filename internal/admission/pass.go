package admission

import (
	"slices"
	"time"

	"kvca/internal/room"
	"kvca/internal/waitlist"
)

const (
	// maxMisses is how many waiters of a class and pool may find no room before they block all of its engines. It bounds a
	// pass to that many looks at each engine.
	maxMisses = 8
	// maxHomeWaiters bounds the waiters of a class that let others pass. Further ones take any engine.
	maxHomeWaiters = 1024
)

// pass is one walk through the waiters of a group. It ends at the first that may go, since that changes their order.
type pass struct {
	*Scheduler
	group string
	now   time.Time
	walk  waitlist.Walk

	reserves    map[string][]waitlist.Reserves // by scope
	misses      map[classInPool]int
	homeWaiters []*Waiter // all of one class
	// These are for waiters without a Demand.
	askedPools    []string
	firstWithRoom *Waiter
}

type classInPool struct {
	class int
	pool  *pool
}

func newPass(s *Scheduler, group string, now time.Time, isPaused func(pool string) bool) *pass {
	for _, e := range s.engines {
		e.blockedFor = 0
		e.HomeWaiters = 0
	}
	p := &pass{Scheduler: s, group: group, now: now}
	p.walk = s.List.Walk(group, now, p.reservesOf, func(first *waitlist.Entry) bool {
		return (isPaused == nil || !isPaused(first.Pool)) && p.hasAnyRoom(first.Owner.(*Waiter))
	})
	p.walk.OnStopped = p.blockForStopped
	return p
}

// blockForStopped blocks an engine for a waiter that its pool's reserves stop. Later waiters of a wider pool would else keep that
// engine too full for it, since they may leave the reserves free on other engines.
func (p *pass) blockForStopped(stopped *waitlist.Entry) {
	w := stopped.Owner.(*Waiter)
	if w.Demand == nil {
		return
	}
	r := p.requestOf(w)
	if e := r.emptiest(false); e != nil {
		e.block(w.Demand.Need.Rank)
	}
}

// findNext returns the waiter that goes next, and the engines that have room for it. It returns nil if all have to wait on.
func (p *pass) findNext() (*Waiter, options) {
	for e := p.walk.Next(); e != nil; e = p.walk.Next() {
		w := e.Owner.(*Waiter)
		if len(p.homeWaiters) > 0 && w.Class != p.homeWaiters[0].Class {
			if w, engines := p.findLeavingHome(); w != nil {
				return w, engines
			}
		}
		switch {
		case w.Demand == nil:
			if w := p.findByCount(w); w != nil {
				return w, nil
			}
		case p.poolNamed(w.Pool).isUnlimited:
			return w, nil
		case len(p.homeWaiters) < maxHomeWaiters && p.awaitsHome(w, HomeWaitFactor):
			p.homeWaiters = append(p.homeWaiters, w)
		default:
			if engines := p.roomFor(w); len(engines) > 0 {
				return w, engines
			}
			p.blockEngines(w)
		}
	}
	return p.findLeavingHome()
}

// hasAnyRoom is false if no engine of w's pool has room for the first class. A lone tenant then waits too, although it may exceed
// the learned slots of one engine while another has room.
func (p *pass) hasAnyRoom(w *Waiter) bool {
	if w.Demand == nil {
		return true
	}
	pool := p.poolNamed(w.Pool)
	return pool.isUnlimited || slices.ContainsFunc(pool.engines, func(e *Engine) bool { return e.isOpen(room.First) })
}

func (p *pass) requestOf(w *Waiter) request {
	r := request{Demand: w.Demand, pool: p.poolNamed(w.Pool), isUrgent: w.IsUrgent(), hasRivals: p.List.CountInPool(w.Pool) > 1}
	if r.isUrgent {
		r.Demand = r.urgent()
	}
	return r
}

// roomFor returns the engines on which w fits. A waiter that has passed up room for a home gets just that, once it fits there.
func (p *pass) roomFor(w *Waiter) options {
	r := p.requestOf(w)
	p.options = r.findRoom(p.options)
	if len(p.options) == 0 {
		return nil
	}
	isHome := func(o option) bool { return o.spare > 0 && r.savesOn(o.Key) > 0 }
	if !w.passedUp.IsZero() && slices.ContainsFunc(p.options, isHome) {
		p.options = slices.DeleteFunc(p.options, func(o option) bool { return !isHome(o) && o.Role != Prefill })
	}
	for _, passed := range p.homeWaiters {
		passed.passUp(p.now)
	}
	return p.options
}

// awaitsHome reports whether w waits for a full home, for factor times what that saves at most. It then blocks the home.
func (p *pass) awaitsHome(w *Waiter, factor float64) bool {
	r := p.requestOf(w)
	home, saves := r.awaitedHome(factor)
	if home == nil || !w.mayWaitOn(time.Duration(factor*float64(saves)), p.now) {
		return false
	}
	home.HomeWaiters++
	home.block(w.Demand.Need.Rank)
	return true
}

// findLeavingHome is for room that no waiter of the class has taken. The room would idle or go to a later class, so a home is
// only worth as long a wait as it saves.
func (p *pass) findLeavingHome() (*Waiter, options) {
	for _, e := range p.engines {
		e.HomeWaiters = 0
	}
	misses := 0
	for _, w := range p.homeWaiters {
		waitsOn := p.awaitsHome(w, 1)
		if waitsOn && !w.passedUp.IsZero() {
			continue
		}
		switch engines := p.roomFor(w); {
		case len(engines) == 0:
			misses++
		case !waitsOn:
			return w, engines
		}
		if misses == maxMisses {
			break
		}
	}
	p.homeWaiters = nil
	return nil, nil
}

// blockEngines keeps later waiters from the engine on which w will fit first, and likewise from a prefill engine.
func (p *pass) blockEngines(w *Waiter) {
	r, priority := p.requestOf(w), w.Demand.Need.Rank
	for _, isPrefill := range [...]bool{false, true} {
		if e := r.emptiest(isPrefill); e != nil {
			e.block(priority)
		}
	}
	if p.misses == nil {
		p.misses = make(map[classInPool]int)
	}
	at := classInPool{w.Class, r.pool}
	p.misses[at]++
	isLeft := func(e *Engine) bool { return !e.isBlockedFor(priority) && e.isOpen(priority) }
	if p.misses[at] < maxMisses && slices.ContainsFunc(r.pool.engines, isLeft) {
		return
	}
	for _, e := range r.pool.engines {
		e.block(priority)
	}
	p.walk.SkipClass()
}

// emptiest returns the prefill engine or the other engine that would be least full with the request, or nil if it may use none.
func (r *request) emptiest(isPrefill bool) (best *Engine) {
	var least int64
	for _, e := range r.pool.engines {
		if (e.Role == Prefill) != isPrefill || !r.mayUse(e) {
			continue
		}
		if units := e.unitsWith(r.NeedOn(e)); best == nil || units < least {
			best, least = e, units
		}
	}
	return best
}

// findByCount is for a waiter without a Demand. Only the first of a pool may go. The group's pending requests may take any of its
// room, so one pool must have room beyond them all. That goes to the first waiter whose room its own pool has not taken.
func (p *pass) findByCount(w *Waiter) *Waiter {
	if !p.walk.IsOldTurn() {
		p.walk.SkipClass()
		if slices.Contains(p.askedPools, w.Pool) {
			return nil
		}
		p.askedPools = append(p.askedPools, w.Pool)
	}
	free := w.Room()
	ofPool, ofGroup := p.Pending.Count(w.Pool, p.group, p.now)
	if p.firstWithRoom == nil && free > ofPool {
		p.firstWithRoom = w
	}
	if free > ofGroup {
		return p.firstWithRoom
	}
	return nil
}

// reservesOf returns a pool's reserves beside the pending requests, and finds its reserved engines.
func (p *pass) reservesOf(name string) []waitlist.Reserves {
	_, pending := p.Pending.Count(name, p.group, p.now)
	scope := p.Fleet.ReserveScope(name)
	all, isKnown := p.reserves[scope]
	if !isKnown {
		all = p.Fleet.Reserves(name)
		for i := range all {
			all[i] = p.List.SetApart(all[i])
			if !all[i].Nested || all[i].Pinned { // what those keep free must not shrink by requests that go elsewhere
				all[i].Unbooked = pending
			}
		}
		if p.reserves == nil {
			p.reserves = make(map[string][]waitlist.Reserves)
		}
		p.reserves[scope] = all
	}
	if pool := p.pools[name]; pool != nil {
		pool.reserved = p.reservedEngines(pool, all, pending)
	}
	return all
}

// reservedEngines returns the engines whose free room is all kept for tenants that can use no others, unless the pool has only those.
func (p *pass) reservedEngines(pool *pool, all []waitlist.Reserves, pending int) (keys []uint64) {
	for _, r := range all {
		if kept := p.List.Kept(p.group, r); r.Nested && kept > 0 && r.Free-pending <= kept {
			keys = append(keys, r.Engines...)
		}
	}
	if !slices.ContainsFunc(pool.engines, func(e *Engine) bool { return e.Role != Prefill && !slices.Contains(keys, e.Key) }) {
		return nil
	}
	return keys
}
