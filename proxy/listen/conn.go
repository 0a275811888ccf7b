package listen

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"sync/atomic"
	"time"

	"kvca/internal/socket"
)

// Bounds on how long a client may take.
const (
	// HeaderTimeout is for the header of a request, and for a TLS handshake, each from
	// its first byte on.
	HeaderTimeout = 10 * time.Second
	// IdleTimeout is the default for the time before a first request and between two requests.
	// Clients open connections ahead of need.
	IdleTimeout = 2 * time.Minute
)

// Conn is a client connection with TLS terminated. net/http sees plain HTTP/1 or prior-knowledge
// HTTP/2, which lets Conn inspect the bytes. Attach restores the TLS state. It holds one of its
// Listener's permits.
type Conn struct {
	net.Conn // the plain text
	listener *Listener
	// transport is beneath TLS.
	transport net.Conn
	secure    *tls.Conn            // nil without TLS
	tlsState  *tls.ConnectionState // nil before the handshake has ended

	framing framing // used only by Read
	// ambiguous is a copy of framing.ambiguous for handlers.
	ambiguous atomic.Int64
	// answered counts complete HTTP/1 responses. The connection's server goroutine writes it under
	// the listener's lock.
	answered int64
	// hijacked is whether a handler has taken the connection, for a WebSocket.
	hijacked bool
	// unauthorized is whether the last response was a 401.
	unauthorized atomic.Bool
	// used is whether the connection has had a request, or is closed.
	used atomic.Bool

	// The listener's lock guards the remaining fields.

	begun    int64 // HTTP/1 requests that have begun to arrive
	http2    bool
	lastRead time.Time // of HTTP/2, while it is idle
	released bool      // it has lost its permit and is being closed

	queue          *idleQueue // nil while a request is in flight
	previous, next *Conn
	idleSince      time.Time
}

func newConn(transport net.Conn, l *Listener) *Conn {
	if proxied, ok := transport.(*trustedConn); ok {
		proxied.idle = l.IdleTimeout()
	}
	c := &Conn{listener: l, transport: transport, Conn: &firstByteConn{Conn: socket.Wrap(transport), idle: l.IdleTimeout()}}
	if l.cfg.TLS != nil {
		c.secure = tls.Server(c.Conn, l.cfg.TLS)
		c.Conn = &firstByteConn{Conn: c.secure, idle: l.IdleTimeout()}
	}
	return c
}

// Read does the TLS handshake first. One goroutine calls it at a time.
func (c *Conn) Read(b []byte) (int, error) {
	if c.secure != nil && c.tlsState == nil {
		if err := c.handshake(); err != nil {
			return 0, err
		}
	}
	n, err := c.Conn.Read(b)
	if n > 0 && !c.hijacked && !c.received(b[:n]) {
		return 0, &net.OpError{Op: "read", Net: "tcp", Err: net.ErrClosed}
	}
	return n, err
}

// received follows the requests in incoming bytes, and marks the connection as busy as soon as an
// HTTP/1 request begins. The Listener closes ("evicts") only idle connections to make room for new
// ones. received returns false if it has just evicted this one.
func (c *Conn) received(b []byte) bool {
	f, l := &c.framing, c.listener
	begun := f.requests
	f.scan(b)
	if f.ambiguous != 0 {
		c.ambiguous.Store(f.ambiguous)
	}
	if f.requests == begun && f.part != notHTTP1 {
		return true // more of a request
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	c.begun, c.http2 = f.requests, f.part == notHTTP1
	if !c.http2 {
		l.permits.setBusy(c)
	} else if c.queue != nil {
		c.lastRead = time.Now() // the start of a request, or a mere ping
	}
	return !c.released
}

// handshake has a deadline of its own for writes; the one for reads begins with the
// client's first byte.
func (c *Conn) handshake() error {
	// An error here also fails the handshake.
	c.secure.SetWriteDeadline(time.Now().Add(c.listener.IdleTimeout() + HeaderTimeout))
	if err := c.secure.Handshake(); err != nil {
		c.handshakeFailed(err)
		// net/http sends no response for this kind of error.
		return &net.OpError{Op: "read", Net: "tcp", Err: err}
	}
	c.secure.SetWriteDeadline(time.Time{})
	state := c.secure.ConnectionState()
	c.tlsState = &state
	return c.SetReadDeadline(time.Now().Add(HeaderTimeout))
}

// handshakeFailed tells a client that speaks plain HTTP what is wrong.
func (c *Conn) handshakeFailed(err error) {
	var header tls.RecordHeaderError
	if errors.As(err, &header) && header.Conn != nil && looksLikeHTTP(header.RecordHeader) {
		// A failed write needs no handling: the connection closes.
		io.WriteString(header.Conn, "HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n")
		header.Conn.Close()
	}
	if !errors.Is(err, io.EOF) && !errors.Is(err, os.ErrDeadlineExceeded) && !errors.Is(err, net.ErrClosed) {
		c.listener.cfg.Logger.Debug("TLS handshake failed", slog.String("listener", c.listener.cfg.Name),
			slog.String("client", c.RemoteAddr().String()), slog.String("error", err.Error()))
	}
}

// looksLikeHTTP is whether what came in place of a TLS record begins like a request.
func looksLikeHTTP(start [5]byte) bool {
	switch string(start[:]) {
	case "GET /", "HEAD ", "POST ", "PUT /", "OPTIO", "DELET", "PATCH", "PRI *":
		return true
	}
	return false
}

// Close closes the connection and frees its permit.
func (c *Conn) Close() error {
	err := c.Conn.Close()
	c.markUsed()
	l := c.listener
	l.mu.Lock()
	first := !c.released
	l.permits.release(c)
	l.mu.Unlock()
	if first {
		l.metrics.open.Dec()
		l.notify()
	}
	return err
}

// markUsed takes the connection out of Listener.Unused.
func (c *Conn) markUsed() {
	if c.used.CompareAndSwap(false, true) {
		c.listener.unused.Add(-1)
	}
}

// CloseWrite half-closes the connection. net/http does that if the client is still sending, so that
// a reset does not destroy the response.
func (c *Conn) CloseWrite() error { return closeWrite(c.Conn) }

// firstByteConn lets a new connection stay silent for idle. net/http sets the header deadline
// before any byte has arrived; this type restarts it at the first byte.
type firstByteConn struct {
	net.Conn
	idle  time.Duration
	begun atomic.Bool
}

// SetReadDeadline extends a deadline before the first byte, unless it is in the past and so aborts
// a read.
func (c *firstByteConn) SetReadDeadline(t time.Time) error {
	if !c.begun.Load() && time.Until(t) > 0 {
		t = time.Now().Add(c.idle)
	}
	return c.Conn.SetReadDeadline(t)
}

func (c *firstByteConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 && !c.begun.Load() {
		c.begun.Store(true)
		// An error here also fails the next read.
		c.Conn.SetReadDeadline(time.Now().Add(HeaderTimeout))
	}
	return n, err
}

func (c *firstByteConn) CloseWrite() error { return closeWrite(c.Conn) }

var errNoHalfClose = errors.New("the connection does not support half-close")

func closeWrite(c net.Conn) error {
	if half, ok := c.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errNoHalfClose
}

// Attach prepares a server to serve a Listener with HTTP/1 and HTTP/2. It tracks which connections
// are idle and gives requests their TLS state. Set the handler first.
func Attach(s *http.Server) {
	s.Protocols = new(http.Protocols)
	s.Protocols.SetHTTP1(true)
	s.Protocols.SetUnencryptedHTTP2(true) // also for TLS, which Conn terminates
	s.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		if c, ok := c.(*Conn); ok {
			return context.WithValue(ctx, connKey{}, c)
		}
		return ctx
	}
	s.ConnState = func(c net.Conn, state http.ConnState) {
		if c, ok := c.(*Conn); ok {
			c.setState(state)
		}
	}
	s.Handler = attached{s.Handler}
}

// connKey is the *Conn of a request's context.
type connKey struct{}

func connOf(r *http.Request) *Conn {
	c, _ := r.Context().Value(connKey{}).(*Conn)
	return c
}

type attached struct{ next http.Handler }

func (h attached) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c := connOf(r)
	if c == nil {
		h.next.ServeHTTP(w, r)
		return
	}
	c.markUsed()
	r.TLS = c.tlsState
	if AmbiguousLength(r) {
		w.Header()["Connection"] = []string{"close"}
	}
	h.next.ServeHTTP(w, r)
	// Every 401 has this header (RFC 9110, section 15.5.2).
	c.unauthorized.Store(w.Header()["Www-Authenticate"] != nil)
}

// AmbiguousLength reports whether an HTTP/1 request had Transfer-Encoding together with
// Content-Length, or in HTTP/1.0, which allows request smuggling. The handler should reject it, and
// the connection is closed either way. It is valid until the handler returns.
func AmbiguousLength(r *http.Request) bool {
	c := connOf(r)
	return c != nil && r.ProtoMajor == 1 && c.ambiguous.Load() == c.answered+1
}

// setState is the ConnState hook. A connection becomes idle after each HTTP/1 response, and when
// its last HTTP/2 stream ends.
func (c *Conn) setState(state http.ConnState) {
	l := c.listener
	l.mu.Lock()
	defer l.mu.Unlock()
	switch state {
	case http.StateHijacked:
		c.hijacked = true // no Read is in progress
	case http.StateActive:
		l.permits.setBusy(c)
	case http.StateIdle:
		c.answered++
		if c.http2 || c.begun == c.answered { // else the next one has begun to arrive
			l.permits.setIdle(c, time.Now())
			l.notify()
		}
	}
}
