package upstream

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"time"
)

// errHandshakeTimeout counts as a late response, so that a busy engine's health check is excused.
var errHandshakeTimeout = fmt.Errorf("no response to the TLS handshake within --lost-after: %w", os.ErrDeadlineExceeded)

// handshake is what a connection's TLS handshake has shown.
//
// With TLS 1.3 the client's handshake ends before the server has checked the client's certificate.
// A server that rejects it just closes the connection, and the request sees a broken pipe. So each
// connection records whether the server has asked for a certificate, and whether it has sent
// anything since then that shows acceptance.
type handshake struct {
	certificate *tls.Certificate // the client's; nil for none
	asked       atomic.Bool      // the server has asked for one
	accepted    atomic.Bool      // the server has continued after that
}

// markAccepted records that the server has sent what it sends only to a client that it accepts. h
// may be nil.
func (h *handshake) markAccepted() {
	if h != nil {
		h.accepted.Store(true)
	}
}

// tlsRequest links a request to the connection that net/http opens for it, on another goroutine. It
// is a value of the request's context.
type tlsRequest struct {
	needsHTTP1 bool
	handshake  atomic.Pointer[handshake] // of that connection, or the one that the request got
}

type tlsRequestKey struct{}

// dialTLS returns a dial that adds a handshake with the current result of Config.TLS. The kernel
// completes a connect, but a handshake waits for the engine's own thread. So its limit is
// LostAfter, and not ConnectTimeout.
func dialTLS(c Config, connect DialFunc) DialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := connect(ctx, network, address)
		if err != nil {
			return nil, err
		}
		config := c.TLS().Clone()
		config.ServerName = cmp.Or(config.ServerName, c.Base.Hostname())
		plain := conn.(timedConn)
		plain.handshake = observeHandshake(config)
		request := ctx.Value(tlsRequestKey{}).(*tlsRequest)
		request.handshake.CompareAndSwap(nil, plain.handshake)
		if !request.needsHTTP1 {
			config.NextProtos = []string{"h2", "http/1.1"}
		}
		ctx, cancel := context.WithTimeoutCause(ctx, c.LostAfter, errHandshakeTimeout)
		defer cancel()
		secure := tls.Client(plain, config)
		if err := secure.HandshakeContext(ctx); err != nil {
			plain.Close()
			return nil, cmp.Or(context.Cause(ctx), err)
		}
		if secure.ConnectionState().Version < tls.VersionTLS13 {
			plain.handshake.markAccepted()
		}
		return secure, nil
	}
}

// observeHandshake changes one connection's settings so that they fill in the result.
func observeHandshake(config *tls.Config) *handshake {
	h := new(handshake)
	if len(config.Certificates) > 0 {
		h.certificate = &config.Certificates[0]
	}
	// The certificate goes out even if the server lists other CAs, so that the server's log has the
	// true cause.
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		h.asked.Store(true)
		return cmp.Or(h.certificate, new(tls.Certificate)), nil
	}
	if config.ClientSessionCache != nil {
		config.ClientSessionCache = ticketObserver{config.ClientSessionCache, h}
	}
	return h
}

// ticketObserver notes a session ticket, which a server sends once it has accepted the client. That
// distinguishes an engine that crashes during a connection's first request from one that rejects
// the certificate.
type ticketObserver struct {
	tls.ClientSessionCache
	handshake *handshake
}

// Put implements tls.ClientSessionCache.
func (o ticketObserver) Put(key string, session *tls.ClientSessionState) {
	if session != nil {
		o.handshake.markAccepted()
	}
	o.ClientSessionCache.Put(key, session)
}

// errCertificateRefused marks a connection that the backend has ended because of the client's
// certificate. It has read no request there.
var errCertificateRefused = errors.New("the engine ends the TLS connection")

// MissingCertificateAdvice is what an operator has to do for a backend that asks for a client
// certificate and gets none.
const MissingCertificateAdvice = "it asks for a client certificate: set client_cert_file and client_key_file"

// explain returns the error of a request on this connection, with the client certificate as its
// cause if that is likely. h may be nil.
func (h *handshake) explain(err error) error {
	if h == nil || !h.asked.Load() || h.accepted.Load() || isTimeout(err) || errors.Is(err, os.ErrDeadlineExceeded) {
		return err
	}
	switch {
	case h.certificate == nil:
		return fmt.Errorf("%w; %s (%w)", errCertificateRefused, MissingCertificateAdvice, err)
	case h.certificate.Leaf != nil && time.Now().After(h.certificate.Leaf.NotAfter):
		return fmt.Errorf("%w; the client certificate expired on %s: renew client_cert_file (%w)",
			errCertificateRefused, h.certificate.Leaf.NotAfter.UTC().Format(time.RFC3339), err)
	}
	return fmt.Errorf("%w; it seems to reject the client certificate: want one in client_cert_file from a CA that the engine trusts (%w)",
		errCertificateRefused, err)
}

// lacksCertificate reports whether the server has asked for a client certificate, and has got none.
// h may be nil.
func (h *handshake) lacksCertificate() bool {
	return h != nil && h.asked.Load() && h.certificate == nil
}

// LacksCertificate reports whether the latest probe's connection was asked for a client
// certificate, and had none. nginx completes such a handshake, and rejects each request with 400.
func (c *Client) LacksCertificate() bool { return c.lacksCertificate.Load() }
