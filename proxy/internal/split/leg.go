package split

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/attempt"
	"kvca/router"
)

// leg is one of the two requests that a split request is sent as. It refers to nothing that the
// request's goroutine changes, so any one goroutine may send it.
type leg struct {
	attempt.Request
	ticket  *router.Ticket
	backend *backend.Backend // nil if it was removed
	api     answer.API
	target  string
	origin  backend.Origin
	endSpan func(status int, failure string) // of a prefill leg, nil without traces
}

// newLeg prepares the leg of a ticket, and begins its span. id is the X-Request-Id of both legs.
func (s *Splitter) newLeg(ticket *router.Ticket, out attempt.Request, id string) *leg {
	l := &leg{
		Request: attempt.Request{Header: maps.Clone(out.Header), Body: out.Body}, ticket: ticket, backend: s.service.pool.Of(ticket.Backend),
		api: s.request.API, target: s.request.Target, origin: s.request.Origin,
	}
	l.Header["X-Request-Id"] = []string{id}
	switch {
	case s.request.Span == nil:
	case ticket == s.ticket:
		s.request.Span.Attempt(ticket.Backend.ID, l.Header)
	default:
		l.endSpan = s.request.Span.Prefill(ticket.Backend.ID, l.Header)
	}
	return l
}

// post sends the leg once, and waits for the response's headers.
func (l *leg) post(ctx context.Context) (o attempt.Outcome) {
	if l.backend == nil {
		return attempt.RemovedBackend()
	}
	o.Response, o.Err = l.backend.PostOnce(ctx, l.target, l.Header, l.Body)
	o.Classify(l.backend)
	l.Body = nil
	return o
}

// reportFailure tells the backend's breaker of a failure, unless the gateway ended the leg.
func (l *leg) reportFailure(ctx context.Context, o *attempt.Outcome) {
	if l.backend != nil && o.Failure != backend.NoFailure && ctx.Err() == nil && !errors.Is(o.Err, backend.ErrStaleConnection) {
		l.backend.ReportEnd(o.Failure, l.origin)
	}
}

// postDecode sends the decode leg. vLLM's 500 may be the prefill engine's fault, so the plain request
// that follows it counts for the breaker instead.
func (s *Splitter) postDecode(ctx context.Context, l *leg) attempt.Outcome {
	o := l.post(ctx)
	o.DecodeLeg = true
	o.EndSpan(s.request.Span)
	if _, transfer := l.ticket.Backend.Role(); transfer.Required || o.Status() != http.StatusInternalServerError {
		l.reportFailure(ctx, &o)
	}
	o.Reported = o.Failure != backend.NoFailure
	s.countDecode(&o)
	return o
}

// prefillResult is how a prefill leg ended. Its response is in memory.
type prefillResult struct {
	attempt.Outcome
	ok        bool
	text      []byte // the response's body
	errorText []byte // of an error event
	usage     answer.Usage
	duration  time.Duration
}

// maxPrefillAnswer is by how many bytes the answer to a prefill leg may exceed its request, parts of
// which it may repeat.
const maxPrefillAnswer = 8 << 20

// prefill sends a prefill leg, reads its whole answer, and releases its load.
func (l *leg) prefill(ctx context.Context) (r prefillResult) {
	defer l.ticket.Close()
	began, limit := time.Now(), int64(len(l.Body))+maxPrefillAnswer
	if r.Outcome = l.post(ctx); r.Response != nil {
		r.read(l.api, limit)
	}
	r.duration = time.Since(began)
	if l.endSpan != nil {
		l.endSpan(r.Status(), r.FailureName())
	}
	if !r.ok {
		l.reportFailure(ctx, &r.Outcome)
		r.Reported = r.Failure != backend.NoFailure
		return r
	}
	l.ticket.Begin()
	l.ticket.Observe(r.usage.Prompt, r.usage.Cached)
	l.backend.ReportEnd(backend.NoFailure, l.origin)
	return r
}

// read reads the response, up to limit bytes, and judges it.
func (r *prefillResult) read(api answer.API, limit int64) {
	if backend.IsIncompleteError(r.Response) {
		return // its status says enough
	}
	refusal := backend.CopyError(r.Response)
	text, err := io.ReadAll(io.LimitReader(r.Response.Body, limit))
	r.Response.Body.Close()
	if err != nil {
		r.Outcome = attempt.Outcome{Source: r.Source, Err: err, Failure: backend.BrokenConnection}
		return
	}
	r.text, r.Response.Body = text, io.NopCloser(bytes.NewReader(text))
	if refusal != nil && !backend.IsIncompleteError(refusal) { // only such a response shows a missing path or model
		r.Response = refusal
	}
	a := answer.NewScanner(r.Response, api)
	a.Feed(text)
	a.End()
	r.usage, _ = a.Usage()
	r.Cause = cmp.Or(r.Cause, a.Cause)
	r.errorText = a.ErrorText
	r.ok = a.Success && !a.Failed
}

// notePrefill passes a finished prefill leg to the KV index, metrics and the request's record.
func (s *Splitter) notePrefill(l *leg, r *prefillResult) {
	if !r.ok {
		return
	}
	s.request.Record.Prefill = r.duration
	s.service.prefillTime.Observe(r.duration.Seconds())
	if r.usage.Prompt > 0 {
		s.request.Query.Observe(l.ticket, r.usage.Prompt, r.usage.Cached)
	}
}
