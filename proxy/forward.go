package proxy

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/kvtransfer"
	"kvca/proxy/observe"
	"kvca/router"
)

// forward is the last stage: it waits in the queue, asks the KV index, and tries backends.
func (x *exchange) forward() error {
	c, r, s := &x.client, &x.routing, &x.p.services
	x.caller.prepareHeader(c)
	x.p.pool.MarkPassed(c.r.Header)
	x.p.retries.countRequest(x.result.Began)
	r.request.Detail = s.Logger.Enabled(c.r.Context(), slog.LevelDebug) || s.WantsDetail != nil && s.WantsDetail()
	ctx := c.r.Context()
	if err := x.acquireSocketSlot(); err != nil {
		return err
	}
	if x.cfg.StreamKeepalive > 0 && r.parsed.Stream && c.endpoint.knownEvents() {
		c.keepalive = startKeepalive(c.newWriter(true), x.cfg.StreamKeepalive)
	}
	if err := x.waitInQueue(ctx); err != nil {
		return err
	}
	r.excludeBackends(x.p.pool.BackendsWithoutPath(c.endpoint.path))
	x.lookupKVIndex(false)
	return x.retryLoop(ctx)
}

// excludeBackends excludes some backends from the decision, unless no other is left.
func (r *routing) excludeBackends(some []*router.Backend) {
	if len(some) > 0 && slices.ContainsFunc(r.backends, func(b *router.Backend) bool { return !slices.Contains(some, b) }) {
		r.request.Tried = append(r.request.Tried, some...)
	}
}

// outcome is the result of one attempt.
type outcome struct {
	resp      *http.Response // nil if no headers came
	answer    *answer        // nil until resp is read up to its first output
	err       error          // why there is nothing to send to the client
	failure   backend.Failure
	refused   bool // the engine lacks the model or the path, or its stream reports a full queue
	decodeLeg bool // it belongs to a split request
	spent     bool // an engine may have used the client's own transfer parameters
}

// close releases the backend's response.
func (o *outcome) close() {
	if o.resp != nil {
		o.resp.Body.Close()
	}
	if o.answer != nil {
		chunkBuffers.Put(o.answer.buf)
	}
	*o = outcome{}
}

// attempt sends the request to the ticket's backend, waits for the response's headers, and reports
// failures to the backend's breaker.
func (x *exchange) attempt(ctx context.Context) (o outcome) {
	b := x.p.pool.Of(x.ticket.Backend)
	if b == nil {
		return removedBackend()
	}
	x.countAttempt()
	out := outgoing{x.attemptHeader(), x.body.data}
	if b.Guarded() {
		if out, o.err = x.caller.guardTransfers(&x.client, out); o.err != nil {
			return o
		}
	}
	header := x.query.WithRank(out.header, b, out.body)
	switch {
	case x.client.endpoint.socket:
		o.resp, o.err = b.Upgrade(ctx, x.routing.target(), header)
	case x.caller.trusted && b.Guarded() && x.client.r.Method == http.MethodPost && kvtransfer.HasFields(out.body):
		o.resp, o.err = b.PostOnce(ctx, x.routing.target(), header, out.body)
		o.spent = backend.Classify(o.err, 0) != backend.ConnectFailure
	default:
		o.resp, o.err = b.Do(ctx, x.client.r.Method, x.routing.target(), header, out.body)
	}
	if o.err != nil {
		o.failure = backend.Classify(o.err, 0)
	} else {
		o.failure, o.refused = backend.ClassifyAnswer(o.resp), x.noteRefusal(b, o.resp)
	}
	o.endSpan(x.span)
	if o.failure != backend.NoFailure && (o.err == nil || ctx.Err() == nil) {
		b.Report(o.failure, x.routing.fingerprint())
	}
	return o
}

// removedBackend is the outcome for a backend that has gone since the decision.
func removedBackend() outcome {
	return outcome{failure: backend.ConnectFailure, err: errors.New("the backend was removed")}
}

// countAttempt counts an attempt. The first one ends the gateway's own time.
func (x *exchange) countAttempt() {
	if x.result.Attempts++; x.result.Attempts == 1 {
		x.result.Gateway = time.Since(x.result.Began) - x.result.Queued
		x.p.metrics.gateway(time.Since(x.routing.parsedAt) - x.result.Queued)
	}
}

// noteRefusal tells the pool of a loop, a missing model or a missing path. It reports whether the
// response is one of the last two.
func (x *exchange) noteRefusal(b *backend.Backend, resp *http.Response) bool {
	switch model, e := x.routing.parsed.Model, x.client.endpoint; {
	case model != "" && backend.LacksModel(resp, model):
		b.ReportMissingModel(model)
		return true
	case !e.hasResponseID && backend.LacksPath(resp):
		x.p.pool.ReportMissingPath(x.ticket.Backend, e.path)
		return true
	case resp.StatusCode == http.StatusLoopDetected:
		b.ReportLoop()
	}
	return false
}

// status is that of the response, 0 for none.
func (o *outcome) status() int {
	if o.resp == nil {
		return 0
	}
	return o.resp.StatusCode
}

// endSpan ends the attempt's part of a trace, if there is one.
func (o *outcome) endSpan(span observe.Span) {
	if span != nil {
		span.Attempted(o.status(), o.failureName())
	}
}

// failureName is "" for no failure.
func (o *outcome) failureName() string {
	if o.failure == backend.NoFailure {
		return ""
	}
	return o.failure.String()
}

// reportToBreaker tells the breaker of the ticket's backend how the request went.
func (x *exchange) reportToBreaker(f backend.Failure) {
	if b := x.p.pool.Of(x.ticket.Backend); b != nil {
		b.Report(f, x.routing.fingerprint())
	}
}

// upstreamError is the client's error for a failed attempt.
func (x *exchange) upstreamError(err error) error {
	if own, ok := err.(*apiError); ok {
		return own
	}
	if errors.Is(err, router.ErrNoBackend) {
		if x.result.Attempts > 0 {
			return &apiError{status: http.StatusBadGateway, code: "backend_failed", message: "Every backend that was tried failed before it answered. Try again."}
		}
		list, _ := x.p.pool.Model(x.routing.parsed.Model)
		return noBackend(list)
	}
	switch backend.Classify(err, 0) {
	case backend.HeaderTimeout:
		return &apiError{status: http.StatusGatewayTimeout, code: "backend_timeout", message: "The backend did not answer in time."}
	case backend.LocalFailure:
		return unavailable("gateway_busy", "The gateway is out of connections. Try again shortly.")
	case backend.ConnectFailure:
		return &apiError{status: http.StatusBadGateway, code: "backend_unreachable", message: "The backend could not be reached. Try again."}
	default:
		return &apiError{status: http.StatusBadGateway, code: "backend_failed", message: "The backend closed the connection before it answered. Try again."}
	}
}
