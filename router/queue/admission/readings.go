package admission

import (
	"slices"
	"time"
)

const (
	// maxReadingAge is the interval at which all engines of a large pool are read again. That picks up changes that are
	// not changes of load: new metrics, and the passing of time for pacing.
	maxReadingAge = 250 * time.Millisecond
	// forgetAfter is how long an unused pool or engine stays cached.
	forgetAfter = time.Second
)

// readings caches a Scheduler's snapshots of engines, with the pending grants added. Pools that have an engine's slots
// in common share its reading.
type readings struct {
	pending *Pending
	work    *Work

	pools   map[string]*pool
	large   []*pool // the large ones among pools
	engines map[slotsID]*Engine
	// toReview has the engines whose parked waiters must be checked.
	toReview []*Engine

	// call counts the calls of update, and now is the time of the latest call.
	call     uint64
	now      time.Time
	prunedAt time.Time
	// renewed has the engines that were just read, and still lack the claims of pending grants.
	renewed []*Engine
	// These are reusable buffers.
	changed []uint64
	buffer  []Engine
}

func newReadings(pending *Pending, work *Work) readings {
	return readings{pending: pending, work: work, pools: make(map[string]*pool), engines: make(map[slotsID]*Engine)}
}

// update runs at the start of each call of Schedule. In large pools it reads the changed engines again, or all engines
// if the pool is outdated and has waiters. Small pools are read on demand.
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

// renewChanged reads the changed engines of a pool again. It returns false if one of them is gone.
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

// pool returns a pool whose readings are current for this call of Schedule.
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

// read lists a pool's engines, and renews the readings that are older than this call of Schedule. The caller must then
// call addClaims.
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

// rate updates e's position in the roomy lists of all large pools. Call it after each change of e.
func (r *readings) rate(e *Engine) {
	for _, p := range r.large {
		p.rate(e)
	}
}

// askReview makes the next Scheduler.reviewParked check the waiters that are parked on e.
func (r *readings) askReview(e *Engine) {
	if len(e.parked) > 0 && !e.needsReview {
		e.needsReview = true
		r.toReview = append(r.toReview, e)
	}
}

// prune deletes the pools and engines that have not been read recently. A pool is deleted no later than its engines.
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
