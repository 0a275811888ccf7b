package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strconv"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/apierror"
)

// maxRefusal bounds what is read of a refusal that becomes an event, in bytes.
const maxRefusal = 64 << 10

// refuseInStream sends an answer that is no stream to a client that already has a stream's headers:
// as the API's error event, with the engine's own text.
func (c *responder) refuseInStream(a *answer.Reader, cause backend.Cause) {
	resp, first := a.Response, a.Take()
	if a.Err == nil {
		rest, _ := io.ReadAll(io.LimitReader(resp.Body, maxRefusal)) // a part of the text says more than none
		first = append(first[:len(first):len(first)], rest...)
	}
	fault := apierror.ParseEngine(resp.StatusCode, first, cause)
	if resp.StatusCode < 400 {
		fault = &apierror.Error{Status: http.StatusBadGateway, Code: "not_streamed", Message: "The backend answered a streamed request with " + apierror.Quote(resp.Header.Get("Content-Type")) + "."}
		c.code = fault.Code
	}
	c.status, c.started = fault.Status, true
	c.writeErrorEvent(fault)
}

// writeErrorEvent sends an error as the only event of a stream. A client that is gone loses
// nothing.
func (c *responder) writeErrorEvent(fault *apierror.Error) {
	c.newWriter(true).write(fault.Event(c.style(), c.id, apierror.Position{}))
}

// incompleteRefusal stands for an engine's error whose body is incomplete. It keeps the status.
func incompleteRefusal(resp *http.Response) *apierror.Error {
	seconds, _ := strconv.Atoi(resp.Header.Get("Retry-After")) // a date is left out
	return &apierror.Error{
		Status: resp.StatusCode, Code: "backend_refused", RetryAfter: seconds, NoRetry: resp.Header.Get("X-Should-Retry") == "false",
		Message: fmt.Sprintf("The backend answered with status %d, but its explanation stalled, broke off or was too long.", resp.StatusCode),
	}
}
