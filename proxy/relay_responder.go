package proxy

import (
	"io"
	"net/http"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/apierror"
)

// responder writes the response of an HTTP request, and knows how far it has come.
type responder struct {
	call *call
	w    http.ResponseWriter
	rc   http.ResponseController

	keepalive *keepalive // nil unless a stream was asked for
	started   bool       // the status has been sent
	aborted   bool       // the connection must be cut, not ended
}

// open begins the response to a call. It returns what bounds the reads of the request's body.
func (c *responder) open(to *call, w http.ResponseWriter) readDeadline {
	*c = responder{call: to, w: w, rc: *http.NewResponseController(w)}
	return &c.rc
}

// keepStreamAlive sends comments to the client of a streamed request while the request has no output.
func (c *responder) keepStreamAlive(p *modelPrompt) {
	if interval := c.call.cfg.StreamKeepalive; interval > 0 && p.parsed.Stream && c.call.client.endpoint.knownEvents() {
		c.keepalive = startKeepalive(c.newWriter(true), interval, c.call.env)
	}
}

// close ends the response. It cuts the connection of a response that must not look whole, by a panic with
// http.ErrAbortHandler, so the handler calls it last.
func (c *responder) close() {
	c.keepalive.stop()
	c.limitLastWrite(c.call.record.Began)
	if c.aborted {
		panic(http.ErrAbortHandler) // net/http logs nothing for it
	}
}

// send writes a reply, whose header is the response's own.
func (c *responder) send(reply *localReply) error {
	c.started = true
	c.w.WriteHeader(reply.Status)
	return c.newWriter(false).write(reply.Body)
}

// fail answers an error that the gateway itself makes.
func (c *responder) fail(err error) {
	inStream := c.keepalive.stop()
	fault := c.call.client.faultFor(err)
	if fault == nil || c.started {
		c.aborted = true
		return
	}
	c.call.record.Status, c.call.record.Code, c.started = fault.Status, fault.Code, true
	if inStream {
		c.writeErrorEvent(fault)
		return
	}
	if !c.call.client.bodyRead && c.call.client.r.ContentLength != 0 {
		c.abandonUpload()
	}
	fault.Write(c.w, c.call.client.style(), c.call.client.id)
}

// drainTime is how long net/http may read on in a body that was refused, so that
// a client which is still sending gets to see the answer.
const drainTime = 500 * time.Millisecond

// abandonUpload answers without waiting for the rest of the body.
func (c *responder) abandonUpload() {
	if c.call.client.r.ProtoMajor == 1 {
		c.call.client.header.Set("Connection", "close")
	}
	c.rc.SetReadDeadline(time.Now().Add(drainTime))
}

// limitLastWrite gives net/http its own time for the end of the response, which it writes after the handler. The
// deadline of an earlier write may have passed while the gateway waited for an engine.
func (c *responder) limitLastWrite(began time.Time) {
	now := time.Now()
	if c.call.client.r.ProtoMajor > 1 || now.Sub(began) > c.call.cfg.WriteIdle/10 { // else any deadline is recent
		c.rc.SetWriteDeadline(now.Add(c.call.cfg.WriteIdle))
	}
}

func (c *responder) newWriter(flush bool) *clientWriter {
	return &clientWriter{w: c.w, r: c.call.client.r, rc: &c.rc, idle: c.call.cfg.WriteIdle, flush: flush, disarm: c.call.client.r.ProtoMajor > 1}
}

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
		c.call.record.Code = fault.Code
	}
	c.call.record.Status, c.started = fault.Status, true
	c.writeErrorEvent(fault)
}

// writeErrorEvent sends an error as the only event of a stream. A client that is gone loses
// nothing.
func (c *responder) writeErrorEvent(fault *apierror.Error) {
	c.newWriter(true).write(fault.Event(c.call.client.style(), c.call.client.id, apierror.Position{}))
}
