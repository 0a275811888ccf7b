package queue

import (
	"time"

	"kvca/internal/random"
	"kvca/router/queue/admission"
	"kvca/state/queuemsg"
)

const (
	// maxContended bounds the size of cluster.contended and cluster.fallbacks.
	maxContended = 4096
	// A scheduler announces each pool with waiters every announceEvery, and the announcement is valid for announceTTL.
	// If a scheduler is silent for longer, other nodes schedule their own waiters for fallbackFor.
	announceEvery = 300 * time.Millisecond
	announceTTL   = time.Second
	fallbackFor   = 5 * time.Second
)

// Peers connects a queue to the other nodes of a cluster.
type Peers interface {
	// Scheduler returns the node that schedules a pool, or "" if that is this node or unreachable.
	Scheduler(pool string) string
	// Send queues a message without blocking, and reports whether it could.
	Send(node string, m *queuemsg.Message) bool
	// Broadcast sends a message to all reachable nodes.
	Broadcast(m *queuemsg.Message)
}

// cluster submits this node's waiters to their schedulers, and dispatches the peers' messages. Queue.mu guards it.
//
// A waiter's node sends Wait to the scheduler, and Leave if the waiter gives up. The scheduler replies with Admit, or
// with Decline if it can't schedule the waiter. The node then sends Started once the request shows in the backend's
// load, and Finished when a request ends. The scheduler also broadcasts which pools have waiters (QueueNonEmpty,
// QueueEmpty), so that arrivals at other nodes don't overtake them. The other nodes call such a pool contended.
//
// A local waiter is always in Queue.local, as entry.listed. It is also in Queue.scheduler, as entry.scheduled, unless a
// peer schedules it and can use all of this node's engines (engine_lists.go). A peer's waiter is only in
// Queue.scheduler.
type cluster struct {
	queue *Queue
	peers Peers // nil on a single node
	// room returns the free capacity of a pool with remote waiters. See Queue.Share.
	room func(pool string, size int64) (int, bool)

	// schedulers has the scheduling node of each pool with local waiters, and localByID has those waiters.
	schedulers map[string]*schedulingNode
	localByID  map[uint64]*entry
	lastID     uint64

	remote remoteWaiters

	// contended has the pools for which another scheduler has announced waiters.
	contended map[string]announcement
	fallbacks fallbacks

	lists EngineLists // may be nil
	// comparisons and lacks refer to subsets.
	comparisons comparisons
	lacks       lacks
	subsets     subsets
}

// announcement records when a pool was last announced as having waiters, and its group at that time.
type announcement struct {
	group string
	at    time.Time
}

// schedulingNode is the node that schedules a pool with local waiters.
type schedulingNode struct {
	node          string    // "" for this one
	lastSeen      time.Time // the time of the node's last announcement or admission, or when it was chosen
	fallbackUntil time.Time // this node schedules the pool itself until then
}

func (c *cluster) init(owner *Queue) {
	*c = cluster{
		queue:      owner,
		schedulers: make(map[string]*schedulingNode), localByID: make(map[uint64]*entry), remote: newRemoteWaiters(c),
		contended: make(map[string]announcement),
		fallbacks: make(fallbacks), subsets: make(subsets),
		comparisons: comparisons{cluster: c, byPool: make(map[string]*comparison)}, lacks: lacks{cluster: c, byPeer: make(map[peerPool]lack)},
	}
}

// schedulerOf returns the pool's scheduler, choosing one if needed.
func (c *cluster) schedulerOf(pool string, now time.Time) *schedulingNode {
	p := c.schedulers[pool]
	if p == nil {
		p = &schedulingNode{lastSeen: now}
		p.node = c.chooseScheduler(pool, p, now)
		c.schedulers[pool] = p
	}
	return p
}

// chooseScheduler returns the node that is to schedule this node's waiters of a pool, "" for this one.
func (c *cluster) chooseScheduler(pool string, p *schedulingNode, now time.Time) string {
	if p.node != "" && now.Sub(p.lastSeen) > announceTTL {
		p.fallbackUntil = now.Add(fallbackFor)
		c.fallbacks.note(pool, Fallback{Scheduler: p.node, IsSilent: true}, now)
	}
	if now.Before(p.fallbackUntil) {
		return ""
	}
	return c.lookupScheduler(pool)
}

// lookupScheduler returns the node that schedules the pool's group, "" for this one.
func (c *cluster) lookupScheduler(pool string) string {
	if c.peers == nil {
		return ""
	}
	return c.peers.Scheduler(c.queue.fleet.Group(pool))
}

// submitWaiter registers the local waiter e with its scheduler.
func (c *cluster) submitWaiter(e *entry, now time.Time) {
	if e.id.Number == 0 {
		c.lastID++
		e.id.Number = c.lastID
		c.localByID[e.id.Number] = e
	}
	p := c.schedulerOf(e.pool, now)
	if p.node != "" && !c.peers.Send(p.node, c.addGroupModel(e.waitMessage(now), now)) {
		p.fallbackUntil = now.Add(fallbackFor)
		c.switchScheduler(e.pool, p, "", now)
		return
	}
	switch {
	case e.scheduled.Waits():
	case p.node == "":
		c.schedule(e, nil, now)
	default:
		c.comparisons.scheduleOnExtra(e, p.node, now)
	}
}

// withdrawWaiter removes e from its schedulers.
func (c *cluster) withdrawWaiter(e *entry) {
	c.queue.scheduler.Drop(&e.scheduled)
	c.leavePeer(e)
	c.forgetWaiter(e)
}

// leavePeer withdraws a local waiter from the peer that schedules its pool, and returns that peer, or "" for none.
func (c *cluster) leavePeer(e *entry) (node string) {
	p := c.schedulers[e.pool]
	if p == nil || p.node == "" {
		return ""
	}
	c.peers.Send(p.node, &queuemsg.Message{Op: queuemsg.Leave, Pool: e.pool, ID: e.id.Number})
	return p.node
}

// admitOwn admits a local waiter that this node's scheduler has chosen. If the waiter was also submitted to a peer,
// admitOwn withdraws it there.
func (c *cluster) admitOwn(a admission.Admission, group string) {
	e := a.Request.(*entry)
	node := c.leavePeer(e)
	c.queue.admitLocal(e, Admission{group: group, grant: &a.Grant, isUrgent: a.UsesHeadroom})
	if node != "" && a.Timed {
		c.queue.leases.reportLeases(node, group, a.Tenant)
	}
}

// forgetWaiter deletes a local waiter that has left the queue. If it was the pool's last waiter, the pool's
// schedulingNode is deleted too.
func (c *cluster) forgetWaiter(e *entry) {
	delete(c.localByID, e.id.Number)
	if c.queue.local.CountInPool(e.pool) == 0 {
		delete(c.schedulers, e.pool)
	}
}

// switchScheduler moves a pool's local waiters to another scheduler, in order of arrival.
func (c *cluster) switchScheduler(pool string, p *schedulingNode, node string, now time.Time) {
	old := p.node
	p.node, p.lastSeen = node, now
	all := ownersOf(c.queue.local.Entries(pool))
	for _, e := range all {
		c.queue.scheduler.Drop(&e.scheduled)
		if old != "" {
			c.peers.Send(old, &queuemsg.Message{Op: queuemsg.Leave, Pool: pool, ID: e.id.Number})
		}
	}
	for _, e := range all {
		if c.submitWaiter(e, now); p.node != node {
			return // the node was unreachable, so all waiters have moved again
		}
	}
}

// checkSchedulers replaces schedulers that changed or went silent.
func (c *cluster) checkSchedulers(now time.Time) {
	for pool, p := range c.schedulers {
		if node := c.chooseScheduler(pool, p, now); node != p.node {
			c.switchScheduler(pool, p, node, now)
		}
	}
}

// pollEvery returns the time until the next poll. In a cluster it has jitter, because nodes in fallback compete for
// capacity by polling.
func (c *cluster) pollEvery() time.Duration {
	if c.peers == nil {
		return pollRoomEvery
	}
	return pollRoomEvery/2 + random.N(pollRoomEvery)
}

// inFallback reports whether this node schedules a pool in place of its proper scheduler.
func (c *cluster) inFallback(pool string) bool {
	p := c.schedulers[pool]
	return p != nil && p.node == "" && !p.fallbackUntil.IsZero() && time.Now().Before(p.fallbackUntil)
}

// waitsForPoll reports whether a pool or subset in this node's scheduler may be served only by polls, because other
// nodes admit waiters onto the same engines. Free capacity then goes to the node that polls first.
func (c *cluster) waitsForPoll(name string) bool {
	return c.inFallback(name) || c.subsets.isExtra(name)
}

// reportBooking reports to a scheduler that the waiter with this ID is booked.
func (c *cluster) reportBooking(scheduler, pool string, id uint64) {
	c.peers.Send(scheduler, &queuemsg.Message{Op: queuemsg.Started, Pool: pool, ID: id}) // if this fails, the admission expires
}

// notifyScheduler reports the end of a request to the pool's scheduler, if that is another node and the pool's group
// has waiters.
func (c *cluster) notifyScheduler(pool string) {
	if node := c.lookupScheduler(pool); node != "" && c.queue.hasWaiters(c.queue.fleet.Group(pool), time.Now()) {
		c.peers.Send(node, &queuemsg.Message{Op: queuemsg.Finished, Pool: pool}) // if this fails, the scheduler's poll finds the capacity
	}
}

// hasContended reports whether another scheduler has waiters in a pool of the group for which test returns true.
func (c *cluster) hasContended(group string, now time.Time, test func(pool string) bool) bool {
	expired := now.Add(-announceTTL)
	for pool, a := range c.contended {
		if a.at.Before(expired) {
			delete(c.contended, pool)
		} else if a.group == group && test(pool) {
			return true
		}
	}
	return false
}

// dropPeer drops a node's waiters, and takes over the local waiters that the node was scheduling.
func (c *cluster) dropPeer(node string, now time.Time) {
	c.remote.dropNode(node)
	for pool, p := range c.schedulers {
		if p.node == node {
			c.switchScheduler(pool, p, "", now)
		}
	}
}

// handleMessage applies a peer's message, and reports whether a waiter of the message's group may now be admitted.
func (c *cluster) handleMessage(node string, m *queuemsg.Message, now time.Time) (mayAdmit bool) {
	id := admission.WaiterID{Node: node, Number: m.ID}
	c.adoptGroupModel(m, now)
	switch m.Op {
	case queuemsg.Wait:
		return c.remote.handleWait(id, m, now)
	case queuemsg.Leave:
		return c.remote.handleLeave(id)
	case queuemsg.Started:
		c.queue.scheduler.Pending.Settle(id)
		return true
	case queuemsg.Finished:
		return true
	case queuemsg.Admit:
		c.handleAdmit(node, m, now)
	case queuemsg.SlotUsage:
		c.queue.leases.handleUsage(peerGroup{node, m.Pool}, m.Usage, now)
	case queuemsg.Decline:
		if p := c.schedulers[m.Pool]; p != nil && p.node == node {
			p.fallbackUntil = now.Add(fallbackFor)
			if e := c.localByID[m.ID]; e != nil && e.Limit != 0 {
				c.fallbacks.note(m.Pool, Fallback{Scheduler: node}, now)
			}
			c.switchScheduler(m.Pool, p, "", now)
			return true
		}
	case queuemsg.QueueNonEmpty:
		c.handleNonEmpty(node, m, now)
	case queuemsg.QueueEmpty:
		delete(c.contended, m.Pool)
	case queuemsg.AskEngines:
		c.handleAskEngines(node, m.Pool)
	case queuemsg.ListEngines:
		c.comparisons.handleListEngines(node, m, now)
	case queuemsg.LackEngines:
		c.lacks.handleLackEngines(peerPool{node, m.Pool}, m.Engines, now)
	}
	return false
}

// handleAdmit admits a local waiter that its scheduler has chosen, unless the waiter has left. The scheduler has
// counted a lease in either case, so handleAdmit sends it the true count.
func (c *cluster) handleAdmit(node string, m *queuemsg.Message, now time.Time) {
	group := c.queue.fleet.Group(m.Pool)
	e, p := c.localByID[m.ID], c.schedulers[m.Pool]
	if e != nil && p != nil && p.node == node && e.pool == m.Pool {
		p.lastSeen = now
		c.comparisons.compare(node, m.Pool, m.Fingerprint, now)
		c.queue.scheduler.Drop(&e.scheduled)
		if e.Lease != nil {
			c.queue.scheduler.List.AddHeld(group, e.Tenant, e.units(), now)
		}
		c.queue.admitLocal(e, Admission{group: group, scheduler: node, grant: (*admission.Grant)(m.Grant), isUrgent: m.Urgent})
	}
	if e == nil || e.Lease != nil {
		c.queue.leases.reportLeases(node, group, m.Tenant)
	}
}

// handleNonEmpty records that a pool has waiters.
func (c *cluster) handleNonEmpty(node string, m *queuemsg.Message, now time.Time) {
	pool := m.Pool
	if p := c.schedulers[pool]; p != nil && p.node == node {
		p.lastSeen = now
	}
	if node == c.lookupScheduler(pool) {
		c.comparisons.compare(node, pool, m.Fingerprint, now)
	}
	if _, ok := c.contended[pool]; ok || len(c.contended) < maxContended {
		c.contended[pool] = announcement{group: c.queue.fleet.Group(pool), at: now}
	}
}
