package admission

import (
	"slices"
	"time"
)

const (
	// maxReadingAge is after how long a large pool is read whole again. That finds what no load shows: the engines' metrics, and
	// the time that pacing has waited for.
	maxReadingAge = 250 * time.Millisecond
	// forgetAfter is for how long an unused pool or engine is kept.
	forgetAfter = time.Second
)

// readings has a Scheduler's engines, with the pending grants added. Pools share the reading of the slots that they have in common.
type readings struct {
	pending *Pending
	work    *Work

	pools   map[string]*pool
	large   []*pool // those among them
	engines map[slotsID]*Engine
	// toReview are the engines whose parked waiters have to be looked at.
	toReview []*Engine

	// call numbers the calls of update, and now is the time of the last.
	call     uint64
	now      time.Time
	prunedAt time.Time
	// renewed are the engines that lack their claims.
	renewed []*Engine
	// These are kept for their memory.
	changed []uint64
	buffer  []Engine
}

func newReadings(pending *Pending, work *Work) readings {
	return readings{pending: pending, work: work, pools: make(map[string]*pool), engines: make(map[slotsID]*Engine)}
}

// update begins a call of Schedule. It renews the changed engines of large pools, and the outdated large pools that have waiters.
// All other pools are read when they are needed.
func (r *readings) update(fleet Fleet, now time.Time, hasWaiters func(pool string) bool) {
	r.call++
	r.now = now
	r.prune()
	r.changed = append(r.changed[:0], r.pending.freed...)
	r.pending.freed = r.pending.freed[:0]
	log, isComplete := fleet.(ChangeLog)
	if isComplete && len(r.large) > 0 {
		r.changed, isComplete = log.AppendChanged(r.changed)
	}
	for _, p := range slices.Clone(r.large) {
		if isComplete && p.validUntil.After(now) && r.renewChanged(log, p) {
			p.readIn = r.call
			continue
		}
		if p.validUntil.After(now) {
			p.validUntil = now
		}
		if hasWaiters(p.name) {
			r.read(fleet, p)
		}
	}
	r.addClaims()
}

// renewChanged reads those of a pool's engines that have changed. It returns false if one of them is gone.
func (r *readings) renewChanged(log ChangeLog, p *pool) bool {
	for _, key := range r.changed {
		e := p.find(key)
		if e == nil || e.readIn == r.call {
			continue
		}
		reading, ok := log.ReadEngine(p.name, key)
		if !ok || reading.Model != e.Model {
			return false
		}
		r.work.EnginesRead++
		reading.Role = e.Role
		r.renew(e, &reading)
	}
	return true
}

// pool returns a pool as of this call of Schedule.
func (r *readings) pool(fleet Fleet, name string) *pool {
	p := r.pools[name]
	if p == nil {
		p = &pool{name: name}
		r.pools[name] = p
	}
	if p.readIn != r.call {
		r.read(fleet, p)
		r.addClaims()
	}
	return p
}

// read finds a pool's engines, and renews those that this call has not read. A call of addClaims must follow.
func (r *readings) read(fleet Fleet, p *pool) {
	all, isLimited := fleet.AppendEngines(r.buffer[:0], p.name)
	r.buffer = all
	r.work.EnginesRead += uint64(len(all))
	for _, e := range p.engines {
		r.askReview(e) // it may have left the pool
	}
	engines := p.engines[:0]
	for i := range all {
		e := r.engines[all[i].slotsID()]
		if e == nil {
			e = new(Engine)
			r.engines[all[i].slotsID()] = e
		}
		if e.readIn != r.call {
			r.renew(e, &all[i])
		}
		engines = append(engines, e)
	}
	clear(all)
	r.setEngines(p, engines)
	p.isUnlimited = !isLimited
	p.readIn = r.call
	p.validUntil = r.now.Add(maxReadingAge)
}

func (r *readings) setEngines(p *pool, engines []*Engine) {
	wasLarge := p.isLarge
	p.setEngines(engines)
	switch {
	case p.isLarge && !wasLarge:
		r.large = append(r.large, p)
	case wasLarge && !p.isLarge:
		r.large = slices.DeleteFunc(r.large, func(other *pool) bool { return other == p })
	}
}

// renew replaces e's reading, and keeps its notes.
func (r *readings) renew(e, reading *Engine) {
	reading.notes = e.notes
	reading.HomeWaiters = 0
	*e = *reading
	e.asked = e.asked[:0]
	e.readIn = r.call
	e.readAt = r.now
	e.lacksClaims = true
	r.renewed = append(r.renewed, e)
	r.askReview(e)
}

// addClaims adds the pending grants to the engines that were just read.
func (r *readings) addClaims() {
	if len(r.renewed) == 0 {
		return
	}
	for i := range r.pending.grants {
		for _, c := range r.pending.grants[i].claims {
			if e := r.engines[c.slotsID]; e != nil && e.lacksClaims {
				e.addClaim(c)
			}
		}
	}
	for _, e := range r.renewed {
		e.lacksClaims = false
		r.rate(e)
	}
	r.renewed = r.renewed[:0]
}

// addClaim counts a new grant.
func (r *readings) addClaim(c claim) {
	e := r.engines[c.slotsID]
	e.addClaim(c)
	r.rate(e)
}

// rate moves e to its place among the roomy engines of all large pools. Call it after each change of e.
func (r *readings) rate(e *Engine) {
	for _, p := range r.large {
		p.rate(e)
	}
}

// askReview has e's parked waiters looked at by the next review.
func (r *readings) askReview(e *Engine) {
	if len(e.parked) > 0 && !e.needsReview {
		e.needsReview = true
		r.toReview = append(r.toReview, e)
	}
}

// prune forgets the pools and engines that have not been read of late. A pool goes no later than its engines.
func (r *readings) prune() {
	if r.now.Sub(r.prunedAt) < forgetAfter {
		return
	}
	r.prunedAt = r.now
	for name, p := range r.pools {
		if r.now.Sub(p.validUntil) > forgetAfter {
			for _, e := range p.engines {
				r.askReview(e)
			}
			r.setEngines(p, nil)
			delete(r.pools, name)
		}
	}
	for id, e := range r.engines {
		if r.now.Sub(e.readAt) > forgetAfter+maxReadingAge {
			delete(r.engines, id)
		}
	}
}
