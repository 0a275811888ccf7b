package waiting

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"kvca/internal/timing"
	"kvca/proxy/status/observe"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/place"
	"kvca/router/query"
	"kvca/router/queue"
	"kvca/router/queue/admission"
	"kvca/router/queue/room"
	"kvca/state"
)

// Request is a request that asks for room with one model. Take calls it on the caller's goroutine.
type Request interface {
	// Candidates reads the fleet anew, and returns the request and its backends as routing is to get them.
	Candidates() (*query.Request, []*fleet.Backend)
	// MustLeave reports whether the request waits in vain, because it has ended or another model should serve it.
	MustLeave() bool
	// CrowdsBodyBudget reports whether keeping the request's body for long may leave others no room.
	CrowdsBodyBudget() bool
	// FillsNoCache reports whether engines will probably refuse the request, so that it needs no place.
	FillsNoCache() bool
	// MayBeTooLong reports whether they may. A held stream would have its status of 200 by then, and agents shorten a session only at a 400.
	MayBeTooLong() bool
	// BeginHold and EndHold enclose a wait for a place in a cache, during which the request does not count toward its tenant's
	// concurrency limits. BeginHold may be repeated. EndHold waits until those limits admit it again. Its only error is queue.ErrWaited.
	BeginHold()
	EndHold(ctx context.Context) error
	// RefusalBeforeWait returns an error if no wait can help the request. Only a request that finds no room is asked.
	RefusalBeforeWait() error
	// Waiter describes the request to the queue: its tenant, memory, arrival and cached share.
	Waiter() queue.Waiter
	// Book routes the request, once it is admitted. The error is a *router.FullError if it has to wait on.
	Book(ctx context.Context, use Terms) error
}

// Needs are what a request asks for. It gets each only if the settings limit it.
type Needs struct {
	// Model is that of the router's request.
	Model string
	// Routing and Backends are what Request.Candidates has last returned. Only a request that needs a place must have them.
	Routing  *query.Request
	Backends []*fleet.Backend
	// Room is false for a request that computes nothing, such as a cancellation.
	Room bool
	// Place is false once it has one. MayBeHeld is false once it has been let in, if only for another model.
	Place, MayBeHeld bool
}

// Terms are those on which a request is admitted.
type Terms struct {
	// These are for the fields of query.Request. NeedsSlot keeps it from full backends. MayWait lets routing refuse it, so that it waits
	// for a full backend that has its prompt. Grant has the engines on which the scheduler found room, and is nil without one.
	NeedsSlot, MayWait bool
	Grant              admission.Grant
}

// ErrLeave is for a request whose Request.MustLeave is true.
var ErrLeave = errors.New("left the queue")

// RoomUse is what a request holds of the queue while it runs. The zero value holds nothing.
type RoomUse struct {
	queue *queue.Queue
	pool  string
	lease *queue.Lease // nil on a node without tenants
	// isSized says that the lease counts room.Units.
	isSized bool
}

// Release gives the room back. It calls unbook, which takes the request out of its backend's load: after the tenant's
// lease has ended, or another tenant could take reserved room, and before the next waiter is woken.
func (use RoomUse) Release(unbook func()) {
	use.lease.Release()
	unbook()
	if use.queue != nil {
		use.queue.Freed(use.pool)
	}
}

// Wait is a request's wait for one attempt. It spans the calls of Take for several models. The zero value has not begun.
type Wait struct {
	deadline          time.Time
	limit             time.Duration // from which deadline was set
	forPlace, forRoom time.Duration // so far
	// held is the wait for a place. It outlasts Reset, and so does heldByAuto.
	held time.Duration
	// heldByAuto says that the turn was held for a while under router.AutoSessionWait. The queue then does not refuse it while its client
	// waits. Keep-alives fix its status, so the refusal would be an event in the stream. Clients do not retry that as they do a 429.
	heldByAuto bool
	// queuedUntil is deadline for other goroutines, and nil until the request has to wait for room.
	queuedUntil atomic.Pointer[time.Time]
}

// RoomDeadline returns when the queue refuses the request. waits is true from the request's first wait for room until Reset.
// Any goroutine may call it.
func (w *Wait) RoomDeadline() (deadline time.Time, waits bool) {
	if until := w.queuedUntil.Load(); until != nil {
		return *until, true
	}
	return time.Time{}, false
}

// Reset begins the wait of the next attempt.
func (w *Wait) Reset() {
	w.deadline = time.Time{}
	w.forPlace, w.forRoom = 0, 0
	w.queuedUntil.Store(nil)
}

// Waited is how long the request has waited so far.
func (w *Wait) Waited() time.Duration { return w.forPlace + w.forRoom }

// Held is how long the request has waited for a place, in all attempts.
func (w *Wait) Held() time.Duration { return w.held }

// Take waits for a place in a cache, then for room, and books the request. The errors are ErrLeave, queue.ErrFull,
// queue.ErrWaited, the context's and those of the Request. Without an error, the room must be released.
// The place stays in query.Request.Place for the request's retries, and must be closed in any case.
func (s *Service) Take(ctx context.Context, r Request, needs Needs, wait *Wait) (RoomUse, error) {
	w := waiter{Service: s, request: r, Wait: wait}
	use, err := w.take(ctx, needs)
	if err == router.ErrNoBackend && r.MustLeave() { // its last backend may go during routing
		return RoomUse{}, ErrLeave
	}
	return use, err
}

// LimitsRoom reports whether all requests need room, and get it by their priority.
func (s *Service) LimitsRoom() bool { return s.settings.Load().MaxActive != 0 && s.cfg.Queue != nil }

// NeedsRoom reports whether the requests of a model need room, "" for all backends.
func (s *Service) NeedsRoom(model string) bool { return s.cfg.Queue != nil && s.isLimited(model) }

// isLimited reports whether a model's room has a limit. Without --max-active it has if a backend in service fails when full.
func (s *Service) isLimited(model string) bool {
	if s.settings.Load().MaxActive != 0 {
		return true
	}
	return s.cfg.Fleet.MayFailWhenFull() && slices.ContainsFunc(s.members(model), func(b *fleet.Backend) bool {
		return b.FailsWhenFull() && b.Eligibility() == fleet.Eligible
	})
}

// members returns all backends of a model, on any side of a trial.
func (s *Service) members(model string) []*fleet.Backend {
	if model == "" {
		return s.cfg.Fleet.All()
	}
	members, _ := s.cfg.Fleet.Model(model)
	return members
}

func (w *waiter) take(ctx context.Context, needs Needs) (RoomUse, error) {
	before := w.forPlace
	if needs.Place {
		if err := w.takePlace(ctx, needs); err != nil {
			return RoomUse{}, err
		}
	}
	switch {
	case needs.Room && w.NeedsRoom(needs.Model):
		return w.takeRoom(ctx)
	case w.forPlace > before && w.request.MustLeave():
		return RoomUse{}, ErrLeave
	}
	return RoomUse{}, w.request.Book(ctx, Terms{})
}

// waiter is one call of Take.
type waiter struct {
	*Service
	*Wait
	request  Request
	routing  *query.Request // of the last findPool
	priority room.Priority  // of the last try
	// avoidsDown says that the scheduler has granted it an engine that is down for this node, and would do that again.
	avoidsDown bool
	overdue    overdueWatch
	demand     demandWatch
}

// settleTime is how long a request keeps its admission after it has found no room, before it tries once more. By then
// peers have reported what they have freed. The pause also bounds the traffic of nodes that disagree about an engine.
const settleTime = 10 * time.Millisecond

// takeRoom waits until the request is booked, for one maxWait over all its models.
//
// The queue keeps a waiter as it was described, so after any change it leaves with queue.ErrRequeue, and takeRoom tries again.
func (w *waiter) takeRoom(ctx context.Context) (RoomUse, error) {
	for !w.request.MustLeave() {
		use, err := w.try(ctx)
		switch {
		case isFull(err) && !time.Now().Before(w.deadline):
			return RoomUse{}, queue.ErrWaited
		case isFull(err), errors.Is(err, queue.ErrRequeue):
			continue
		case err == nil && w.forRoom > 0:
			w.cfg.Queue.CountWait(w.forRoom)
		}
		return use, err
	}
	return RoomUse{}, ErrLeave
}

// maxWait returns how long a request may wait for room. When the queue is switched on, engines must first work
// off what they have queued themselves. No priority gets past that, so all share the longer wait from that moment.
//
// Embeddings and reranking get the longer wait too. A client sends all chunks of a document at once, and one refusal fails them all.
func (s *Service) maxWait(described *queue.Waiter, q *query.Request) time.Duration {
	t, backlogSince := s.cfg.Roster().Named(described.Tenant), s.backlogSince.Load()
	switch {
	case !s.LimitsRoom(): // the engine's own queue would have refused nothing either
		return tenant.MaxQueueWait
	case t != nil && t.QueueWait > 0:
		return t.QueueWait
	case q.Work == query.WorkPrompt, s.Priorities.givesWay(described, q.Model):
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

// RoomFor returns how many requests like r its pool has room for.
func (s *Service) RoomFor(r Request) int {
	w := waiter{Service: s, request: r}
	pool, _ := w.findPool()
	return s.room(pool, w.estimate().Least)
}

// findPool returns where the request belongs at this moment. waits is false if it has no backend to wait for.
func (w *waiter) findPool() (pool Pool, waits bool) {
	q, backends := w.request.Candidates()
	w.routing = q
	if q.Pin == nil && w.AwaitsEngine(q.Model) {
		return Pool{Model: q.Model}, true
	}
	choices := w.cfg.Router.Choices(q, backends)
	return w.poolOf(q.Model, choices, w.avoidsDown), len(choices) > 0
}

// try books the request: at once if it has room and no waiter could use that, and else when the scheduler admits it. With an
// error it holds nothing.
func (w *waiter) try(ctx context.Context) (RoomUse, error) {
	pool, waits := w.findPool()
	use, described := RoomUse{queue: w.cfg.Queue, pool: pool.Name(), isSized: w.isAuto()}, w.request.Waiter()
	if !w.LimitsRoom() {
		described = byArrival(described)
	}
	w.SetPriority(w.routing, &described)
	w.priority = w.routing.Priority
	if w.deadline.IsZero() {
		w.limit = w.maxWait(&described, w.routing)
		if w.heldByAuto {
			w.limit = max(w.limit, min(max(w.routing.FirstTokenTimeout, described.Timeout), tenant.MaxQueueWait))
		}
		w.deadline = time.Now().Add(w.limit)
	}
	if !waits {
		return w.book(ctx, use, Terms{NeedsSlot: true}) // for routing's error
	}
	if w.cfg.HasTenants() && w.LimitsRoom() {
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

// byArrival returns a waiter that no tenant, user or class sets apart, as in an engine's own queue.
func byArrival(w queue.Waiter) queue.Waiter {
	return queue.Waiter{Weight: 1, Model: w.Model, Bytes: w.Bytes, Since: w.Since, Timeout: w.Timeout}
}

// bookAtOnce returns a *router.FullError if the request has to pass the scheduler.
func (w *waiter) bookAtOnce(ctx context.Context, use RoomUse, pool Pool, tenant string) (RoomUse, error) {
	admitted, ok := use.queue.TryLease(use.pool, tenant, use.lease, func() int {
		if (use.isSized || !w.LimitsRoom()) && !w.lacksEngines(pool) {
			return math.MaxInt // routing finds out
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
	// A long prompt may have become cached during the wait. If the grant has no engine that gains much from that, the request asks anew.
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

// mustMove reports whether the request waits in the wrong pool, with the wrong priority, or in vain.
func (w *waiter) mustMove(from Pool, described *queue.Waiter) bool {
	pool, waits := w.findPool()
	return pool != from || !waits || w.hasNewPriority(described) || w.request.MustLeave()
}

// wait returns once the queue has admitted the request. Its errors are those of queue.Queue.Wait.
func (w *waiter) wait(ctx context.Context, pool Pool, described queue.Waiter) error {
	changed := w.subscribe()
	defer w.unsubscribe(changed)
	w.queuedUntil.Store(new(w.deadline))
	described.MaxWait = w.limit
	described.IgnoresBounds = w.heldByAuto || !w.LimitsRoom() // the budget for bodies bounds both
	described.Deadline = w.deadline
	described.Changed = changed
	w.overdue = w.watchOverdue(&described, changed)
	defer w.overdue.stop()
	isOverdue := w.overdue.check()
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

// book lets an admitted request take its room. One that has waited tries once more after settleTime if routing finds all full. With an
// error or a panic it ends the lease.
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

// estimate returns what the request would take at this moment.
func (w *waiter) estimate() router.Estimate { return w.cfg.Router.Estimate(w.request.Candidates()) }

// addDemand completes a waiter by its demand, and under --max-active auto by its size and its head start.
func (w *waiter) addDemand(described *queue.Waiter) {
	q, backends := w.request.Candidates()
	e := w.cfg.Router.Estimate(q, backends)
	if w.cfg.Fleet.MayFailWhenFull() {
		w.cfg.Router.NoteWait(backends)
	}
	described.Demand = e.Demand
	if len(backends) > admission.MaxSmallPool && w.cfg.Queue.WaitingInClass(described.Class) < admission.ShortQueue {
		described.Demand = w.cfg.Router.WithFavorites(e.Demand, q, backends)
	}
	described.Units = e.Units
	described.Need = e.Least
	if e.Units > 0 {
		precedence := room.Precedence(e.Prefill, w.cfg.Queue.MaxWait())
		described.Cached = func() float64 { return precedence }
	}
}

// SetPriority gives a request its tenant, its priority and its goal under --max-active auto.
func (s *Service) SetPriority(q *query.Request, described *queue.Waiter) {
	if !s.isAuto() {
		return
	}
	s.Priorities.note(described, q.Model)
	q.Priority = s.Priorities.priorityOf(described, q.Model)
	q.Tenant = described.Tenant
	q.TimePerToken = s.settings.Load().TimePerToken
	if t := s.cfg.Roster().Named(described.Tenant); t != nil && t.TimePerToken > 0 {
		q.TimePerToken = t.TimePerToken
	}
}

// Ended learns the clients' timeouts from the record of a request and its NamedTimeout. It does not keep r.
func (s *Service) Ended(r *observe.Record, named time.Duration) {
	if (r.Queued > 0 && s.LimitsRoom() || r.Held >= place.MinTimeoutWait) && s.timeouts.add(r, named, time.Now()) {
		s.Wake()
	}
}

func (s *Service) watchOverdue(w *queue.Waiter, changed chan struct{}) overdueWatch {
	return overdueWatch{timeouts: s.timeouts, tenant: w.Tenant, named: w.Timeout, since: w.Since, deadline: w.Deadline, changed: changed}
}

// hasNewPriority reports whether a second user or a reload has changed the request's priority while it waited. A backlog that
// kept the priority of a lone user would fill the engines' own queues ahead of the newcomer.
func (w *waiter) hasNewPriority(described *queue.Waiter) bool {
	return w.isAuto() && w.Priorities.priorityOf(described, w.routing.Model) != w.priority
}

// PaysBySize reports whether Charge has an effect: the node has tenants, and --max-active auto.
func (use RoomUse) PaysBySize() bool { return use.isSized && use.lease != nil }

// Charge makes the tenant pay for so many room.Units from here on. It does nothing for 0.
func (use RoomUse) Charge(units int) {
	if use.PaysBySize() && units > 0 {
		use.lease.Resize(units)
	}
}

// demandWatch finds out that a waiter's prompt has turned out to be shared. It belongs to the request's goroutine, and the zero
// value never reports a change.
type demandWatch struct {
	demand *admission.Demand // as the scheduler has it
	due    time.Time
	pause  time.Duration
	timer  *time.Timer
}

// watchDemand signals changed whenever a check is due, until stop.
func watchDemand(d *admission.Demand, changed chan struct{}) demandWatch {
	if !d.IsWorthReview() {
		return demandWatch{}
	}
	w := demandWatch{demand: d, due: time.Now().Add(admission.FirstReview), pause: admission.FirstReview}
	w.timer = time.AfterFunc(admission.FirstReview, func() { state.Wake(changed) })
	return w
}

// isOutdated calls estimate only if a check is due.
func (w *demandWatch) isOutdated(estimate func() router.Estimate) bool {
	if w.timer == nil || time.Now().Before(w.due) {
		return false
	}
	w.pause *= 2
	w.due = time.Now().Add(w.pause)
	w.timer.Reset(w.pause)
	return estimate().Demand.Outdates(w.demand)
}

func (w *demandWatch) stop() {
	if w.timer != nil {
		w.timer.Stop()
	}
}
