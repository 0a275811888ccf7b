package tenant

import (
	"math"
	"time"

	"kvca/internal/waitlist"
	"kvca/state/queuemsg"
)

// HandleMessage handles a message from another node.
func (q *Queue) HandleMessage(node string, m *queuemsg.Message) {
	q.mu.Lock()
	if q.remote.peers == nil {
		q.mu.Unlock()
		return
	}
	now := time.Now()
	look := false
	switch m.Op {
	case queuemsg.Wait:
		look = q.handleWait(node, m, now)
	case queuemsg.Leave:
		look = q.handleLeave(node, m)
	case queuemsg.Started:
		q.unbooked.markBooked(m.Pool, q.groupOf(m.Pool), remoteID{node, m.ID})
		look = true
	case queuemsg.Finished:
		look = true
	case queuemsg.Admit:
		q.handleAdmit(node, m, now)
	case queuemsg.SlotUsage:
		q.handleUsage(peerGroup{node, m.Pool}, m.Usage, now)
	case queuemsg.Decline:
		if p := q.remote.schedulers[m.Pool]; p != nil && p.node == node {
			p.fallbackUntil = now.Add(fallbackFor)
			q.switchScheduler(m.Pool, p, "", now)
			look = true
		}
	case queuemsg.QueueNonEmpty:
		q.handleNonEmpty(node, m.Pool, now)
	case queuemsg.QueueEmpty:
		delete(q.remote.contended, m.Pool)
	}
	q.updateState()
	q.mu.Unlock()
	if look {
		q.wakeWaiters(m.Pool)
	}
	if m.Op == queuemsg.Wait {
		q.mu.Lock()
		q.announce(time.Now())
		q.updateState()
		q.mu.Unlock()
	}
}

// handleWait schedules a remote waiter, or declines.
func (q *Queue) handleWait(node string, m *queuemsg.Message, now time.Time) bool {
	at := remoteID{node, m.ID}
	_, known := q.remote.room(m.Pool, m.Backends, m.Size)
	if !known || len(q.remote.remoteWaiters) >= maxRemoteWaiters || q.remote.remoteWaiters[at] != nil {
		q.remote.peers.Send(node, &queuemsg.Message{Op: queuemsg.Decline, Pool: m.Pool, ID: m.ID})
		return false
	}
	w := Waiter{
		Tenant: m.Tenant, User: m.User, Class: int(m.Class), IsFlex: m.Class == waitlist.FlexClass, Weight: m.Weight,
		Overdue: m.Overdue, Since: now.Add(-m.Waited), Deadline: now.Add(m.Left + remoteGrace),
	}
	w.setNeed(m.Need)
	pool, size, room := m.Pool, m.Size, q.remote.room
	e := &entry{Waiter: w.clamped(), pool: pool, headStart: min(m.HeadStart, HeadStart(1, q.MaxWait())), node: node, id: m.ID, room: func() int {
		if free, known := room(pool, 0, size); known {
			return free
		}
		return math.MaxInt // there is nothing to wait for any more
	}}
	q.sizeRoom(e)
	q.remote.remoteWaiters[at] = e
	e.scheduled = e.listEntry(q.groupOf(pool))
	e.scheduled.Timed = m.Leased
	q.scheduled.Add(&e.scheduled, now)
	return true
}

// handleLeave removes a remote waiter. If it was already admitted, its slot is freed.
func (q *Queue) handleLeave(node string, m *queuemsg.Message) bool {
	at := remoteID{node, m.ID}
	e := q.remote.remoteWaiters[at]
	if e == nil {
		q.unbooked.markBooked(m.Pool, q.groupOf(m.Pool), at)
		return true
	}
	delete(q.remote.remoteWaiters, at)
	q.scheduled.Drop(&e.scheduled)
	return false
}

// handleAdmit admits a local waiter on its scheduler's word, unless it has left. The scheduler has counted
// a lease in either case, so it gets the true number.
func (q *Queue) handleAdmit(node string, m *queuemsg.Message, now time.Time) {
	group := q.groupOf(m.Pool)
	e, p := q.remote.localByID[m.ID], q.remote.schedulers[m.Pool]
	if e != nil && p != nil && p.node == node && e.pool == m.Pool {
		p.lastSeen = now
		if e.Lease != nil {
			q.scheduled.AddHeld(group, e.Tenant, e.slots(), now)
		}
		if e.Slot == nil {
			q.remote.noteAdmission(m.Pool, node)
		}
		q.admitLocal(e, Slot{group: group, scheduler: node, waiterID: e.id, isUrgent: m.Urgent})
	}
	if e == nil || e.Lease != nil {
		q.reportLeases(node, group, m.Tenant)
	}
}

// handleNonEmpty records that a pool has waiters.
func (q *Queue) handleNonEmpty(node, pool string, now time.Time) {
	if p := q.remote.schedulers[pool]; p != nil && p.node == node {
		p.lastSeen = now
	}
	if _, ok := q.remote.contended[pool]; ok || len(q.remote.contended) < maxContended {
		q.remote.contended[pool] = announcement{group: q.groupOf(pool), at: now}
	}
}

// PeerDown drops an unreachable node's waiters and leases, and takes over the local waiters that it scheduled.
func (q *Queue) PeerDown(node string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for at, e := range q.remote.remoteWaiters {
		if at.node == node {
			delete(q.remote.remoteWaiters, at)
			q.scheduled.Drop(&e.scheduled)
		}
	}
	now := time.Now()
	q.dropPeerUsage(now, func(from peerGroup, _ *peerUsage) bool { return from.node == node })
	for pool, p := range q.remote.schedulers {
		if p.node == node {
			q.switchScheduler(pool, p, "", now)
		}
	}
	q.updateState()
}
