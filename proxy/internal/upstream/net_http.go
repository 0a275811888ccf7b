package upstream

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/httptrace"
	"strings"
)

// smallBody fits into the write buffer along with ordinary headers.
const smallBody = 6 << 10

// httpRequest makes the attempt's request for http.Transport, which reports its progress to e.
func (e *roundTrip) httpRequest(ctx context.Context) *http.Request {
	req := http.Request{Method: e.method, URL: &e.url, Header: hideIdempotencyKeys(e.header), ContentLength: int64(len(e.data))}
	switch {
	case len(e.data) == 0:
	case len(e.data) <= smallBody: // net/http writes headers and body at once only for readers it knows
		req.Body, req.GetBody = io.NopCloser(bytes.NewReader(bytes.Clone(e.data))), e.replay
	default:
		e.body.rest = e.data
		req.Body, req.GetBody = &e.body, e.replay
	}
	trace := &httptrace.ClientTrace{GotConn: e.gotConn, GotFirstResponseByte: func() { e.answered.Store(true) }}
	return req.WithContext(httptrace.WithClientTrace(ctx, trace))
}

// hideIdempotencyKeys returns the header with these keys in lower case, where net/http does not look.
// It would send such a POST again whenever a connection breaks, but engines ignore the key.
func hideIdempotencyKeys(h http.Header) http.Header {
	for _, name := range [...]string{"Idempotency-Key", "X-Idempotency-Key"} {
		if values, ok := h[name]; ok {
			h = maps.Clone(h)
			delete(h, name)
			h[strings.ToLower(name)] = values
		}
	}
	return h
}

// streamReset has the fields of net/http's unexported HTTP/2 stream error, which converts itself to
// any such type in errors.As.
type streamReset struct {
	StreamID, Code uint32
	Cause          error
}

func (streamReset) Error() string { return "HTTP/2 stream reset" }

// isStreamReset reports whether an HTTP/2 stream has ended on a connection that is still open.
func isStreamReset(err error) bool { return errors.As(err, new(streamReset)) }

func (e *roundTrip) gotConn(info httptrace.GotConnInfo) {
	c := info.Conn
	if secure, ok := c.(*tls.Conn); ok {
		c = secure.NetConn()
	}
	own, _ := c.(timedConn)
	e.setConnection(own, info.Reused)
}

var errMayHaveBegun = errors.New("the backend may have begun work on the request")

// replay is the request's GetBody. net/http asks for it when it has written nothing, but also after
// some HTTP/2 errors that may come at any time.
func (e *roundTrip) replay() (io.ReadCloser, error) {
	if !e.gotAt.IsZero() && !e.justSent() {
		return nil, errMayHaveBegun
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	p := &bodyReader{rest: e.data}
	e.replays = append(e.replays, p)
	return p, nil
}

// CloseWrite ends this side's half of a connection that has become a WebSocket.
func (c timedConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}
