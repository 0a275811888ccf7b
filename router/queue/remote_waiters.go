package queue

import (
	"math"
	"time"

	"kvca/router/queue/admission"
	"kvca/router/queue/waitlist"
	"kvca/state/queuemsg"
)

const (
	// maxRemoteWaiters bounds the remote waiters that this node schedules.
	maxRemoteWaiters = 65536
	// remoteGrace is how long a remote waiter is kept past its deadline, if its node does not withdraw it.
	remoteGrace = 5 * time.Second
)

// remoteWaiters has the peers' waiters that this node schedules. Queue.mu guards it.
//
// For example, a request waits at gw-2, and this node schedules its pool. gw-2 sends Wait, and the waiter joins this
// node's own waiters in Queue.scheduler. When the scheduler admits it, this node sends Admit to gw-2. Meanwhile this
// node announces that the pool has waiters, so that no arrival at a third node overtakes them. The type cluster
// implements gw-2's side.
type remoteWaiters struct {
	cluster *cluster
	waiters map[admission.WaiterID]*entry
	// announced is when each pool was last announced as having waiters.
	announced map[string]time.Time
	scheduled map[string]bool // a reusable buffer
}

func newRemoteWaiters(c *cluster) remoteWaiters {
	return remoteWaiters{cluster: c, waiters: make(map[admission.WaiterID]*entry), announced: make(map[string]time.Time), scheduled: make(map[string]bool)}
}

// announce broadcasts which of the pools scheduled here have waiters.
func (r *remoteWaiters) announce(now time.Time) {
	if r.cluster.peers == nil {
		return
	}
	r.cluster.lacks.expire(now)
	pools := r.scheduledPools()
	for pool := range pools {
		if now.Sub(r.announced[pool]) >= announceEvery {
			r.announced[pool] = now
			m := &queuemsg.Message{Op: queuemsg.QueueNonEmpty, Pool: pool, Fingerprint: r.cluster.fingerprint(pool)}
			r.cluster.peers.Broadcast(r.cluster.addGroupModel(m, now))
		}
	}
	for pool := range r.announced {
		if !pools[pool] {
			delete(r.announced, pool)
			r.cluster.peers.Broadcast(&queuemsg.Message{Op: queuemsg.QueueEmpty, Pool: pool})
		}
	}
}

// scheduledPools returns the pools that this node schedules and that have waiters. The result is valid until the next
// call.
func (r *remoteWaiters) scheduledPools() map[string]bool {
	clear(r.scheduled)
	for name := range r.cluster.queue.scheduler.List.Pools() {
		if !r.cluster.subsets.isExtra(name) {
			r.scheduled[r.cluster.subsets.poolOf(name)] = true
		}
	}
	return r.scheduled
}

// admit admits a waiter on another node.
func (r *remoteWaiters) admit(a admission.Admission, group string, now time.Time) {
	e := a.Request.(*entry)
	delete(r.waiters, a.ID)
	// A Timed waiter gets a lease. Count it for its node now, before that node reports it.
	if a.Timed {
		r.cluster.queue.leases.addToPeer(peerGroup{a.ID.Node, group}, queuemsg.TenantUsage{Tenant: a.Tenant, Held: e.units()}, now)
		r.cluster.queue.leases.scheduleReport()
	}
	m := &queuemsg.Message{Op: queuemsg.Admit, Pool: e.pool, ID: a.ID.Number, Tenant: a.Tenant, Urgent: a.UsesHeadroom, Fingerprint: r.cluster.fingerprint(e.pool)}
	if a.Grant != nil {
		m.Grant = (*[]queuemsg.GrantedEngine)(&a.Grant)
	}
	r.cluster.peers.Send(a.ID.Node, r.cluster.addGroupModel(m, now)) // if this fails, PeerDown follows
}

// expire drops the peers' waiters that were never withdrawn.
func (r *remoteWaiters) expire(now time.Time) {
	for _, e := range ownersOf(r.cluster.queue.scheduler.Expire(now)) {
		delete(r.waiters, e.id)
	}
}

// handleWait schedules a remote waiter, or declines.
func (r *remoteWaiters) handleWait(id admission.WaiterID, m *queuemsg.Message, now time.Time) bool {
	if !r.canSchedule(m) || len(r.waiters) >= maxRemoteWaiters || r.waiters[id] != nil {
		r.cluster.peers.Send(id.Node, &queuemsg.Message{Op: queuemsg.Decline, Pool: m.Pool, ID: m.ID})
		return false
	}
	e := &entry{Waiter: waiterOf(m, now), id: id, pool: m.Pool, headStart: min(m.HeadStart, waitlist.HeadStart(1, r.cluster.queue.MaxWait()))}
	e.Size = m.Size
	e.isLeased = m.Leased
	e.room = func() int {
		if free, known := r.cluster.room(e.pool, e.Size); known {
			return free
		}
		return math.MaxInt // the pool no longer has a limit
	}
	r.waiters[id] = e
	r.cluster.schedule(e, r.cluster.lacks.byPeer[peerPool{id.Node, m.Pool}].left, now)
	return true
}

// canSchedule reports whether this node knows the capacity of the pool in a Wait.
func (r *remoteWaiters) canSchedule(m *queuemsg.Message) bool {
	if r.cluster.lists == nil {
		_, known := r.cluster.room(m.Pool, m.Size)
		return known
	}
	return m.Limit != 0 && r.cluster.lists.CanSchedule(m.Pool, m.Limit)
}

// handleLeave removes a remote waiter. If the waiter was already admitted, its capacity is freed.
func (r *remoteWaiters) handleLeave(id admission.WaiterID) bool {
	e := r.waiters[id]
	if e == nil {
		r.cluster.queue.scheduler.Pending.Settle(id)
		return true
	}
	delete(r.waiters, id)
	r.cluster.queue.scheduler.Drop(&e.scheduled)
	return false
}

// dropNode drops a peer's waiters.
func (r *remoteWaiters) dropNode(node string) {
	for id, e := range r.waiters {
		if id.Node == node {
			delete(r.waiters, id)
			r.cluster.queue.scheduler.Drop(&e.scheduled)
		}
	}
}
