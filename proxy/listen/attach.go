package listen

import (
	"context"
	"net"
	"net/http"
	"time"
)

// Attach prepares a server, whose handler is set, to serve a Listener: it speaks HTTP/1
// and HTTP/2, connections are told when their requests end, and requests get the TLS
// state of their connection.
func Attach(s *http.Server) {
	s.Protocols = new(http.Protocols)
	s.Protocols.SetHTTP1(true)
	s.Protocols.SetUnencryptedHTTP2(true) // with TLS too, since a Conn takes it off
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
	r.TLS = c.tlsState
	if AmbiguousLength(r) {
		w.Header()["Connection"] = []string{"close"}
	}
	h.next.ServeHTTP(w, r)
	// Every 401 has this header (RFC 9110, section 15.5.2).
	c.unauthorized.Store(w.Header()["Www-Authenticate"] != nil)
}

// AmbiguousLength is whether a request of HTTP/1 had a Transfer-Encoding beside a
// Content-Length, or in HTTP/1.0: another server on its way may have taken it to end
// elsewhere, and its rest for a request of its own. It should be refused; its connection
// is closed in any case. Handlers may ask until they return.
func AmbiguousLength(r *http.Request) bool {
	c := connOf(r)
	return c != nil && r.ProtoMajor == 1 && c.ambiguous.Load() == c.answered+1
}

// setState is told by net/http of each request of HTTP/1 that has been answered, and of
// the first and the last of the streams that HTTP/2 has at a time.
func (c *Conn) setState(state http.ConnState) {
	l := c.listener
	l.mu.Lock()
	defer l.mu.Unlock()
	switch state {
	case http.StateHijacked:
		c.hijacked = true // no Read is under way
	case http.StateActive:
		l.places.setBusy(c)
	case http.StateIdle:
		c.answered++
		if c.http2 || c.begun == c.answered { // else the next one has begun to arrive
			l.places.setIdle(c, time.Now())
			l.notify()
		}
	}
}
