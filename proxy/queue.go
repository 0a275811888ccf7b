package proxy

import (
	"context"
	"errors"
	"log/slog"
	"net/http"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/turn"
	"kvca/proxy/tenant"
	"kvca/router"
)

// defaultClass is that of clients without a tenant.
const defaultClass = 5

// Room returns the free slots of a pool. known is false if there is no queue or no such pool here, or if its
// backends differ from the caller's. backends is their fingerprint; 0 skips that check.
func (p *Proxy) Room(pool string, backends uint64) (free int, known bool) {
	return p.turns.RoomForPeer(pool, backends)
}

// QueueProblem says why the tenants' reserves have no effect, or returns "".
func (p *Proxy) QueueProblem() string { return p.roster().ReserveProblem(p.config().MaxActive) }

// takeTurn reserves a backend for the next attempt, and makes that the request's ticket. Engines' queues know neither
// tenants nor deadlines, so the request waits here, for a place in a cache and for a slot. If its model loses all
// eligible backends meanwhile, it goes on with a fallback model. The errors are those of route, errClientGone and an
// *apierror.Error.
func (x *admission) takeTurn(ctx context.Context) error {
	request := &turnRequest{x: x, admitted: x.ticket != nil}
	x.entry.BeginWait()
	t, err := x.p.turns.Take(ctx, request, request.Needs(), &request.wait)
	for err == turn.ErrLeave {
		if err = request.Leave(); err == nil {
			t, err = x.p.turns.Take(ctx, request, request.Needs(), &request.wait)
		}
	}
	x.entry.EndWait()
	x.turn = t
	x.result.Queued += request.wait.Waited()
	return request.clientError(ctx, err)
}

// turnRequest implements turn.Request for one attempt.
type turnRequest struct {
	x *admission
	// admitted says that the request has had a turn or has waited for one, with this model or another.
	admitted bool
	prepared bool
	wait     turn.Wait
}

func (t *turnRequest) Needs() turn.Needs {
	e := t.x.client.endpoint
	return turn.Needs{Slot: e.computes || e.socket, Place: t.x.routing.request.Place == nil, MayBeHeld: !t.admitted}
}

func (t *turnRequest) Candidates() (*router.Request, []*router.Backend) {
	r := &t.x.routing
	t.x.readCandidates()
	if t.x.ticket == nil { // prefill engines may have come or gone
		r.request.MaySplit = r.maySplit()
	}
	return &r.request, r.backends
}

func (t *turnRequest) MustLeave() bool { return t.x.isAborted() || t.x.routing.hasBetterModel() }

func (t *turnRequest) Leave() error {
	if t.x.isAborted() {
		return errAborted
	}
	t.admitted = true
	t.prepared = false
	return t.x.switchModel()
}

// Waiter puts a retry first, since it has had its turn already.
func (t *turnRequest) Waiter() tenant.Waiter {
	r, w := &t.x.routing, t.x.caller.waiter()
	w.Bytes = t.x.body.booked
	w.Since = r.parsedAt
	w.Timeout = turn.NamedTimeout(t.x.client.r.Header)
	w.Cached = func() float64 { return t.x.p.router.CachedShare(&r.request, r.backends) }
	if t.x.ticket != nil {
		w.Class = 0
	}
	return w
}

func (t *turnRequest) Book(ctx context.Context, terms turn.Terms) error {
	t.prepare(ctx)
	q := &t.x.routing.request
	q.NeedsSlot = terms.NeedsSlot
	q.MayWait = terms.MayWait
	q.OthersWait = terms.OthersWait
	return t.x.route(ctx, terms.Reserved)
}

// prepare does what precedes an attempt's routing, once.
func (t *turnRequest) prepare(ctx context.Context) {
	if t.prepared {
		return
	}
	t.prepared = true
	s := &t.x.p.services
	t.x.routing.request.Detail = s.Logger.Enabled(ctx, slog.LevelDebug) || s.WantsDetail != nil && s.WantsDetail()
	if t.x.ticket == nil {
		t.x.lookupKVIndex()
	} else {
		t.x.p.metrics.retries.Inc()
	}
}

// clientError turns an error of turn.Service.Take into the client's.
func (t *turnRequest) clientError(ctx context.Context, err error) error {
	p, q := t.x.p, &t.x.routing.request
	isFull, isLate := errors.Is(err, tenant.ErrQueueFull), errors.Is(err, tenant.ErrWaited)
	switch {
	case err != nil && errors.Is(err, ctx.Err()):
		return errClientGone
	case (isFull || isLate) && q.Pin == nil && p.turns.AwaitsEngine(q.Model):
		return noBackend(currentBackends(p.pool, q.Model, nil))
	case isFull:
		return overloaded("queue_full", "All backends of this model are busy, and too many requests wait for them already. Try again later.")
	case isLate:
		return overloaded("queue_timeout", "All backends of this model were busy until the request's queue timeout. Try again later.")
	}
	return err
}

// waiter returns the tenant's part of a waiter.
func (c *caller) waiter() tenant.Waiter {
	if t := c.tenant; t != nil {
		return tenant.Waiter{Tenant: t.Name, Class: t.Class, Weight: t.Weight}
	}
	return tenant.Waiter{Class: defaultClass, Weight: 1}
}

func overloaded(code, message string) *apierror.Error {
	return &apierror.Error{Status: http.StatusTooManyRequests, Code: code, Message: message, RetryAfter: 2}
}
