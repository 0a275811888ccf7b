package tenant

import (
	"cmp"
	"context"
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/room"
	"kvca/internal/waitlist"
)

var (
	// ErrQueueFull is for a request that found the queue full, or was evicted from it.
	ErrQueueFull = errors.New("the queue is full")
	// ErrWaited is for a request whose time in the queue ran out.
	ErrWaited = errors.New("timed out in the queue")
	// ErrRequeue is for a request that has left the queue because of Waiter.Requeue.
	ErrRequeue = errors.New("left the queue for another pool")
)

const (
	pollRoomEvery   = 20 * time.Millisecond
	askRequeueEvery = 250 * time.Millisecond
	maxWaitingLimit = 16384
)

// QueueConfig bounds a Queue. Zero fields take their defaults.
type QueueConfig struct {
	// MaxWaiting bounds the waiting requests over all pools. Too low, and clients are refused that
	// a short wait would have served; too high, and requests wait for MaxWait in vain. Default
	// 4096, at most 16384.
	MaxWaiting int
	// MaxBytes is how much memory the bodies of waiting requests may hold. It should
	// stay below the proxy's budget for all bodies, else waiting requests keep
	// others from being read. Default 256 MiB.
	MaxBytes int64
	// MaxWait bounds a request's wait. If it exceeds the clients' timeout, backends work for
	// clients that have left. Default 30 s.
	MaxWait time.Duration
}

func (c QueueConfig) withDefaults() QueueConfig {
	c.MaxWaiting = min(cmp.Or(max(c.MaxWaiting, 0), 4096), maxWaitingLimit)
	c.MaxBytes = cmp.Or(max(c.MaxBytes, 0), 256<<20)
	c.MaxWait = cmp.Or(max(c.MaxWait, 0), 30*time.Second)
	return c
}

// Waiter describes a waiting request.
type Waiter struct {
	// Tenant shares the slots with others of its class, by Weight.
	Tenant string
	// User is a hash of the name of the tenant's end user, or 0 for none. A tenant's users take turns.
	User uint64
	// Model is what the request asks for. A full queue refuses the user and model with the most waiters.
	Model string
	// Class is 0 for first to 9 for last.
	Class int
	// IsFlex says that the client has asked to give way to all tenants. Only such a request may have the Class 10.
	IsFlex bool
	// Weight is the tenant's share. It is clamped to the valid range; zero means 1.
	Weight float64
	// Bytes is the memory that is held while it waits.
	Bytes int64
	// Backends is a fingerprint of the pool's backends, or 0 for any. A node that has other
	// backends under the pool's name declines to schedule the waiter.
	Backends uint64
	// Size is how much room it needs, for the function of ShareSized.
	Size int64
	// Units is its share of an engine under --max-active auto, and else 0. Its lease then holds so many slots, and Need is
	// for the function of SetRoomForNeed.
	Units int
	Need  room.Need
	// Cached returns the share of the prompt that a backend holds, 0 to 1; nil means none. It is
	// called once, and only if the request has to wait. See HeadStart.
	Cached func() float64
	// Deadline ends the wait. Zero means MaxWait from now.
	Deadline time.Time
	// Since is when the request arrived, so that one which enters again keeps its age. Zero means now.
	Since time.Time
	// Timeout is after how long the client says that it gives up, or 0. The queue reads only Overdue, which says that the
	// answer would probably come too late. Such a request goes after its tenant's others.
	Timeout time.Duration
	Overdue bool
	// Requeue reports whether the request should wait elsewhere; nil means never. Wait calls it on its caller's
	// goroutine: for each value from Changed, or without that four times a second.
	Requeue func() bool
	// Changed signals that the answer of Requeue may be another.
	Changed <-chan struct{}
	// Lease gets the slot of an admitted request. Without one, the queue can't know for how long the slot is
	// held, so the tenant is charged alike for each request.
	Lease *Lease
	// Slot, unless it is nil, gets the room of an admitted request. The caller releases it in place of calling Booked. Room
	// that this node has given then stays taken however long the booking takes.
	Slot *Slot
}

// entry is one request that waits.
type entry struct {
	Waiter
	pool      string
	headStart time.Duration
	room      Room
	// listed is its place in Queue.local, and scheduled that in Queue.scheduled.
	listed, scheduled waitlist.Entry

	// A local waiter has done and an id. A remote one has the name of its node, and its id there.
	done chan error
	id   uint64
	node string
}

// listEntry describes e to a list, as exempt from its bounds: only Queue.local has any.
func (e *entry) listEntry(group string) waitlist.Entry {
	return waitlist.Entry{
		Pool: e.pool, Group: group, Tenant: e.Tenant, User: e.User, Model: e.Model, Class: e.Class, Weight: e.Weight, Exempt: true,
		Since: e.Since, Deadline: e.Deadline, HeadStart: e.headStart, Overdue: e.Overdue, Timed: e.Lease != nil, Units: e.Units, Owner: e,
	}
}

// ownersOf returns the waiters of a list's entries. Queue.mu is held.
func ownersOf(list []*waitlist.Entry) []*entry {
	owners := make([]*entry, len(list))
	for i, e := range list {
		owners[i] = e.Owner.(*entry)
	}
	return owners
}

// byOwner turns a test of waiters into one of a list's entries.
func byOwner(test func(*entry) bool) func(*waitlist.Entry) bool {
	return func(e *waitlist.Entry) bool { return test(e.Owner.(*entry)) }
}

func (e *entry) hasRoom() bool { return e.room() > 0 }

// Room returns how many more requests a pool can take. The queue calls it from any goroutine, also under its
// lock. It must not block, panic or call the queue.
type Room func() int

// Queue lets requests in as their pool has room.
type Queue struct {
	metrics *queueMetrics
	// active counts local waiters, scheduled waiters and contended pools; at 0 the lock can be
	// skipped. waiting counts local waiters.
	active, waiting atomic.Int64
	maxWait         atomic.Int64 // a time.Duration

	mu         sync.Mutex
	local      *waitlist.List // this node's waiters: bounds, eviction and deadlines
	scheduled  *waitlist.List // the waiters of all nodes in the pools that this node schedules, and all leases
	timer      *time.Timer
	running    bool // the timer is set, or poll is running
	remote     remoteQueue
	unbooked   unbookedCounts
	usage      slotUsage
	groupOf    func(pool string) string     // see SetGroups
	reservesOf func(pool string) []Reserves // see SetReserves
	scopeOf    func(pool string) string     // see SetReserveScopes

	roomForNeed func(pool string, n room.Need) int // see SetRoomForNeed; nil before
}

// NewQueue returns a queue for this node; reg may be nil. Share extends it to the cluster.
func NewQueue(c QueueConfig, reg prometheus.Registerer) *Queue {
	c = c.withDefaults()
	q := &Queue{
		metrics:    newQueueMetrics(reg),
		local:      waitlist.New(c.MaxWaiting, c.MaxBytes, c.MaxWait),
		scheduled:  waitlist.New(math.MaxInt, math.MaxInt64, c.MaxWait),
		remote:     newRemoteQueue(),
		unbooked:   unbookedCounts{ofPool: newAdmittedCounts(), ofGroup: newAdmittedCounts()},
		groupOf:    func(pool string) string { return pool },
		reservesOf: func(string) []Reserves { return nil },
		scopeOf:    func(pool string) string { return pool },
		usage:      newSlotUsage(),
	}
	q.maxWait.Store(int64(c.MaxWait))
	return q
}

// Enter is TryLease, and then Wait if that fails. Only without a wait is an admitted request's duration 0. Such a
// request holds no Slot, so requests that arrive together may get the same room.
func (q *Queue) Enter(ctx context.Context, pool string, w Waiter, room Room) (time.Duration, error) {
	if slot, ok := q.TryLease(pool, w.Tenant, w.Lease, room); ok {
		slot.Release()
		return 0, nil
	}
	return q.Wait(ctx, pool, w, room)
}

// Freed reports that a request of the pool has ended. Without waiters it costs one atomic load.
func (q *Queue) Freed(pool string) {
	if q.active.Load() > 0 {
		q.notifyScheduler(pool)
		q.wakeWaiters(pool)
	}
}

// Booked reports that a request admitted after a wait now shows in the pool's load, or never will.
// Without the call, one slot stays unused for bookingTimeout.
func (q *Queue) Booked(pool string) {
	if q.bookedElsewhere(pool) {
		return
	}
	q.mu.Lock()
	q.unbooked.markBooked(pool, q.groupOf(pool), remoteID{})
	q.mu.Unlock()
	q.wakeWaiters(pool)
}

// MaxWait is how long a request may wait.
func (q *Queue) MaxWait() time.Duration { return time.Duration(q.maxWait.Load()) }

// SetMaxWait replaces QueueConfig.MaxWait. Requests that wait keep their deadlines.
func (q *Queue) SetMaxWait(d time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.maxWait.Store(int64(d))
	q.local.SetMaxWait(d)
	q.scheduled.SetMaxWait(d)
}

// WaitingAll returns the number of local waiters in all pools.
func (q *Queue) WaitingAll() int64 { return q.waiting.Load() }

// Wait queues a request and blocks until it is admitted, or returns ErrQueueFull, ErrWaited, ErrRequeue or the
// context's error. An admitted request counts against the room until the caller calls Booked.
func (q *Queue) Wait(ctx context.Context, pool string, w Waiter, room Room) (time.Duration, error) {
	if err := ctx.Err(); err != nil {
		q.countCancelled(err)
		return 0, err
	}
	e := q.newEntry(pool, w, room)
	if w.Cached != nil {
		e.headStart = HeadStart(w.Cached(), q.MaxWait())
	}
	began := time.Now()
	if err := q.enqueue(e, began); err != nil {
		return 0, err
	}
	q.wakeWaiters(pool) // room may have appeared before e was queued
	err := q.awaitAdmission(ctx, e)
	waited := max(time.Since(began), 1)
	if err == nil {
		q.metrics.waited.Observe(waited.Seconds())
	}
	return waited, err
}

// awaitAdmission returns when e has left the queue, for whatever reason.
func (q *Queue) awaitAdmission(ctx context.Context, e *entry) error {
	var ask <-chan time.Time
	if e.Requeue != nil && e.Changed == nil {
		ticker := time.NewTicker(askRequeueEvery)
		defer ticker.Stop()
		ask = ticker.C
	}
	for {
		select {
		case err := <-e.done:
			return err
		case <-ctx.Done():
			return q.cancelWaiter(e, ctx.Err())
		case <-ask:
		case <-e.Changed:
		}
		if e.Requeue != nil && e.Requeue() {
			return q.cancelWaiter(e, ErrRequeue)
		}
	}
}

func (q *Queue) newEntry(pool string, w Waiter, room Room) *entry {
	return &entry{Waiter: w.clamped(), pool: pool, room: room, done: make(chan error, 1)}
}

func (w Waiter) clamped() Waiter {
	w.Units = min(max(w.Units, 0), room.Units)
	w.Bytes = max(w.Bytes, 0)
	if !w.IsFlex || w.Class != waitlist.FlexClass {
		w.Class = min(max(w.Class, 0), lowestClass)
	}
	if !(w.Weight > 0) {
		w.Weight = 1
	}
	w.Weight = min(max(w.Weight, minWeight), maxWeight)
	return w
}

// HeadStart is by how much a waiter counts as having arrived earlier than the others of its tenant.
// A conversation that waits loses its cache to those that run, and then has to compute it again, so
// serving warm ones first raises throughput. No waiter is passed for more than half of maxWait.
func HeadStart(cached float64, maxWait time.Duration) time.Duration {
	return waitlist.HeadStart(cached, maxWait)
}

// enqueue adds e to the queue, or returns why it can't wait.
func (q *Queue) enqueue(e *entry, now time.Time) error {
	if last := now.Add(q.MaxWait()); e.Deadline.IsZero() || e.Deadline.After(last) {
		e.Deadline = last
	}
	if !e.Deadline.After(now) {
		q.metrics.shed.WithLabelValues(shedDeadline).Inc()
		return ErrWaited
	}
	q.mu.Lock()
	q.sizeRoom(e)
	e.Since = cmp.Or(e.Since, now)
	e.listed = e.listEntry(q.groupOf(e.pool))
	e.listed.Bytes = e.Bytes
	e.listed.Exempt = q.hasFreeSlot(e, now)
	evicted, ok := q.local.Add(&e.listed, now)
	out := ownersOf(evicted)
	for _, e := range out {
		q.withdrawWaiter(e)
	}
	if ok {
		q.submitWaiter(e, now)
	}
	if e.Lease != nil {
		q.scheduleReport()
	}
	q.updateState()
	q.mu.Unlock()
	if !ok {
		q.metrics.shed.WithLabelValues(shedFull).Inc()
		return ErrQueueFull
	}
	q.failWaiters(out, shedFull, ErrQueueFull)
	return nil
}

// cancelWaiter removes e because its client has left, or for ErrRequeue. If e was admitted at the same
// moment, its slot goes to the next waiter.
func (q *Queue) cancelWaiter(e *entry, cause error) error {
	q.mu.Lock()
	waited := q.local.Drop(&e.listed)
	if waited {
		q.withdrawWaiter(e)
	}
	q.updateState()
	q.mu.Unlock()
	if !waited {
		if err := <-e.done; err != nil {
			return err
		}
		e.Lease.Release()
		if e.Slot != nil {
			e.Slot.Release()
		} else {
			q.Booked(e.pool)
		}
	}
	if cause != ErrRequeue {
		q.countCancelled(cause)
	}
	return cause
}

func (q *Queue) countCancelled(cause error) {
	reason := shedClientGone
	if errors.Is(cause, context.DeadlineExceeded) {
		reason = shedDeadline
	}
	q.metrics.shed.WithLabelValues(reason).Inc()
}

// failWaiters fails waiters that were removed from the list.
func (q *Queue) failWaiters(out []*entry, reason string, err error) {
	for _, e := range out {
		q.metrics.shed.WithLabelValues(reason).Inc()
		e.done <- err
	}
}

// Waiting returns the number of local waiters for a pool.
func (q *Queue) Waiting(pool string) int {
	if q.waiting.Load() == 0 {
		return 0
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.local.CountInPool(pool)
}
