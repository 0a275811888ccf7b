package listen

import (
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"sync/atomic"
	"time"
)

// Bounds on how long a client may take.
const (
	// HeaderTimeout is for the header of a request, and for a TLS handshake, each from
	// its first byte on.
	HeaderTimeout = 10 * time.Second
	// IdleTimeout is the default for the time before a first request and between two: clients open
	// connections ahead of need.
	IdleTimeout = 2 * time.Minute
)

// Conn is a client's connection as the HTTP server reads and writes it, without TLS. To
// net/http it is a plain one, over which it speaks HTTP/1 and, with prior knowledge,
// HTTP/2: that is how both can be looked at here. Attach gives requests their TLS state.
type Conn struct {
	net.Conn // the plain text
	listener *Listener
	// transport is beneath TLS.
	transport net.Conn
	secure    *tls.Conn            // nil without TLS
	tlsState  *tls.ConnectionState // nil before the handshake has ended

	framing framing // of Read only
	// ambiguous is framing's, for handlers.
	ambiguous atomic.Int64
	// answered counts requests of HTTP/1 whose answers are complete. The server's own
	// goroutine of the connection writes it, with the lock of the listener.
	answered int64
	// hijacked is whether a handler has taken the connection, for a WebSocket.
	hijacked bool
	// unauthorized is whether the last answer was a 401.
	unauthorized atomic.Bool

	// What follows is locked by the listener.

	begun    int64 // requests of HTTP/1 of which a byte has come
	http2    bool
	lastRead time.Time // of HTTP/2, while it is idle
	released bool      // it has no place, and is closed or about to be

	queue          *idleQueue // nil while a request is in flight
	previous, next *Conn
	idleSince      time.Time
}

func newConn(transport net.Conn, l *Listener) *Conn {
	c := &Conn{listener: l, transport: transport, Conn: &openingConn{Conn: transport, idle: l.IdleTimeout()}}
	if l.cfg.TLS != nil {
		c.secure = tls.Server(c.Conn, l.cfg.TLS)
		c.Conn = &openingConn{Conn: c.secure, idle: l.IdleTimeout()}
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

// received notes what has come. It is false if the connection was closed for another
// one just before.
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
		l.places.setBusy(c)
	} else if c.queue != nil {
		c.lastRead = time.Now() // the start of a request, or a mere ping
	}
	return !c.released
}

// handshake has a deadline of its own for writes; the one for reads begins with the
// client's first byte.
func (c *Conn) handshake() error {
	c.secure.SetWriteDeadline(time.Now().Add(c.listener.IdleTimeout() + HeaderTimeout)) // what fails here fails the handshake
	if err := c.secure.Handshake(); err != nil {
		c.handshakeFailed(err)
		return &net.OpError{Op: "read", Net: "tcp", Err: err} // an error that net/http does not answer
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
		// A client that does not take the answer needs none.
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

// Close gives the connection's place to the next one.
func (c *Conn) Close() error {
	err := c.Conn.Close()
	l := c.listener
	l.mu.Lock()
	first := !c.released
	l.places.release(c)
	l.mu.Unlock()
	if first {
		l.metrics.open.Dec()
		l.notify()
	}
	return err
}

// CloseWrite ends this side's half, as net/http does before it closes on a client that
// still sends: else the answer would be lost to a reset.
func (c *Conn) CloseWrite() error { return closeWrite(c.Conn) }

// openingConn is a connection whose client may stay silent for idle at first. The
// server sets a deadline for a header, or a handshake, before any of it has come: that
// counts from the first byte on.
type openingConn struct {
	net.Conn
	idle  time.Duration
	begun atomic.Bool
}

// SetReadDeadline leaves deadlines alone that have passed, which end a read at once.
func (c *openingConn) SetReadDeadline(t time.Time) error {
	if now := time.Now(); !c.begun.Load() && t.After(now) {
		t = now.Add(c.idle)
	}
	return c.Conn.SetReadDeadline(t)
}

func (c *openingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 && !c.begun.Load() {
		c.begun.Store(true)
		c.Conn.SetReadDeadline(time.Now().Add(HeaderTimeout)) // what fails here fails the next read
	}
	return n, err
}

func (c *openingConn) CloseWrite() error { return closeWrite(c.Conn) }

var errNoHalves = errors.New("the connection has no halves to close")

func closeWrite(c net.Conn) error {
	if half, ok := c.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errNoHalves
}
