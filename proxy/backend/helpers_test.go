package backend

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"kvca/cmd/kvca/test/simtest"
	"kvca/router/fleet"
	"kvca/state"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeSlots records the pool's calls to the router.
type fakeSlots struct {
	mu      sync.Mutex
	next    state.BackendNumber
	removed []string
	voids   map[string]int
	caches  map[string][2]int
	active  map[string]int64
	peaks   map[string]int64
}

func newFakeSlots() *fakeSlots {
	return &fakeSlots{voids: map[string]int{}, caches: map[string][2]int{}, active: map[string]int64{}, peaks: map[string]int64{}}
}

func (s *fakeSlots) Add(id string) (*fleet.Backend, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := fleet.NewBackend(id, s.next)
	s.next++
	return b, nil
}

func (s *fakeSlots) Remove(b *fleet.Backend) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.removed = append(s.removed, b.ID)
}

// LockContext is never called, since only the router makes requests wait for a context.
func (s *fakeSlots) LockContext(context.Context, *fleet.Backend) *fleet.ContextLock { return nil }

func (s *fakeSlots) Void(b *fleet.Backend) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.voids[b.ID]++
}

func (s *fakeSlots) SetCache(b *fleet.Backend, tokens, blockTokens int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.caches[b.ID] = [2]int{tokens, blockTokens}
}

func (s *fakeSlots) Active(b *fleet.Backend) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.active[b.ID]
}

func (s *fakeSlots) TakePeak(b *fleet.Backend) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	peak := s.peaks[b.ID]
	s.peaks[b.ID] = s.active[b.ID]
	return peak
}

func (s *fakeSlots) setActive(id string, n int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.active[id] = n
	s.peaks[id] = max(s.peaks[id], n)
}

func (s *fakeSlots) voided(id string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.voids[id]
}

func (s *fakeSlots) cache(id string) [2]int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.caches[id]
}

// network is an in-memory TCP network. Addresses without a listener refuse connections.
type network struct {
	mu        sync.Mutex
	listeners map[string]*fakeListener
	dials     map[string]int
	black     map[string]bool // addresses that never answer
}

func newNetwork() *network {
	return &network{listeners: map[string]*fakeListener{}, dials: map[string]int{}, black: map[string]bool{}}
}

func (n *network) dial(ctx context.Context, _, address string) (net.Conn, error) {
	n.mu.Lock()
	d, black := n.listeners[address], n.black[address]
	n.dials[address]++
	n.mu.Unlock()
	if black {
		<-ctx.Done()
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: ctx.Err()}
	}
	if d == nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
	near, far := net.Pipe()
	select {
	case d.conns <- far:
		return near, nil
	case <-d.closed:
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (n *network) listen(address string) *fakeListener {
	d := &fakeListener{network: n, address: address, conns: make(chan net.Conn), closed: make(chan struct{})}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.listeners[address] = d
	return d
}

func (n *network) dialled(address string) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.dials[address]
}

type fakeListener struct {
	network *network
	address string
	conns   chan net.Conn
	closed  chan struct{}
	once    sync.Once
}

func (d *fakeListener) Accept() (net.Conn, error) {
	select {
	case c := <-d.conns:
		return c, nil
	case <-d.closed:
		return nil, net.ErrClosed
	}
}

func (d *fakeListener) Close() error {
	d.once.Do(func() {
		d.network.mu.Lock()
		delete(d.network.listeners, d.address)
		d.network.mu.Unlock()
		close(d.closed)
	})
	return nil
}

func (d *fakeListener) Addr() net.Addr { return &net.TCPAddr{} }

// engine is a fake inference server whose responses the test sets.
type engine struct {
	id, address string
	network     *network

	mu      sync.Mutex
	health  int // status of /health
	models  []string
	listing string // the body of /v1/models; overrides models
	refusal string // the body of a 404 for all other paths
	metrics string // empty for no metrics
	loads   string // the body of SGLang's /v1/loads
	info    string // the body of /version, /model_info and /server_info
	// noMetrics is the status of /metrics if metrics is empty. 0 means 404.
	noMetrics int
	status    int                       // the status of all other paths
	hang      bool                      // /health never answers
	slow      time.Duration             // how long /health takes
	onScrape  func(http.ResponseWriter) // runs before /metrics is answered
	hits      map[string]int
	server    *http.Server
}

func (e *engine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	e.mu.Lock()
	e.hits[r.URL.Path]++
	health, models, metrics, status, hang := e.health, e.models, e.metrics, e.status, e.hang
	listing, refusal, noMetrics := e.listing, e.refusal, cmp.Or(e.noMetrics, http.StatusNotFound)
	slow, loads, info, onScrape := e.slow, e.loads, e.info, e.onScrape
	e.mu.Unlock()
	switch r.URL.Path {
	case "/health":
		time.Sleep(slow)
		if hang {
			<-r.Context().Done()
			return
		}
		w.WriteHeader(health)
	case "/v1/models":
		if listing != "" {
			_, _ = io.WriteString(w, listing)
			return
		}
		if models == nil {
			w.WriteHeader(http.StatusNotFound)
			return
		}
		cards := make([]string, 0, len(models))
		for _, m := range models {
			cards = append(cards, fmt.Sprintf(`{"id":%q,"object":"model","created":7,"owned_by":"vllm","root":"/m","parent":null,"max_model_len":1024}`, m))
		}
		_, _ = io.WriteString(w, `{"object":"list","data":[`+strings.Join(cards, ",")+`]}`)
	case "/version", "/model_info", "/server_info":
		_, _ = io.WriteString(w, info)
	case "/v1/loads":
		_, _ = io.WriteString(w, loads)
	case "/metrics":
		if onScrape != nil {
			onScrape(w)
		}
		if metrics == "" {
			w.WriteHeader(noMetrics)
			return
		}
		_, _ = io.WriteString(w, metrics)
	default:
		_, _ = io.Copy(io.Discard, r.Body)
		if refusal != "" {
			status = http.StatusNotFound
		}
		w.WriteHeader(status)
		_, _ = io.WriteString(w, refusal)
	}
}

func (e *engine) set(change func(e *engine)) {
	e.mu.Lock()
	defer e.mu.Unlock()
	change(e)
}

func (e *engine) asked(path string) int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.hits[path]
}

func (e *engine) start() {
	e.server = &http.Server{Handler: e, IdleTimeout: 5 * time.Second}
	listener := e.network.listen(e.address)
	go func() { _ = e.server.Serve(listener) }()
	synctest.Wait()
}

func (e *engine) kill() {
	_ = e.server.Close()
	synctest.Wait()
}

// testFleet is a pool of fake engines that run in virtual time.
type testFleet struct {
	*Pool
	t       *testing.T
	slots   *fakeSlots
	network *network
	engines map[string]*engine
	log     *strings.Builder
}

// inFleet runs a test in virtual time, with engines a, b, c, ... that serve "m".
func inFleet(t *testing.T, engines int, config PoolConfig, test func(t *testing.T, f *testFleet)) {
	t.Helper()
	simtest.Test(t, func(t *testing.T) {
		f := &testFleet{t: t, slots: newFakeSlots(), network: newNetwork(), engines: map[string]*engine{}, log: new(strings.Builder)}
		config.Dial = f.network.dial
		if config.Logger == nil {
			config.Logger = slog.New(slog.NewTextHandler(&lockedWriter{to: f.log}, nil))
		}
		pool, err := NewPool(config, f.slots)
		if err != nil {
			t.Fatal(err)
		}
		f.Pool = pool
		for i := range engines {
			f.addEngine(string(rune('a' + i)))
		}
		defer func() {
			for _, e := range f.engines {
				e.kill()
			}
			pool.Close()
			time.Sleep(time.Hour) // lets deliberately slow servers finish
		}()
		if err := pool.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
		test(t, f)
	})
}

type lockedWriter struct {
	mu sync.Mutex
	to *strings.Builder
}

func (w *lockedWriter) Write(b []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.to.Write(b)
}

func newEngine(n *network, id string) *engine {
	return &engine{id: id, address: id + ":80", network: n, health: 200, models: []string{"m"}, status: 200, hits: map[string]int{}}
}

func (f *testFleet) addEngine(id string) *engine {
	f.t.Helper()
	e := newEngine(f.network, id)
	e.start()
	f.engines[id] = e
	f.add(Config{ID: id, URL: "http://" + e.address})
	return e
}

func (f *testFleet) add(c Config) {
	f.t.Helper()
	if err := f.Add(c); err != nil {
		f.t.Fatal(err)
	}
}

func (f *testFleet) backend(id string) *Backend {
	f.t.Helper()
	for _, facts := range f.All() {
		if facts.ID == id {
			return f.Of(facts)
		}
	}
	f.t.Fatalf("no backend %s", id)
	return nil
}

func (f *testFleet) standing(id string) fleet.Standing { return f.backend(id).Facts().Standing() }

func (f *testFleet) wantStanding(id string, want fleet.Standing) {
	f.t.Helper()
	synctest.Wait()
	if got := f.standing(id); got != want {
		f.t.Fatalf("standing of %s = %v, want %v", id, got, want)
	}
}

// post sends a chat request and reads the answer.
func post(ctx context.Context, b *Backend) (int, error) {
	resp, err := b.Do(ctx, http.MethodPost, "/v1/chat/completions", http.Header{}, []byte(`{"model":"m"}`))
	if err != nil {
		return 0, err
	}
	defer func() { _ = resp.Body.Close() }()
	_, err = io.Copy(io.Discard, resp.Body)
	return resp.StatusCode, err
}

// request reads one request off a raw connection.
func request(r *bufio.Reader) (*http.Request, []byte, error) {
	req, err := http.ReadRequest(r)
	if err != nil {
		return nil, nil, err
	}
	body, err := io.ReadAll(req.Body)
	return req, body, err
}

const okAnswer = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
