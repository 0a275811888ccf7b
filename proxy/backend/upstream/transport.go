package upstream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"kvca/internal/socket"
)

const (
	// writeBufferBytes holds the headers and a small body, so that these are one write.
	writeBufferBytes = 8 << 10
	readBufferBytes  = 8 << 10
	// maxHeaderBytes bounds a response's headers.
	maxHeaderBytes = 1 << 20
)

// KeepAlive detects within 30 s that a host has vanished while a request waits for its first byte.
// That wait has no deadline.
var KeepAlive = net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 5 * time.Second, Count: 3}

// transport is a set of connections to one backend.
type transport struct {
	http1   *http1Pool      // nil unless the backend speaks plain HTTP/1.1
	netHTTP *http.Transport // for TLS, HTTP/2 and WebSockets
}

func (t transport) roundTrip(ctx context.Context, e *roundTrip) (*http.Response, error) {
	if t.http1 != nil && !e.isUpgrade() {
		return t.http1.roundTrip(ctx, e)
	}
	resp, err := sendUntilProcessed(ctx, t.netHTTP, e)
	if err != nil && ctx.Err() == nil {
		err = e.tls.handshake.Load().explain(err)
	}
	return resp, err
}

// CloseIdleConnections also closes the connections that become idle before the next request.
func (t transport) CloseIdleConnections() {
	if t.http1 != nil {
		t.http1.closeIdle()
	}
	t.netHTTP.CloseIdleConnections()
}

// newTransport makes a transport of at most MaxConns connections.
func newTransport(c Config) (t transport) {
	base := c.Base
	connect := dial(c)
	t.netHTTP = &http.Transport{
		DialContext:            connect,
		DialTLSContext:         dialTLS(c, connect),
		DisableCompression:     true,
		MaxConnsPerHost:        c.MaxConns,
		MaxIdleConnsPerHost:    c.MaxConns,
		IdleConnTimeout:        c.IdleTimeout,
		ResponseHeaderTimeout:  c.HeaderTimeout,
		MaxResponseHeaderBytes: maxHeaderBytes,
		WriteBufferSize:        writeBufferBytes,
		ReadBufferSize:         readBufferBytes,
		Protocols:              protocols(base.Scheme),
		HTTP2:                  &http.HTTP2Config{SendPingTimeout: KeepAlive.Idle, PingTimeout: KeepAlive.Idle},
	}
	// net/http knows how to spell an IPv6 zone and an international name.
	plainHost := !strings.ContainsFunc(base.Host, func(r rune) bool { return r == '%' || r > '~' })
	if base.Scheme == "http" && plainHost && socket.Supported {
		t.http1 = &http1Pool{
			dial: connect, address: net.JoinHostPort(base.Hostname(), cmp.Or(base.Port(), "80")),
			idleTimeout: c.IdleTimeout, headerTimeout: c.HeaderTimeout, inUse: make(chan struct{}, c.MaxConns),
		}
	}
	return t
}

func protocols(scheme string) *http.Protocols {
	p := new(http.Protocols)
	switch scheme {
	case "h2c":
		p.SetUnencryptedHTTP2(true)
	case "https":
		p.SetHTTP1(true)
		p.SetHTTP2(true)
	default:
		p.SetHTTP1(true)
	}
	return p
}

// timedConn is a connection that dial has made.
type timedConn struct {
	net.Conn
	connectTime time.Duration
	handshake   *handshake // nil without TLS
}

// CloseWrite ends this side's half of a connection that has become a WebSocket.
func (c timedConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

// dial bounds the connect by ConnectTimeout even if the caller's own Dial does not.
func dial(c Config) DialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeoutCause(ctx, c.ConnectTimeout, errConnectTimeout)
		defer cancel()
		began := time.Now()
		conn, err := c.Dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return timedConn{Conn: socket.Wrap(conn), connectTime: time.Since(began)}, nil
	}
}

var errConnectTimeout = fmt.Errorf("connect: %w", os.ErrDeadlineExceeded)
