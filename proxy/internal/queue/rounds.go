package queue

import (
	"sync"
	"time"

	"kvca/internal/admission"
	"kvca/internal/worktime"
	"kvca/state/queuemsg"
)

// This file admits waiting requests in rounds. Arrivals, ends of requests and the peers' messages collect in an inbox, and one round
// handles all of them under the queue's lock. A pool is the set of backends for which a request waits, and a group is the pools that have
// backends in common. A pool is in fallback while this node stands in for the node that should schedule it.
//
// q.local has this node's waiters, and q.scheduler has those that this node schedules, its peers' included. A lease is a tenant's hold on
// room while its request runs. A poll is a round that a timer starts for all pools with waiters. Only polls admit waiters in fallback, so
// that a node which has all the room does not keep it by refilling it at once.

const (
	// maxAdmissionsPerRound bounds the time for which a round holds the lock, and for which a new chat waits behind a burst.
	maxAdmissionsPerRound = 64
	// maxInbox bounds the peers' messages that wait for a round. Admissions and lost links may take as many again, since nothing
	// would repeat them. A further waiter is declined, and any other message is dropped.
	maxInbox = maxRemoteWaiters
)

// events is what has happened since the last round began.
type events struct {
	messages []peerMessage
	// pools may have room for a waiter. The value is true for a poll, which also admits waiters in fallback.
	pools map[string]bool
	// since is when the first event came, or zero for none.
	since time.Time
}

// peerMessage is a message from a node. A nil message says that its link is down.
type peerMessage struct {
	node string
	*queuemsg.Message
}

func (e *events) addPool(pool string, isPoll bool) {
	if e.pools == nil {
		e.pools = make(map[string]bool)
	}
	e.pools[pool] = e.pools[pool] || isPoll
}

// inbox collects events for rounds, of which one runs at a time. No call waits for a round.
type inbox struct {
	mu     sync.Mutex
	events events
	// isServed says that a goroutine runs rounds, and will run another for these events.
	isServed bool
}

// add applies a change to the events, for something that happened at a time. If it returns true, the caller must run the next round.
func (b *inbox) add(at time.Time, change func(*events)) (mustServe bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	change(&b.events)
	if b.events.since.IsZero() || at.Before(b.events.since) {
		b.events.since = at
	}
	mustServe = !b.isServed
	b.isServed = true
	return mustServe
}

// take returns the events, and starts anew in the memory of spare.
func (b *inbox) take(spare events) events {
	clear(spare.messages)
	clear(spare.pools)
	b.mu.Lock()
	defer b.mu.Unlock()
	taken := b.events
	b.events = events{messages: spare.messages[:0], pools: spare.pools}
	return taken
}

// keepServing reports whether the caller, which has run a round, must run another.
func (b *inbox) keepServing() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.isServed = !b.events.since.IsZero()
	return b.isServed
}

// HandleMessage takes a message from another node, and keeps m. It waits for no round, so a link's reader may call it.
func (q *Queue) HandleMessage(node string, m *queuemsg.Message) {
	if m.Op == queuemsg.UserSeen {
		q.Users.handleUserSeen(m)
		return
	}
	limit := maxInbox
	if m.Op == queuemsg.Admit {
		limit = 2 * maxInbox
	}
	if peers := q.Users.sharedPeers(); !q.post(peerMessage{node, m}, limit) && m.Op == queuemsg.Wait && peers != nil {
		peers.Send(node, &queuemsg.Message{Op: queuemsg.Decline, Pool: m.Pool, ID: m.ID})
	}
}

// PeerDown drops an unreachable node's waiters and leases, and takes over the local waiters that it scheduled. Like HandleMessage, it
// leaves that to the next round.
func (q *Queue) PeerDown(node string) { q.post(peerMessage{node: node}, 2*maxInbox) }

// post passes a message to the next round. It returns false, and drops the message, if so many wait already.
func (q *Queue) post(m peerMessage, limit int) (isPosted bool) {
	mustServe := q.inbox.add(time.Now(), func(e *events) {
		isPosted = len(e.messages) < limit
		if isPosted {
			e.messages = append(e.messages, m)
		}
	})
	if mustServe {
		go q.serve()
	}
	return isPosted
}

// wakeWaiters admits the next waiters of the pool's group. Those in fallback are left to poll.
func (q *Queue) wakeWaiters(pool string) { q.wakePools(false, pool) }

// wakePools runs a round for the groups of some pools. If one runs already, it leaves them to the next and returns at once.
func (q *Queue) wakePools(isPoll bool, pools ...string) {
	mustServe := q.inbox.add(time.Now(), func(e *events) {
		for _, pool := range pools {
			e.addPool(pool, isPoll)
		}
	})
	if !mustServe {
		return
	}
	if q.runRound() {
		go q.serve() // the caller has a request to serve
	}
}

// serve runs rounds, and ends as soon as no event is left.
func (q *Queue) serve() {
	for q.runRound() {
	}
}

// runRound handles all events so far, and reports whether the caller must run another round.
func (q *Queue) runRound() (hasMore bool) {
	defer func() { hasMore = q.inbox.keepServing() }()
	q.round = q.inbox.take(q.round)
	took := worktime.Measure(func() { q.failWaiters(q.handleEvents(&q.round), shedDeadline, ErrWaited) })
	q.metrics.schedulerSeconds.Add(took.Seconds())
	q.lag.Add(q.round.since, time.Now())
	return false
}

// handleEvents applies the peers' messages, and admits the waiters that may go. It returns those whose time has run out.
func (q *Queue) handleEvents(e *events) (late []*entry) {
	q.mu.Lock()
	defer q.mu.Unlock()
	now := time.Now()
	hasNewWaiter := q.handleMessages(e, now)
	late = ownersOf(q.local.Expire(now))
	for _, w := range late {
		q.cluster.withdrawWaiter(w)
	}
	q.cluster.expireWaiters(now)
	for _, g := range q.groupsOf(e.pools, now) {
		if q.admitWaiters(g, now) == maxAdmissionsPerRound {
			q.inbox.add(e.since, func(next *events) { next.addPool(g.pool, g.isPoll) })
		}
	}
	if hasNewWaiter {
		q.cluster.announce(now)
	}
	q.metrics.countWork(q.scheduler.Work)
	q.scheduler.Work = admission.Work{}
	q.updateState()
	return late
}

// handleMessages adds the pools to e in which the messages may have made room. q.mu is held.
func (q *Queue) handleMessages(e *events, now time.Time) (hasNewWaiter bool) {
	for _, m := range e.messages {
		switch {
		case m.Message == nil:
			q.leases.dropPeerUsage(now, func(from peerGroup, _ *peerUsage) bool { return from.node == m.node })
			q.cluster.dropPeer(m.node, now)
		case q.cluster.peers != nil && q.cluster.handleMessage(m.node, m.Message, now):
			e.addPool(m.Pool, false)
			hasNewWaiter = hasNewWaiter || m.Op == queuemsg.Wait
		}
	}
	return hasNewWaiter
}

// wokenGroup is a group that may have room, with one of its pools.
type wokenGroup struct {
	name, pool string
	isPoll     bool
}

// groupsOf returns the groups of events.pools, after it has moved each pool to its group. q.mu is held.
func (q *Queue) groupsOf(pools map[string]bool, now time.Time) map[string]wokenGroup {
	clear(q.woken)
	for pool, isPoll := range pools {
		name := q.regroup(pool, now)
		q.woken[name] = wokenGroup{name: name, pool: pool, isPoll: isPoll || q.woken[name].isPoll}
	}
	return q.woken
}

// admitWaiters admits those of a group that the scheduler lets go, and returns their number. q.mu is held.
func (q *Queue) admitWaiters(g wokenGroup, now time.Time) int {
	isPaused := q.cluster.waitsForPoll
	if g.isPoll {
		isPaused = nil
	}
	admitted := q.scheduler.Schedule(g.name, now, isPaused)
	for _, a := range admitted {
		if a.ID.Node != "" {
			q.metrics.admissions.WithLabelValues("other").Inc()
			q.cluster.admitRemote(a, g.name, now)
		} else {
			q.metrics.admissions.WithLabelValues("own").Inc()
			q.cluster.admitOwn(a, g.name)
		}
	}
	return len(admitted)
}

// Lag returns by how much the queue's work has been late, if it keeps being late. Otherwise it returns 0.
func (q *Queue) Lag() time.Duration { return q.lag.Lasting(time.Now()) }
