package turn

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"kvca/proxy/tenant"
	"kvca/proxy/timing"
	"kvca/router"
)

const (
	// settleTime is how long a request keeps its admission after it has found no slot, before it tries once more. By then
	// peers have reported what they have freed. The pause also bounds the traffic of nodes that disagree about a slot.
	settleTime = 10 * time.Millisecond
	// reservedPauses is how many such pauses a request makes before it takes a slot on a backend whose free ones are
	// reserved. A report that comes just after the first would else cost the reserve a slot.
	reservedPauses = 3
	// noFleet is a fingerprint of backends that no peer has, so peers decline to schedule a waiter with it.
	noFleet = math.MaxUint64
)

// takeSlot waits until the request is booked on a slot, for tenant.Queue.MaxWait over all its models.
func (w *waiter) takeSlot(ctx context.Context) (Turn, error) {
	if w.deadline.IsZero() {
		w.deadline = time.Now().Add(w.cfg.Queue.MaxWait())
	}
	for !w.request.MustLeave() {
		t, err := w.try(ctx)
		var full *router.FullError
		switch {
		case errors.As(err, &full) && full.Backend != nil:
			w.awaited = newCacheWait(full, w.deadline)
		case full != nil && !time.Now().Before(w.deadline):
			return Turn{}, tenant.ErrWaited
		case full != nil:
			w.foundNoRoom = true
		case errors.Is(err, tenant.ErrRequeue):
		case errors.Is(err, tenant.ErrQueueFull) && w.awaited.lasts():
			w.awaited.end() // another backend may have a slot
		default:
			return t, err
		}
	}
	return Turn{}, ErrLeave
}

// RoomFor returns the free slots of the pool in which a request would wait.
func (s *Service) RoomFor(r Request) int {
	w := waiter{Service: s, request: r}
	pool, _ := w.findPool()
	described := r.Waiter()
	if s.isAuto() {
		w.addNeed(&described, pool)
	}
	return s.room(pool, described.Need)
}

// findPool returns where the request belongs at this moment. waits is false if it has no backend to wait for.
func (w *waiter) findPool() (pool Pool, waits bool) {
	q, backends := w.request.Candidates()
	if q.Pin == nil && w.AwaitsEngine(q.Model) {
		return Pool{Model: q.Model}, true
	}
	choices := w.cfg.Router.Choices(q, backends)
	if w.awaited.lasts() && slices.Contains(choices, w.awaited.backend) {
		choices = []*router.Backend{w.awaited.backend}
	}
	return w.poolOf(q.Model, choices), len(choices) > 0
}

// try gets the request admitted in its pool, and books it. With an error it holds nothing.
func (w *waiter) try(ctx context.Context) (Turn, error) {
	queue := w.cfg.Queue
	pool, waits := w.findPool()
	t, described := Turn{queue: queue, pool: pool.Name()}, w.request.Waiter()
	if !waits {
		return w.book(ctx, line{pool, described.Class}, t) // for routing's error
	}
	if w.cfg.HasTenants {
		t.lease = new(tenant.Lease)
	}
	var sized *router.Request
	if w.isAuto() {
		sized = w.addNeed(&described, pool)
		t.isSized = true
	}
	service, need := w.Service, described.Need
	free := func() int { return service.room(pool, need) }
	slot, entered := queue.TryLease(t.pool, described.Tenant, t.lease, free)
	defer slot.Release()
	if !entered {
		described.Lease = t.lease
		described.Slot = &slot
		if err := w.wait(ctx, pool, described, free); err != nil {
			return Turn{}, err
		}
		if w.mustMove(pool) || w.isAuto() != t.isSized {
			t.lease.Release()
			return Turn{}, tenant.ErrRequeue
		}
	}
	if t.isSized && slot.IsUrgent() {
		sized.Rank = need.Urgent().Rank
	}
	w.countForModel(t.lease, described.Tenant, pool)
	return w.book(ctx, line{pool, described.Class}, t)
}

// mustMove reports whether the request waits in the wrong pool, or in vain.
func (w *waiter) mustMove(from Pool) bool {
	pool, waits := w.findPool()
	return pool != from || !waits || w.request.MustLeave()
}

// wait returns once the queue has admitted the request. Its errors are those of tenant.Queue.Wait.
func (w *waiter) wait(ctx context.Context, pool Pool, described tenant.Waiter, room tenant.Room) error {
	at := line{pool, described.Class}
	w.addWaiters(at, 1)
	defer w.addWaiters(at, -1)
	changed := w.subscribe()
	defer w.unsubscribe(changed)
	if w.awaited.lasts() {
		stop := w.awaited.begin(changed)
		defer stop()
	}
	w.queuedUntil.Store(new(w.deadline))
	described.Deadline = w.deadline
	described.Changed = changed
	w.overdue = w.watchOverdue(&described, changed)
	defer w.overdue.stop()
	isOverdue := w.overdue.check()
	described.Overdue = isOverdue
	w.need = watchNeed(&described, changed)
	defer w.need.stop()
	fingerprint := w.fingerprint(pool)
	described.Requeue = func() bool {
		w.awaited.endRound(func() bool { return w.othersWait(at) })
		return w.mustMove(pool) || w.overdue.check() != isOverdue || w.fingerprint(pool) != fingerprint || w.needsLess(pool)
	}
	described.Backends = fingerprint
	if pool.Only == "" && w.AwaitsEngine(pool.Model) {
		described.Backends = noFleet
	}
	waited, err := w.cfg.Queue.Wait(ctx, pool.Name(), described, room)
	w.waited += waited
	return err
}

// book lets an admitted request take its slot. With an error or a panic it ends the lease.
func (w *waiter) book(ctx context.Context, at line, t Turn) (booked Turn, err error) {
	defer func() {
		if booked.queue == nil {
			t.lease.Release()
		}
	}()
	terms := Terms{NeedsSlot: true, MayWait: w.awaited == nil, OthersWait: w.othersWait(at), Reserved: w.reservedBackends(at.pool)}
	if err = w.bookWithPauses(ctx, terms); err != nil {
		return Turn{}, err
	}
	return t, nil
}

// bookWithPauses is Request.Book, which it repeats after settleTime if no slot is found.
func (w *waiter) bookWithPauses(ctx context.Context, terms Terms) error {
	pauses := 1
	if len(terms.Reserved) > 0 {
		pauses = reservedPauses
	}
	err := w.request.Book(ctx, terms)
	for ; pauses > 0 && foundNoSlot(err); pauses-- {
		if !timing.Sleep(ctx, settleTime) {
			return ctx.Err()
		}
		w.waited += settleTime
		if pauses == 1 { // the queue has counted their slots, so it would admit the request again and again
			terms.Reserved = nil
		}
		err = w.request.Book(ctx, terms)
	}
	return err
}

// foundNoSlot reports whether a booking has failed because all of its backends were full.
func foundNoSlot(err error) bool {
	var full *router.FullError
	return errors.As(err, &full) && full.Backend == nil
}
