package load

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"log"
	"net"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"kvca/bench/sim/engine"
)

// FakeConfig is how the backends of a fleet behave. They all behave the same.
type FakeConfig struct {
	// Host is the address that they listen on.
	Host string
	// Port is the first backend's port; the others follow it. 0 picks free ports.
	Port int
	// Backends is how many there are.
	Backends int
	// Model is the one base model they serve. Adapters are its LoRA adapters, separated by spaces.
	// A slice would make FakeConfig incomparable.
	Model, Adapters string
	// Delay is the time until a response begins, plus or minus up to Spread. Without a spread,
	// backends that all take the same time would become synchronized.
	Delay, Spread time.Duration
	// Chunks is the number of content events of a stream, ChunkDelay the time
	// between two of them; 0 sends them back to back.
	Chunks     int
	ChunkDelay time.Duration
	// MaxBodyBytes bounds what is read of a request.
	MaxBodyBytes int64
	// Attention is the model's kind of attention. The backends of a hybrid model report their
	// cache's layout, and their hits end at checkpoints.
	Attention engine.Attention
}

// DefaultFakeConfig is a fleet of four that responds at once.
func DefaultFakeConfig() FakeConfig {
	return FakeConfig{Host: "127.0.0.1", Backends: 4, Model: "fake", Chunks: 20, MaxBodyBytes: 64 << 20}
}

// Validate returns all errors in the configuration, joined into one.
func (c FakeConfig) Validate() error {
	var faults []error
	if c.Backends < 1 || c.Backends > 4096 {
		faults = append(faults, fmt.Errorf("backends is %d, want 1 to 4096", c.Backends))
	}
	if c.Port < 0 || c.Port+c.Backends > 1<<16 {
		faults = append(faults, fmt.Errorf("port is %d, want 0, or %d ports from there on", c.Port, c.Backends))
	}
	if c.Model == "" {
		faults = append(faults, errors.New("model is empty, want a name"))
	}
	if c.Chunks < 1 {
		faults = append(faults, fmt.Errorf("chunks is %d, want at least 1", c.Chunks))
	}
	if c.Delay < 0 || c.ChunkDelay < 0 {
		faults = append(faults, fmt.Errorf("delay is %v and chunk delay %v, want neither below zero", c.Delay, c.ChunkDelay))
	}
	if c.Spread < 0 || c.Spread > c.Delay {
		faults = append(faults, fmt.Errorf("spread is %v, want 0 to the delay, %v", c.Spread, c.Delay))
	}
	return errors.Join(faults...)
}

// FakeFleet is several backends, each on a port of its own. Close ends it.
type FakeFleet struct {
	urls     []string
	backends []*fakeBackend
	log      requestLog
	servers  []*http.Server
	running  sync.WaitGroup
}

// StartFakes starts a fleet of fake backends.
func StartFakes(cfg FakeConfig) (*FakeFleet, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("configure fake backends: %w", err)
	}
	f := &FakeFleet{}
	for i := range cfg.Backends {
		if err := f.add(cfg, i); err != nil {
			return nil, errors.Join(err, f.Close())
		}
	}
	return f, nil
}

func (f *FakeFleet) add(cfg FakeConfig, index int) error {
	port := 0
	if cfg.Port > 0 {
		port = cfg.Port + index
	}
	l, err := net.Listen("tcp", net.JoinHostPort(cfg.Host, strconv.Itoa(port)))
	if err != nil {
		return fmt.Errorf("listen for fake backend %d: %w", index, err)
	}
	b := &fakeBackend{cfg: cfg, index: index, started: time.Now(), answers: newAnswers(strconv.Itoa(index), cfg.Model, cfg.Adapters), cache: newCache(), log: &f.log}
	b.hybrid = newHybridCache(cfg.Attention)
	s := &http.Server{
		Handler:           f.routes(b),
		ReadHeaderTimeout: 10 * time.Second,
		ErrorLog:          log.New(io.Discard, "", 0),
	}
	f.urls = append(f.urls, "http://"+l.Addr().String())
	f.backends = append(f.backends, b)
	f.servers = append(f.servers, s)
	f.running.Go(func() { _ = s.Serve(l) })
	return nil
}

func (f *FakeFleet) routes(b *fakeBackend) http.Handler {
	m := http.NewServeMux()
	m.HandleFunc("POST /v1/chat/completions", b.withGarbage(b.chat))
	m.HandleFunc("POST /v1/embeddings", b.withGarbage(b.embed))
	m.HandleFunc("POST /v1/completions", b.complete)
	m.HandleFunc("GET /v1/models", b.models)
	m.HandleFunc("GET /metrics", b.metrics)
	m.HandleFunc("GET /health", b.healthy)
	m.HandleFunc("GET /health_generate", b.healthy)
	for _, path := range []string{"/get_model_info", "/model_info", "/get_server_info", "/server_info", "/version"} {
		m.HandleFunc("GET "+path, b.info)
	}
	m.HandleFunc("GET /fake/stats", f.serveStats)
	m.HandleFunc("POST /fake/garbage", b.setGarbage)
	m.HandleFunc("POST /fake/scheduler", b.scheduler.setState)
	m.HandleFunc("GET /fake/stalled", func(w http.ResponseWriter, _ *http.Request) { _, _ = fmt.Fprint(w, b.scheduler.stalled.Load()) })
	return m
}

// URLs are the base URLs of the backends, in order.
func (f *FakeFleet) URLs() []string { return f.urls }

// Stats returns the fleet's request statistics so far.
func (f *FakeFleet) Stats() FakeStats {
	s := FakeStats{Served: f.log.list()}
	for _, b := range f.backends {
		s.Backends = append(s.Backends, b.stats())
	}
	return s
}

func (f *FakeFleet) serveStats(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(f.Stats())
}

// Close stops the backends one by one. Each has a second to finish its requests, and then its
// connections are closed.
func (f *FakeFleet) Close() error {
	var faults []error
	for _, s := range f.servers {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		if s.Shutdown(ctx) != nil {
			faults = append(faults, s.Close())
		}
		cancel()
	}
	f.running.Wait()
	return errors.Join(faults...)
}

// FetchFakeStats asks any backend of a fleet in another process for the fleet's Stats.
func FetchFakeStats(ctx context.Context, baseURL string) (FakeStats, error) {
	var s FakeStats
	err := callFake(ctx, http.MethodGet, baseURL+"/fake/stats", &s)
	return s, err
}

// SetGarbage sets the kind of response that the backend at baseURL sends from now on.
func SetGarbage(ctx context.Context, baseURL string, g Garbage) error {
	return callFake(ctx, http.MethodPost, baseURL+"/fake/garbage?kind="+g.String(), nil)
}

// SetScheduler sets the scheduler state of the backend at baseURL.
func SetScheduler(ctx context.Context, baseURL string, s SchedulerState) error {
	return callFake(ctx, http.MethodPost, baseURL+"/fake/scheduler?state="+string(s), nil)
}

// StalledStreams returns how many streams of the backend at baseURL have had output, and now wait
// for its hung scheduler.
func StalledStreams(ctx context.Context, baseURL string) (streams int64, err error) {
	err = callFake(ctx, http.MethodGet, baseURL+"/fake/stalled", &streams)
	return streams, err
}

// callFake calls a fake backend's control route, and decodes the JSON response unless into is nil.
func callFake(ctx context.Context, method, url string, into any) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, url, nil)
	if err != nil {
		return err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s %s: status %d", method, url, resp.StatusCode)
	}
	if into == nil {
		return nil
	}
	return json.NewDecoder(resp.Body).Decode(into)
}

// maxServed bounds the list of marked requests that a fleet remembers.
const maxServed = 1 << 18

// FakeStats holds a fleet's request statistics since its start.
type FakeStats struct {
	Backends []BackendStats `json:"backends"`
	// Served lists the marked requests in the order in which they ended.
	Served []Served `json:"served"`
}

// Active returns the requests in flight on all backends.
func (s FakeStats) Active() (n int64) {
	for _, b := range s.Backends {
		n += b.Active
	}
	return n
}

// BackendStats are the counts of one backend.
type BackendStats struct {
	Requests int64 `json:"requests"`
	Active   int64 `json:"active"`
	// Peak is the highest value of Active, sampled at the end of each request's delay. By then, a
	// process that was suspended has dropped the requests whose clients left meanwhile.
	Peak int64 `json:"peak"`
	// Cancelled counts clients that disconnected before their response was complete, and Broken
	// those that disconnected before their request was.
	Cancelled int64 `json:"cancelled"`
	Broken    int64 `json:"broken"`
	// Checked counts bodies with ChecksumHeader, Corrupt those that differed from it.
	Checked int64 `json:"checked"`
	Corrupt int64 `json:"corrupt"`
}

// Served is one marked request that arrived whole.
type Served struct {
	Conversation int  `json:"conversation"`
	Turn         int  `json:"turn"`
	Backend      int  `json:"backend"`
	Cancelled    bool `json:"cancelled"`
	// Ended is when the response was complete or the client was seen to be gone.
	Ended time.Time `json:"ended"`
}

type counters struct {
	requests, active, peak, cancelled, broken, checked, corrupt atomic.Int64
}

// notePeak updates the peak with the current number of active requests.
func (c *counters) notePeak() {
	active := c.active.Load()
	for peak := c.peak.Load(); active > peak && !c.peak.CompareAndSwap(peak, active); {
		peak = c.peak.Load()
	}
}

func (c *counters) stats() BackendStats {
	return BackendStats{
		Requests:  c.requests.Load(),
		Active:    c.active.Load(),
		Peak:      c.peak.Load(),
		Cancelled: c.cancelled.Load(),
		Broken:    c.broken.Load(),
		Checked:   c.checked.Load(),
		Corrupt:   c.corrupt.Load(),
	}
}

// requestLog is the list of marked requests of all backends of a fleet.
type requestLog struct {
	mu     sync.Mutex
	served []Served
}

func (b *requestLog) add(s Served) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.served) < maxServed {
		b.served = append(b.served, s)
	}
}

func (b *requestLog) list() []Served {
	b.mu.Lock()
	defer b.mu.Unlock()
	return append([]Served{}, b.served...)
}

// maxCached limits the entries of each map of a backend's fake cache. A map that is full is
// cleared.
const maxCached = 1 << 16

// bytesPerToken is the assumed length of a token, as in ordinary English chats.
const bytesPerToken = 4

// cache imitates a prefix cache, using only request bodies.
type cache struct {
	seed maphash.Seed

	mu sync.Mutex
	// bodies and starts are hashes of whole bodies and of what precedes the
	// first marker; turns is the longest body of each conversation, in bytes.
	bodies map[uint64]struct{}
	starts map[uint64]struct{}
	turns  map[int]int
}

func newCache() *cache {
	return &cache{
		seed:   maphash.MakeSeed(),
		bodies: map[uint64]struct{}{},
		starts: map[uint64]struct{}{},
		turns:  map[int]int{},
	}
}

// admit returns how many bytes of body were cached, and caches it.
func (c *cache) admit(body []byte, m mark, marked bool) int {
	if !marked {
		return c.admitBody(body)
	}
	start := maphash.Bytes(c.seed, body[:m.first])
	c.mu.Lock()
	defer c.mu.Unlock()
	held := min(c.turns[m.conversation], len(body))
	if _, ok := c.starts[start]; ok {
		held = max(held, m.first)
	}
	c.starts = put(c.starts, start, struct{}{})
	c.turns = put(c.turns, m.conversation, max(len(body), c.turns[m.conversation]))
	return held
}

func (c *cache) admitBody(body []byte) int {
	key := maphash.Bytes(c.seed, body)
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, ok := c.bodies[key]; ok {
		return len(body)
	}
	c.bodies = put(c.bodies, key, struct{}{})
	return 0
}

func put[K comparable, V any](m map[K]V, key K, value V) map[K]V {
	if len(m) >= maxCached {
		m = map[K]V{}
	}
	m[key] = value
	return m
}
