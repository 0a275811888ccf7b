package tenant

import (
	"slices"
	"time"

	"kvca/state/queuemsg"
)

// wakeWaiters admits the next waiters, unless the pool is in fallback, where only poll does.
func (q *Queue) wakeWaiters(pool string) {
	if !q.inFallback(pool) {
		q.admitWaiters(pool)
	}
}

// admitWaiters drops expired waiters and admits the next ones of the pool's group while they have room.
// Requests that are admitted but not yet booked count against the room.
func (q *Queue) admitWaiters(pool string) {
	for {
		q.mu.Lock()
		now := time.Now()
		late := ownersOf(q.local.Expire(now))
		for _, e := range late {
			q.withdrawWaiter(e)
		}
		q.expireScheduled(now)
		group := q.groupOf(pool)
		q.scheduled.Regroup(pool, group, now) // it changes with the fleet
		taken, admissions := q.admitted.count(group, now), q.admitted.waiters
		reserves := func(pool string) []Reserves { return q.reservesBeside(pool, taken) }
		next := ownersOf(q.scheduled.Candidates(group, now, reserves))
		i := slices.IndexFunc(next, func(e *entry) bool { return q.scheduled.IsOwedSlot(&e.scheduled, reserves(e.pool), taken) })
		q.updateState()
		q.mu.Unlock()
		q.failWaiters(late, shedDeadline, ErrWaited)
		if i < 0 {
			i = slices.IndexFunc(next, func(e *entry) bool { return e.room() > taken })
		}
		if i < 0 {
			return
		}
		q.mu.Lock()
		if q.admitted.waiters == admissions && q.admitted.count(group, now) <= taken { // else that room may be gone
			q.admitWaiter(next[i], time.Now())
		}
		q.mu.Unlock()
	}
}

// admitWaiter admits a scheduled entry, unless it has left. q.mu is held.
func (q *Queue) admitWaiter(e *entry, now time.Time) {
	group := q.groupOf(e.pool)
	q.scheduled.Regroup(e.pool, group, now)
	if !q.scheduled.Admit(&e.scheduled, now) {
		return
	}
	q.admitted.addWaiter(group, now)
	if e.node != "" {
		q.admitRemote(e, group, now)
	} else {
		q.metrics.turns.WithLabelValues("own").Inc()
		q.admitLocal(e, group)
	}
	q.updateState()
}

// admitLocal admits a local waiter, whose lease q.scheduled has counted. q.mu is held.
func (q *Queue) admitLocal(e *entry, group string) {
	q.local.Drop(&e.listed)
	delete(q.remote.localByID, e.id)
	q.forgetScheduler(e.pool)
	if e.Lease != nil {
		q.grantLease(e.Lease, Lease{pool: e.pool, group: group, tenant: e.Tenant, waited: true})
	}
	e.done <- nil
}

// admitRemote admits a waiter on another node. q.mu is held.
func (q *Queue) admitRemote(e *entry, group string, now time.Time) {
	delete(q.remote.remoteWaiters, remoteID{e.node, e.id})
	q.metrics.turns.WithLabelValues("other").Inc()
	if e.scheduled.Timed {
		q.usage.addToPeer(peerGroup{e.node, group}, TenantUsage{Tenant: e.Tenant, Held: 1}, now)
		q.scheduleReport()
	}
	q.remote.peers.Send(e.node, &queuemsg.Message{Op: queuemsg.Admit, Pool: e.pool, ID: e.id, Tenant: e.Tenant}) // if this fails, PeerDown follows
}

// expireScheduled drops scheduled entries that were never withdrawn.
func (q *Queue) expireScheduled(now time.Time) {
	for _, e := range ownersOf(q.scheduled.Expire(now)) {
		delete(q.remote.remoteWaiters, remoteID{e.node, e.id})
	}
}

// updateState updates the counters and gauges, and keeps the timer running while there are waiters. q.mu
// is held.
func (q *Queue) updateState() {
	n := q.local.Len() + q.scheduled.Len()
	q.waiting.Store(int64(q.local.Len()))
	q.active.Store(int64(n + len(q.remote.contended)))
	for c, gauge := range q.metrics.waiting {
		gauge.Set(float64(q.local.CountInClass(c)))
	}
	n += len(q.remote.announced)
	switch {
	case n > 0 && !q.running:
		q.running = true
		if q.timer == nil {
			q.timer = time.AfterFunc(q.remote.pollEvery(), q.poll)
		} else {
			q.timer.Reset(q.remote.pollEvery())
		}
	case n == 0 && q.running && q.timer.Stop():
		q.running = false // otherwise poll is about to run and stops by itself
	}
}

// poll checks every pool for expired waiters, room freed by other nodes, and a new scheduler.
func (q *Queue) poll() {
	q.mu.Lock()
	q.checkSchedulers(time.Now())
	pools := q.poolPerGroup(time.Now())
	q.mu.Unlock()
	if len(pools) == 0 {
		q.admitWaiters("") // to expire local waiters
	}
	for _, pool := range pools {
		q.admitWaiters(pool)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.announce(time.Now())
	if q.running = q.local.Len()+q.scheduled.Len()+len(q.remote.announced) > 0; q.running {
		q.timer.Reset(q.remote.pollEvery())
	}
}
