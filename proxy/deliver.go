package proxy

import (
	"bytes"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"kvca/proxy/backend"
	"kvca/state/cbr"
)

// chunkBytes is how much of an answer is read at a time.
const chunkBytes = 32 << 10

// deliver passes a backend's answer on. Nothing of it goes to the client before its first
// output is there, so until then the request may still move on to another backend: then it
// returns true and has sent nothing.
func (x *exchange) deliver(resp *http.Response, attempt int) (moved bool, err error) {
	if resp.StatusCode == http.StatusSwitchingProtocols {
		return false, x.tunnel(resp)
	}
	defer resp.Body.Close()
	buf := x.p.chunks.Get().(*[]byte)
	defer x.p.chunks.Put(buf)
	a := x.answer(resp)
	x.streamed = a.watch.events
	if a.good && !a.watch.events {
		x.ticket.Begin()
	}
	first, err := a.readFirst(*buf)
	if a.lostEarly(first, err) {
		return x.brokenEarly(attempt)
	}
	// SGLang says inside a stream of status 200 that its queue is full.
	if a.held && a.watch.queueFull && x.moveOn(attempt, false) {
		return true, nil
	}
	x.firstByte = time.Since(x.began)
	x.noteBegin(a)
	x.lighten(resp)
	x.givePlace() // a refusal may be long, and is no WebSocket
	if !a.continuesStream() && x.keepalive.stop() {
		return false, x.refuseInStream(resp, first, err)
	}
	x.start(a)
	return false, x.copy(a, first, *buf, err)
}

// answer is a backend's answer on its way to the client.
type answer struct {
	resp  *http.Response
	watch *watch
	good  bool  // a 2xx that may teach
	flush bool  // each chunk goes out at once
	held  bool  // what comes before its first output is held back
	begun bool  // the router knows that the backend has begun it
	sent  int64 // bytes that the client has been sent
	torn  bool  // the last of them are the beginning of an event
}

func (x *exchange) answer(resp *http.Response) *answer {
	kind := resp.Header.Get("Content-Type")
	lines := strings.HasPrefix(kind, "application/x-ndjson")
	events := lines || strings.HasPrefix(kind, "text/event-stream")
	a := &answer{
		resp: resp, good: resp.StatusCode/100 == 2,
		flush: events || resp.ContentLength < 0,
		watch: newWatch(x.style(), events),
	}
	a.watch.lines, a.watch.native, a.watch.known = lines, x.endpoint.native, x.endpoint.knownEvents()
	a.watch.complete = !a.watch.native && !a.watch.known && !x.endpoint.ids
	if coding := resp.Header.Get("Content-Encoding"); coding != "" && coding != "identity" {
		a.watch.blind = true
	}
	if a.good && a.watch.style == responsesStyle { // a client may leave and ask for it again
		a.watch.keeps = x.keepsResponse
	}
	a.held = x.holdsBack(a)
	return a
}

// brokenEarly handles an answer that ended before its first output.
func (x *exchange) brokenEarly(attempt int) (bool, error) {
	if x.r.Context().Err() != nil {
		return false, errClientGone
	}
	x.report(backend.BrokenConnection)
	if !x.endsEngines(backend.BrokenConnection) && x.moveOn(attempt, true) {
		return true, nil
	}
	return false, x.upstreamError(&backend.Error{Backend: x.ticket.Backend.ID, Failure: backend.BrokenConnection, Err: io.ErrUnexpectedEOF})
}

// keepsResponse notes that the backend keeps a response.
func (x *exchange) keepsResponse(id string) { x.remember(id, x.ticket.Backend.ID) }

// remember notes who keeps a response of the request's tenant.
func (x *exchange) remember(id, backend string) {
	of := pin{backend: backend}
	if x.tenant != nil {
		of.tenant = x.tenant.Name
	}
	x.p.pins.put(id, of)
}

// report tells the breaker of the ticket's backend.
func (x *exchange) report(f backend.Failure) {
	if b := x.p.pool.Of(x.ticket.Backend); b != nil {
		b.Report(f, x.fingerprint())
	}
}

// lighten gives the request's body and scratch back once the answer has begun: a
// stream may last for minutes, and its prompt is not needed again.
func (x *exchange) lighten(resp *http.Response) {
	b, ok := resp.Body.(interface{ TryRelease() bool })
	if !ok || !b.TryRelease() {
		return
	}
	x.body = nil
	x.upload.release()
	if x.ticket.Spent() {
		x.print, x.want.Chain = x.fingerprint(), nil
		x.forget()
	}
}

// unbuffered is the header by which nginx is told to pass a stream on as it comes.
const unbuffered = "X-Accel-Buffering"

// start sends the status and the headers, unless comments have gone ahead with theirs.
func (x *exchange) start(a *answer) {
	x.status, x.started = a.resp.StatusCode, true
	ahead := x.keepalive.pause()
	x.tellModel()
	if ahead {
		return
	}
	x.ownSharing(a.resp.Header)
	x.copyHeader(a.resp.Header)
	if a.watch.events {
		x.w.Header()[unbuffered] = []string{"no"}
	}
	x.w.WriteHeader(a.resp.StatusCode)
}

// copy sends the body: first what was read already, with the error that came behind it,
// then what follows.
func (x *exchange) copy(a *answer, b, buf []byte, err error) error {
	out := x.clientWriter(a.flush)
	for {
		if len(b) > 0 {
			a.torn = !a.endsEvent(b)
			if x.sendPart(a, out, b) != nil {
				x.settleCut(a)
				return errClientGone
			}
			a.sent += int64(len(b))
		}
		if err != nil {
			break
		}
		var n int
		if n, err = a.read(buf, x.cancel); n > 0 {
			a.watch.feed(buf[:n])
			x.noteBegin(a)
		}
		b = buf[:n]
	}
	x.keepalive.stop()
	if x.r.Context().Err() != nil {
		if !a.delivered(err) {
			x.settleCut(a)
			return errClientGone
		}
		err = io.EOF
	}
	return x.finish(a, out, err)
}

// errorGrace is how long a stream may stay silent behind the engine's own error event. Some
// engines never end it, which would hold the client and the reservation.
const errorGrace = time.Second

// read reads the next part of the answer. cancel ends the request to the backend.
func (a *answer) read(buf []byte, cancel func()) (int, error) {
	if !a.watch.failed || !a.watch.known || a.torn {
		return a.resp.Body.Read(buf)
	}
	defer time.AfterFunc(errorGrace, cancel).Stop()
	n, err := a.resp.Body.Read(buf)
	if err != nil && n == 0 {
		a.watch.complete, err = true, io.EOF // the client has its error, and needs no second one
	}
	return n, err
}

// sendPart sends the next bytes of the answer. Comments may come between those of a stream.
func (x *exchange) sendPart(a *answer, out *clientWriter, b []byte) error {
	if x.keepalive != nil && a.continuesStream() {
		return x.keepalive.write(b, !a.torn)
	}
	return out.write(b)
}

// delivered is whether the client has been sent all that it waits for: many hang up behind
// the last event, and the backend's end of the answer then never comes.
func (a *answer) delivered(err error) bool {
	length := a.resp.ContentLength
	return a.watch.last || length >= 0 && a.sent >= length || err == io.EOF && !endsByClosing(a.resp)
}

// finish ends the answer: as the backend ended it, or, where the stream broke, in
// the way of its API and then by cutting the connection.
func (x *exchange) finish(a *answer, out *clientWriter, err error) error {
	a.watch.end()
	broken := err != io.EOF || (a.watch.events && !a.watch.blind && a.good && !a.watch.complete && endsByClosing(a.resp))
	if broken {
		x.settleCut(a)
		x.report(backend.StreamFailure)
		x.p.metrics.brokenStreams.Inc()
		if a.watch.events && !a.watch.blind {
			fault := &apiError{status: http.StatusBadGateway, code: "stream_broken", message: "The backend's stream ended before it was complete."}
			out.write(a.lastWords(fault, x)) // best effort: the connection is cut next
		}
		out.rc.Flush()
		x.aborted = true
		return nil
	}
	if a.watch.failed {
		if !a.watch.queueFull {
			x.report(backend.StreamFailure)
		}
		x.p.metrics.engineErrors.Inc()
	} else if a.good {
		x.learnAnswer(a)
	}
	for name, values := range a.resp.Trailer {
		if name != "Content-Length" && !slices.Contains(hopByHop, name) {
			x.w.Header()[http.TrailerPrefix+name] = values
		}
	}
	return nil
}

// lastWords are what a stream that broke ends with: an event on lines of its own, also
// where the backend was lost in the middle of one.
func (a *answer) lastWords(fault *apiError, x *exchange) []byte {
	var words []byte
	if a.watch.lines {
		if a.torn {
			words = append(words, '\n')
		}
		return append(append(words, fault.body(x.style(), x.id)...), '\n')
	}
	if a.torn {
		words = append(words, "\n\n"...)
	}
	return append(words, fault.event(x.style(), x.id, a.watch)...)
}

// endsEvent is whether the last event in b is whole. It may say no where a line's end came
// in a piece of its own: an empty line more is no harm.
func (a *answer) endsEvent(b []byte) bool {
	if a.watch.lines {
		return bytes.HasSuffix(b, []byte("\n"))
	}
	return bytes.HasSuffix(b, []byte("\n\n")) || bytes.HasSuffix(b, []byte("\r\n\r\n"))
}

// learnAnswer takes what the answer says about its prompt and about itself.
func (x *exchange) learnAnswer(a *answer) {
	if u, ok := a.watch.usage(); ok {
		x.used = u
		x.settle(u)
		if !x.endpoint.native || u.cached >= 0 { // Ollama may count what it computed only
			x.ticket.Observe(u.prompt, u.cached)
		}
		x.learnIndex(u)
		x.p.metrics.usage(x.name.Model, u)
	} else {
		if x.endpoint.computes && x.endpoint.cbr != cbr.Other {
			x.p.metrics.noUsage.WithLabelValues(x.name.Model).Inc()
		}
		x.settle(usage{prompt: x.guess(), completion: a.watch.chunks})
	}
}

// settleCut charges what was sent of an answer that did not come to its end.
func (x *exchange) settleCut(a *answer) {
	a.watch.end()
	if u, ok := a.watch.usage(); ok {
		x.settle(u)
		return
	}
	x.settle(usage{prompt: x.guess(), completion: a.watch.chunks})
}

// endsByClosing is whether only the end of the connection ends the body, so that
// a complete answer can't be told from a broken one by HTTP alone.
func endsByClosing(resp *http.Response) bool {
	return resp.ProtoMajor == 1 && resp.ContentLength < 0 && len(resp.TransferEncoding) == 0
}

// clientWriter writes to the client. A client that takes nothing for a while is
// cut off by a deadline that each write may move.
type clientWriter struct {
	w     http.ResponseWriter
	rc    *http.ResponseController
	idle  time.Duration
	armed time.Time
	flush bool
	// disarm is whether the deadline ends the answer even while nothing is being written:
	// that of an HTTP/2 stream does.
	disarm bool
}

func (x *exchange) clientWriter(flush bool) *clientWriter {
	return &clientWriter{w: x.w, rc: http.NewResponseController(x.w), idle: x.cfg.WriteIdle, flush: flush, disarm: flush && x.r.ProtoMajor > 1}
}

func (c *clientWriter) write(b []byte) error {
	if c.disarm {
		defer func() {
			c.armed = time.Time{}
			c.rc.SetWriteDeadline(c.armed)
		}()
	}
	if now := time.Now(); now.Sub(c.armed) > c.idle/10 {
		c.armed = now
		c.rc.SetWriteDeadline(now.Add(c.idle))
	}
	if _, err := c.w.Write(b); err != nil {
		return err
	}
	if c.flush {
		return c.rc.Flush()
	}
	return nil
}

// debugHeader tells how the request was routed.
func (x *exchange) debugHeader(h http.Header) {
	d := &x.ticket.Decision
	h["X-Kvca-Node"] = []string{x.cfg.Node}
	h["X-Kvca-Backend"] = []string{d.Backend}
	h["X-Kvca-Reason"] = []string{string(d.Reason)}
	h["X-Kvca-Matched-Blocks"] = []string{strconv.Itoa(d.MatchedBlocks)}
	h["X-Kvca-Chain-Blocks"] = []string{strconv.Itoa(d.ChainBlocks)}
	if tokens, ok := x.ticket.Predicted(); ok {
		h["X-Kvca-Predicted-Tokens"] = []string{strconv.FormatInt(tokens, 10)}
	}
	if d.Index != "" {
		h["X-Kvca-Index"] = []string{d.Index}
	}
	if d.Fallback != "" {
		h["X-Kvca-Fallback"] = []string{d.Fallback}
	}
}
