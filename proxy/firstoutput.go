package proxy

import (
	"bytes"
	"io"

	"kvca/proxy/backend"
)

// maxHeld bounds what is held back of a stream before its first output, in bytes. An engine
// that repeats longer instructions in `response.created` has its stream passed on at once.
const maxHeld = 1 << 20

// holdsBack is whether what comes before the first output is kept from the client, so that
// the request can still move on. A response that is made in the background goes on without
// its connection: its client needs the id at once, and no other backend may make it again.
func (x *exchange) holdsBack(a *answer) bool {
	return a.good && a.watch.events && !a.watch.blind && a.watch.known && !(a.watch.style == responsesStyle && inBackground(x.body))
}

// readFirst reads what is to be passed on first: up to the first output where the answer is
// held back, else whatever comes. It is in buf if that has room for it. An error came
// behind it.
func (a *answer) readFirst(buf []byte) (first []byte, err error) {
	for {
		n, err := a.resp.Body.Read(buf)
		if n > 0 {
			a.watch.feed(buf[:n])
		}
		enough := !a.held || a.watch.output || len(first)+n > maxHeld || err != nil
		if enough && first == nil {
			return buf[:n], err
		}
		if first = append(first, buf[:n]...); enough {
			return first, err
		}
	}
}

// lostEarly is whether the answer ended before there was anything to pass on, though the
// backend did not end it.
func (a *answer) lostEarly(first []byte, err error) bool {
	switch {
	case err == nil, a.held && a.watch.output, !a.held && len(first) > 0:
		return false
	case err == io.EOF:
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
