package picker

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	extproc "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/experimental"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"

	"kvca/internal/panics"
	"kvca/proxy/picker/dataplane"
)

const (
	// maxMessageBytes holds a body of the default limit in one piece.
	maxMessageBytes = 40 << 20
	maxStreams      = 10_000
	// windowBytes is HTTP/2's flow control window of a stream. A fixed one saves gRPC's probing
	// pings.
	windowBytes = 1 << 20
	// openTimeout bounds a connection's handshake, and the wait for a stream's first message.
	openTimeout = 10 * time.Second
	// pingInterval is the silence before a ping, and the wait for its response. A data plane that
	// has vanished holds its load for twice this time.
	pingInterval = 15 * time.Second
)

// Config configures a Server. Only TLS, Refused and Guard may be left out.
type Config struct {
	// Pick serves one request: Proxy.Pick of package proxy.
	Pick func(*http.Request, dataplane.Stream)
	// Refused gets each stream that ends because of the data plane's error, with one of six
	// reasons, the data plane's address and the error: Proxy.NoteRefusedStream. Any goroutine may
	// call it.
	Refused func(reason, from, message string)
	// Guard calls a stream's work, and reports whether that has returned without a panic:
	// Proxy.Guard.
	Guard func(func()) bool
	// Ready is the result of the health service.
	Ready func() bool
	// TLS is required of every connection. If it is nil, a connection may be plain, or use TLS with
	// a self-signed certificate.
	TLS *tls.Config
	// WriteIdle returns how long the data plane may read nothing from a stream.
	WriteIdle func() time.Duration
}

// gRPC clears a whole buffer for each message, and by default has none between 32 KiB and 1 MiB. It
// accepts another pool only at startup.
func init() {
	// These are powers of two. Only exponents above 63 fail.
	pool, _ := mem.NewBinaryTieredBufferPool(8, 12, 14, 15, 16, 17, 18, 19, 20)
	experimental.SetDefaultBufferPool(pool)
}

// Server is an endpoint picker's gRPC server.
type Server struct {
	cfg      Config
	grpc     *grpc.Server
	requests context.Context
	cut      context.CancelCauseFunc
	work     sync.WaitGroup
}

// New makes a server. It fails only if it can't make its certificate.
func New(cfg Config) (*Server, error) {
	transport, err := newCredentials(cfg.TLS)
	if err != nil {
		return nil, err
	}
	if cfg.Guard == nil {
		cfg.Guard = panics.Returns
	}
	s := &Server{cfg: cfg}
	s.requests, s.cut = context.WithCancelCause(context.Background())
	s.grpc = grpc.NewServer(
		grpc.Creds(transport), grpc.ConnectionTimeout(openTimeout), grpc.WaitForHandlers(true),
		grpc.MaxRecvMsgSize(maxMessageBytes), grpc.MaxConcurrentStreams(maxStreams),
		grpc.StaticStreamWindowSize(windowBytes), grpc.StaticConnWindowSize(16*windowBytes),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: pingInterval, Timeout: pingInterval}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second, PermitWithoutStream: true}),
	)
	extproc.RegisterExternalProcessorServer(s.grpc, processor{server: s})
	health.RegisterHealthServer(s.grpc, healthService{ready: cfg.Ready})
	return s, nil
}

// Serve accepts connections, and closes l at the end. It returns nil after Shutdown or Close.
func (s *Server) Serve(l net.Listener) error {
	if err := s.grpc.Serve(l); !errors.Is(err, grpc.ErrServerStopped) {
		return err
	}
	return nil
}

// Shutdown accepts no new streams, and reports whether the open ones have ended within limit.
func (s *Server) Shutdown(limit time.Duration) bool {
	ended := make(chan struct{})
	s.work.Go(func() {
		s.grpc.GracefulStop()
		close(ended)
	})
	select {
	case <-ended:
		return true
	case <-time.After(limit):
		return false
	}
}

// CutRequests ends the contexts of all requests with that cause. They can still respond to their
// clients.
func (s *Server) CutRequests(cause error) { s.cut(cause) }

// Close ends all streams, and waits until their requests have released what they hold.
func (s *Server) Close() {
	s.grpc.Stop()
	s.work.Wait()
}

// healthService answers gRPC health checks, under the names that pickers' manifests use.
type healthService struct {
	health.UnimplementedHealthServer
	ready func() bool
}

// Check fails with NotFound for an unknown service.
func (h healthService) Check(_ context.Context, r *health.HealthCheckRequest) (*health.HealthCheckResponse, error) {
	answer := &health.HealthCheckResponse{Status: health.HealthCheckResponse_SERVING}
	switch r.GetService() {
	case "liveness":
	case "", "readiness", "inference-extension", extproc.ExternalProcessor_ServiceDesc.ServiceName:
		if !h.ready() {
			answer.Status = health.HealthCheckResponse_NOT_SERVING
		}
	default:
		return nil, status.Errorf(codes.NotFound, "no service %.80q: want liveness, readiness or an empty name", r.GetService())
	}
	return answer, nil
}

// tlsHandshakeRecord is the first byte of a TLS connection.
const tlsHandshakeRecord = 0x16

// serverCredentials terminates TLS. Unlike gRPC's own, it accepts clients without ALPN, as Envoy is
// by default.
type serverCredentials struct {
	credentials.TransportCredentials // for plain connections
	config                           *tls.Config
	// optional allows plain connections, since a certificate that no client can verify protects
	// nothing.
	optional bool
}

func newCredentials(config *tls.Config) (credentials.TransportCredentials, error) {
	c := serverCredentials{TransportCredentials: insecure.NewCredentials(), config: config, optional: config == nil}
	if c.optional {
		certificate, err := selfSigned()
		if err != nil {
			return nil, fmt.Errorf("make the picker's certificate: %w", err)
		}
		c.config = &tls.Config{Certificates: []tls.Certificate{certificate}, NextProtos: []string{"h2"}}
	}
	return c, nil
}

// ServerHandshake runs under the deadline that gRPC has set on conn.
func (c serverCredentials) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	if c.optional {
		first := make([]byte, 1)
		if _, err := io.ReadFull(conn, first); err != nil {
			return nil, nil, err
		}
		conn = peekedConn{conn, io.MultiReader(bytes.NewReader(first), conn)}
		if first[0] != tlsHandshakeRecord {
			return c.TransportCredentials.ServerHandshake(conn)
		}
	}
	secure := tls.Server(conn, c.config)
	if err := secure.Handshake(); err != nil {
		return nil, nil, err
	}
	return secure, credentials.TLSInfo{State: secure.ConnectionState()}, nil
}

// peekedConn reads its first byte again.
type peekedConn struct {
	net.Conn
	reader io.Reader
}

func (c peekedConn) Read(b []byte) (int, error) { return c.reader.Read(b) }

// selfSigned makes a certificate that outlasts the process. Its key is never stored.
func selfSigned() (tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return tls.Certificate{}, err
	}
	template := &x509.Certificate{
		Subject:   pkix.Name{CommonName: "kvca-picker"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(10, 0, 0),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}
