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

// defaultClass is the class of clients without a tenant.
const defaultClass = 5

// queueEntry is the queue's view of a booker: it implements turn.Request.
type queueEntry struct{ booker *booker }

func (e queueEntry) Candidates() (*router.Request, []*router.Backend) {
	c := &e.booker.candidates
	c.readPreferred()
	if e.booker.past.isEmpty() { // prefill engines may have come or gone
		c.checkSplitting()
	}
	return &c.request, c.backends
}

func (e queueEntry) MustLeave() bool {
	return e.booker.prompt.isAborted() || e.booker.candidates.prefersOtherModel()
}

// Waiter puts a retry first, since the request has had its turn already.
func (e queueEntry) Waiter() tenant.Waiter {
	b := e.booker
	w := tenant.Waiter{Class: defaultClass, Weight: 1}
	if t := b.call.caller.tenant; t != nil {
		w = tenant.Waiter{Tenant: t.Name, Class: t.Class, Weight: t.Weight}
	}
	w.Bytes = b.call.body.booked
	w.Since = b.prompt.parsedAt
	w.Timeout = turn.NamedTimeout(b.call.client.r.Header)
	w.Cached = func() float64 { return b.call.env.Router.CachedShare(&b.candidates.request, b.candidates.backends) }
	if !b.past.isEmpty() {
		w.Class = 0
	}
	return w
}

func (e queueEntry) Book(ctx context.Context, terms turn.Terms) error {
	b := e.booker
	node, q := b.call.env, &b.candidates.request
	if b.owesRetryCount {
		b.owesRetryCount = false
		node.metrics.retries.Inc()
	}
	b.lookupKVIndex()
	q.Detail = q.Detail || node.Logger.Enabled(ctx, slog.LevelDebug) || node.WantsDetail != nil && node.WantsDetail()
	q.NeedsSlot = terms.NeedsSlot
	q.MayWait = terms.MayWait
	q.OthersWait = terms.OthersWait
	node.Pool.AwaitReplacement(ctx, q.Model)
	b.candidates.readPreferred()
	b.candidates.excludeReserved(terms.Reserved)
	return b.reserve(ctx)
}

// queueError turns an error of turn.Service.Take into the client's.
func (b *booker) queueError(ctx context.Context, err error) error {
	q := &b.prompt.request
	isFull, isLate := errors.Is(err, tenant.ErrQueueFull), errors.Is(err, tenant.ErrWaited)
	switch {
	case err == turn.ErrLeave: // and not for another model
		return errAborted
	case errors.Is(err, ctx.Err()):
		return errClientGone
	case (isFull || isLate) && q.Pin == nil && b.call.env.turns.AwaitsEngine(q.Model):
		return noBackend(b.prompt.currentBackends())
	case isFull:
		return overloaded("queue_full", "All backends of this model are busy, and too many requests wait for them already. Try again later.")
	case isLate:
		return overloaded("queue_timeout", "All backends of this model were busy until the request's queue timeout. Try again later.")
	}
	return err
}

func overloaded(code, message string) *apierror.Error {
	return &apierror.Error{Status: http.StatusTooManyRequests, Code: code, Message: message, RetryAfter: 2}
}
