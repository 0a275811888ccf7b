package proxy

import (
	"context"
	"errors"
	"maps"
	"math"
	"net/http"
	"slices"
	"strings"
	"time"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/tenant"
	"kvca/router"
)

const (
	// pinSeparator joins a model and a backend's ID into the name of a queue for that backend alone.
	pinSeparator = "\n"
	// defaultClass is that of clients without a tenant.
	defaultClass = 5
)

// parsePool returns the parts of a queue's name. pin is the ID of a backend, or "" for a queue of all on that side.
func parsePool(pool string) (model, side, pin string) {
	pool, pin, _ = strings.Cut(pool, pinSeparator)
	model, side, _ = strings.Cut(pool, sideSeparator)
	return model, side, pin
}

// Room returns how many more requests a pool can take. known is false if there is no queue or no
// such pool here, or if its backends differ from the caller's. backends is their fingerprint; 0
// skips that check.
func (p *Proxy) Room(pool string, backends uint64) (free int, known bool) {
	model, side, id := parsePool(pool)
	members, _ := p.pool.Model(model)
	if p.config().MaxActive == 0 || len(members) == 0 || backends != 0 && backends != p.pool.Fingerprint(model) {
		return 0, false
	}
	if id == "" {
		return p.roomOf(&router.Request{Model: model}, side), true
	}
	i := slices.IndexFunc(members, func(b *router.Backend) bool { return b.ID == id })
	if i < 0 {
		return 0, false
	}
	return p.roomOf(&router.Request{Model: model, Pin: members[i]}, side), true
}

// roomOf is how many more requests like q its model's backends on a side take. It follows the limit of
// the moment: under an earlier, lower one, later requests would keep a waiter out for good.
func (p *Proxy) roomOf(q *router.Request, side string) int {
	most := p.config().MaxActive
	if most == 0 {
		return math.MaxInt
	}
	if q.Model == "" || q.Pin != nil { // shares do not divide these
		return p.router.RoomFor(q, currentBackends(p.pool, q.Model, q.Pin), most)
	}
	return p.router.RoomFor(q, p.backendsOnSide(q.Model, side), most)
}

// roomFunc returns the room for the request, in a form that outlasts it. A model that awaits an engine
// has none.
func (x *admission) roomFunc() tenant.Room {
	p, r := x.p, &x.routing.request
	_, side, _ := parsePool(x.queue.pool)
	anyRequest := &router.Request{Model: r.Model, Pin: r.Pin}
	own := &router.Request{Model: r.Model, Pin: r.Pin, Tried: slices.Clone(r.Tried), Excluded: maps.Clone(r.Excluded), Rejects: r.Rejects}
	return func() int {
		switch {
		case own.Pin == nil && p.awaitsEngine(own.Model):
			return 0
		case needsOwnRoom(own, currentBackends(p.pool, own.Model, own.Pin)):
			return p.roomOf(own, side)
		}
		return p.roomOf(anyRequest, side)
	}
}

// needsOwnRoom reports whether the request passes over all backends that give its model room. Their slots would stay
// free, however many such requests gather on a last resort or a prefill engine.
func needsOwnRoom(q *router.Request, backends []*router.Backend) bool {
	return len(q.Tried)+len(q.Excluded) > 0 && !slices.ContainsFunc(backends, func(b *router.Backend) bool {
		role, _ := b.Role()
		return role != router.RolePrefill && q.Eligibility(b) == router.Eligible
	})
}

// isRetry reports whether a backend of the current model has failed the request.
func (x *admission) isRetry() bool { return len(x.routing.request.Tried) > 0 }

// groupOf is the function of tenant.Queue.SetGroups.
func (p *Proxy) groupOf(pool string) string {
	model, side, _ := parsePool(pool)
	return sidePool(p.pool.SlotSharing(model).Group, side)
}

// queueLength is the number of waiters.
func (p *Proxy) queueLength() int64 {
	if q := p.services.Queue; q != nil {
		return q.WaitingAll()
	}
	return 0
}

// queuePlace is where a request waits.
type queuePlace struct {
	// pool is shared by the models that have the same backends, so that their waiters have one order. See parsePool.
	pool string
	// awaitsEngine says that the pool has no room until an engine comes: see Proxy.awaitsEngine.
	awaitsEngine bool
}

// queueState is what a request holds of the queue.
type queueState struct {
	queuePlace               // of the last wait
	slot       tenant.Slot   // if it was admitted without a wait
	unbooked   bool          // it was admitted after a wait, and Queue.Booked has not been called
	lease      *tenant.Lease // nil on a node without tenants
}

// currentPlace is where the request belongs at this moment.
func (x *admission) currentPlace() queuePlace {
	model, pin := x.routing.request.Model, x.routing.request.Pin
	switch {
	case pin != nil: // it waits for one backend, and must not block other waiters
		return queuePlace{pool: sidePool(model, x.routing.shares().SideOf(pin)) + pinSeparator + pin.ID}
	case x.p.awaitsEngine(model):
		return queuePlace{pool: model, awaitsEngine: true}
	}
	return queuePlace{pool: sidePool(x.p.pool.SlotSharing(model).Pool, x.slotSide())}
}

// usesQueue reports whether the request needs a slot. One that computes nothing, such as a
// cancellation, does not.
func (x *admission) usesQueue() bool {
	e := x.client.endpoint
	return x.cfg.MaxActive > 0 && x.p.services.Queue != nil && (e.computes || e.socket)
}

// waitInQueue waits until backends have room for the request, for tenant.Queue.MaxWait at most. Engines'
// queues know neither tenants nor deadlines, so the request waits here, and is routed afterwards. If
// its model loses all eligible backends meanwhile, it goes on with a fallback model. Unless it fails,
// releaseSlot and releaseLease must follow.
func (x *admission) waitInQueue(ctx context.Context) error {
	if !x.usesQueue() {
		return nil
	}
	queue := x.p.services.Queue
	deadline := time.Now().Add(queue.MaxWait())
	for {
		if x.isAborted() {
			return errAborted
		}
		if x.routing.hasBetterModel() {
			if err := x.switchModel(); err != nil {
				return err
			}
		}
		err := x.enterQueue(ctx, deadline)
		switch {
		case err == nil && (!x.queue.unbooked || !x.mustRequeue()):
			return nil
		case err == nil:
			x.releaseLease()
			x.releaseSlot()
		case !errors.Is(err, tenant.ErrRequeue):
			return x.queueError(ctx, err)
		}
	}
}

// mustRequeue reports whether the request waits in the wrong place since the fleet has changed, or in vain.
func (x *admission) mustRequeue() bool {
	return x.currentPlace() != x.queue.queuePlace || x.routing.hasBetterModel() || x.isAborted()
}

// enterQueue gets a slot in the request's current place. Its errors are those of tenant.Queue.Wait.
func (x *admission) enterQueue(ctx context.Context, deadline time.Time) error {
	queue := x.p.services.Queue
	x.queue.queuePlace = x.currentPlace()
	x.routing.readFleet()
	room := x.roomFunc()
	if x.p.services.Tenants != nil {
		x.queue.lease = new(tenant.Lease)
	}
	var entered bool
	x.queue.slot, entered = queue.TryLease(x.queue.pool, x.caller.name(), x.queue.lease, room)
	if entered {
		return nil
	}
	waited, err := queue.Wait(ctx, x.queue.pool, x.newWaiter(deadline), room)
	x.result.Queued += waited
	x.queue.unbooked = err == nil
	return err
}

// newWaiter describes the request to the queue. A retry has had its turn already, and goes first.
func (x *admission) newWaiter(deadline time.Time) tenant.Waiter {
	r := &x.routing
	w := tenant.Waiter{
		Class: defaultClass, Bytes: x.body.booked, Backends: x.p.pool.Fingerprint(r.request.Model),
		Since: r.parsedAt, Deadline: deadline, Requeue: x.mustRequeue, Lease: x.queue.lease,
		Cached: func() float64 { return x.p.router.CachedShare(&r.request, r.backends) },
	}
	if t := x.caller.tenant; t != nil {
		w.Tenant, w.Class, w.Weight = t.Name, t.Class, t.Weight
	}
	if x.isRetry() {
		w.Class = 0
	}
	if x.queue.awaitsEngine || needsOwnRoom(&r.request, r.backends) {
		w.Backends = noFleet
	}
	return w
}

// queueError is the client's error for a wait that has failed.
func (x *admission) queueError(ctx context.Context, err error) error {
	switch {
	case ctx.Err() == nil && x.currentPlace().awaitsEngine:
		return noBackend(currentBackends(x.p.pool, x.routing.request.Model, nil))
	case errors.Is(err, tenant.ErrQueueFull):
		return overloaded("queue_full", "All backends of this model are busy, and too many requests wait for them already. Try again later.")
	case errors.Is(err, tenant.ErrWaited):
		return overloaded("queue_timeout", "All backends of this model were busy until the request's queue timeout. Try again later.")
	}
	return errClientGone
}

func overloaded(code, message string) *apierror.Error {
	return &apierror.Error{Status: http.StatusTooManyRequests, Code: code, Message: message, RetryAfter: 2}
}

// releaseSlot tells the queue that the admitted request counts in the ledger, or never will. A second
// call does nothing.
func (x *admission) releaseSlot() {
	x.queue.slot.Release()
	if x.queue.unbooked {
		x.queue.unbooked = false
		x.p.services.Queue.Booked(x.queue.pool)
	}
}

// releaseLease ends the tenant's hold on its slot, unless a background job goes on with it.
func (x *admission) releaseLease() {
	if x.job == nil {
		x.queue.lease.Release()
	}
}
