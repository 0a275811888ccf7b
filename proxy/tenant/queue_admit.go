package tenant

import (
	"maps"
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

// admitWaiters drops expired waiters and admits the next ones while the pool has room. Requests that are
// admitted but not yet booked count against the room.
func (q *Queue) admitWaiters(pool string) {
	for {
		q.mu.Lock()
		now := time.Now()
		late := q.local.expire(now)
		for _, e := range late {
			q.withdrawWaiter(e)
		}
		q.expireScheduled(now)
		e := q.scheduled.nextWaiter(pool, now)
		entering := q.scheduled.countUnbooked(pool, now)
		q.updateState()
		q.mu.Unlock()
		q.failWaiters(late, shedDeadline, ErrWaited)
		if e == nil || e.room() <= entering {
			return
		}
		q.mu.Lock()
		switch {
		case !q.scheduled.popWaiter(e, now): // another goroutine was faster, or the client left
		case e.waiter == nil:
			q.admitRemote(e)
		default:
			q.metrics.turns.WithLabelValues("own").Inc()
			q.admitLocal(e.waiter)
		}
		q.updateState()
		q.mu.Unlock()
	}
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
	pools := slices.Collect(maps.Keys(q.scheduled.pools))
	q.mu.Unlock()
	for _, pool := range append(pools, "") { // at least one call, to expire local waiters
		q.admitWaiters(pool)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.announce(time.Now())
	if q.running = q.local.waiting+q.scheduled.waiting+len(q.remote.announced) > 0; q.running {
		q.timer.Reset(q.remote.pollEvery())
	}
}
