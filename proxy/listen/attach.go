package listen

import (
	"context"
	"net"
	"net/http"
	"time"
)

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
// Content-Length, or in HTTP/1.0, which allows request smuggling. The handler should refuse it; the
// connection is closed either way. It is valid until the handler returns.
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
		c.hijacked = true // no Read is under way
	case http.StateActive:
		l.slots.setBusy(c)
	case http.StateIdle:
		c.answered++
		if c.http2 || c.begun == c.answered { // else the next one has begun to arrive
			l.slots.setIdle(c, time.Now())
			l.notify()
		}
	}
}
