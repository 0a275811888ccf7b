package proxy

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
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
	a.rawBody = o.rawBody
	o.answer, x.result.Streamed = a, a.scanner.events
	if a.success && a.scanner.style == apierror.Responses { // a client may leave and ask for it again
		a.scanner.onResponseID = func(id string) { x.p.responses.put(id, responseLocation{x.ticket.Backend.ID, x.caller.name()}) }
	}
	if a.success && !a.scanner.events {
		x.ticket.Begin()
	}
	inTime := a.readFirstWithin(x.cfg.FirstOutputTimeout)
	switch {
	case !inTime:
		o.failure, o.err = backend.StreamFailure, errNoFirstOutput
		x.reportToBreaker(o.failure)
	case !a.lostEarly():
		if a.success && (a.heldBack || a.scanner.native) { // SGLang refuses inside a stream of status 200
			o.errorCause = a.scanner.errorCause
		}
	case x.client.r.Context().Err() != nil:
		o.err = errClientGone
	case o.decodeLeg && errors.Is(a.err, context.Canceled): // the prefill leg has failed
		o.err = a.err
	case o.cutMeansLostTransfer && a.err != backend.ErrLost:
		o.failure, o.err = backend.BrokenConnection, errTransferCut
	default:
		o.failure, o.err = backend.BrokenConnection, a.err
		x.reportToBreaker(o.failure)
	}
}

var errNoFirstOutput = errors.New("the backend sent no output in time")

// readFirstWithin is readFirst with a limit for a stream that can still move on; 0 is none. After
// false the response is closed.
func (a *answer) readFirstWithin(limit time.Duration) bool {
	if limit == 0 || !a.heldBack && !a.scanner.native {
		a.readFirst()
		return true
	}
	timeout := time.AfterFunc(limit, func() { a.resp.Body.Close() })
	a.readFirst()
	return timeout.Stop()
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
		return a.broken()
	}
	return true
}

// noteBegin tells the router and the pool once the backend has begun a successful response. From
// then on its pauses are limited.
func (x *exchange) noteBegin(a *answer) {
	if a.begun || !a.success || a.scanner.failed || a.scanner.events && !a.scanner.sawOutput {
		return
	}
	a.begun = true
	x.ticket.Begin()
	backend.LimitPauses(a.rawBody, x.cfg.StreamIdle)
	if b := x.p.pool.Of(x.ticket.Backend); b != nil {
		b.ReportBegin()
	}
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
