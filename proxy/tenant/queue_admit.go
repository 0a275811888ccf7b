package tenant

import (
	"time"

	"kvca/state/queuemsg"
)

// wakeWaiters admits the next waiters of the pool's group. Those in fallback are left to poll.
func (q *Queue) wakeWaiters(pool string) {
	q.admitWaiters(pool, func(e *entry) bool { return !q.remote.inFallback(e.pool) && e.hasRoom() })
}

// admitWaiters drops expired waiters and admits the next ones of the pool's group while there is room.
func (q *Queue) admitWaiters(pool string, hasRoom func(*entry) bool) {
	q.mu.Lock()
	now := time.Now()
	late := ownersOf(q.local.Expire(now))
	for _, e := range late {
		q.withdrawWaiter(e)
	}
	q.expireScheduled(now)
	group := q.regroup(pool, now)
	for e := q.nextWaiter(group, now, hasRoom); e != nil; e = q.nextWaiter(group, now, hasRoom) {
		q.admitWaiter(e, group, now)
	}
	q.updateState()
	q.mu.Unlock()
	q.failWaiters(late, shedDeadline, ErrWaited)
}

// nextWaiter returns the waiter to admit, or nil. q.mu is held.
//
// The group's unbooked requests may take any of its slots, so one pool must have room beyond them all. The slot then
// goes to the first waiter whose room its own pool has not taken. Otherwise the waiters for one backend would be
// passed whenever a request is on its way to another.
func (q *Queue) nextWaiter(group string, now time.Time, hasRoom func(*entry) bool) *entry {
	unbooked := q.unbooked.ofGroup.count(group, now)
	if unbooked == 0 {
		delete(q.unbooked.largest, group)
	}
	if !q.scheduled.HasWaiters(group) {
		return nil
	}
	var first *entry
	for _, listed := range q.scheduled.CandidatesWithRoom(group, now, q.reservesBeside(unbooked), byOwner(hasRoom)) {
		e := listed.Owner.(*entry)
		if q.unbooked.largest[group].keepsBack(&e.Waiter) {
			return nil
		}
		room := e.room()
		if first == nil && room > q.unbooked.ofPool.count(e.pool, now) {
			first = e
		}
		if room > unbooked {
			return first
		}
	}
	return nil
}

// admitWaiter admits a scheduled entry. q.mu is held.
func (q *Queue) admitWaiter(e *entry, group string, now time.Time) {
	isUrgent := e.scheduled.IsUrgent()
	q.scheduled.Admit(&e.scheduled, now)
	q.unbooked.noteSize(group, &e.Waiter)
	if e.Slot != nil {
		q.unbooked.addEntered(e.pool, group, 1)
	} else {
		q.unbooked.addWaiter(e.pool, group, remoteID{e.node, e.id}, now)
	}
	if e.node != "" {
		q.admitRemote(e, group, isUrgent, now)
	} else {
		q.metrics.turns.WithLabelValues("own").Inc()
		q.admitLocal(e, Slot{group: group, isUrgent: isUrgent})
	}
}

// admitLocal admits a local waiter, whose lease q.scheduled has counted. s has its group, and says who has
// admitted it. q.mu is held.
func (q *Queue) admitLocal(e *entry, s Slot) {
	s.queue, s.pool = q, e.pool
	if e.Slot != nil {
		*e.Slot = s
	}
	q.local.Drop(&e.listed)
	delete(q.remote.localByID, e.id)
	q.forgetScheduler(e.pool)
	if e.Lease != nil {
		q.grantLease(e.Lease, Lease{pool: e.pool, group: s.group, tenant: e.Tenant, slots: e.slots(), waited: true})
	}
	e.done <- nil
}

// admitRemote admits a waiter on another node. q.mu is held.
func (q *Queue) admitRemote(e *entry, group string, isUrgent bool, now time.Time) {
	delete(q.remote.remoteWaiters, remoteID{e.node, e.id})
	q.metrics.turns.WithLabelValues("other").Inc()
	if e.scheduled.Timed {
		q.usage.addToPeer(peerGroup{e.node, group}, TenantUsage{Tenant: e.Tenant, Held: e.slots()}, now)
		q.scheduleReport()
	}
	q.remote.peers.Send(e.node, &queuemsg.Message{Op: queuemsg.Admit, Pool: e.pool, ID: e.id, Tenant: e.Tenant, Urgent: isUrgent}) // if this fails, PeerDown follows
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
		q.admitWaiters("", (*entry).hasRoom) // to expire local waiters
	}
	for _, pool := range pools {
		q.admitWaiters(pool, (*entry).hasRoom)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.announce(time.Now())
	if q.running = q.local.Len()+q.scheduled.Len()+len(q.remote.announced) > 0; q.running {
		q.timer.Reset(q.remote.pollEvery())
	}
}
