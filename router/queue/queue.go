package queue

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/router/queue/admission"
	"kvca/router/queue/fairness"
	"kvca/router/queue/waitlist"
	"kvca/state/queuemsg"
)

var (
	// ErrFull is for a request that found the queue full, or was evicted from it.
	ErrFull = errors.New("the queue is full")
	// ErrWaited is for a request that timed out in the queue.
	ErrWaited = errors.New("timed out in the queue")
	// ErrRequeue is for a request that has left the queue because of Waiter.Requeue.
	ErrRequeue = errors.New("left the queue for another pool")
)

const (
	pollRoomEvery   = 20 * time.Millisecond
	askRequeueEvery = 250 * time.Millisecond
	maxWaitingLimit = 16384
	// maxInbox bounds the peers' messages that wait for a round. Admissions and lost links may use twice this bound,
	// because they are never sent again. Beyond the bound, a Wait is declined, and any other message is dropped.
	maxInbox = maxRemoteWaiters
)

// Config bounds a Queue. Zero fields take their defaults.
type Config struct {
	// MaxWaiting bounds the queued requests over all pools. If it is too low, the queue rejects requests that a short
	// wait would have served. If it is too high, requests wait for MaxWait only to time out. The default is 4096, and
	// the maximum is 16384.
	MaxWaiting int
	// MaxBytes bounds the memory for the bodies of queued requests. Keep it below the proxy's budget for all bodies, or
	// queued requests can prevent new ones from being read. The default is 256 MiB.
	MaxBytes int64
	// MaxWait is the queue timeout. If it exceeds the clients' timeout, backends do work for clients that have left.
	// The default is 30 s.
	MaxWait time.Duration
	// MaxLowPriorityWait replaces MaxWait for embeddings, and for requests that yield to higher priorities. If it is
	// too short, a batch job is rejected only because the gateway throttles it. The default is MaxWait.
	MaxLowPriorityWait time.Duration
}

func (c Config) withDefaults() Config {
	c.MaxWaiting = min(cmp.Or(max(c.MaxWaiting, 0), 4096), maxWaitingLimit)
	c.MaxBytes = cmp.Or(max(c.MaxBytes, 0), 256<<20)
	c.MaxWait = cmp.Or(max(c.MaxWait, 0), 30*time.Second)
	c.MaxLowPriorityWait = max(c.MaxLowPriorityWait, 0)
	return c
}

// Fleet is what a queue knows of the backends. Its methods follow the rules of [Room].
type Fleet interface {
	admission.Fleet
	// Group returns the same name for all pools that have backends in common, on all nodes.
	Group(pool string) string
}

// NoFleet is the Fleet of a queue whose waiters bring their own Room. Each pool is its own group.
type NoFleet struct{ admission.NoEngines }

// Group implements Fleet.
func (NoFleet) Group(pool string) string { return pool }

// Queue admits requests when their pool has capacity.
type Queue struct {
	// Users and Fairness have locks of their own.
	Users    RecentUsers
	Fairness *fairness.Tracker

	metrics *metrics
	// active counts local waiters, scheduled waiters and contended pools. While it is 0, callers can skip the lock.
	// waiting counts only local waiters.
	active, waiting atomic.Int64
	// These are the durations of Config.
	maxWait, maxLowPriorityWait atomic.Int64

	rounds rounds // calls runRound

	mu    sync.Mutex
	fleet Fleet
	local *waitlist.List // this node's waiters: bounds, eviction and deadlines
	// scheduler has the waiters of all nodes in the pools that this node schedules, and all leases.
	scheduler *admission.Scheduler
	cluster   cluster
	leases    leases
	admitter  admitter
	timer     *time.Timer
	running   bool // the timer is set, or poll is running
}

// New returns a queue for this node; reg may be nil. Share extends it to the cluster.
func New(c Config, reg prometheus.Registerer) *Queue {
	c = c.withDefaults()
	q := &Queue{
		Fairness: fairness.NewTracker(), metrics: newMetrics(reg), fleet: NoFleet{}, local: waitlist.New(c.MaxWaiting, c.MaxBytes, c.MaxWait),
	}
	q.scheduler = admission.NewScheduler(subsetFleet{q}, c.MaxWait)
	q.scheduler.MaxAdmissions = maxAdmissionsPerRound
	q.cluster.init(q)
	q.leases = leases{queue: q, local: make(groupTables), peers: make(map[peerGroup]*peerUsage)}
	q.admitter = admitter{
		local: q.local, scheduler: q.scheduler, cluster: &q.cluster, leases: &q.leases, metrics: q.metrics, woken: make(map[string]wokenGroup),
	}
	q.rounds = rounds{handle: q.runRound, seconds: q.metrics.schedulerSeconds}
	q.Reconfigure(c)
	return q
}

// Reconfigure replaces the bounds. Requests that wait keep their places and their deadlines.
func (q *Queue) Reconfigure(c Config) {
	c = c.withDefaults()
	q.SetMaxWait(c.MaxWait)
	q.maxLowPriorityWait.Store(int64(c.MaxLowPriorityWait))
	q.mu.Lock()
	defer q.mu.Unlock()
	q.local.SetBounds(c.MaxWaiting, c.MaxBytes)
}

// SetFleet lets the queue grant engines to waiters with a Demand. Call it before the first request.
func (q *Queue) SetFleet(f Fleet) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.fleet = f
}

// Share connects the queue with the other nodes' queues, so that all waiters for a pool have one order. Call it once,
// before the first request. Messages that arrive earlier are dropped.
//
// room returns a pool's free capacity for a waiter of the given Size, by the rules of [Room]. known is false if the
// pool does not exist on this node.
func (q *Queue) Share(peers Peers, room func(pool string, size int64) (free int, known bool)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.cluster.peers, q.cluster.room = peers, room
	q.Users.share(peers)
}

// Enter calls TryLease, and then Wait if that fails. It returns a duration of 0 only for a request that did not wait.
// Such a request holds no Admission, so requests that arrive together may get the same capacity.
func (q *Queue) Enter(ctx context.Context, pool string, w Waiter, room Room) (time.Duration, error) {
	if entered, ok := q.TryLease(pool, w.Tenant, w.Lease, room); ok {
		entered.Release()
		return 0, nil
	}
	return q.Wait(ctx, pool, w, room)
}

// TryLease admits a request without a wait, if the pool has capacity that no waiter on any node could use. It
// initializes lease, unless lease is nil. The Admission takes capacity until it is released, so that requests which
// arrive together do not all get the same capacity. TryLease always fails in a pool with reserves, because only the
// scheduler can enforce them.
func (q *Queue) TryLease(pool, tenant string, lease *Lease, room Room) (a Admission, ok bool) {
	now := time.Now()
	q.mu.Lock()
	a = Admission{queue: q, pool: pool, group: q.fleet.Group(pool)}
	if q.wouldOvertake(pool, a.group, now) || len(q.fleet.Reserves(pool)) > 0 {
		q.mu.Unlock()
		return Admission{}, false
	}
	_, taken := q.scheduler.Pending.Count(pool, a.group, now)
	q.scheduler.Pending.AddEntered(pool, a.group, 1)
	q.mu.Unlock()
	if room() <= taken {
		a.Release()
		return Admission{}, false
	}
	if lease != nil {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.scheduler.List.AddHeld(a.group, tenant, 1, time.Now())
		q.leases.begin(lease, Lease{pool: pool, group: a.group, tenant: tenant, units: 1})
	}
	return a, true
}

// wouldOvertake reports whether any node has a waiter in the pool, or a waiter that could be admitted in another pool
// of the group. q.mu is held.
func (q *Queue) wouldOvertake(pool, group string, now time.Time) bool {
	if q.local.CountInPool(pool) > 0 || q.scheduler.List.CountInPool(pool) > 0 {
		return true
	}
	if q.local.HasRoomForWaiter(group, now, couldTakeRoom) {
		return true
	}
	if len(q.cluster.remote.waiters) > 0 && q.scheduler.List.HasRoomForWaiter(group, now, couldTakeRoom) {
		return true
	}
	return q.cluster.hasContended(group, now, func(other string) bool {
		if other == pool {
			return true
		}
		free, known := q.cluster.room(other, 0)
		return known && free > 0
	})
}

// hasWaiters reports whether any node has a waiter in the group. q.mu is held.
func (q *Queue) hasWaiters(group string, now time.Time) bool {
	return q.local.HasWaiters(group) || q.scheduler.List.HasWaiters(group) || q.cluster.hasContended(group, now, func(string) bool { return true })
}

// Freed reports that a request of the pool has ended. Without waiters it costs one atomic load.
func (q *Queue) Freed(pool string) {
	if q.active.Load() > 0 {
		q.mu.Lock()
		q.cluster.notifyScheduler(pool)
		q.mu.Unlock()
		q.rounds.wakeWaiters(pool)
	}
}

// HandleMessage queues a message from another node for the next round, and retains m. It does not wait for the round,
// so the goroutine that reads a link may call it.
func (q *Queue) HandleMessage(node string, m *queuemsg.Message) {
	switch m.Op {
	case queuemsg.UserSeen:
		q.Users.handleUserSeen(m)
		return
	case queuemsg.UserLoads:
		q.Fairness.HandleReport(node, m, time.Now())
		return
	}
	limit := maxInbox
	if m.Op == queuemsg.Admit {
		limit = 2 * maxInbox
	}
	if peers := q.Users.sharedPeers(); !q.rounds.post(peerMessage{node, m}, limit) && m.Op == queuemsg.Wait && peers != nil {
		peers.Send(node, &queuemsg.Message{Op: queuemsg.Decline, Pool: m.Pool, ID: m.ID})
	}
}

// Broadcast sends a message to the other nodes, if there are any.
func (q *Queue) Broadcast(m *queuemsg.Message) {
	if peers := q.Users.sharedPeers(); peers != nil {
		peers.Broadcast(m)
	}
}

// PeerDown drops an unreachable node's waiters and leases, and takes over the local waiters that it scheduled. Like
// HandleMessage, it leaves that to the next round.
func (q *Queue) PeerDown(node string) { q.rounds.post(peerMessage{node: node}, 2*maxInbox) }

// runRound handles a batch of events under the lock, and then fails the waiters that have timed out.
func (q *Queue) runRound(e *events) { q.failWaiters(q.admitAndExpire(e), shedDeadline, ErrWaited) }

// admitAndExpire is the part of a round that holds the lock. It returns the waiters that have timed out.
func (q *Queue) admitAndExpire(e *events) (late []*entry) {
	q.mu.Lock()
	defer q.mu.Unlock()
	late, unfinished := q.admitter.handleEvents(e, q.fleet, time.Now())
	for _, g := range unfinished {
		q.rounds.carryOver(g.pool, g.isPoll)
	}
	q.updateState()
	return late
}

// Lag returns how late the queue's rounds are, if they are persistently late. Otherwise it returns 0.
func (q *Queue) Lag() time.Duration { return q.rounds.lag.Lasting(time.Now()) }

// MaxWait is how long a request may wait.
func (q *Queue) MaxWait() time.Duration { return time.Duration(q.maxWait.Load()) }

// MaxLowPriorityWait is the queue timeout for a request that yields to higher priorities.
func (q *Queue) MaxLowPriorityWait() time.Duration {
	return cmp.Or(time.Duration(q.maxLowPriorityWait.Load()), q.MaxWait())
}

// SetMaxWait replaces Config.MaxWait. Requests that wait keep their deadlines.
func (q *Queue) SetMaxWait(d time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.maxWait.Store(int64(d))
	q.local.SetMaxWait(d)
	q.scheduler.List.SetMaxWait(d)
}

// WaitingAll returns the number of local waiters in all pools.
func (q *Queue) WaitingAll() int64 { return q.waiting.Load() }

// admitLocal wakes a local waiter whose lease the scheduler has already counted. a must have the group, the grant and
// the admitting node. q.mu is held.
func (q *Queue) admitLocal(e *entry, a Admission) {
	a.queue = q
	a.pool = e.pool
	a.waiter = e.id.Number
	*e.Admission = a
	q.local.Drop(&e.listed)
	q.cluster.forgetWaiter(e)
	if e.Lease != nil {
		q.leases.begin(e.Lease, Lease{pool: e.pool, group: a.group, tenant: e.Tenant, units: e.units(), waited: true})
	}
	e.done <- nil
}

// updateState updates the counters and gauges, and keeps the timer running while there are waiters. q.mu
// is held.
func (q *Queue) updateState() {
	n := q.local.Len() + q.scheduler.List.Len()
	q.waiting.Store(int64(q.local.Len()))
	q.active.Store(int64(n + len(q.cluster.contended)))
	for c, gauge := range q.metrics.waiting {
		gauge.Set(float64(q.local.CountInClass(c)))
	}
	n += len(q.cluster.remote.announced)
	switch {
	case n > 0 && !q.running:
		q.running = true
		if q.timer == nil {
			q.timer = time.AfterFunc(q.cluster.pollEvery(), q.poll)
		} else {
			q.timer.Reset(q.cluster.pollEvery())
		}
	case n == 0 && q.running && q.timer.Stop():
		q.running = false // otherwise poll is about to run and stops by itself
	}
}

// poll checks every pool for expired waiters, for capacity that other nodes have freed, and for a new scheduler.
func (q *Queue) poll() {
	q.mu.Lock()
	q.cluster.checkSchedulers(time.Now())
	pools := slices.AppendSeq(slices.Collect(q.local.Pools()), q.scheduler.List.Pools())
	q.mu.Unlock()
	q.rounds.wakePools(true, pools...)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.cluster.remote.announce(time.Now())
	if q.running = q.local.Len()+q.scheduler.List.Len()+len(q.cluster.remote.announced) > 0; q.running {
		q.timer.Reset(q.cluster.pollEvery())
	}
}

// WaitingInClass returns the number of local waiters of a class, in all pools.
func (q *Queue) WaitingInClass(class int) int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.local.CountInClass(min(max(class, 0), waitlist.FlexClass))
}

// Usage returns the tenants' leases and waiters on all nodes, by group and in no order. The peers' part is up to
// a second old.
func (q *Queue) Usage() map[string][]queuemsg.TenantUsage {
	q.mu.Lock()
	defer q.mu.Unlock()
	tables := q.leases.localUsage()
	for from, p := range q.leases.peers {
		for _, u := range p.tenants {
			tables.add(from.group, u)
		}
	}
	usage := make(map[string][]queuemsg.TenantUsage, len(tables))
	for group, table := range tables {
		usage[group] = slices.Collect(maps.Values(table))
	}
	return usage
}

// Wait queues a request and blocks until it is admitted. Otherwise it returns ErrFull, ErrWaited, ErrRequeue or the
// context's error. An admitted request takes capacity until the caller releases its Admission.
func (q *Queue) Wait(ctx context.Context, pool string, w Waiter, room Room) (time.Duration, error) {
	if err := ctx.Err(); err != nil {
		q.metrics.countCancelled(err)
		return 0, err
	}
	e := newEntry(pool, w, room)
	if w.Cached != nil {
		e.headStart = waitlist.HeadStart(w.Cached(), q.MaxWait())
	}
	began := time.Now()
	if err := q.enqueue(e, began); err != nil {
		return 0, err
	}
	q.metrics.entries.Inc()
	q.rounds.wakeWaiters(pool) // capacity may have become free before e was queued
	err := q.awaitAdmission(ctx, e)
	waited := max(time.Since(began), 1)
	if err == nil && w.Demand == nil {
		q.CountWait(waited)
	}
	return waited, err
}

// CountWait adds a request's wait to the metrics. A waiter with a Demand may enter the queue several times, so its
// caller calls CountWait once the request is booked.
func (q *Queue) CountWait(waited time.Duration) { q.metrics.waited.Observe(waited.Seconds()) }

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

// enqueue adds e to the queue, or returns why it can't wait.
func (q *Queue) enqueue(e *entry, now time.Time) error {
	if last := now.Add(cmp.Or(e.MaxWait, q.MaxWait())); e.Deadline.IsZero() || e.Deadline.After(last) {
		e.Deadline = last
	}
	if !e.Deadline.After(now) {
		q.countRejection(e, shedDeadline)
		return ErrWaited
	}
	q.mu.Lock()
	isCrowded := q.local.IsHalfFull(e.Bytes)
	if isCrowded && e.Demand != nil { // waiters for one full engine must not fill the queue while others have capacity
		e.Demand = e.Demand.WithoutWait()
	}
	e.Since = cmp.Or(e.Since, now)
	e.listed = e.listEntry(q.fleet.Group(e.pool))
	e.listed.Bytes = e.Bytes
	e.listed.Exempt = e.IgnoresBounds || q.isExempt(e, isCrowded, now)
	evicted, ok := q.local.Add(&e.listed, now)
	out := ownersOf(evicted)
	for _, e := range out {
		q.cluster.withdrawWaiter(e)
	}
	if ok {
		q.cluster.submitWaiter(e, now)
	}
	if e.Lease != nil {
		q.leases.scheduleReport()
	}
	q.updateState()
	q.mu.Unlock()
	if !ok {
		q.metrics.shed.WithLabelValues(shedFull).Inc()
		return ErrFull
	}
	q.failWaiters(out, shedFull, ErrFull)
	return nil
}

// isExempt reports whether a full queue must accept an arrival, because capacity is free for it or its tenant is below
// its reserve. For a request with Units, checking the capacity is expensive, so it is done only if the queue is
// crowded. q.mu is held.
func (q *Queue) isExempt(e *entry, isCrowded bool, now time.Time) bool {
	room := 0
	if e.Units == 0 || isCrowded {
		room = e.room()
	}
	if pending, _ := q.scheduler.Pending.Count(e.pool, e.listed.Group, now); room > q.local.CountInPool(e.pool)+pending {
		return true
	}
	ahead := q.local.CountOfTenant(e.Tenant)
	if room > 0 { // the tenant's waiters for other backends can't take that capacity
		ahead = q.local.CountInFlow(e.pool, e.Tenant, e.Class)
	}
	list := q.scheduler.List
	wanted := list.Held(e.listed.Group, e.Tenant) + ahead*e.units()
	return slices.ContainsFunc(q.fleet.Reserves(e.pool), func(r waitlist.Reserves) bool { return list.SetApart(r).Exceeds(e.Tenant, wanted) })
}

// cancelWaiter removes e because its client has left, or for ErrRequeue. If e was admitted at the same moment, its
// capacity goes to the next waiter.
func (q *Queue) cancelWaiter(e *entry, cause error) error {
	q.mu.Lock()
	waited := q.local.Drop(&e.listed)
	if waited {
		q.cluster.withdrawWaiter(e)
	}
	q.updateState()
	q.mu.Unlock()
	if !waited {
		if err := <-e.done; err != nil {
			return err
		}
		e.Lease.Release()
		e.Admission.Release()
	}
	if cause != ErrRequeue {
		q.metrics.countCancelled(cause)
	}
	return cause
}

// failWaiters fails waiters that were removed from the list.
func (q *Queue) failWaiters(out []*entry, reason string, err error) {
	for _, e := range out {
		q.countRejection(e, reason)
		e.done <- err
	}
}

func (q *Queue) countRejection(e *entry, reason string) {
	if !e.StartsAtDeadline {
		q.metrics.shed.WithLabelValues(reason).Inc()
	}
}
