package admission

import (
	"slices"
	"time"

	"kvca/router/queue/room"
	"kvca/router/queue/waitlist"
)

// pass is one walk through the waiters of a group. It ends at the first that may go, since that changes their order.
//
// Say three engines are nearly full, and three requests wait:
//
//  1. The first has its prompt cached on gpu-1, which is its home, and full. It gains more by waiting for gpu-1 than by starting
//     elsewhere. So the pass lets others go first, and blocks gpu-1: no later waiter of this pass may take room there.
//  2. The second is large, and fits nowhere. The pass blocks gpu-2 for it, so that small requests can't keep all engines too full.
//  3. The third is small, and fits on gpu-3. It goes, and that ends the pass.
//
// Scheduler.Schedule calls newPass, findNext and end, and begins again as long as a waiter goes or the pass owes a walk. In a
// large pool the first request would be parked on its home: later passes leave it out, or visit it last, and a review checks
// whether it still has to wait.
//
// A waiter without a Demand asks for no engine: its Room function tells how many like it may go. An urgent waiter may use the
// room that is kept free for higher priorities, so that its tenant does not starve.
type pass struct {
	*Scheduler
	group string
	now   time.Time
	walk  waitlist.Walk

	reserves    map[string][]waitlist.Reserves // by scope
	misses      map[classInPool]int
	homeWaiters []*Waiter // all of one class, and none parked
	// blockedPools are the large pools that it has blocked as a whole, and blockedEngines the engines that it has blocked.
	blockedPools   []*pool
	blockedEngines []*Engine
	// parked are the waiters that it has parked. The List learns of them after the walk.
	parked []*Waiter
	// owesWalk says that one of them would take another engine, so their class must be walked again before a later one.
	owesWalk bool
	// These are for waiters without a Demand.
	askedPools    []string
	firstWithRoom *Waiter
}

const (
	// maxMisses is how many waiters of a class and pool may find no room before they block all of its engines. It bounds a
	// pass to that many looks at each engine.
	maxMisses = 8
	// maxHomeWaiters bounds the waiters of a class that let others pass without being parked, and those that are parked on one
	// engine. Further ones take any engine.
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
		e.HomeWaiters = 0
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

// blockForStopped blocks an engine for a waiter that its pool's reserves stop. Later waiters of a wider pool would else keep that
// engine too full for it, since they may leave the reserves free on other engines.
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

// findNext returns the waiter that goes next, and the engines that have room for it. It returns nil if all have to wait on, or
// if it sets owesWalk.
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

// endsTurnOf reports whether a walk that comes to w has seen all waiters of the other's class that are not parked.
func (w *Waiter) endsTurnOf(other *Waiter) bool { return w.Class != other.Class || w.isParked() }

// visit returns the waiter that goes now that the walk has come to w, and its engines. It returns nil if the walk goes on.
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

// hasAnyRoom is false if w needs room, and no engine of its pool has any for the first class. A lone tenant then waits too, although it
// may exceed the learned slots of one engine while another has room.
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

// letsOthersPass reports whether w waits for a full home. It then parks w there, or else blocks the home for this pass.
// It parks no waiter on an old turn (IsOldTurn): the walk has returned that one out of order, and comes to it again at its usual place.
func (p *pass) letsOthersPass(w *Waiter) bool {
	r := p.requestOf(w)
	home, saves := p.homeToAwait(w, &r, HomeWaitFactor)
	switch {
	case home == nil || len(home.parked) >= maxHomeWaiters:
		return false
	case r.pool.isLarge && !p.walk.IsOldTurn() && !r.isBlockedOn(home): // parking would take the home from the waiter that has blocked it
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

// homeToAwait returns the full home for which w waits, for factor times what that saves at most. It returns nil for none.
func (p *pass) homeToAwait(w *Waiter, r *request, factor float64) (home *Engine, saves time.Duration) {
	home, saves = r.awaitedHome(factor)
	if home == nil || !w.mayWaitOn(time.Duration(factor*float64(saves)), p.now) {
		return nil, 0
	}
	return home, saves
}

func (p *pass) blockHome(w *Waiter, home *Engine) {
	home.HomeWaiters++
	p.block(home, w.Demand.Need.Priority)
}

// findLeavingHome is for room that no waiter of the class has taken. The room would idle or go to a later class, so a home is
// only worth as long a wait as it saves.
func (p *pass) findLeavingHome() (*Waiter, options) {
	for _, e := range p.blockedEngines {
		e.HomeWaiters = 0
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

// blockEngines keeps later waiters from the engine on which w will fit first, and likewise from a prefill engine.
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

// countMiss counts a waiter that has found no room, and returns how many of its class and pool have.
func (p *pass) countMiss(w *Waiter, pool *pool) int {
	if p.misses == nil {
		p.misses = make(map[classInPool]int)
	}
	at := classInPool{w.Class, pool}
	p.misses[at]++
	return p.misses[at]
}

// emptiest returns the prefill engine or the other candidate that would be least full with the request, or nil if it may use none.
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

// findByCount is for a waiter without a Demand. Only the first of a pool may go. The group's pending requests may take any of its
// room, so one pool must have room beyond them all. That goes to the first waiter whose room its own pool has not taken.
// A waiter on an old turn (IsOldTurn) comes out of order. It may go although it is not the first, and the first still gets its try.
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
// Nested reserves are on only some of the engines that the pool can use, such as an adapter's, so a pending request may go elsewhere.
// They are also Pinned if the pool has no other engines.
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
	if pool := p.readings.pools[name]; pool != nil {
		p.reserveEngines(pool, all, pending)
	}
	return all
}

// reserveEngines finds the engines whose free room is all kept for tenants that can use no others, unless the pool has only those.
// Only Nested reserves name such engines.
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
