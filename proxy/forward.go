package proxy

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/kvtransfer"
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

// attempt sends the request to the ticket's backend, waits for the response's headers, and reports
// failures to the backend's breaker.
func (x *exchange) attempt(ctx context.Context) (o attempt.Outcome) {
	b := x.p.pool.Of(x.ticket.Backend)
	if b == nil {
		return attempt.RemovedBackend()
	}
	x.countAttempt()
	out := attempt.Request{Header: x.attemptHeader(), Body: x.body.data}
	if b.Guarded() {
		if out, o.Err = x.caller.guardTransfers(&x.client, out); o.Err != nil {
			return o
		}
	}
	header := x.query.WithRank(out.Header, b, out.Body)
	switch {
	case x.client.endpoint.socket:
		o.Response, o.Err = b.Upgrade(ctx, x.routing.target(), header)
	case x.caller.trusted && b.Guarded() && x.client.r.Method == http.MethodPost && kvtransfer.HasFields(out.Body):
		o.Response, o.Err = b.PostOnce(ctx, x.routing.target(), header, out.Body)
		o.Spent = backend.Classify(o.Err, 0) != backend.ConnectFailure
	default:
		o.Response, o.Err = b.Do(ctx, x.client.r.Method, x.routing.target(), header, out.Body)
	}
	o.Classify(b)
	o.Refused = o.Response != nil && x.noteRefusal(b, o.Response)
	o.EndSpan(x.span)
	if o.Failure != backend.NoFailure && (o.Err == nil || ctx.Err() == nil) {
		b.ReportEnd(o.Failure, x.routing.origin())
	}
	return o
}

// countAttempt counts an attempt. The first one ends the gateway's own time.
func (x *exchange) countAttempt() {
	if x.result.Attempts++; x.result.Attempts == 1 {
		x.result.Gateway = time.Since(x.result.Began) - x.result.Queued
		x.p.metrics.gateway(time.Since(x.routing.parsedAt) - x.result.Queued)
	}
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
	case errors.Is(err, attempt.ErrNoFirstOutput):
		return "The backend sent no output within --first-output-timeout. Try again."
	}
	return ""
}
