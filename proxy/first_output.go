package proxy

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"

	"kvca/proxy/backend"
)

// maxHeldBytes bounds what is held back of a stream before its first output, in bytes. An engine
// that repeats longer instructions in `response.created` has its stream passed on at once.
const maxHeldBytes = 1 << 20

// awaitOutput reads a response up to its first output, once. The client gets nothing before that,
// so a failure on the way can still be retried: it is noted in o.
//
// A response begins for the router with its headers if it is not streamed, and with its first
// output (noteBegin) if it is.
func (x *exchange) awaitOutput(o *outcome) {
	if o.resp == nil || o.answer != nil || o.status() == http.StatusSwitchingProtocols {
		return
	}
	a := newAnswer(o.resp, x.client.endpoint, x.body.data)
	a.scanner.decodeLeg = o.decodeLeg
	o.answer, x.result.Streamed = a, a.scanner.events
	if a.success && a.scanner.style == responsesStyle { // a client may leave and ask for it again
		a.scanner.onResponseID = func(id string) { x.p.responses.put(id, responseLocation{x.ticket.Backend.ID, x.caller.name()}) }
	}
	if a.success && !a.scanner.events {
		x.ticket.Begin()
	}
	switch a.readFirst(); {
	case !a.lostEarly():
		o.refused = a.heldBack && a.scanner.queueFull // SGLang says so inside a stream of status 200
	case x.client.r.Context().Err() != nil:
		o.err = errClientGone
	case o.decodeLeg && errors.Is(a.err, context.Canceled): // the prefill leg has failed
		o.err = a.err
	default:
		o.failure, o.err = backend.BrokenConnection, io.ErrUnexpectedEOF
		x.reportToBreaker(o.failure)
	}
}

// readFirst reads the first chunk. If the answer is held back, that is all up to the first output.
func (a *answer) readFirst() {
	var held []byte
	for a.read(); a.heldBack && !a.scanner.sawOutput && len(held)+len(a.chunk) <= maxHeldBytes && a.err == nil; a.read() {
		held = append(held, a.chunk...)
	}
	if held != nil {
		a.chunk = append(held, a.chunk...)
	}
}

// lostEarly reports whether the connection broke before there was anything to send.
func (a *answer) lostEarly() bool {
	switch {
	case a.err == nil, a.heldBack && a.scanner.sawOutput, !a.heldBack && len(a.chunk) > 0:
		return false
	case a.err == io.EOF:
		return a.heldBack && !a.scanner.complete && endsByClosing(a.resp)
	}
	return true
}

// noteBegin tells the router and the breaker once the backend has begun a successful
// response.
func (x *exchange) noteBegin(a *answer) {
	if a.begun || !a.success || a.scanner.failed || a.scanner.events && !a.scanner.sawOutput {
		return
	}
	a.begun = true
	x.ticket.Begin()
	x.reportToBreaker(backend.NoFailure)
}

// inBackground reports whether a body asks for a response that is made in the background. Quotes
// inside strings are escaped, so the name is a member's.
func inBackground(body []byte) bool {
	for found := true; found; {
		_, body, found = bytes.Cut(body, []byte(`"background"`))
		if bytes.HasPrefix(bytes.TrimLeft(body, ": \t\r\n"), []byte("true")) {
			return true
		}
	}
	return false
}
