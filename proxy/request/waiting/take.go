package waiting

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"kvca/internal/timing"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/queue"
	"kvca/router/queue/admission"
	"kvca/router/queue/fairness"
	"kvca/router/queue/room"
)

// Request is a request that asks for capacity for one model. Take calls its methods on the caller's
// goroutine.
type Request interface {
	// Candidates reads the fleet again, and returns the request and its backends in the form that
	// routing needs.
	Candidates() (*query.Request, []*fleet.Backend)
	// MustLeave reports whether waiting is pointless, because the request has ended or another
	// model should serve it.
	MustLeave() bool
	// CrowdsBodyBudget reports whether keeping the request's body in memory for long may leave no
	// memory for other bodies.
	CrowdsBodyBudget() bool
	// FillsNoCache reports whether engines will probably reject the request, so that it needs no
	// place in a cache.
	FillsNoCache() bool
	// MayBeTooLong reports whether engines might reject the prompt as too long. A queued stream
	// would already have the status 200 by then, but agents shorten a session only after a 400.
	MayBeTooLong() bool
	// BeginHold and EndHold enclose a wait for a place in a cache, during which the request does
	// not count toward its tenant's concurrency limits. BeginHold may be repeated. EndHold returns
	// an error if those limits don't admit it again at once.
	BeginHold()
	EndHold(ctx context.Context) error
	// RefusalBeforeWait returns an error if no wait can help the request. It is called only if the
	// request finds no capacity.
	RefusalBeforeWait() error
	// Waiter describes the request to the queue: its tenant, memory, arrival and cached share.
	Waiter() queue.Waiter
	// Book routes the request once it is admitted. It returns a *router.FullError if the request
	// has to keep waiting.
	Book(ctx context.Context, use Terms) error
}

// Needs says which stages a request has to pass. A stage applies only if the settings enable it.
type Needs struct {
	// Model is the model in the router's request.
	Model string
	// Routing and Backends are the last results of Request.Candidates. They are required if Place
	// is true, and under Settings.IsFair.
	Routing  *query.Request
	Backends []*fleet.Backend
	// Sender is the request's user.
	Sender fairness.Identity
	// Room is false for a request that computes nothing, such as a cancellation.
	Room bool
	// Place is false once the request has a place. MayBeHeld is false once it has passed session
	// admission, even for another model.
	Place, MayBeHeld bool
}

// Terms are the conditions on which a request is admitted.
type Terms struct {
	// These fields are copied to query.Request. NeedsSlot keeps the request off full backends.
	// MayWait lets routing reject the request, so that it waits for a full backend that has its
	// prompt cached. Grant lists the engines on which the scheduler found capacity, and is nil if
	// the request was not scheduled.
	NeedsSlot, MayWait bool
	Grant              admission.Grant
}

// ErrLeave is for a request whose Request.MustLeave is true.
var ErrLeave = errors.New("left the queue")

// Wait is a request's wait for one attempt. It spans the calls of Take for several models. The zero
// value has not begun.
type Wait struct {
	deadline          time.Time
	limit             time.Duration // the queue timeout from which deadline was calculated
	forPlace, forRoom time.Duration // so far
	// isOrdered says that the deadline is for a wait by priority. isPastDeadline says that such a
	// wait has run out under Settings.IsFair, so that the request goes on as if the engines were
	// uncontested.
	isOrdered, isPastDeadline bool
	// held is the time spent in session admission. Reset does not clear held or heldByAuto.
	held time.Duration
	// heldByAuto says that router.AutoSessionWait has queued the request for a while. The queue for
	// capacity then does not reject it while its client is still waiting. Keep-alives have already
	// fixed the status at 200, so a rejection would be an error event in the stream, which clients
	// do not retry as they do a 429.
	heldByAuto bool
	// queuedUntil is a copy of deadline for other goroutines. It is nil until the request has to
	// wait for capacity.
	queuedUntil atomic.Pointer[time.Time]
}

// RoomDeadline returns when the request times out in the queue. waits is true from the request's
// first wait for capacity until Reset. Any goroutine may call it.
func (w *Wait) RoomDeadline() (deadline time.Time, waits bool) {
	if until := w.queuedUntil.Load(); until != nil {
		return *until, true
	}
	return time.Time{}, false
}

// Reset begins the wait of the next attempt.
func (w *Wait) Reset() {
	w.deadline = time.Time{}
	w.isPastDeadline = false
	w.forPlace, w.forRoom = 0, 0
	w.queuedUntil.Store(nil)
}

// Waited is how long the request has waited so far.
func (w *Wait) Waited() time.Duration { return w.forPlace + w.forRoom }

// Held is how long the request has waited for a place, in all attempts.
func (w *Wait) Held() time.Duration { return w.held }

// Take waits for a place in a cache, then for capacity, and then books the request. It may return
// ErrLeave, queue.ErrFull, queue.ErrWaited, the context's error, or an error of the Request. If it
// succeeds, the caller must release the RoomUse. The place stays in query.Request.Place for the
// request's retries, and the caller must close it in any case.
func (s *Service) Take(ctx context.Context, r Request, needs Needs, wait *Wait) (RoomUse, error) {
	w := waiter{Service: s, request: r, Wait: wait, model: needs.Model, sender: needs.Sender}
	use, err := w.take(ctx, needs)
	if err == router.ErrNoBackend && r.MustLeave() { // its last backend may go during routing
		return RoomUse{}, ErrLeave
	}
	return use, err
}

// LimitsRoom reports whether a --max-active is in force.
func (s *Service) LimitsRoom() bool { return s.settings.Load().MaxActive != 0 && s.cfg.Queue != nil }

// NeedsRoom reports whether the requests of a model need free capacity. The model "" stands for all
// backends.
func (s *Service) NeedsRoom(model string) bool {
	return s.ordersRequests(model) || s.cfg.Queue != nil && s.failsWhenFull(model)
}

// isLimited reports whether a model's capacity has a limit. Without --max-active, it has one if an
// eligible backend fails when full.
func (s *Service) isLimited(model string) bool {
	return s.settings.Load().MaxActive != 0 || s.failsWhenFull(model)
}

// members returns all backends of a model, on all sides of a canary.
func (s *Service) members(model string) []*fleet.Backend {
	if model == "" {
		return s.cfg.Fleet.All()
	}
	members, _ := s.cfg.Fleet.Model(model)
	return members
}

func (w *waiter) take(ctx context.Context, needs Needs) (use RoomUse, err error) {
	before := w.forPlace
	if needs.Place {
		if err := w.takePlace(ctx, needs); err != nil {
			return RoomUse{}, err
		}
	}
	var counted fairness.Request
	if needs.Room && w.IsFair() {
		counted = w.openRequest(needs.Routing, needs.Sender)
	}
	defer func() {
		if use.Counted != counted { // after an error or a panic
			counted.Close()
		}
	}()
	switch {
	case needs.Room && w.NeedsRoom(needs.Model):
		use, err = w.takeRoom(ctx)
	case w.forPlace > before && w.request.MustLeave():
		err = ErrLeave
	default:
		err = w.request.Book(ctx, Terms{})
	}
	if err == nil {
		counted.Start()
		use.Counted = counted
	}
	return use, err
}

// waiter is the state of one call of Take.
type waiter struct {
	*Service
	*Wait
	request  Request
	model    string
	sender   fairness.Identity
	routing  *query.Request // of the last findPool
	priority room.Priority  // of the last try
	// avoidsDown says that the scheduler has granted the request an engine that is down for this
	// node, and would do so again.
	avoidsDown bool
	overdue    overdueWatch
	demand     demandWatch
}

// settleTime is how long an admitted request waits before its second attempt, if routing found all
// backends full. By then peers have reported the capacity that they freed. The pause also limits
// the messages between nodes that disagree about an engine.
const settleTime = 10 * time.Millisecond

// takeRoom waits until the request is booked. All models of one attempt share one queue timeout.
//
// The queue can't update a waiter's description. So after any change, the waiter leaves with
// queue.ErrRequeue, and takeRoom queues it again.
func (w *waiter) takeRoom(ctx context.Context) (RoomUse, error) {
	for !w.request.MustLeave() {
		use, err := w.try(ctx)
		if isFull(err) && !time.Now().Before(w.deadline) {
			err = queue.ErrWaited
		}
		switch {
		case errors.Is(err, queue.ErrWaited) && w.startsAtDeadline():
			w.isPastDeadline = true
			continue
		case isFull(err), errors.Is(err, queue.ErrRequeue):
			continue
		case err == nil && w.forRoom > 0:
			w.cfg.Queue.CountWait(w.forRoom)
		}
		return use, err
	}
	return RoomUse{}, ErrLeave
}

// needsOrder reports whether the request has to wait by its priority. Under Settings.IsFair, a
// shutdown is every request's deadline.
func (w *waiter) needsOrder() bool {
	isDue := w.isPastDeadline || w.IsFair() && w.released.Load()
	return !isDue && w.ordersRequests(w.model)
}

// startsAtDeadline reports whether the queue only delays the request, and never rejects it.
func (w *waiter) startsAtDeadline() bool { return w.isOrdered && w.IsFair() }

// setDeadline starts the request's queue timeout.
func (w *waiter) setDeadline(described *queue.Waiter) {
	w.limit = tenant.MaxQueueWait // the engine's own queue would not have rejected the request either
	if w.isOrdered {
		w.limit = w.maxWait(described, w.routing)
	}
	if w.heldByAuto && !w.startsAtDeadline() {
		w.limit = max(w.limit, min(max(w.routing.FirstTokenTimeout, described.Timeout), tenant.MaxQueueWait))
	}
	w.deadline = time.Now().Add(w.limit)
}

// maxWait returns the queue timeout of a request that waits by its priority.
//
// Just after --max-active is switched on, the engines must first work off their own queues. No
// priority can overtake those requests, so for a while all requests get the longer timeout of low
// priorities. Embeddings and reranking always get the longer timeout, because a client sends all
// chunks of a document at once, and one rejection fails them all.
func (s *Service) maxWait(described *queue.Waiter, q *query.Request) time.Duration {
	t, backlogSince := s.cfg.Roster().Named(described.Tenant), s.backlogSince.Load()
	switch {
	case t != nil && t.QueueWait > 0:
		return t.QueueWait
	case s.IsFair(), q.Work == query.WorkPrompt, s.Priorities.givesWay(described, q.Model):
		return s.cfg.Queue.MaxLowPriorityWait()
	case backlogSince != nil:
		return max(s.cfg.Queue.MaxWait(), s.cfg.Queue.MaxLowPriorityWait()-time.Since(*backlogSince))
	}
	return s.cfg.Queue.MaxWait()
}

func isFull(err error) bool {
	_, is := errors.AsType[*router.FullError](err)
	return is
}

// RoomFor returns how many requests like r fit in r's pool.
func (s *Service) RoomFor(r Request) int {
	w := waiter{Service: s, request: r}
	pool, _ := w.findPool()
	return s.room(pool, w.estimate().Least)
}

// findPool returns the pool that the request currently belongs to. waits is false if it has no
// backend to wait for.
func (w *waiter) findPool() (pool Pool, waits bool) {
	q, backends := w.request.Candidates()
	w.routing = q
	if q.Pin == nil && w.AwaitsEngine(q.Model) {
		return Pool{Model: q.Model}, true
	}
	choices := w.cfg.Router.Choices(q, backends)
	return w.poolOf(q.Model, choices, w.avoidsDown), len(choices) > 0
}

// try books the request. It does so immediately if there is capacity that no waiter could use, and
// otherwise when the scheduler admits the request. If try returns an error, the request holds
// nothing.
func (w *waiter) try(ctx context.Context) (RoomUse, error) {
	isOrdered := w.needsOrder()
	if !isOrdered && w.IsFair() && !w.failsWhenFull(w.model) {
		return RoomUse{}, w.request.Book(ctx, Terms{})
	}
	pool, waits := w.findPool()
	use, described := RoomUse{queue: w.cfg.Queue, pool: pool.Name(), isSized: w.isAuto()}, w.request.Waiter()
	if isOrdered {
		w.SetPriority(w.routing, &described, w.sender)
	} else {
		described = byArrival(described)
		w.routing.Priority = room.Alone
	}
	w.priority = w.routing.Priority
	if w.deadline.IsZero() || isOrdered != w.isOrdered && w.IsFair() {
		w.isOrdered = isOrdered
		w.setDeadline(&described)
	}
	if !waits {
		return w.book(ctx, use, Terms{NeedsSlot: true}) // for routing's error
	}
	if w.cfg.HasTenants() && isOrdered {
		use.lease = new(queue.Lease)
	}
	if booked, err := w.bookAtOnce(ctx, use, pool, described.Tenant); !isFull(err) {
		return booked, err
	}
	if err := w.request.RefusalBeforeWait(); err != nil {
		return RoomUse{}, err
	}
	return w.bookAfterWait(ctx, use, pool, described)
}

// byArrival removes the tenant, user and class from a waiter, so that it is served in order of
// arrival, as in an engine's own queue.
func byArrival(w queue.Waiter) queue.Waiter {
	return queue.Waiter{Weight: 1, Model: w.Model, Bytes: w.Bytes, Since: w.Since, Timeout: w.Timeout}
}

// bookAtOnce returns a *router.FullError if the request has to pass the scheduler.
func (w *waiter) bookAtOnce(ctx context.Context, use RoomUse, pool Pool, tenant string) (RoomUse, error) {
	admitted, ok := use.queue.TryLease(use.pool, tenant, use.lease, func() int {
		if (use.isSized || !w.LimitsRoom()) && !w.lacksEngines(pool) {
			return math.MaxInt // routing checks the capacity
		}
		return w.room(pool, room.Need{})
	})
	if !ok {
		return RoomUse{}, new(router.FullError)
	}
	defer admitted.Release()
	w.Reserves.countForModel(use.lease, tenant, pool)
	return w.book(ctx, use, Terms{NeedsSlot: true, MayWait: true})
}

func (w *waiter) bookAfterWait(ctx context.Context, use RoomUse, pool Pool, described queue.Waiter) (RoomUse, error) {
	var admitted queue.Admission
	defer admitted.Release()
	described.Admission = &admitted
	described.Lease = use.lease
	w.addDemand(&described)
	if err := w.wait(ctx, pool, described); err != nil {
		return RoomUse{}, err
	}
	// A long prompt may have been cached during the wait. If the grant has no engine that benefits,
	// queue again.
	losesHome := described.Demand.IsWorthReview() && w.estimate().Demand.LosesHome(described.Demand, admitted.Grant())
	if losesHome || w.mustMove(pool, &described) || w.isAuto() != use.isSized {
		use.lease.Release()
		return RoomUse{}, queue.ErrRequeue
	}
	if admitted.Grant() == nil && admitted.IsUrgent() {
		w.routing.Priority = described.Need.Urgent().Priority
	}
	w.Reserves.countForModel(use.lease, described.Tenant, pool)
	booked, err := w.book(ctx, use, Terms{NeedsSlot: true, Grant: admitted.Grant()})
	if isFull(err) && slices.ContainsFunc(w.viewOf(pool).down, admitted.Grant().Has) {
		w.avoidsDown = true
	}
	return booked, err
}

// mustMove reports whether the request has to leave the queue, because its pool or priority has
// changed, or because waiting is pointless.
func (w *waiter) mustMove(from Pool, described *queue.Waiter) bool {
	pool, waits := w.findPool()
	return pool != from || !waits || w.hasNewPriority(described) || w.request.MustLeave()
}

// wait returns once the queue has admitted the request. It returns the same errors as
// queue.Queue.Wait.
func (w *waiter) wait(ctx context.Context, pool Pool, described queue.Waiter) error {
	changed := w.subscribe()
	defer w.unsubscribe(changed)
	w.queuedUntil.Store(new(w.deadline))
	described.MaxWait = w.limit
	described.IgnoresBounds = w.heldByAuto || w.IsFair() || !w.LimitsRoom() // the budget for bodies bounds them
	described.StartsAtDeadline = w.startsAtDeadline()
	described.Deadline = w.deadline
	described.Changed = changed
	w.overdue = w.watchOverdue(&described, changed)
	defer w.overdue.stop()
	isOverdue := w.overdue.check()
	if isOverdue && described.StartsAtDeadline {
		return queue.ErrWaited
	}
	described.Overdue = isOverdue
	w.demand = watchDemand(described.Demand, changed)
	defer w.demand.stop()
	members := w.viewOf(pool).members
	lacksEngines := w.lacksEngines(pool)
	described.Requeue = func() bool {
		hasOtherFleet := w.viewOf(pool).members != members || w.lacksEngines(pool) != lacksEngines
		return w.mustMove(pool, &described) || w.overdue.check() != isOverdue || hasOtherFleet || w.demand.isOutdated(w.estimate)
	}
	if !lacksEngines { // peers decline a waiter without a Limit
		described.Limit = w.roomLimit(pool)
	}
	service, need := w.Service, described.Need
	waited, err := w.cfg.Queue.Wait(ctx, pool.Name(), described, func() int { return service.room(pool, need) })
	w.forRoom += waited
	return err
}

// book routes an admitted request. If the request has waited and routing finds all backends full,
// book tries once more after settleTime. On an error or a panic it ends the lease.
func (w *waiter) book(ctx context.Context, use RoomUse, terms Terms) (booked RoomUse, err error) {
	defer func() {
		if booked.queue == nil {
			use.lease.Release()
		}
	}()
	err = w.request.Book(ctx, terms)
	if isFull(err) && !terms.MayWait {
		if !timing.Sleep(ctx, settleTime) {
			return RoomUse{}, ctx.Err()
		}
		w.forRoom += settleTime
		err = w.request.Book(ctx, terms)
	}
	if err != nil {
		return RoomUse{}, err
	}
	return use, nil
}

func (s *Service) isAuto() bool { return s.settings.Load().MaxActive == fleet.AutoMaxActive }
