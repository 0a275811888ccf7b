package proxy

import (
	"context"
	"maps"
	"math/rand/v2"
	"net/http"
	"strconv"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/rank"
	"kvca/router"
	"kvca/state/cbr"
)

// beginAttempt returns the request as the ticket's backend b is to get it. The error is an
// *apierror.Error.
func (t *try) beginAttempt(b *backend.Backend) (out attempt.Request, err error) {
	t.countAttempt()
	out = attempt.Request{Header: t.attemptHeader(b), Body: t.call.body.data}
	if b.Guarded() {
		if out, err = t.call.caller.guardTransfers(&t.call.client, out); err != nil {
			return out, err
		}
	}
	if out.Body, err = t.call.withBodyPriority(out.Body, b); err != nil {
		return out, err
	}
	t.grant.query.SetBackend(b)
	out = rank.Attempt{Ticket: t.grant.ticket, Backend: b, Routing: t.grant.routing, Path: t.call.client.endpoint.path}.Name(out)
	return out, t.call.body.bookVariant(out.Body)
}

// countAttempt counts the request as sent to one more backend.
func (t *try) countAttempt() {
	t.sentAt = time.Now()
	t.feedback.noteSent(t.sentAt)
}

// attemptHeader is the header of the next attempt, which goes to b.
func (t *try) attemptHeader(b *backend.Backend) http.Header {
	if t.call.record.Attempts > 1 { // the attempt before may still read its own
		t.call.client.r.Header = maps.Clone(t.call.client.r.Header)
	}
	if id := t.attemptID(b); id != "" {
		t.call.client.r.Header["X-Request-Id"] = []string{id}
	} else {
		delete(t.call.client.r.Header, "X-Request-Id")
	}
	if t.call.span != nil {
		t.call.span.Attempt(t.grant.ticket.Backend.ID, t.call.client.r.Header)
	}
	return t.call.client.r.Header
}

// attemptID is the X-Request-Id of the next attempt, "" for none. vLLM takes that header for its own id of the
// request, and else the body's request_id. Two alike at once could end its engine, so an attempt has an id of its own. It
// begins with the request's id, so that the engine's logs can be searched for that.
//
// An id by which the client will abort the request stays: that of a trusted client, and one in the body that no other
// request of this node has, unless clients may not steer engines.
func (t *try) attemptID(b *backend.Backend) string {
	c, inBody := &t.call.client, t.prompt.parsed.RequestID
	if c.endpoint.cbr == cbr.Responses { // there it names the response, and the header does not replace it
		inBody = ""
	}
	switch {
	case c.ownID && t.call.caller.trusted:
		return c.id
	case inBody != "" && !c.ownID && (t.call.caller.trusted || !t.call.cfg.Steering.Headers && t.call.claimBodyID(inBody)):
		return ""
	case inBody == "" && (t.past.sendsBare() || !b.TakesID()):
		return ""
	}
	t.hasID = inBody == ""
	if t.call.caller.trusted {
		return c.id
	}
	var digits [13]byte
	return c.id + "-" + string(strconv.AppendUint(digits[:0], rand.Uint64(), 36)) // no secret
}

// withWork returns the context of an attempt, by which its backend tells whether it makes progress. A
// request leaves a stalled engine only once: it may be so long that it seems to stall every one.
func (t *try) withWork(ctx context.Context) context.Context {
	p := t.prompt
	if p.request.Work == router.WorkNone {
		return ctx
	}
	t.work = backend.Work{Target: t.prompt.abortTarget()}
	if p.request.Pin == nil && len(t.past.barred().backends) == 0 {
		t.work.Model = p.request.Model
		t.work.Fallbacks = p.usableFallbacks()
	}
	return backend.WithWork(ctx, &t.work)
}
