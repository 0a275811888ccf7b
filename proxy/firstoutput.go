package proxy

import (
	"bytes"
	"io"
	"net/http"

	"kvca/proxy/backend"
)

// maxHeld bounds what is held back of a stream before its first output, in bytes. An engine
// that repeats longer instructions in `response.created` has its stream passed on at once.
const maxHeld = 1 << 20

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
	o.answer, x.result.Streamed = a, a.watch.events
	if a.good && a.watch.style == responsesStyle { // a client may leave and ask for it again
		a.watch.keeps = func(id string) { x.p.pins.put(id, pin{x.ticket.Backend.ID, x.caller.name()}) }
	}
	if a.good && !a.watch.events {
		x.ticket.Begin()
	}
	switch a.readFirst(x.cancel); {
	case !a.lostEarly():
		o.refused = a.held && a.watch.queueFull // SGLang says so inside a stream of status 200
	case x.client.r.Context().Err() != nil:
		o.err = errClientGone
	default:
		o.failure, o.err = backend.BrokenConnection, io.ErrUnexpectedEOF
		x.report(o.failure)
	}
}

// readFirst reads the first chunk. If the answer is held back, that is all up to the first output.
func (a *answer) readFirst(cancel func()) {
	var held []byte
	for a.read(cancel); a.held && !a.watch.output && len(held)+len(a.chunk) <= maxHeld && a.err == nil; a.read(cancel) {
		held = append(held, a.chunk...)
	}
	if held != nil {
		a.chunk = append(held, a.chunk...)
	}
}

// lostEarly reports whether the connection broke before there was anything to send.
func (a *answer) lostEarly() bool {
	switch {
	case a.err == nil, a.held && a.watch.output, !a.held && len(a.chunk) > 0:
		return false
	case a.err == io.EOF:
		return a.held && !a.watch.complete && endsByClosing(a.resp)
	}
	return true
}

// noteBegin tells the router and the breaker once the backend has begun a successful
// response.
func (x *exchange) noteBegin(a *answer) {
	if a.begun || !a.good || a.watch.failed || a.watch.events && !a.watch.output {
		return
	}
	a.begun = true
	x.ticket.Begin()
	x.report(backend.NoFailure)
}

// inBackground is whether a body asks for a response that is made in the background. Quotes
// inside strings are escaped, so the name is a member's.
func inBackground(body []byte) bool {
	name := []byte(`"background"`)
	for {
		at := bytes.Index(body, name)
		if at < 0 {
			return false
		}
		body = body[at+len(name):]
		if bytes.HasPrefix(bytes.TrimLeft(body, ": \t\r\n"), []byte("true")) {
			return true
		}
	}
}
