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
	// noFleet is a fingerprint of backends that no peer has, so peers decline to schedule a waiter with it.
	noFleet = math.MaxUint64
)

// Request is a request that asks for its turn. Take calls it on the caller's goroutine.
type Request interface {
	// Candidates reads the fleet anew, and returns the request and its backends as routing is to get them.
	Candidates() (*router.Request, []*router.Backend)
	// MustLeave reports whether the request waits in vain, because it is aborted or another model should serve it.
	MustLeave() bool
	// Waiter describes the request to the queue: its tenant, memory, arrival and cached share.
	Waiter() tenant.Waiter
	// Book routes the request to a free slot, once it is admitted. The error is a *router.FullError if it has to wait on.
	Book(ctx context.Context, t Terms) error
}

// Terms are those on which a request is admitted.
type Terms struct {
	Pool Pool
	// MayWait and OthersWait are for the fields of router.Request.
	MayWait, OthersWait bool
}

// ErrLeft is for a request that has left the queue because of Request.MustLeave.
var ErrLeft = errors.New("left the queue")

// Turn is what a request holds of the queue while it has a slot. The zero value holds nothing.
type Turn struct {
	queue *tenant.Queue
	pool  string
	lease *tenant.Lease // nil on a node without tenants
}

// Release gives the turn back. It calls unbook, which takes the request out of its backend's load: after the tenant's
// lease has ended, or another tenant could take a reserved slot, and before the next waiter is woken.
func (t Turn) Release(unbook func()) {
	t.lease.Release()
	unbook()
	if t.queue != nil {
		t.queue.Freed(t.pool)
	}
}

// Take waits until the request is booked on a slot, or until the deadline. waited is 0 if it did not wait. The errors are
// ErrLeft, tenant.ErrQueueFull, tenant.ErrWaited, the context's and those of Request.Book. Without one, the turn must be
// released.
func (s *Service) Take(ctx context.Context, r Request, deadline time.Time) (t Turn, waited time.Duration, err error) {
	w := waiter{Service: s, request: r, deadline: deadline}
	for {
		if r.MustLeave() {
			return Turn{}, w.waited, ErrLeft
		}
		t, err = w.try(ctx)
		var full *router.FullError
		switch {
		case errors.As(err, &full) && full.Backend != nil:
			w.awaited = newCacheWait(full, deadline)
		case full != nil && !time.Now().Before(deadline):
			return Turn{}, w.waited, tenant.ErrWaited
		case full != nil, errors.Is(err, tenant.ErrRequeue):
		case errors.Is(err, tenant.ErrQueueFull) && w.awaited.lasts():
			w.awaited.end() // another backend may have a slot
		default:
			return t, w.waited, err
		}
	}
}

// PoolOf returns the pool in which a request would wait.
func (s *Service) PoolOf(r Request) Pool {
	w := waiter{Service: s, request: r}
	pool, _ := w.findPool()
	return pool
}

// waiter is one call of Take.
type waiter struct {
	*Service
	request  Request
	deadline time.Time
	waited   time.Duration
	awaited  *cacheWait // nil until the router says so, which it does once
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
		return w.book(ctx, place{pool, described.Class}, t) // for routing's error
	}
	if w.cfg.HasTenants {
		t.lease = new(tenant.Lease)
	}
	service := w.Service
	room := func() int { return service.Room(pool) }
	if slot, entered := queue.TryLease(t.pool, described.Tenant, t.lease, room); entered {
		defer slot.Release()
	} else {
		described.Lease = t.lease
		if err := w.wait(ctx, pool, described, room); err != nil {
			return Turn{}, err
		}
		defer queue.Booked(t.pool)
		if w.mustMove(pool) {
			t.lease.Release()
			return Turn{}, tenant.ErrRequeue
		}
	}
	return w.book(ctx, place{pool, described.Class}, t)
}

// mustMove reports whether the request waits in the wrong pool, or in vain.
func (w *waiter) mustMove(from Pool) bool {
	pool, waits := w.findPool()
	return pool != from || !waits || w.request.MustLeave()
}

// wait returns once the queue has admitted the request. Its errors are those of tenant.Queue.Wait.
func (w *waiter) wait(ctx context.Context, pool Pool, described tenant.Waiter, room tenant.Room) error {
	at := place{pool, described.Class}
	changed := w.subscribe(at)
	defer w.unsubscribe(at, changed)
	if w.awaited.lasts() {
		stop := w.awaited.begin(changed)
		defer stop()
	}
	described.Deadline = w.deadline
	described.Changed = changed
	described.Requeue = func() bool {
		w.awaited.endRound(func() bool { return w.othersWait(at) })
		return w.mustMove(pool)
	}
	described.Backends = w.cfg.Fleet.Fingerprint(pool.Model)
	if pool.Only == "" && w.AwaitsEngine(pool.Model) {
		described.Backends = noFleet
	}
	waited, err := w.cfg.Queue.Wait(ctx, pool.Name(), described, room)
	w.waited += waited
	return err
}

// book lets an admitted request take its slot. With an error or a panic it ends the lease.
func (w *waiter) book(ctx context.Context, at place, t Turn) (booked Turn, err error) {
	defer func() {
		if booked.queue == nil {
			t.lease.Release()
		}
	}()
	terms := Terms{Pool: at.pool, MayWait: w.awaited == nil, OthersWait: w.othersWait(at)}
	err = w.request.Book(ctx, terms)
	if full := (*router.FullError)(nil); errors.As(err, &full) && full.Backend == nil {
		if !timing.Sleep(ctx, settleTime) {
			return Turn{}, ctx.Err()
		}
		w.waited += settleTime
		err = w.request.Book(ctx, terms)
	}
	if err != nil {
		return Turn{}, err
	}
	return t, nil
}
