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
		late := q.local.expire(now)
		for _, e := range late {
			q.withdrawWaiter(e)
		}
		q.expireScheduled(now)
		group := q.groupOf(pool)
		if l := q.scheduled.pools[pool]; l != nil {
			l.group = group // it changes with the fleet
		}
		next := q.scheduled.nextWaiters(group, now)
		taken := q.admitted.count(group, now)
		q.updateState()
		q.mu.Unlock()
		q.failWaiters(late, shedDeadline, ErrWaited)
		i := slices.IndexFunc(next, func(e *entry) bool { return e.room() > taken })
		if i < 0 {
			return
		}
		q.mu.Lock()
		if q.admitted.count(group, now) <= taken { // else another goroutine has given that room away
			q.admitWaiter(next[i], group, now)
		}
		q.mu.Unlock()
	}
}

// admitWaiter admits a scheduled entry, unless it has left. q.mu is held.
func (q *Queue) admitWaiter(e *entry, group string, now time.Time) {
	if !q.scheduled.popWaiter(e) {
		return
	}
	q.admitted.addWaiter(group, now)
	if e.waiter == nil {
		q.admitRemote(e)
	} else {
		q.metrics.turns.WithLabelValues("own").Inc()
		q.admitLocal(e.waiter)
	}
	q.updateState()
}

// admitLocal admits a local waiter.
func (q *Queue) admitLocal(e *entry) {
	q.local.drop(e)
	e.scheduled = nil
	delete(q.remote.localByID, e.id)
	q.forgetScheduler(e.pool)
	e.done <- nil
}

// admitRemote admits a waiter on another node. q.mu is held.
func (q *Queue) admitRemote(e *entry) {
	delete(q.remote.remoteWaiters, remoteID{e.node, e.id})
	q.metrics.turns.WithLabelValues("other").Inc()
	q.remote.peers.Send(e.node, &queuemsg.Message{Op: queuemsg.Admit, Pool: e.pool, ID: e.id}) // if this fails, PeerDown follows
}

// expireScheduled drops scheduled entries that were never withdrawn.
func (q *Queue) expireScheduled(now time.Time) {
	for _, e := range q.scheduled.expire(now) {
		if e.waiter == nil {
			delete(q.remote.remoteWaiters, remoteID{e.node, e.id})
		} else {
			e.waiter.scheduled = nil
		}
	}
}

// updateState updates the counters and gauges, and keeps the timer running while there are waiters. q.mu
// is held.
func (q *Queue) updateState() {
	n := q.local.waiting + q.scheduled.waiting
	q.waiting.Store(int64(q.local.waiting))
	q.active.Store(int64(n + len(q.remote.contended)))
	for c, gauge := range q.metrics.waiting {
		gauge.Set(float64(q.local.byClass[c]))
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
	pools := q.scheduled.poolPerGroup()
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
	if q.running = q.local.waiting+q.scheduled.waiting+len(q.remote.announced) > 0; q.running {
		q.timer.Reset(q.remote.pollEvery())
	}
}
