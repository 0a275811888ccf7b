package proxy

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
)

// maxRefusal bounds what is read of a refusal that becomes an event, in bytes.
const maxRefusal = 64 << 10

// continuesStream is whether the answer can follow comments that the client has had.
func (a *answer) continuesStream() bool {
	return a.good && a.watch.events && !a.watch.lines && !a.watch.blind
}

// refuseInStream passes an answer on that is no stream, where the client has had the headers
// of one: as the API's error event, with the engine's own text. first and err are what was
// read of it.
func (x *exchange) refuseInStream(resp *http.Response, first []byte, err error) error {
	if err == nil {
		var rest []byte
		rest, _ = io.ReadAll(io.LimitReader(resp.Body, maxRefusal)) // a part of the text says more than none
		first = append(first[:len(first):len(first)], rest...)
	}
	fault := refusalFault(resp.StatusCode, first)
	if resp.StatusCode < 400 {
		fault = &apiError{status: http.StatusBadGateway, code: "not_streamed", message: "The backend answered a streamed request with " + quoteShort(resp.Header.Get("Content-Type")) + "."}
		x.code = fault.code
	}
	x.status, x.started = fault.status, true
	x.writeEvent(fault)
	return nil
}

// writeEvent sends an error as the only event of a stream. A client that is gone loses
// nothing.
func (x *exchange) writeEvent(fault *apiError) {
	x.clientWriter(true).write(fault.event(x.style(), x.id, nil))
}

// refusalFault reads an engine's refusal in the shapes that engines give it.
func refusalFault(status int, body []byte) *apiError {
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
	if said.Message == "" {
		said.Message = strings.TrimSpace(string(body))
	}
	if said.Message == "" {
		said.Message = http.StatusText(status)
	}
	fault := &apiError{status: status, code: "backend_refused", message: said.Message, param: said.Param}
	if code, ok := said.Code.(string); ok && code != "" {
		fault.code = code
	}
	return fault
}
