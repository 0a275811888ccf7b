package tenant

import (
	"time"

	"kvca/internal/random"
	"kvca/state/queuemsg"
)

const (
	// maxRemoteWaiters bounds the remote waiters that this node schedules.
	maxRemoteWaiters = 65536
	// maxContended bounds the pools with remote waiters that are tracked.
	maxContended = 4096
	// A scheduler announces a pool with waiters every announceEvery, valid for announceTTL. A
	// scheduler that is silent for longer is avoided for fallbackFor.
	announceEvery = 300 * time.Millisecond
	announceTTL   = time.Second
	fallbackFor   = 5 * time.Second
	// remoteGrace is how long a remote waiter is kept past its deadline, if its node does not
	// withdraw it.
	remoteGrace = 5 * time.Second
)

// Peers are the other nodes of a cluster.
type Peers interface {
	// Scheduler returns the node that schedules a pool, or "" if that is this node or unreachable.
	Scheduler(pool string) string
	// Send queues a message without blocking, and reports whether it could.
	Send(node string, m *queuemsg.Message) bool
	// Broadcast sends a message to all reachable nodes.
	Broadcast(m *queuemsg.Message)
}

// remoteQueue is the queue's state about other nodes. Queue.mu guards it.
type remoteQueue struct {
	peers Peers // nil on a single node
	// room returns the free slots of a pool with remote waiters; see Queue.Share.
	room func(pool string, backends uint64, size int64) (int, bool)

	// schedulers has the pools with local waiters; localByID has those waiters.
	schedulers map[string]*scheduler
	localByID  map[uint64]*entry
	lastID     uint64
	// admittedBy has, for each pool, the peers that have admitted a local waiter that has no Slot and is not booked yet, at most
	// maxWaitingLimit. The pool's scheduler may have changed since.
	admittedBy map[string][]string

	// remoteWaiters are the remote waiters that this node schedules. announced is when each pool was last
	// announced as having waiters.
	remoteWaiters map[remoteID]*entry
	announced     map[string]time.Time

	// contended has the pools for which another scheduler has announced waiters.
	contended map[string]announcement
}

// announcement is when a pool was last said to have waiters, and its group at that time.
type announcement struct {
	group string
	at    time.Time
}

// remoteID identifies a waiter on another node.
type remoteID struct {
	node string
	id   uint64
}

// scheduler is the node that decides who is next in a pool with local waiters.
type scheduler struct {
	node          string    // "" for this one
	lastSeen      time.Time // its last announcement or admission, or when it was chosen
	fallbackUntil time.Time // this node schedules the pool itself until then
}

func newRemoteQueue() remoteQueue {
	return remoteQueue{
		schedulers: make(map[string]*scheduler), localByID: make(map[uint64]*entry), remoteWaiters: make(map[remoteID]*entry),
		announced: make(map[string]time.Time), contended: make(map[string]announcement), admittedBy: make(map[string][]string),
	}
}

// Share joins the queue with those of the other nodes, so that all waiters for a pool have one
// order. Call it once, before Enter; earlier messages are dropped.
//
// room follows the rules of [Room]. known is false if the pool does not exist here, or if backends
// is neither 0 nor the fingerprint of its backends.
func (q *Queue) Share(peers Peers, room func(pool string, backends uint64) (free int, known bool)) {
	q.ShareSized(peers, func(pool string, backends uint64, _ int64) (int, bool) { return room(pool, backends) })
}

// ShareSized is Share for pools whose room depends on the waiter's Size.
func (q *Queue) ShareSized(peers Peers, room func(pool string, backends uint64, size int64) (free int, known bool)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.remote.peers, q.remote.room = peers, room
}

// schedulerOf returns the pool's scheduler, choosing one if needed. q.mu is held.
func (q *Queue) schedulerOf(pool string, now time.Time) *scheduler {
	p := q.remote.schedulers[pool]
	if p == nil {
		p = &scheduler{node: q.lookupScheduler(pool), lastSeen: now}
		q.remote.schedulers[pool] = p
	}
	return p
}

// lookupScheduler returns the node that schedules the pool's group, "" for this one. q.mu is held.
func (q *Queue) lookupScheduler(pool string) string {
	if q.remote.peers == nil {
		return ""
	}
	return q.remote.peers.Scheduler(q.groupOf(pool))
}

// submitWaiter registers the local waiter e with its scheduler. q.mu is held.
func (q *Queue) submitWaiter(e *entry, now time.Time) {
	if e.id == 0 {
		q.remote.lastID++
		e.id = q.remote.lastID
		q.remote.localByID[e.id] = e
	}
	p := q.schedulerOf(e.pool, now)
	if p.node != "" && !q.remote.peers.Send(p.node, q.waitMessage(e, now)) {
		p.fallbackUntil = now.Add(fallbackFor)
		q.switchScheduler(e.pool, p, "", now)
		return
	}
	if p.node == "" && !e.scheduled.Waits() {
		e.scheduled = e.listEntry(q.groupOf(e.pool))
		e.scheduled.Deadline = e.Deadline.Add(time.Hour) // it is removed together with e.listed
		q.scheduled.Add(&e.scheduled, now)
	}
}

func (q *Queue) waitMessage(e *entry, now time.Time) *queuemsg.Message {
	return &queuemsg.Message{
		Op: queuemsg.Wait, Pool: e.pool, ID: e.id, Tenant: e.Tenant, Class: uint8(e.Class), Weight: e.Weight,
		Waited: now.Sub(e.Since), Left: e.Deadline.Sub(now), Backends: e.Backends, HeadStart: e.headStart, Size: e.Size, Leased: e.Lease != nil,
		Overdue: e.Overdue, Need: e.needMessage(), User: e.User,
	}
}

// withdrawWaiter removes e from its scheduler. q.mu is held.
func (q *Queue) withdrawWaiter(e *entry) {
	delete(q.remote.localByID, e.id)
	if e.scheduled.Waits() {
		q.scheduled.Drop(&e.scheduled)
	} else if p := q.remote.schedulers[e.pool]; p != nil && p.node != "" {
		q.remote.peers.Send(p.node, &queuemsg.Message{Op: queuemsg.Leave, Pool: e.pool, ID: e.id})
	}
	q.forgetScheduler(e.pool)
}

// forgetScheduler forgets the scheduler of a pool without local waiters.
func (q *Queue) forgetScheduler(pool string) {
	if q.local.CountInPool(pool) == 0 {
		delete(q.remote.schedulers, pool)
	}
}

// switchScheduler moves a pool's local waiters to another scheduler, in order of arrival. q.mu is held.
func (q *Queue) switchScheduler(pool string, p *scheduler, node string, now time.Time) {
	old := p.node
	p.node, p.lastSeen = node, now
	all := ownersOf(q.local.Entries(pool))
	for _, e := range all {
		switch {
		case e.scheduled.Waits():
			q.scheduled.Drop(&e.scheduled)
		case old != "":
			q.remote.peers.Send(old, &queuemsg.Message{Op: queuemsg.Leave, Pool: pool, ID: e.id})
		}
	}
	for _, e := range all {
		if q.submitWaiter(e, now); p.node != node {
			return // the node was unreachable, so all waiters have moved again
		}
	}
}

// checkSchedulers replaces schedulers that changed or went silent. q.mu is held.
func (q *Queue) checkSchedulers(now time.Time) {
	for pool, p := range q.remote.schedulers {
		if p.node != "" && now.Sub(p.lastSeen) > announceTTL {
			p.fallbackUntil = now.Add(fallbackFor)
		}
		node := ""
		if !now.Before(p.fallbackUntil) {
			node = q.lookupScheduler(pool)
		}
		if node != p.node {
			q.switchScheduler(pool, p, node, now)
		}
	}
}

// pollEvery returns the time until the next poll. It has jitter, because nodes in fallback compete
// for room by polling.
func (s *remoteQueue) pollEvery() time.Duration {
	if s.peers == nil {
		return pollRoomEvery
	}
	return pollRoomEvery/2 + random.N(pollRoomEvery)
}

// inFallback reports whether this node schedules a pool in place of its scheduler. Free slots then go
// to the node that polls first; otherwise a node that has all slots would keep them.
func (s *remoteQueue) inFallback(pool string) bool {
	p := s.schedulers[pool]
	return p != nil && p.node == "" && !p.fallbackUntil.IsZero() && time.Now().Before(p.fallbackUntil)
}

// noteAdmission records that a peer has admitted a local waiter. q.mu is held.
func (s *remoteQueue) noteAdmission(pool, node string) {
	if len(s.admittedBy[pool]) < maxWaitingLimit {
		s.admittedBy[pool] = append(s.admittedBy[pool], node)
	}
}

// bookedElsewhere tells a peer that has admitted a waiter of the pool that it is booked. It returns false if none has.
func (q *Queue) bookedElsewhere(pool string) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	nodes := q.remote.admittedBy[pool]
	if len(nodes) == 0 {
		return false
	}
	last := len(nodes) - 1
	q.remote.admittedBy[pool] = nodes[:last]
	if last == 0 {
		delete(q.remote.admittedBy, pool)
	}
	q.reportBooking(nodes[last], pool, 0)
	return true
}

// reportBooking tells a scheduler that the waiter with an id is booked, or for 0 any of this node. q.mu is held.
func (q *Queue) reportBooking(scheduler, pool string, id uint64) {
	q.remote.peers.Send(scheduler, &queuemsg.Message{Op: queuemsg.Started, Pool: pool, ID: id}) // if this fails, the admission expires
}

// notifyScheduler tells another node that a request has ended, if that schedules waiters of the pool's group.
func (q *Queue) notifyScheduler(pool string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if node := q.lookupScheduler(pool); node != "" && q.hasWaiters(q.groupOf(pool), time.Now()) {
		q.remote.peers.Send(node, &queuemsg.Message{Op: queuemsg.Finished, Pool: pool}) // if this fails, the scheduler's poll finds the room
	}
}

// hasContended reports whether another scheduler has waiters in a pool of the group that passes a test. q.mu is held.
func (s *remoteQueue) hasContended(group string, now time.Time, test func(pool string) bool) bool {
	expired := now.Add(-announceTTL)
	for pool, a := range s.contended {
		if a.at.Before(expired) {
			delete(s.contended, pool)
		} else if a.group == group && test(pool) {
			return true
		}
	}
	return false
}

// announce broadcasts which of the pools scheduled here have waiters. q.mu is held.
func (q *Queue) announce(now time.Time) {
	s := &q.remote
	if s.peers == nil {
		return
	}
	for pool := range q.scheduled.Pools() {
		if now.Sub(s.announced[pool]) >= announceEvery {
			s.announced[pool] = now
			s.peers.Broadcast(&queuemsg.Message{Op: queuemsg.QueueNonEmpty, Pool: pool})
		}
	}
	for pool := range s.announced {
		if q.scheduled.CountInPool(pool) == 0 {
			delete(s.announced, pool)
			s.peers.Broadcast(&queuemsg.Message{Op: queuemsg.QueueEmpty, Pool: pool})
		}
	}
}
