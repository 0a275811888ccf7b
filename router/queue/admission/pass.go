package admission

import (
	"slices"
	"time"

	"kvca/router/queue/room"
	"kvca/router/queue/waitlist"
)

// pass is one walk through the waiters of a group. It ends at the first waiter that can be admitted, because an
// admission changes the order.
//
// For example, three engines are nearly full, and three requests are queued:
//
//  1. The first request has its prompt cached on gpu-1, which is full. Waiting for gpu-1 is quicker than recomputing
//     the prompt elsewhere. So the pass lets other requests go first, and blocks gpu-1 for the rest of the pass.
//  2. The second request is large, and fits nowhere. The pass blocks gpu-2 for it, so that small requests can't starve
//     it.
//  3. The third request is small, and fits on gpu-3. It is admitted, which ends the pass.
//
// Scheduler.Schedule calls newPass, findNext and end, and repeats that as long as a pass admits a waiter or sets
// owesWalk. In a large pool, the first request would be parked on gpu-1. Later passes would then skip it or visit it
// last, until Scheduler.reviewParked unparks it.
//
// A waiter without a Demand asks for no particular engine. Its Room function returns how many such waiters can be
// admitted.
type pass struct {
	*Scheduler
	group string
	now   time.Time
	walk  waitlist.Walk

	reserves    map[string][]waitlist.Reserves // by scope
	misses      map[classInPool]int
	homeWaiters []*Waiter // all of one class, and none parked
	// blockedPools has the large pools that the pass has blocked as a whole, and blockedEngines has the single engines.
	blockedPools   []*pool
	blockedEngines []*Engine
	// parked has the waiters that the pass has parked. The List is updated after the walk, because a change would
	// invalidate the walk.
	parked []*Waiter
	// owesWalk says that a newly parked waiter would accept another engine. Its class must then be walked again before
	// any class of lower priority.
	owesWalk bool
	// These are for waiters without a Demand.
	askedPools    []string
	firstWithRoom *Waiter
}

const (
	// maxMisses is the number of waiters of one class and pool that may fail to fit before they block the whole pool.
	// It bounds how often a pass looks at each engine.
	maxMisses = 8
	// maxHomeWaiters bounds the unparked waiters of a class that wait for a home, and also the waiters that are parked
	// on one engine. Further waiters accept any engine.
	maxHomeWaiters = 1024
)

type classInPool struct {
	class int
	pool  *pool
}

func newPass(s *Scheduler, group string, now time.Time, isPaused func(pool string) bool) *pass {
	p := &pass{Scheduler: s, group: group, now: now}
	p.walk = s.List.Walk(group, now, p.reservesOf, func(first *waitlist.Entry) bool {
		return (isPaused == nil || !isPaused(first.Pool)) && p.hasAnyRoom(first.Owner.(*Waiter))
	})
	p.walk.OnStopped = p.blockForStopped
	return p
}

// end lifts the pass's blocks, and parks its waiters in the List.
func (p *pass) end() {
	for _, e := range p.blockedEngines {
		e.block = 0
		e.homeWaiters = 0
	}
	for _, pool := range p.blockedPools {
		pool.block = 0
	}
	for _, w := range p.parked {
		p.List.Park(&w.Entry, w.parkingAt(p.now))
	}
}

// block keeps later waiters of that priority or a lower one off e.
func (p *pass) block(e *Engine, priority room.Priority) {
	if e.block == 0 {
		p.blockedEngines = append(p.blockedEngines, e)
	}
	e.block.raise(priority)
}

// blockPool is block for all engines of a pool.
func (p *pass) blockPool(pool *pool, priority room.Priority) {
	if !pool.isLarge {
		for _, e := range pool.engines {
			p.block(e, priority)
		}
		return
	}
	if pool.block == 0 {
		p.blockedPools = append(p.blockedPools, pool)
	}
	pool.block.raise(priority)
}

// blockForStopped blocks an engine for a waiter that may not use the free capacity, because that capacity is reserved
// for other tenants. Otherwise later waiters of a wider pool could keep the engine too full for it, since they can
// leave the reserves free on other engines.
func (p *pass) blockForStopped(stopped *waitlist.Entry) {
	w := stopped.Owner.(*Waiter)
	if w.Demand == nil {
		return
	}
	r := p.requestOf(w)
	if e := r.emptiest(false); e != nil {
		p.block(e, w.Demand.Need.Priority)
	}
}

// findNext returns the next waiter to admit, and the engines that have capacity for it. It returns nil if no waiter can
// be admitted, or if it sets owesWalk.
func (p *pass) findNext() (*Waiter, options) {
	for e := p.walk.Next(); e != nil; e = p.walk.Next() {
		w := e.Owner.(*Waiter)
		p.Work.WaitersVisited++
		if p.owesWalk && w.endsTurnOf(p.parked[len(p.parked)-1]) {
			return nil, nil
		}
		if len(p.homeWaiters) > 0 && w.endsTurnOf(p.homeWaiters[0]) {
			if w, engines := p.findLeavingHome(); w != nil {
				return w, engines
			}
		}
		if w, engines := p.visit(w); w != nil {
			return w, engines
		}
	}
	return p.findLeavingHome()
}

// endsTurnOf reports whether a walk that reaches w has seen all unparked waiters of other's class.
func (w *Waiter) endsTurnOf(other *Waiter) bool { return w.Class != other.Class || w.isParked() }

// visit handles one waiter of the walk. It returns the waiter to admit and its engines, or nil if the walk should
// continue.
func (p *pass) visit(w *Waiter) (*Waiter, options) {
	if w.Demand == nil {
		return p.findByCount(w), nil
	}
	pool := p.poolNamed(w.Pool)
	switch {
	case pool.isUnlimited:
		return w, nil
	case pool.block.stops(w.Demand.Need.Priority) && !w.IsUrgent():
		p.walk.SkipClass()
		return nil, nil
	case !w.isParked() && p.letsOthersPass(w):
		return nil, nil
	}
	if engines := p.roomFor(w); len(engines) > 0 {
		return w, engines
	}
	if !w.isParked() {
		p.blockEngines(w)
	} else if p.countMiss(w, pool) >= maxMisses {
		p.walk.SkipClass()
	}
	return nil, nil
}

// hasAnyRoom is false if w needs capacity and no engine of its pool has any, even for the highest priority. A lone
// tenant then waits too, although it may exceed one engine's learned slots while another engine has capacity.
func (p *pass) hasAnyRoom(w *Waiter) bool {
	if w.Demand == nil || w.Demand.needsNoRoom() {
		return true
	}
	pool := p.poolNamed(w.Pool)
	return pool.isUnlimited || pool.hasAnyRoom()
}

func (p *pass) requestOf(w *Waiter) request {
	r := p.Scheduler.requestOf(w)
	r.blockedPools = p.blockedPools
	return r
}

// roomFor returns the engines on which w fits. If w has declined other engines for a home and now fits on a home, the
// result has only homes and prefill engines.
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

// letsOthersPass reports whether w waits for a full home. If so, it parks w on that home, or blocks the home for this
// pass. It does not park a waiter during an old turn, because the walk will return that waiter again at its normal
// position.
func (p *pass) letsOthersPass(w *Waiter) bool {
	r := p.requestOf(w)
	home, saves := p.homeToAwait(w, &r, homeWaitFactor)
	switch {
	case home == nil || len(home.parked) >= maxHomeWaiters:
		return false
	case r.pool.isLarge && !p.walk.IsOldTurn() && !r.isBlockedOn(home): // parking would overtake the waiter that blocked the home
		p.park(w, home, saves, p.now)
		p.parked = append(p.parked, w)
		p.owesWalk = p.owesWalk || w.parkingAt(p.now) == waitlist.SoftParked
	case len(p.homeWaiters) >= maxHomeWaiters:
		return false
	default:
		p.blockHome(w, home)
		p.homeWaiters = append(p.homeWaiters, w)
	}
	return true
}

// homeToAwait returns the full home for which w should keep waiting, or nil. The wait lasts at most factor times the
// time that the home saves.
func (p *pass) homeToAwait(w *Waiter, r *request, factor float64) (home *Engine, saves time.Duration) {
	home, saves = r.awaitedHome(factor)
	if home == nil || !w.mayWaitOn(time.Duration(factor*float64(saves)), p.now) {
		return nil, 0
	}
	return home, saves
}

func (p *pass) blockHome(w *Waiter, home *Engine) {
	home.homeWaiters++
	p.block(home, w.Demand.Need.Priority)
}

// findLeavingHome runs after all waiters of a class were visited, and finds one that should give up waiting for its
// home. The free capacity would otherwise stay idle or go to a lower priority, so here a home is worth only as long a
// wait as it saves.
func (p *pass) findLeavingHome() (*Waiter, options) {
	for _, e := range p.blockedEngines {
		e.homeWaiters = 0
	}
	misses := 0
	for _, w := range p.homeWaiters {
		r := p.requestOf(w)
		home, _ := p.homeToAwait(w, &r, 1)
		waitsOn := home != nil
		if waitsOn {
			p.blockHome(w, home)
		}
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

// blockEngines blocks the engine on which w is likely to fit first, and likewise one prefill engine. It blocks the
// whole pool if no usable engine is left, or after maxMisses.
func (p *pass) blockEngines(w *Waiter) {
	r, priority := p.requestOf(w), w.Demand.Need.Priority
	for _, isPrefill := range [...]bool{false, true} {
		if e := r.emptiest(isPrefill); e != nil {
			p.block(e, priority)
		}
	}
	r.Demand = w.Demand // the next waiter may not be urgent
	r.isUrgent = false
	isLeft := func(e *Engine) bool { return r.isNextOn(e) && e.isOpen(priority) }
	if p.countMiss(w, r.pool) < maxMisses && slices.ContainsFunc(r.candidates(), isLeft) {
		return
	}
	p.blockPool(r.pool, priority)
	p.walk.SkipClass()
	p.owesWalk = p.owesWalk && p.parked[len(p.parked)-1].Pool != w.Pool
}

// countMiss counts a waiter that did not fit, and returns the count for its class and pool.
func (p *pass) countMiss(w *Waiter, pool *pool) int {
	if p.misses == nil {
		p.misses = make(map[classInPool]int)
	}
	at := classInPool{w.Class, pool}
	p.misses[at]++
	return p.misses[at]
}

// emptiest returns the engine that would be least full with the request, among the prefill engines or among the other
// engines. It returns nil if the request may use none.
func (r *request) emptiest(isPrefill bool) (best *Engine) {
	var least int64
	for _, e := range r.candidates() {
		if (e.Role == Prefill) != isPrefill || !r.mayUse(e) {
			continue
		}
		if units := e.unitsWith(r.NeedOn(e)); best == nil || units < least {
			best, least = e, units
		}
	}
	return best
}

// findByCount is visit for a waiter without a Demand. Only the first waiter of each pool can be admitted, or a waiter
// on an old turn.
//
// The group's pending requests may end up in any of its pools. So some pool must have more capacity than all pending
// requests together. The admission then goes to the first waiter whose own pool has more capacity than that pool's
// pending requests.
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

// reservesOf returns a pool's reserves, adjusted for the pending requests, and updates pool.reserved. Pending requests
// do not count against Nested reserves, because those cover only some of the pool's engines and the requests may go
// elsewhere. Pinned reserves are the exception, since the pool has no other engines.
func (p *pass) reservesOf(name string) []waitlist.Reserves {
	_, pending := p.Pending.Count(name, p.group, p.now)
	scope := p.Fleet.ReserveScope(name)
	all, isKnown := p.reserves[scope]
	if !isKnown {
		all = p.Fleet.Reserves(name)
		for i := range all {
			all[i] = p.List.SetApart(all[i])
			if !all[i].Nested || all[i].Pinned {
				all[i].Unbooked = pending
			}
		}
		if p.reserves == nil {
			p.reserves = make(map[string][]waitlist.Reserves)
		}
		p.reserves[scope] = all
	}
	if pool := p.readings.pools[name]; pool != nil {
		p.reserveEngines(pool, all, pending)
	}
	return all
}

// reserveEngines finds the engines whose free capacity is all reserved for tenants that can use no other engines. Only
// Nested reserves list such engines. If the pool has no other engine, none counts as reserved.
func (p *pass) reserveEngines(pool *pool, all []waitlist.Reserves, pending int) {
	pool.reserved = nil
	for _, r := range all {
		if kept := p.List.Kept(p.group, r); r.Nested && kept > 0 && r.Free-pending <= kept {
			pool.reserved = append(pool.reserved, r.Engines)
		}
	}
	if !slices.ContainsFunc(pool.engines, func(e *Engine) bool { return e.Role != Prefill && !pool.isReserved(e) }) {
		pool.reserved = nil
	}
}
