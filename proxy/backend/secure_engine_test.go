package backend

import (
	"crypto/tls"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/internal/filewatch"
	"kvca/router/fleet"
)

// followTime is how long it takes until a changed file is loaded and the engine is checked with it.
const followTime = 2*filewatch.Interval + 2*time.Second

// secureEngine is an engine that may require a key and TLS, together with its pool. Their network
// is buffered, which TLS needs.
type secureEngine struct {
	*Pool
	t      *testing.T
	host   *simtest.Host
	slots  *fakeSlots
	log    *lockedWriter
	server *http.Server

	mu        sync.Mutex
	keys      []string // accepted on paths under /v1; empty to accept any
	refusal   int      // the status for a wrong key
	guardsAll bool     // the other paths require a key too
	busyUntil time.Time
	onPost    http.HandlerFunc
	posts     []string // the Authorization of each POST
	refused   int      // rejected requests of any method
}

func withSecureEngine(t *testing.T, test func(*testing.T, *secureEngine)) {
	simtest.Test(t, func(t *testing.T) {
		network := simtest.NewNetwork(1)
		e := &secureEngine{
			t: t, host: network.Host("engine"), slots: newFakeSlots(), log: &lockedWriter{to: new(strings.Builder)},
			refusal: http.StatusUnauthorized, onPost: echo,
		}
		config := PoolConfig{Dial: simtest.NodeNetwork{Host: network.Host("node")}.Dial, Logger: slog.New(slog.NewTextHandler(e.log, nil))}
		var err error
		if e.Pool, err = NewPool(config, e.slots); err != nil {
			t.Fatal(err)
		}
		defer func() {
			e.Close()
			if e.server != nil {
				e.server.Close()
			}
			network.Close()
			time.Sleep(time.Hour)
		}()
		test(t, e)
	})
}

func (e *secureEngine) ip() string { return e.host.IP().String() }

func (e *secureEngine) set(change func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	change()
}

func (e *secureEngine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	e.mu.Lock()
	key := strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
	if r.Method == http.MethodPost {
		e.posts = append(e.posts, key)
	}
	isRefused := e.keys != nil && (e.guardsAll || strings.HasPrefix(r.URL.Path, "/v1")) && !slices.Contains(e.keys, key)
	if isRefused {
		e.refused++
	}
	refusal, onPost := e.refusal, e.onPost
	e.mu.Unlock()
	switch {
	case isRefused:
		w.WriteHeader(refusal)
	case r.Method == http.MethodPost:
		onPost(w, r)
	case r.URL.Path == "/v1/models":
		io.WriteString(w, `{"data":[{"id":"m"}]}`)
	}
}

// busyListener holds each new connection until the engine's thread is free, as a kernel does.
type busyListener struct {
	net.Listener
	engine *secureEngine
}

func (l busyListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	var until time.Time
	l.engine.set(func() { until = l.engine.busyUntil })
	time.Sleep(time.Until(until))
	return conn, err
}

// start runs the engine on port 80, with TLS unless config is nil. It stops the previous server.
func (e *secureEngine) start(config *tls.Config) {
	if e.server != nil {
		e.server.Close()
		synctest.Wait()
	}
	port, err := e.host.Listen(80)
	if err != nil {
		e.t.Fatal(err)
	}
	var listener net.Listener = busyListener{port, e}
	if config != nil {
		listener = tls.NewListener(listener, config)
	}
	e.server = &http.Server{Handler: e, ErrorLog: log.New(io.Discard, "", 0)}
	go e.server.Serve(listener)
}

// add adds the engine as the backend e, and waits for its first checks.
func (e *secureEngine) add(scheme string, c Config) *Backend {
	e.t.Helper()
	c.ID, c.URL = "e", scheme+"://"+e.ip()+":80"
	if err := e.Add(c); err != nil {
		e.t.Fatal(err)
	}
	time.Sleep(5 * time.Second)
	return e.Get("e")
}

// wantPost sends a request, and checks its status and the keys with which it reached the engine.
func (e *secureEngine) wantPost(status int, keys ...string) {
	e.t.Helper()
	e.set(func() { e.posts = nil })
	got, err := post(e.t.Context(), e.Get("e"))
	e.set(func() {
		if got != status || !slices.Equal(e.posts, keys) {
			e.t.Errorf("got %d, %v with the keys %q, want %d with %q", got, err, e.posts, status, keys)
		}
	})
}

func (e *secureEngine) wantAvailable() {
	e.t.Helper()
	if s := e.Get("e").Status(); s.Standing != fleet.Available.String() {
		e.t.Fatalf("the backend is %s: %s", s.Standing, s.LastError)
	}
}

func (e *secureEngine) logged() string {
	e.log.mu.Lock()
	defer e.log.mu.Unlock()
	return e.log.to.String()
}

// rewrite replaces a file's content.
func rewrite(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}
