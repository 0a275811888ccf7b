package backend

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net/http"
	"net/http/httptrace"
	"time"
)

// smallBody fits into the write buffer along with ordinary headers.
const smallBody = 6 << 10

// httpRequest makes the attempt's request for http.Transport, which reports its progress to e.
func (e *roundTrip) httpRequest(ctx context.Context) *http.Request {
	req := http.Request{Method: e.method, URL: &e.url, Header: e.header, ContentLength: int64(len(e.data))}
	switch {
	case len(e.data) == 0:
	case len(e.data) <= smallBody: // net/http writes headers and body at once only for readers it knows
		small := bytes.Clone(e.data)
		req.Body = io.NopCloser(bytes.NewReader(small))
		req.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(small)), nil }
	default:
		e.body.rest = e.data
		req.Body, req.GetBody = &e.body, e.replay
	}
	trace := &httptrace.ClientTrace{GotConn: e.gotConn, GotFirstResponseByte: func() { e.answered.Store(true) }}
	return req.WithContext(httptrace.WithClientTrace(ctx, trace))
}

func (e *roundTrip) gotConn(info httptrace.GotConnInfo) {
	e.gotAt, e.reused = time.Now(), info.Reused
	c := info.Conn
	if secure, ok := c.(*tls.Conn); ok {
		c = secure.NetConn()
	}
	if own, ok := c.(timedConn); ok {
		e.connectTime = own.connectTime
	}
}

// replay is the request's GetBody: net/http asks for it when it has written
// nothing of the first.
func (e *roundTrip) replay() (io.ReadCloser, error) {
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
