package backend

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"kvca/proxy/socket"
)

const (
	// writeBufferBytes holds the headers and a small body, so that these are one write.
	writeBufferBytes = 8 << 10
	readBufferBytes  = 8 << 10
	// maxHeaderBytes bounds a response's headers.
	maxHeaderBytes = 1 << 20
)

// keepAlive finds out within half a minute that a host has vanished under a
// request that waits for its first byte, for which there is no deadline.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 5 * time.Second, Count: 3}

// transport is a set of connections to one backend.
type transport struct {
	http1   *http1Pool      // nil unless the backend speaks plain HTTP/1.1
	netHTTP *http.Transport // for TLS, HTTP/2 and WebSockets
}

func (t transport) roundTrip(ctx context.Context, e *roundTrip) (*http.Response, error) {
	if t.http1 != nil && !e.isUpgrade() {
		return t.http1.roundTrip(ctx, e)
	}
	return t.netHTTP.RoundTrip(e.httpRequest(ctx))
}

// CloseIdleConnections also closes those that become idle before the next request.
func (t transport) CloseIdleConnections() {
	if t.http1 != nil {
		t.http1.closeIdle()
	}
	t.netHTTP.CloseIdleConnections()
}

// newTransport makes a transport of at most MaxConns connections. secure is nil without TLS.
func newTransport(base *url.URL, secure *tls.Config, pool PoolConfig) (t transport) {
	connect := dial(pool)
	t.netHTTP = &http.Transport{
		DialContext:            connect,
		TLSClientConfig:        secure.Clone(),
		DisableCompression:     true,
		MaxConnsPerHost:        pool.MaxConns,
		MaxIdleConnsPerHost:    pool.MaxConns,
		IdleConnTimeout:        pool.IdleTimeout,
		TLSHandshakeTimeout:    pool.ConnectTimeout,
		ResponseHeaderTimeout:  pool.HeaderTimeout,
		MaxResponseHeaderBytes: maxHeaderBytes,
		WriteBufferSize:        writeBufferBytes,
		ReadBufferSize:         readBufferBytes,
		Protocols:              protocols(base.Scheme),
		HTTP2:                  &http.HTTP2Config{SendPingTimeout: keepAlive.Idle, PingTimeout: keepAlive.Idle},
	}
	// net/http knows how to spell an IPv6 zone and an international name.
	plainHost := !strings.ContainsFunc(base.Host, func(r rune) bool { return r == '%' || r > '~' })
	if base.Scheme == "http" && plainHost && socket.Supported {
		t.http1 = &http1Pool{
			dial: connect, address: net.JoinHostPort(base.Hostname(), cmp.Or(base.Port(), "80")),
			idleTimeout: pool.IdleTimeout, headerTimeout: pool.HeaderTimeout, inUse: make(chan struct{}, pool.MaxConns),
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
}

// dial bounds the connect by ConnectTimeout also where a Dial of the caller's
// own does not.
func dial(pool PoolConfig) func(context.Context, string, string) (net.Conn, error) {
	connect := pool.Dial
	if pool.Resolver != nil {
		connect = pool.Resolver.Dialer(connect)
	}
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeoutCause(ctx, pool.ConnectTimeout, errConnectTimeout)
		defer cancel()
		began := time.Now()
		conn, err := connect(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return timedConn{socket.Wrap(conn), time.Since(began)}, nil
	}
}

var errConnectTimeout = fmt.Errorf("connect: %w", os.ErrDeadlineExceeded)

func tlsConfig(c Config) (*tls.Config, error) {
	config := &tls.Config{
		MinVersion:         tls.VersionTLS12,
		ServerName:         c.ServerName,
		InsecureSkipVerify: c.InsecureSkipVerify, // the operator's own choice, off by default
		ClientSessionCache: tls.NewLRUClientSessionCache(8),
	}
	if c.CAFile == "" {
		return config, nil
	}
	pem, err := os.ReadFile(c.CAFile)
	if err != nil {
		return nil, fmt.Errorf("ca_file: %w", err)
	}
	config.RootCAs = x509.NewCertPool()
	if !config.RootCAs.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("ca_file: %q holds no certificate: want PEM", c.CAFile)
	}
	return config, nil
}
