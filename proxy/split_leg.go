package proxy

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"time"

	"kvca/proxy/backend"
	"kvca/router"
)

// leg is one of the two requests that a split request is sent as. It refers to nothing that the
// exchange changes, so any one goroutine may send it.
type leg struct {
	outgoing
	ticket   *router.Ticket
	backend  *backend.Backend // nil if it was removed
	endpoint *endpoint
	target   string
	origin   backend.Origin
	endSpan  func(status int, failure string) // of a prefill leg, nil without traces
}

// newLeg prepares the leg of a ticket, and begins its span. id is the X-Request-Id of both legs.
func (s *splitter) newLeg(ticket *router.Ticket, out outgoing, id string) *leg {
	x := s.x
	l := &leg{
		outgoing: outgoing{maps.Clone(out.header), out.body}, ticket: ticket, backend: x.p.pool.Of(ticket.Backend),
		endpoint: x.client.endpoint, target: x.routing.target(), origin: x.routing.origin(),
	}
	l.header["X-Request-Id"] = []string{id}
	switch {
	case x.span == nil:
	case ticket == x.ticket:
		x.span.Attempt(ticket.Backend.ID, l.header)
	default:
		l.endSpan = x.span.Prefill(ticket.Backend.ID, l.header)
	}
	return l
}

// post sends the leg once, and waits for the response's headers.
func (l *leg) post(ctx context.Context) (o outcome) {
	if l.backend == nil {
		return removedBackend()
	}
	o.resp, o.err = l.backend.PostOnce(ctx, l.target, l.header, l.body)
	o.classify(l.backend)
	l.body = nil
	return o
}

// reportFailure tells the backend's breaker of a failure, unless the gateway ended the leg.
func (l *leg) reportFailure(ctx context.Context, o *outcome) {
	if l.backend != nil && o.failure != backend.NoFailure && ctx.Err() == nil && !errors.Is(o.err, backend.ErrStaleConnection) {
		l.backend.ReportEnd(o.failure, l.origin)
	}
}

// postDecode sends the decode leg. vLLM's 500 may be the prefill engine's fault, so the plain request
// that follows it counts for the breaker instead.
func (s *splitter) postDecode(ctx context.Context, l *leg) outcome {
	o := l.post(ctx)
	o.decodeLeg = true
	o.refused = o.resp != nil && s.x.noteRefusal(l.backend, o.resp)
	o.endSpan(s.x.span)
	if _, transfer := l.ticket.Backend.Role(); transfer.Required || o.status() != http.StatusInternalServerError {
		l.reportFailure(ctx, &o)
	}
	s.countDecode(&o)
	return o
}

// prefillResult is how a prefill leg ended. Its response is in memory.
type prefillResult struct {
	outcome
	ok       bool
	text     []byte // the response's body
	usage    usage
	duration time.Duration
}

// maxPrefillAnswer is by how many bytes the answer to a prefill leg may exceed its request, parts of
// which it may repeat.
const maxPrefillAnswer = 8 << 20

// prefill sends a prefill leg, reads its whole answer, and releases its load.
func (l *leg) prefill(ctx context.Context) (r prefillResult) {
	defer l.ticket.Close()
	began, limit := time.Now(), int64(len(l.body))+maxPrefillAnswer
	if r.outcome = l.post(ctx); r.resp != nil {
		r.read(l.endpoint, limit)
	}
	r.duration = time.Since(began)
	if l.endSpan != nil {
		l.endSpan(r.status(), r.failureName())
	}
	if !r.ok {
		l.reportFailure(ctx, &r.outcome)
		return r
	}
	l.ticket.Begin()
	l.ticket.Observe(r.usage.prompt, r.usage.cached)
	l.backend.ReportEnd(backend.NoFailure, l.origin)
	return r
}

// read reads the response, up to limit bytes, and judges it.
func (r *prefillResult) read(e *endpoint, limit int64) {
	if backend.IsIncompleteError(r.resp) {
		return // its status says enough
	}
	text, err := io.ReadAll(io.LimitReader(r.resp.Body, limit))
	r.resp.Body.Close()
	if err != nil {
		r.outcome = outcome{err: err, failure: backend.BrokenConnection}
		return
	}
	r.text, r.resp.Body = text, io.NopCloser(bytes.NewReader(text))
	a := newAnswer(r.resp, e, nil)
	defer a.releaseBuffer()
	a.scanner.feed(text)
	a.scanner.end()
	r.usage, _ = a.scanner.usage()
	r.errorCause = cmp.Or(r.errorCause, a.scanner.errorCause)
	r.ok = a.success && !a.scanner.failed
}

// notePrefill passes a finished prefill leg to the KV index, metrics and the request's record.
func (s *splitter) notePrefill(l *leg, r *prefillResult) {
	if !r.ok {
		return
	}
	s.x.result.Prefill = r.duration
	s.x.p.splits.prefillTime.Observe(r.duration.Seconds())
	if r.usage.prompt > 0 {
		s.x.query.Observe(l.ticket, r.usage.prompt, r.usage.cached)
	}
}

// cause says why a leg failed, without the engine's text, which may quote the prompt.
func (o *outcome) cause() error {
	switch {
	case o.err != nil:
		return o.err
	case o.status()/100 == 2:
		return errors.New("the stream reports an error")
	}
	return fmt.Errorf("status %d", o.status())
}
