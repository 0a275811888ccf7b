package queue

import (
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/lag"
	"kvca/router/queue/worktime"
	"kvca/state/queuemsg"
)

// rounds runs a function on batches of events, one batch at a time. This resembles flat combining: the goroutine that
// finds no round running does the work for all others. No lock of rounds is held during the function, and all methods
// may be called from any goroutine.
type rounds struct {
	// handle is one round. It may change the events, but must not keep them.
	handle func(*events)
	// seconds counts the time spent in handle. lag measures the time from a round's first event to the end of the
	// round.
	seconds prometheus.Counter
	lag     lag.Meter

	inbox   inbox
	current events // belongs to the goroutine that runs a round
}

// post passes a message to the next round. It drops the message and returns false if limit messages are already
// waiting.
func (r *rounds) post(m peerMessage, limit int) (isPosted bool) {
	mustServe := r.inbox.add(time.Now(), func(e *events) {
		isPosted = len(e.messages) < limit
		if isPosted {
			e.messages = append(e.messages, m)
		}
	})
	if mustServe {
		go r.serve()
	}
	return isPosted
}

// wakeWaiters runs a round for the pool's group. Waiters in fallback are left to the next poll.
func (r *rounds) wakeWaiters(pool string) { r.wakePools(false, pool) }

// wakePools runs a round for the groups of some pools. If a round is already running, wakePools leaves the pools to the
// next round and returns immediately.
func (r *rounds) wakePools(isPoll bool, pools ...string) {
	mustServe := r.inbox.add(time.Now(), func(e *events) {
		for _, pool := range pools {
			e.addPool(pool, isPoll)
		}
	})
	if !mustServe {
		return
	}
	if r.runOne() {
		go r.serve() // the caller has a request to serve
	}
}

// carryOver leaves a pool to the next round, whose lag then counts from this round's first event. Only handle may call
// it.
func (r *rounds) carryOver(pool string, isPoll bool) {
	r.inbox.add(r.current.since, func(next *events) { next.addPool(pool, isPoll) })
}

// serve runs rounds, and ends as soon as no event is left.
func (r *rounds) serve() {
	for r.runOne() {
	}
}

// runOne handles all events so far, and reports whether the caller must run another round.
func (r *rounds) runOne() (hasMore bool) {
	defer func() { hasMore = r.inbox.keepServing() }()
	r.current = r.inbox.take(r.current)
	took := worktime.Measure(func() { r.handle(&r.current) })
	r.seconds.Add(took.Seconds())
	r.lag.Add(r.current.since, time.Now())
	return false
}

// events is what has happened since the last round began.
type events struct {
	messages []peerMessage
	// pools has the pools that may have capacity for a waiter. The value is true for a poll, which also admits waiters
	// in fallback.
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

// inbox collects the events for the next round. No call waits for a round.
//
// For example, a request ends and finds no round running, so its goroutine runs one. Meanwhile 50 requests arrive and a
// peer sends 20 messages. All of them go into the inbox, and no caller waits. After its round, the first goroutine
// returns to its request, and a new goroutine handles the 70 events in a single round.
type inbox struct {
	mu     sync.Mutex
	events events
	// isServed says that a goroutine runs rounds, and will run another for these events.
	isServed bool
}

// add applies a change to the events, for something that happened at the given time. If it returns true, the caller
// must run the next round.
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

// take returns the collected events, and reuses the memory of spare for the next ones.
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
