package proxy

import (
	"context"
	"errors"
	"net/http"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/kvtransfer"
	"kvca/router"
)

// attempt sends the request to the ticket's backend, and waits for the response's headers.
func (x *exchange) attempt(ctx context.Context) (o attempt.Outcome) {
	b := x.p.pool.Of(x.ticket.Backend)
	if b == nil {
		return attempt.RemovedBackend()
	}
	out, err := x.beginAttempt(b)
	if err != nil {
		return attempt.Outcome{Err: err}
	}
	switch {
	case x.client.endpoint.socket:
		o.Response, o.Err = b.Upgrade(ctx, x.routing.target(), out.Header)
	case x.caller.trusted && b.Guarded() && x.client.r.Method == http.MethodPost && kvtransfer.HasFields(out.Body):
		o.Response, o.Err = b.PostOnce(ctx, x.routing.target(), out.Header, out.Body)
		o.Spent = backend.Classify(o.Err, 0) != backend.ConnectFailure
	default:
		o.Response, o.Err = b.Do(ctx, x.client.r.Method, x.routing.target(), out.Header, out.Body)
	}
	o.Classify(b)
	x.noteOutcome(&o)
	return o
}

// upstreamError is the client's error for a failed attempt.
func (x *admission) upstreamError(err error) error {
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
	if err == attempt.ErrStopped {
		return &apierror.Error{Status: http.StatusBadGateway, Code: "backend_failed", Message: stoppedMessage}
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
		return "The backend stopped answering: it is frozen or makes no progress, its host is gone, or it needs a longer --lost-after. Try again."
	case errors.Is(err, backend.ErrPaused):
		return "The backend's stream paused for longer than --stream-idle. Try again."
	case errors.Is(err, attempt.ErrNoFirstOutput):
		return "The backend sent no output within --first-output-timeout. Try again."
	}
	return ""
}
