package simtest

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"io"
	"math/big"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
)

// Gateway is a whole kvca node.
type Gateway interface {
	Run(context.Context) error
	ClientURL() string
	AdminURL() string
}

// gatewayLimit bounds every wait for a gateway, far above its normal length.
const gatewayLimit = 20 * time.Second

// RunningGateway is a gateway that runs until its test ends.
type RunningGateway struct {
	Stop    context.CancelFunc
	Ended   chan error
	Client  *http.Client
	gateway Gateway
}

// StartGateway runs a node until the test ends, and returns when it is ready.
func StartGateway(t *testing.T, n Gateway, client *http.Client) *RunningGateway {
	t.Helper()
	ctx, stop := context.WithCancel(context.Background())
	r := &RunningGateway{gateway: n, Stop: stop, Ended: make(chan error, 1), Client: client}
	go func() { r.Ended <- n.Run(ctx); close(r.Ended) }()
	t.Cleanup(func() {
		r.Client.CloseIdleConnections() // a server gives an open HTTP/2 connection a second to close
		stop()
		Receive(t, r.Ended)
	})
	r.WaitForStatus(t, "/readyz", http.StatusOK)
	return r
}

// WaitForStatus waits for a status of the admin API.
func (r *RunningGateway) WaitForStatus(t *testing.T, path string, status int) {
	t.Helper()
	for end := time.Now().Add(gatewayLimit); time.Now().Before(end); time.Sleep(time.Millisecond) {
		answer, err := r.Client.Get(r.gateway.AdminURL() + path)
		if err != nil {
			t.Fatal(err)
		}
		answer.Body.Close()
		if answer.StatusCode == status {
			return
		}
	}
	t.Fatalf("%s is not %d", path, status)
}

// WaitForEnd waits for the node's end and returns its error.
func (r *RunningGateway) WaitForEnd(t *testing.T) error {
	t.Helper()
	select {
	case err := <-r.Ended:
		return err
	case <-time.After(gatewayLimit):
		t.Fatal("the node does not end")
		return nil
	}
}

// Chat posts a chat completion and returns the response and its body.
func (r *RunningGateway) Chat(t *testing.T, body string) (*http.Response, string) {
	t.Helper()
	answer, err := r.Client.Post(r.gateway.ClientURL()+"/v1/chat/completions", "application/json", strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if err != nil {
		t.Fatal(err)
	}
	return answer, string(text)
}

// RunAndCheckLeaks is a TestMain that fails if goroutines are left. It waits longer than
// goleak does, since memberlist does not wait for a probe that is under way.
func RunAndCheckLeaks(m *testing.M) {
	code := m.Run()
	left := goleak.Find()
	for end := time.Now().Add(gatewayLimit); left != nil && time.Now().Before(end); {
		left = goleak.Find()
	}
	if left != nil {
		fmt.Fprintln(os.Stderr, left)
		code = 1
	}
	os.Exit(code)
}

// CertificateFiles makes an authority and a certificate for 127.0.0.1, as PEM files.
func CertificateFiles(t *testing.T) (cert, key, ca string) {
	t.Helper()
	authority := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "nodes"}, NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	leaf := &x509.Certificate{
		SerialNumber: big.NewInt(2), Subject: pkix.Name{CommonName: "node"}, NotAfter: time.Now().Add(time.Hour),
		KeyUsage: x509.KeyUsageDigitalSignature, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	authorityKey, leafKey := newKey(t), newKey(t)
	keyDER, err := x509.MarshalPKCS8PrivateKey(leafKey)
	if err != nil {
		t.Fatal(err)
	}
	file := func(kind string, der []byte) string {
		return WriteFile(t, "pem", string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})))
	}
	return file("CERTIFICATE", sign(t, leaf, authority, leafKey, authorityKey)), file("PRIVATE KEY", keyDER),
		file("CERTIFICATE", sign(t, authority, authority, authorityKey, authorityKey))
}

func newKey(t *testing.T) *ecdsa.PrivateKey {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func sign(t *testing.T, c, by *x509.Certificate, key, byKey *ecdsa.PrivateKey) []byte {
	t.Helper()
	der, err := x509.CreateCertificate(rand.Reader, c, by, &key.PublicKey, byKey)
	if err != nil {
		t.Fatal(err)
	}
	return der
}

// WriteFile makes a file for one test and returns its path.
func WriteFile(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// Log collects what any goroutine writes, while a test reads it.
type Log struct {
	mu   sync.Mutex
	text strings.Builder
}

// Write never fails.
func (l *Log) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

// String returns all that was written.
func (l *Log) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

var keepalives = regexp.MustCompile(`(\A|\n\n)(?:\n\n)+`)

// WithoutKeepalives returns an event stream without the empty lines that a gateway has put before
// and between its events.
func WithoutKeepalives(stream string) string {
	if !strings.HasPrefix(stream, "\n\n") && !strings.Contains(stream, "\n\n\n\n") {
		return stream // the pattern is slow on long streams
	}
	return keepalives.ReplaceAllString(stream, "$1")
}
