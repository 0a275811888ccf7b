package proxy

import (
	"context"
	"errors"
	"math"
	"net/http"
	"slices"
	"strings"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/tenant"
	"kvca/router"
)

// pinSeparator joins a model and a backend's ID into the name of a queue for that backend alone.
const pinSeparator = "\n"

// Room returns how many more requests a pool can take. known is false if there is no queue or no
// such pool here, or if its backends differ from the caller's. backends is their fingerprint; 0
// skips that check.
func (p *Proxy) Room(pool string, backends uint64) (free int, known bool) {
	cfg := p.config()
	model, id, pin := strings.Cut(pool, pinSeparator)
	members, ok := p.pool.Model(model)
	if cfg.MaxActive == 0 || !ok || backends != 0 && backends != p.pool.Fingerprint(model) {
		return 0, false
	}
	if pin {
		members = slices.DeleteFunc(slices.Clone(members), func(b *router.Backend) bool { return b.ID != id })
	}
	return p.router.Room(members, cfg.MaxActive), len(members) > 0
}

// roomOf is how many more requests a model's backends take, or the pinned one. It follows the limit of
// the moment: under an earlier, lower one, later requests would keep a waiter out for good.
func (p *Proxy) roomOf(model string, pin *router.Backend) int {
	most := p.config().MaxActive
	if most == 0 {
		return math.MaxInt
	}
	return p.router.Room(currentBackends(p.pool, model, pin), most)
}

// defaultClass is that of clients without a tenant.
const defaultClass = 5

func overloaded(code, message string) *apierror.Error {
	return &apierror.Error{Status: http.StatusTooManyRequests, Code: code, Message: message, RetryAfter: 2}
}

// queueLength is the number of waiters.
func (p *Proxy) queueLength() int64 {
	if q := p.services.Queue; q != nil {
		return q.WaitingAll()
	}
	return 0
}

// waitInQueue waits until the pool has room for the request. Engines' queues know neither tenants nor
// deadlines, so the request waits here, and is routed afterwards.
func (x *admission) waitInQueue(ctx context.Context) error {
	if x.cfg.MaxActive == 0 || x.p.services.Queue == nil || !x.client.endpoint.computes && !x.client.endpoint.socket {
		return nil // a request that computes nothing, such as a cancellation, does not wait
	}
	p := x.p
	model, pin := x.routing.request.Model, x.routing.request.Pin
	room := func() int { return p.roomOf(model, pin) }
	w := tenant.Waiter{Class: defaultClass, Bytes: x.body.booked}
	if t := x.caller.tenant; t != nil {
		w.Tenant, w.Class, w.Weight = t.Name, t.Class, t.Weight
	}
	x.queuePool, w.Backends = x.routing.request.Model, x.p.pool.Fingerprint(x.routing.request.Model)
	if x.routing.request.Pin != nil { // it waits for one backend, and must not block other waiters
		x.queuePool += pinSeparator + x.routing.request.Pin.ID
	}
	w.Cached = func() float64 { return p.router.CachedShare(&x.routing.request, x.routing.backends) }
	var err error
	x.result.Queued, err = x.enterQueue(ctx, w, room)
	switch {
	case err == nil:
		x.routing.request.Waiting = x.p.services.Queue.Waiting(x.queuePool)
		return nil
	case ctx.Err() == nil && pin == nil && p.awaitsEngine(model):
		return noBackend(currentBackends(p.pool, model, nil))
	case errors.Is(err, tenant.ErrQueueFull):
		return overloaded("queue_full", "All backends of this model are busy, and too many requests wait for them already. Try again later.")
	case errors.Is(err, tenant.ErrWaited):
		return overloaded("queue_timeout", "All backends of this model were busy until the request's queue timeout. Try again later.")
	}
	return errClientGone
}

// notifyQueue tells the queue that the request has ended.
func (x *admission) notifyQueue() {
	if x.cfg.MaxActive > 0 && x.p.services.Queue != nil && x.ticket != nil {
		x.p.services.Queue.Freed(x.queuePool)
	}
}
