package queue

import (
	"time"

	"kvca/router/queue/admission"
	"kvca/router/queue/waitlist"
	"kvca/state/queuemsg"
)

// maxAdmissionsPerRound is the scheduler's MaxAdmissions. It bounds how long a round holds the lock, and so how long a
// new chat waits behind a burst.
const maxAdmissionsPerRound = 64

// admitter turns the events of a round into admissions. It has no lock, timer or goroutine. Its caller holds Queue.mu.
//
// For example, two requests have ended in the pools aya and llama, which belong to the same group. The round calls the
// scheduler once for that group. The scheduler admits one waiter of this node and one of gw-2. The admitter wakes the
// first, and sends gw-2 a message for the second.
//
// A poll is a round that a timer starts for all pools with waiters. A pool is in fallback while this node schedules it
// in place of its proper scheduler. Waiters of such a pool are admitted only by polls. Otherwise a node would refill
// each of its slots the moment it becomes free, and its peers would never get one.
type admitter struct {
	local     *waitlist.List       // this node's waiters
	scheduler *admission.Scheduler // the waiters that this node schedules, its peers' included
	cluster   *cluster
	leases    *leases
	metrics   *metrics

	// These are reused, to save allocations.
	woken      map[string]wokenGroup
	unfinished []wokenGroup
}

// wokenGroup is a group that may have free capacity, with one of its pools.
type wokenGroup struct {
	name, pool string
	isPoll     bool
}

// handleEvents applies the peers' messages, and admits as many waiters as possible. It returns the local waiters that
// have timed out, and the groups that reached maxAdmissionsPerRound. The slice of groups is valid until the next call.
func (a *admitter) handleEvents(e *events, fleet Fleet, now time.Time) (late []*entry, unfinished []wokenGroup) {
	hasNewWaiter := a.handleMessages(e, now)
	late = ownersOf(a.local.Expire(now))
	for _, w := range late {
		a.cluster.withdrawWaiter(w)
	}
	a.cluster.remote.expire(now)
	a.unfinished = a.unfinished[:0]
	for _, g := range a.regroup(e.pools, fleet, now) {
		if a.admitWaiters(g, now) == maxAdmissionsPerRound {
			a.unfinished = append(a.unfinished, g)
		}
	}
	if hasNewWaiter {
		a.cluster.remote.announce(now)
	}
	a.metrics.countWork(a.scheduler.Work)
	a.scheduler.Work = admission.Work{}
	return late, a.unfinished
}

// handleMessages applies the peers' messages. It adds to e the pools in which a message may allow an admission.
func (a *admitter) handleMessages(e *events, now time.Time) (hasNewWaiter bool) {
	for _, m := range e.messages {
		switch {
		case m.Message == nil: // the peer has left
			a.leases.dropPeerUsage(now, func(from peerGroup, _ *peerUsage) bool { return from.node == m.node })
			a.cluster.dropPeer(m.node, now)
		case a.cluster.peers != nil && a.cluster.handleMessage(m.node, m.Message, now):
			e.addPool(m.Pool, false)
			hasNewWaiter = hasNewWaiter || m.Op == queuemsg.Wait
		}
	}
	return hasNewWaiter
}

// regroup looks up the current group of each pool, since groups change with the fleet. It moves the pool's waiters
// there, and returns those groups.
func (a *admitter) regroup(pools map[string]bool, fleet Fleet, now time.Time) map[string]wokenGroup {
	clear(a.woken)
	for pool, isPoll := range pools {
		name := fleet.Group(a.cluster.subsets.poolOf(pool))
		a.local.Regroup(pool, name, now)
		a.scheduler.List.Regroup(pool, name, now)
		a.woken[name] = wokenGroup{name: name, pool: pool, isPoll: isPoll || a.woken[name].isPoll}
	}
	return a.woken
}

// admitWaiters admits the waiters of a group that the scheduler chooses, and returns their number.
func (a *admitter) admitWaiters(g wokenGroup, now time.Time) int {
	isPaused := a.cluster.waitsForPoll
	if g.isPoll {
		isPaused = nil
	}
	admitted := a.scheduler.Schedule(g.name, now, isPaused)
	for _, next := range admitted {
		if next.ID.Node != "" {
			a.metrics.admissions.WithLabelValues("other").Inc()
			a.cluster.remote.admit(next, g.name, now)
		} else {
			a.metrics.admissions.WithLabelValues("own").Inc()
			a.cluster.admitOwn(next, g.name)
		}
	}
	return len(admitted)
}
