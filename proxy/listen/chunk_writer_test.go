package listen

import (
	"crypto/tls"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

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
			for range 2 { // the second on the same connection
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

func TestChunkWriterCutsTheResponseAfterAFailedWrite(t *testing.T) {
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
