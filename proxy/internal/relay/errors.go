package relay

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"strconv"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/intake"
	"kvca/proxy/internal/prompt"
	"kvca/router"
)

// ClientError is the client's error for a prompt that has got no backend, or no answer from its backend.
func ClientError(p *prompt.Prompt, err error) error {
	if own, ok := err.(*apierror.Error); ok {
		return own
	}
	if errors.Is(err, router.ErrNoBackend) {
		if p.Call.Record.Attempts > 0 {
			return &apierror.Error{Status: http.StatusBadGateway, Code: "backend_failed", Message: "Every backend that was tried failed before it answered. Try again."}
		}
		list, _ := p.Call.Env.Pool.Model(p.Parsed.Model)
		return prompt.NoBackend(list)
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

// AbortedError is the error for an attempt that was ended on request before any output. Its engine may have computed
// the prompt, so a client that has left is charged the estimate.
func (t *Try) AbortedError() error {
	if !t.Call.Client.HasLeft() {
		return prompt.ErrAborted
	}
	t.Feedback.EstimatePrompt()
	return intake.ErrClientGone
}

// endError is the client's error for an answer that has begun and is not whole.
func (t *Try) endError(a *answer.Reader) *apierror.Error {
	switch {
	case t.Call.Client.IsCutOff():
		return intake.ShuttingDown()
	case t.End == attempt.Aborted:
		return prompt.ErrAborted
	}
	message := cmp.Or(stallReason(a.Err), "The backend's stream ended before it was complete.")
	if a.Suspended() && a.Failed {
		message = "The backend failed before its stream was complete: " + apierror.EngineText(a.ErrorText)
	} else if a.Suspended() {
		message = stoppedMessage
	}
	return &apierror.Error{Status: http.StatusBadGateway, Code: "stream_broken", Message: message}
}

const stoppedMessage = "The backend is shutting down, and has aborted the answer before it was complete. Try again."

// IncompleteRefusal stands for an engine's error whose body is incomplete. It keeps the status.
func IncompleteRefusal(resp *http.Response) *apierror.Error {
	seconds, _ := strconv.Atoi(resp.Header.Get("Retry-After")) // a date is left out
	return &apierror.Error{
		Status: resp.StatusCode, Code: "backend_refused", RetryAfter: seconds, NoRetry: resp.Header.Get("X-Should-Retry") == "false",
		Message: fmt.Sprintf("The backend answered with status %d, but its explanation stalled, broke off or was too long.", resp.StatusCode),
	}
}
