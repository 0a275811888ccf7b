package proxy

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/websocket"
	"kvca/proxy/listen"
	"kvca/state/cbr"
)

// client is the client's side of an exchange: its HTTP request, and how far the response has come.
// It knows nothing of models, tenants or backends.
type client struct {
	cfg      *activeConfig
	w        http.ResponseWriter
	r        *http.Request
	id       string
	endpoint *endpoint // nil for an unknown path

	keepalive *keepalive // nil unless a stream was asked for
	status    int
	code      string // of the gateway's own error
	bodyRead  bool
	started   bool // the status has been sent
	aborted   bool // the connection must be cut, not ended
}

// statusClientGone stands in metrics and logs for requests whose client left
// before it was answered (nginx's number).
const statusClientGone = 499

// open finds the endpoint, and sets the request's id under each name that clients look for.
func (c *client) open() {
	c.cfg.stripPrefix(c.r.URL)
	c.id, c.endpoint = requestID(c.r.Header), c.cfg.endpointOf(c.r.URL.Path)
	h := c.w.Header()
	h["X-Request-Id"] = []string{c.id}
	if strings.HasPrefix(c.r.URL.Path, "/v1/messages") { // Anthropic's
		h["Request-Id"] = h["X-Request-Id"]
	}
}

// checkRequest refuses a request by its path, method or framing.
func (c *client) checkRequest(pool *backend.Pool) error {
	switch e, h := c.endpoint, c.w.Header(); {
	case pool.HasPassed(c.r.Header): // comes first: health checks loop too, on paths that are not served
		return &apierror.Error{Status: http.StatusLoopDetected, Code: "loop_detected", Message: "The request has passed this gateway before: one of its backends leads back to it."}
	case e == nil:
		return &apierror.Error{Status: http.StatusNotFound, Code: "unknown_path", Message: "There is nothing at " + apierror.Quote(c.r.URL.Path) + ". " + c.cfg.pathHint(c.r.URL.Path)}
	case e.cbr == cbr.Responses && websocket.IsRequested(c.r):
		// On this status Codex switches to HTTP at once. On others it tries again.
		h["Upgrade"], h["Connection"] = []string{"HTTP/1.1"}, []string{"Upgrade"}
		return &apierror.Error{Status: http.StatusUpgradeRequired, Code: "no_websocket", Message: "The path " + e.path + " has no WebSocket: send requests as POST."}
	case !slices.Contains(e.methods, c.r.Method):
		h["Allow"] = e.methods
		return &apierror.Error{Status: http.StatusMethodNotAllowed, Code: "method_not_allowed", Message: "The path " + e.path + " does not take " + apierror.Quote(c.r.Method) + "."}
	case listen.AmbiguousLength(c.r):
		// A proxy in front may see another end, so the next client's request could land in this body.
		return apierror.BadRequest("ambiguous_length", "The request has a Transfer-Encoding beside a Content-Length, or in HTTP/1.0, so its end is in doubt: send one of them, by HTTP/1.1.", "")
	}
	return nil
}

// ErrShuttingDown ends requests at the end of a drain. Cancel the server's base context with it as
// the cause: clients then get 503, or their API's error event.
var ErrShuttingDown = errors.New("the gateway is shutting down")

func shuttingDown() *apierror.Error {
	return apierror.Unavailable("shutting_down", "The gateway is shutting down, and the request outlasted its --drain-timeout. Try again.")
}

// isCutOff reports whether the gateway has ended the request, whose client is still there.
func (c *client) isCutOff() bool { return context.Cause(c.r.Context()) == ErrShuttingDown }

// hasLeft reports whether the client has closed its connection or stream.
func (c *client) hasLeft() bool { return c.r.Context().Err() != nil && !c.isCutOff() }

// fail answers an error that the gateway itself makes.
func (c *client) fail(err error) {
	if c.isCutOff() {
		err = shuttingDown()
	}
	fault := apierror.From(err)
	inStream := c.keepalive.stop()
	// A read deadline that passes ends the context too, but the client is there.
	gone := c.hasLeft() && fault.Status != http.StatusRequestTimeout
	switch {
	case errors.Is(err, errClientGone), gone:
		c.status = statusClientGone
		c.aborted = true
		return
	case c.started:
		c.aborted = true
		return
	}
	c.status, c.code, c.started = fault.Status, fault.Code, true
	if inStream {
		c.writeErrorEvent(fault)
		return
	}
	if !c.bodyRead && c.r.ContentLength != 0 {
		c.abandonUpload()
	}
	fault.Write(c.w, c.style(), c.id)
}

// drainTime is how long net/http may read on in a body that was refused, so that
// a client which is still sending gets to see the answer.
const drainTime = 500 * time.Millisecond

// abandonUpload answers without waiting for the rest of the body.
func (c *client) abandonUpload() {
	if c.r.ProtoMajor == 1 {
		c.w.Header().Set("Connection", "close")
	}
	http.NewResponseController(c.w).SetReadDeadline(time.Now().Add(drainTime))
}

func (c *client) style() apierror.Style {
	if c.endpoint == nil {
		return apierror.OpenAI
	}
	return c.endpoint.style
}

func (c *client) answerJSON(v any) {
	c.status, c.started = http.StatusOK, true
	apierror.WriteJSON(c.w, c.status, v)
}

// clientWriter writes to the client. A client that takes nothing for a while is cut off by a
// deadline that each write may move.
type clientWriter struct {
	w     http.ResponseWriter
	rc    *http.ResponseController
	idle  time.Duration
	armed time.Time
	flush bool
	// disarm says whether the deadline ends the answer even while nothing is being written:
	// that of an HTTP/2 stream does.
	disarm bool
}

func (c *client) newWriter(flush bool) *clientWriter {
	return &clientWriter{w: c.w, rc: http.NewResponseController(c.w), idle: c.cfg.WriteIdle, flush: flush, disarm: flush && c.r.ProtoMajor > 1}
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
