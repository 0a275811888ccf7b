package listen

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
)

// A pre-opened connection may stay idle. The header timeout applies only once headers have begun.
func TestAConnectionMayWaitForItsFirstRequest(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		far := n.dial(t)
		c := accept(t, NewListener(n, Config{}))
		// As net/http does when it begins to wait for headers.
		if err := c.SetReadDeadline(time.Now().Add(HeaderTimeout)); err != nil {
			t.Fatal(err)
		}
		go func() {
			time.Sleep(IdleTimeout - time.Second)
			io.WriteString(far, "POST")
		}()
		b := make([]byte, 64)
		if n, err := c.Read(b); n != 4 || err != nil {
			t.Fatalf("a first request after %v: %d bytes, %v", IdleTimeout-time.Second, n, err)
		}
		began := time.Now()
		if _, err := c.Read(b); err == nil || time.Since(began) != HeaderTimeout {
			t.Errorf("headers that don't go on: %v after %v, want a timeout after %v", err, time.Since(began), HeaderTimeout)
		}
	})
}

// newSecureServer starts a server that requests client certificates, and responds with the
// request's TLS state.
func newSecureServer(t *testing.T) (address string, client *tls.Config) {
	t.Helper()
	ca, p := newAuthority(t), newPair(t)
	cert, key := issue(t, ca, time.Hour)
	write(t, p.cert, cert)
	write(t, p.key, key)
	write(t, p.ca, ca.pem)
	certificates, err := NewTLS(TLSConfig{Listener: "listen", CertFile: p.cert, KeyFile: p.key, ClientCAFile: p.ca}, nil)
	if err != nil {
		t.Fatal(err)
	}
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "%s %s %v", r.Proto, r.TLS.PeerCertificates[0].Subject.CommonName, AmbiguousLength(r))
	})}
	Attach(server)
	done := make(chan error, 1)
	go func() { done <- server.Serve(NewListener(inner, Config{TLS: certificates.Config()})) }()
	t.Cleanup(func() {
		server.Close()
		simtest.Receive(t, done)
	})
	own, err := tls.X509KeyPair(cert, key)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AddCert(ca.cert)
	return inner.Addr().String(), &tls.Config{RootCAs: roots, ServerName: "gateway", Certificates: []tls.Certificate{own}}
}

func TestRequestsKnowTheirTLS(t *testing.T) {
	address, config := newSecureServer(t)
	for _, version := range []string{"HTTP/1.1", "HTTP/2.0"} {
		transport := &http.Transport{TLSClientConfig: config.Clone(), ForceAttemptHTTP2: version == "HTTP/2.0"}
		answer, err := (&http.Client{Transport: transport}).Get("https://" + address)
		if err != nil {
			t.Fatal(err)
		}
		text, _ := io.ReadAll(answer.Body)
		answer.Body.Close()
		transport.CloseIdleConnections()
		if string(text) != version+" gateway false" {
			t.Errorf("%s: %q", version, text)
		}
	}
}

func TestAmbiguousLengthIsDetectedOverTLS(t *testing.T) {
	address, config := newSecureServer(t)
	c, err := tls.Dial("tcp", address, config)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	const chunked = "POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n%s\r\n0\r\n\r\n"
	fmt.Fprintf(c, chunked+chunked, "", "Content-Length: 5\r\n")
	answers := bufio.NewReader(c)
	for _, want := range []bool{false, true} {
		answer, err := http.ReadResponse(answers, nil)
		if err != nil {
			t.Fatal(err)
		}
		if text, _ := io.ReadAll(answer.Body); string(text) != fmt.Sprint("HTTP/1.1 gateway ", want) || answer.Close != want {
			t.Errorf("%q, closes: %v; want %v", text, answer.Close, want)
		}
	}
	if _, err := answers.ReadByte(); err != io.EOF {
		t.Errorf("behind the second answer: %v, want the end", err)
	}
}

func TestPlainHTTPOnATLSPortGetsAClearError(t *testing.T) {
	address, _ := newSecureServer(t)
	answer, err := http.Get("http://" + address)
	if err != nil {
		t.Fatal(err)
	}
	text, _ := io.ReadAll(answer.Body)
	if answer.Body.Close(); answer.StatusCode != 400 || !strings.Contains(string(text), "HTTPS") {
		t.Errorf("%d %q", answer.StatusCode, text)
	}
}

// This measures the listener's overhead for a small request, apart from reading and writing it.
func BenchmarkConnOfASmallRequest(b *testing.B) {
	l := NewListener(nil, Config{MaxConnections: 10})
	c := newConn(nil, l)
	sent := []byte(smallRequest)
	b.ReportAllocs()
	for b.Loop() {
		c.received(sent)
		c.setState(http.StateActive)
		c.setState(http.StateIdle)
	}
}

// serveChunks serves a handler behind a Listener, and returns its host and port.
func serveChunks(t *testing.T, cfg Config, h http.HandlerFunc) string {
	s := httptest.NewUnstartedServer(h)
	Attach(s.Config)
	s.Listener = NewListener(s.Listener, cfg)
	s.Start()
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

type wrappedWriter struct{ http.ResponseWriter }

func TestChunkWriterServesOnlyChunkedResponses(t *testing.T) {
	certPEM, keyPEM := issue(t, newAuthority(t), time.Hour)
	certificate, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"plain", "TLS", "HTTP/2", "length", "identity", "HEAD", "wrapped"} {
		t.Run(name, func(t *testing.T) {
			cfg, scheme, method, want := Config{}, "http://", http.MethodGet, "abc"
			via := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
			defer via.CloseIdleConnections()
			switch name {
			case "TLS":
				cfg.TLS, scheme = &tls.Config{Certificates: []tls.Certificate{certificate}}, "https://"
			case "HTTP/2":
				via.Protocols = new(http.Protocols)
				via.Protocols.SetUnencryptedHTTP2(true)
			case "HEAD":
				method, want = http.MethodHead, ""
			}
			address := serveChunks(t, cfg, func(w http.ResponseWriter, r *http.Request) {
				switch name {
				case "length":
					w.Header().Set("Content-Length", "3")
				case "identity":
					w.Header().Set("Transfer-Encoding", "identity")
				}
				io.WriteString(w, "a")
				w.(http.Flusher).Flush()
				if name == "wrapped" {
					w = wrappedWriter{w}
				}
				chunks, ok := NewChunkWriter(w, r)
				if ok != (name == "plain" || name == "TLS") {
					t.Errorf("ok is %v", ok)
				}
				if ok {
					chunks.WriteChunk(nil)
					chunks.WriteChunk([]byte("b"))
				} else {
					io.WriteString(w, "b")
				}
				io.WriteString(w, "c")
			})
			for range 2 { // the second request reuses the connection
				req, _ := http.NewRequestWithContext(t.Context(), method, scheme+address, nil)
				resp, err := via.RoundTrip(req)
				if err != nil {
					t.Fatal(err)
				}
				if got, err := io.ReadAll(resp.Body); string(got) != want || err != nil {
					t.Errorf("got %q, %v; want %q", got, err, want)
				}
				resp.Body.Close()
			}
		})
	}
}

func TestChunkWriterAbortsTheResponseAfterAFailedWrite(t *testing.T) {
	address := serveChunks(t, Config{}, func(w http.ResponseWriter, r *http.Request) {
		rc := http.NewResponseController(w)
		io.WriteString(w, "a")
		rc.Flush()
		chunks, _ := NewChunkWriter(w, r)
		rc.SetWriteDeadline(time.Now())
		if chunks.WriteChunk([]byte("lost")) == nil {
			t.Error("a write after the deadline has succeeded")
		}
		rc.SetWriteDeadline(time.Time{})
	})
	via := new(http.Transport)
	defer via.CloseIdleConnections()
	resp, err := (&http.Client{Transport: via}).Post("http://"+address, "", strings.NewReader(""))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if got, err := io.ReadAll(resp.Body); err == nil {
		t.Errorf("the response %q looks whole", got)
	}
}
