package booking

import (
	"context"
	"errors"
	"log/slog"
	"net/http"

	"kvca/internal/waitlist"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/intake"
	"kvca/proxy/internal/prompt"
	"kvca/proxy/internal/queue"
	"kvca/proxy/internal/waiting"
	"kvca/router"
)

// DefaultClass is the class of clients without a tenant.
const DefaultClass = 5

// queueEntry is the queue's view of a booker: it implements waiting.Request.
type queueEntry struct{ booker *Booker }

func (e queueEntry) Candidates() (*router.Request, []*router.Backend) {
	c := &e.booker.candidates
	c.ReadPreferred()
	if e.booker.past.IsEmpty() { // prefill engines may have come or gone
		c.CheckSplitting()
	}
	return &c.Request, c.Backends
}

func (e queueEntry) MustLeave() bool {
	return e.booker.prompt.IsAborted() || e.booker.candidates.PrefersOtherModel()
}

// Waiter puts a retry first, since the request has had its turn already.
func (e queueEntry) Waiter() queue.Waiter {
	b := e.booker
	w := queue.Waiter{Class: DefaultClass, Weight: 1}
	if t := b.call.Caller.Tenant; t != nil {
		w = queue.Waiter{Tenant: t.Name, Class: t.Class, Weight: t.Weight}
	}
	w.User = b.call.Caller.UserKey
	w.Model = b.prompt.Parsed.Model
	w.IsFlex = b.call.Caller.IsFlex
	w.Bytes = b.call.Body.Booked
	w.Since = b.prompt.ParsedAt
	w.Timeout = waiting.NamedTimeout(b.call.Client.Request.Header)
	b.call.Record.NamedTimeout = w.Timeout
	w.Cached = func() float64 { return b.call.Env.Router.CachedShare(&b.candidates.Request, b.candidates.Backends) }
	if !b.past.IsEmpty() {
		w.Class = 0
	} else if w.IsFlex {
		w.Class = waitlist.FlexClass
	}
	return w
}

func (e queueEntry) Book(ctx context.Context, terms waiting.Terms) error {
	b := e.booker
	node, q := b.call.Env, &b.candidates.Request
	if b.owesRetryCount {
		b.owesRetryCount = false
		node.Metrics.Retries.Inc()
	}
	b.lookupKVIndex()
	q.Detail = q.Detail || node.Logger.Enabled(ctx, slog.LevelDebug) || node.WantsDetail != nil && node.WantsDetail()
	q.NeedsSlot = terms.NeedsSlot
	q.MayWait = terms.MayWait
	q.Grant = terms.Grant
	defer func() { q.Grant = nil }()
	node.Pool.AwaitReplacement(ctx, q.Model)
	b.candidates.ReadPreferred()
	return b.reserve(ctx)
}

// queueError turns an error of waiting.Service.Take into the client's.
func (b *Booker) queueError(ctx context.Context, err error) error {
	q := &b.prompt.Request
	isFull, isLate := errors.Is(err, queue.ErrFull), errors.Is(err, queue.ErrWaited)
	switch {
	case err == waiting.ErrLeave: // and not for another model
		return prompt.ErrAborted
	case errors.Is(err, ctx.Err()):
		return intake.ErrClientGone
	case (isFull || isLate) && q.Pin == nil && b.call.Env.Waiting.AwaitsEngine(q.Model):
		return prompt.NoBackend(b.prompt.CurrentBackends())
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
