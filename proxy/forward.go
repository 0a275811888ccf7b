package proxy

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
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
	if x.result.Queued > 0 {
		r.readFleet()
		r.request.MaySplit = r.maySplit()
	}
	x.lookupKVIndex(false)
	return x.retryLoop(ctx)
}

// outcome is the result of one attempt.
type outcome struct {
	source     *backend.Backend // nil if no backend was asked
	rawBody    io.Reader        // resp.Body before any wrapping
	resp       *http.Response   // nil if no headers came
	answer     *answer          // nil until resp is read up to its first output
	err        error            // why there is nothing to send to the client
	failure    backend.Failure
	errorCause backend.Cause // of an error status, or of an error event before any output
	refused    bool          // the engine lacks the model or the path, or refuses the gateway's key
	decodeLeg  bool          // it belongs to a split request
	spent      bool          // an engine may have used the client's own transfer parameters
	// cutMeansLostTransfer says that the engine reports a lost transfer by cutting its stream.
	cutMeansLostTransfer bool
}

// classify names the failure in what b has just returned.
func (o *outcome) classify(b *backend.Backend) {
	o.source = b
	if o.err != nil {
		o.failure = backend.Classify(o.err, 0)
		return
	}
	o.rawBody = o.resp.Body
	o.failure = backend.ClassifyAnswer(o.resp)
	o.errorCause = backend.CauseOf(o.resp)
}

// close releases the backend's response.
func (o *outcome) close() {
	if o.resp != nil {
		o.resp.Body.Close()
	}
	if o.answer != nil {
		o.answer.releaseBuffer()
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
	o.classify(b)
	o.refused = o.resp != nil && x.noteRefusal(b, o.resp)
	o.endSpan(x.span)
	if o.failure != backend.NoFailure && (o.err == nil || ctx.Err() == nil) {
		b.ReportEnd(o.failure, x.routing.origin())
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
		b.ReportEnd(f, x.routing.origin())
	}
}

// upstreamError is the client's error for a failed attempt.
func (x *exchange) upstreamError(err error) error {
	if own, ok := err.(*apierror.Error); ok {
		return own
	}
	if errors.Is(err, router.ErrNoBackend) {
		if x.result.Attempts > 0 {
			return &apierror.Error{Status: http.StatusBadGateway, Code: "backend_failed", Message: "Every backend that was tried failed before it answered. Try again."}
		}
		list, _ := x.p.pool.Model(x.routing.parsed.Model)
		return noBackend(list)
	}
	if why := stallReason(err); why != "" {
		return &apierror.Error{Status: http.StatusGatewayTimeout, Code: "backend_timeout", Message: why}
	}
	switch backend.Classify(err, 0) {
	case backend.HeaderTimeout:
		return &apierror.Error{Status: http.StatusGatewayTimeout, Code: "backend_timeout", Message: "The backend did not answer in time."}
	case backend.LocalFailure:
		return apierror.Unavailable("gateway_busy", "The gateway is out of connections. Try again shortly.")
	case backend.ConnectFailure:
		return &apierror.Error{Status: http.StatusBadGateway, Code: "backend_unreachable", Message: "The backend could not be reached. Try again."}
	default:
		return &apierror.Error{Status: http.StatusBadGateway, Code: "backend_failed", Message: "The backend closed the connection before it answered. Try again."}
	}
}

// stallReason tells a client why the gateway stopped waiting for a backend; "" if it did not.
func stallReason(err error) string {
	switch {
	case errors.Is(err, backend.ErrLost):
		return "The backend stopped answering: it is frozen, its host is gone, or it needs a longer --lost-after. Try again."
	case errors.Is(err, backend.ErrPaused):
		return "The backend's stream paused for longer than --stream-idle. Try again."
	case errors.Is(err, errNoFirstOutput):
		return "The backend sent no output within --first-output-timeout. Try again."
	}
	return ""
}
