package proxy

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
)

// maxRefusal bounds what is read of a refusal that becomes an event, in bytes.
const maxRefusal = 64 << 10

// continuesStream reports whether the answer can follow comments that the client has had.
func (a *answer) continuesStream() bool {
	return a.success && a.scanner.events && !a.scanner.jsonLines && !a.scanner.compressed
}

// refuseInStream sends an answer that is no stream to a client that already has a stream's headers:
// as the API's error event, with the engine's own text.
func (c *client) refuseInStream(a *answer) {
	resp, first := a.resp, a.chunk
	if a.err == nil {
		rest, _ := io.ReadAll(io.LimitReader(resp.Body, maxRefusal)) // a part of the text says more than none
		first = append(first[:len(first):len(first)], rest...)
	}
	fault := parseEngineError(resp.StatusCode, first)
	if resp.StatusCode < 400 {
		fault = &apiError{status: http.StatusBadGateway, code: "not_streamed", message: "The backend answered a streamed request with " + quoteShort(resp.Header.Get("Content-Type")) + "."}
		c.code = fault.code
	}
	c.status, c.started = fault.status, true
	c.writeErrorEvent(fault)
}

// writeErrorEvent sends an error as the only event of a stream. A client that is gone loses
// nothing.
func (c *client) writeErrorEvent(fault *apiError) {
	c.newWriter(true).write(fault.event(c.style(), c.id, nil))
}

// parseEngineError reads an engine's refusal in the shapes that engines give it.
func parseEngineError(status int, body []byte) *apiError {
	type detail struct {
		Message string
		Code    any
		Param   string
	}
	var shape struct {
		detail
		Error  json.RawMessage
		Detail any
	}
	json.Unmarshal(body, &shape) // what can't be read is passed on as text
	said := shape.detail
	if len(shape.Error) > 0 && json.Unmarshal(shape.Error, &said) != nil {
		json.Unmarshal(shape.Error, &said.Message)
	}
	if said.Message == "" && shape.Detail != nil {
		said.Message = fmt.Sprint(shape.Detail)
	}
	message := cmp.Or(said.Message, strings.TrimSpace(string(body)), http.StatusText(status))
	fault := &apiError{status: status, code: "backend_refused", message: message, param: said.Param}
	if code, ok := said.Code.(string); ok && code != "" {
		fault.code = code
	}
	return fault
}

// incompleteRefusal stands for an engine's error whose body is incomplete. It keeps the status.
func incompleteRefusal(resp *http.Response) *apiError {
	seconds, _ := strconv.Atoi(resp.Header.Get("Retry-After")) // a date is left out
	return &apiError{
		status: resp.StatusCode, code: "backend_refused", retryAfter: seconds,
		message: fmt.Sprintf("The backend answered with status %d, but its explanation stalled, broke off or was too long.", resp.StatusCode),
	}
}
