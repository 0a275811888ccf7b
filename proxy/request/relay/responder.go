package relay

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/upstream"
	"kvca/proxy/listen"
	"kvca/proxy/request/answer"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/booking"
	"kvca/proxy/request/intake"
	"kvca/proxy/request/prompt"
	"kvca/proxy/request/websocket"
)

// Responder writes the response of an HTTP request, and tracks its progress.
//
// The handler calls Open first and Close last. In between comes Send for a response of the
// gateway's own, Deliver for the response of a try (one attempt at a backend), or Fail, which may
// also follow either.
type Responder struct {
	call *intake.Call
	w    http.ResponseWriter
	rc   http.ResponseController

	writeTimer *writeTimer // shared by all writers of an HTTP/2 response; nil for HTTP/1
	keepalive  *keepalive  // nil unless a stream was asked for
	started    bool        // the status has been sent
	aborted    bool        // the connection must be closed without a clean end
	abandoned  bool        // the request's body is left unread
}

// Open begins the response to a call. It returns what bounds the reads of the request's body.
func (c *Responder) Open(to *intake.Call, w http.ResponseWriter) intake.ReadDeadline {
	*c = Responder{call: to, w: w, rc: *http.NewResponseController(w)}
	return &c.rc
}

// KeepStreamAlive sends keep-alives to the client of a streamed request while the request has no
// output.
func (c *Responder) KeepStreamAlive(p *prompt.Prompt, queued *booking.Wait) {
	if c.call.Config.StreamKeepalive > 0 && p.Parsed.Stream && c.call.Client.Endpoint.KnownEvents() {
		queued.KeepaliveGap = c.call.Config.StreamKeepalive
		c.keepalive = startKeepalive(c.newWriter(true), c.call, queued)
	}
}

// Close ends the response. It aborts the connection of a response that must not look complete, by a
// panic with http.ErrAbortHandler, so the handler calls it last.
func (c *Responder) Close() {
	c.keepalive.stop()
	c.writeTimer.stop()
	c.limitLastWrite(c.call.Record.Began)
	if c.aborted {
		panic(http.ErrAbortHandler) // net/http logs nothing for it
	}
	if c.abandoned {
		c.discardUpload()
	}
}

// Send writes a reply, whose header is the response's own.
func (c *Responder) Send(reply *intake.Reply) error {
	c.started = true
	c.w.WriteHeader(reply.Status)
	return c.newWriter(false).write(reply.Body)
}

// Fail sends an error of the gateway's own.
func (c *Responder) Fail(err error) {
	inStream := c.keepalive.stop()
	fault := c.call.Client.FaultFor(err)
	if fault == nil || c.started {
		c.aborted = true
		return
	}
	c.call.Record.Status, c.call.Record.Code, c.started = fault.Status, fault.Code, true
	if inStream {
		c.writeErrorEvent(fault)
		return
	}
	if !c.call.Client.BodyRead && c.call.Client.Request.ContentLength != 0 {
		c.abandonUpload()
	}
	fault.Write(c.w, c.call.Client.Style(), c.call.Client.ID)
}

// drainTime is how long the gateway keeps reading a body that was rejected, so that a client which
// is still sending gets to see the response.
const drainTime = 500 * time.Millisecond

// abandonUpload responds without waiting for the rest of the body.
func (c *Responder) abandonUpload() {
	if c.call.Client.Request.ProtoMajor == 1 {
		c.call.Client.Header.Set("Connection", "close")
	}
	c.rc.SetReadDeadline(time.Now().Add(drainTime))
	c.abandoned = true
}

// discardUpload keeps reading where net/http does not: after a request with "Connection: close", as
// nginx sends. Closing with unread bytes resets the connection, and the client then loses the
// response.
func (c *Responder) discardUpload() {
	if r := c.call.Client.Request; r.Close && c.rc.Flush() == nil {
		// It ends at drainTime, or when the client has seen the response and left.
		_, _ = io.Copy(io.Discard, r.Body)
	}
}

// limitLastWrite gives net/http its own time for the end of the response, which it writes after the
// handler. The deadline of an earlier write may have passed while the gateway waited for an engine.
func (c *Responder) limitLastWrite(began time.Time) {
	now := time.Now()
	// Otherwise any deadline is recent.
	if c.call.Client.Request.ProtoMajor > 1 || now.Sub(began) > c.call.Config.WriteIdle/10 {
		c.rc.SetWriteDeadline(now.Add(c.call.Config.WriteIdle))
	}
}

func (c *Responder) newWriter(flush bool) *clientWriter {
	if c.writeTimer == nil && c.call.Client.Request.ProtoMajor > 1 {
		c.writeTimer = &writeTimer{rc: &c.rc, timeout: c.call.Config.WriteIdle}
	}
	return &clientWriter{w: c.w, r: c.call.Client.Request, rc: &c.rc, idle: c.call.Config.WriteIdle, flush: flush, timer: c.writeTimer}
}

// maxRefusal bounds what is read of a rejection that becomes an event, in bytes.
const maxRefusal = 64 << 10

// refuseInStream sends a response that is not a stream to a client that already has a stream's
// headers: as the API's error event, with the engine's own text.
func (c *Responder) refuseInStream(a *answer.Reader, cause dialect.Cause) {
	resp, first := a.Response, a.Take()
	if a.Err == nil {
		// A part of the text is better than none.
		rest, _ := io.ReadAll(io.LimitReader(resp.Body, maxRefusal))
		first = append(first[:len(first):len(first)], rest...)
	}
	fault := apierror.ParseEngine(resp.StatusCode, first, cause)
	if resp.StatusCode < 400 {
		fault = &apierror.Error{Status: http.StatusBadGateway, Code: "not_streamed", Message: "The backend responded to a streaming request with " + apierror.Quote(resp.Header.Get("Content-Type")) + "."}
		c.call.Record.Code = fault.Code
	}
	c.call.Record.Status, c.started = fault.Status, true
	c.writeErrorEvent(fault)
}

// writeErrorEvent sends an error as the only event of a stream. A client that is gone loses
// nothing.
func (c *Responder) writeErrorEvent(fault *apierror.Error) {
	c.newWriter(true).write(fault.Event(c.call.Client.Style(), c.call.Client.ID, apierror.Position{}))
}

// clientWriter writes to the client. A client that reads nothing for a while is disconnected by a
// deadline that each write may move.
type clientWriter struct {
	w     http.ResponseWriter
	rc    *http.ResponseController
	idle  time.Duration
	armed time.Time
	flush bool
	timer *writeTimer // replaces the deadline unless it is nil

	r       *http.Request
	flushed bool               // the headers have been sent
	direct  bool               // flushed writes go through chunks
	chunks  listen.ChunkWriter // valid if direct
}

func (c *clientWriter) write(b []byte) error {
	if c.timer != nil {
		c.timer.beginWrite()
		defer c.timer.endWrite()
	} else if now := time.Now(); now.Sub(c.armed) > c.idle/10 {
		c.armed = now
		c.rc.SetWriteDeadline(now.Add(c.idle))
	}
	if c.direct && c.flush {
		return c.chunks.WriteChunk(b)
	}
	if _, err := c.w.Write(b); err != nil || !c.flush {
		return err
	}
	if err := c.rc.Flush(); err != nil {
		return err
	}
	if !c.flushed {
		c.flushed = true
		c.chunks, c.direct = listen.NewChunkWriter(c.w, c.r)
	}
	return nil
}

// tunnel connects the client with a backend that has returned 101, until either ends.
func (c *Responder) tunnel(t *Try) error {
	resp := t.Outcome.Response
	end, ok := resp.Body.(io.ReadWriteCloser)
	if !ok || !strings.EqualFold(resp.Header.Get("Upgrade"), "websocket") {
		t.Feedback.ReportToBreaker(upstream.BrokenConnection)
		return ClientError(t.Prompt, &upstream.Error{Backend: t.Reservation.Ticket.Backend.ID, Failure: upstream.BrokenConnection, Err: errors.New("it switched to an unexpected protocol")})
	}
	c.call.Env.Metrics.Sockets.Inc()
	defer c.call.Env.Metrics.Sockets.Dec()
	t.Reservation.Ticket.IgnoreTimes() // a handshake computes nothing
	t.Reservation.Ticket.Begin()
	t.Feedback.ReportToBreaker(upstream.NoFailure)
	c.call.Record.FirstByte = time.Since(c.call.Record.Began)
	c.call.Env.Metrics.CountFallback(t.Prompt.FallbackFor())
	c.call.Client.CopyHeader(resp.Header)
	head := c.call.Client.Header
	t.setRoutingHeaders(head)
	if protocol := websocket.ChooseProtocol(c.call.Caller.Subprotocols); protocol != "" && head[websocket.ProtocolHeader] == nil {
		head[websocket.ProtocolHeader] = []string{protocol}
	}
	conn, buffered, err := c.rc.Hijack()
	if err != nil {
		return &apierror.Error{Status: http.StatusInternalServerError, Code: "internal_error", Message: "The connection can't be upgraded to a WebSocket."}
	}
	c.call.Record.Status, c.started = http.StatusSwitchingProtocols, true
	head["Connection"], head["Upgrade"] = []string{"Upgrade"}, []string{"websocket"}
	early := make([]byte, buffered.Reader.Buffered())
	_, _ = io.ReadFull(buffered.Reader, early) // the bytes are already buffered
	var keyValid func() bool
	if c.call.Caller.Tenant != nil {
		keyValid = t.Prompt.KeyStillValid
	}
	var mayOwe atomic.Bool // the socket has used tokens since its limits were checked
	c.call.Service.Sockets.Carry(websocket.Ends{
		Client: conn, Backend: end, Header: head, Early: early, Idle: c.call.Config.SocketIdle, WriteIdle: c.call.Config.WriteIdle, KeyValid: keyValid,
		Messages: answer.NewSocketScanner(func(total answer.Usage, audio time.Duration) {
			t.Feedback.RecordSocketUsage(total, audio)
			mayOwe.Store(true)
		}),
		AwaitTokens: func(ctx context.Context) {
			if mayOwe.Swap(false) {
				c.call.Caller.Permit.AwaitTokens(ctx)
			}
		},
	})
	return nil
}
