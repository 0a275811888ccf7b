package engine

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// ServerConfig describes a simulated inference server.
type ServerConfig struct {
	// Model is the name it serves; "sim" by default. It labels the metrics.
	Model string
	// Models are additional model names. They share the cache's memory but not its content, and KV
	// events report them as LoRA adapters.
	Models []string
	// Profile is the engine; Profile8B by default.
	Profile Profile
	// Speedup is the number of simulated seconds per real second; 1 by default. Above about 200,
	// steps are shorter than the HTTP server's own work, which then dominates the latencies.
	Speedup float64
	// MaxModelLen is the maximum context length; 131,072 tokens by default, and never more than the
	// cache holds.
	MaxModelLen int
	// MaxBodyBytes bounds a request's body; 64 MiB by default. A longer Content-Length is rejected
	// before the body is read, and the connection is closed.
	MaxBodyBytes int64
	// Ranks is the number of data-parallel engines at the server's address, each with the given
	// Profile; 1 by default.
	Ranks int
	// OffloadBlocks is the size of each rank's CPU tier, or 0 for none. Its KV events carry block
	// hashes but no tokens.
	OffloadBlocks int
	// CPUTier, if not 0, overrides OffloadBlocks with this multiple of the GPU's blocks. The
	// metrics then report the tier's size.
	CPUTier float64
	// Seed changes all responses.
	Seed uint64
	// MarkEnds ends every complete text with a full stop, so that IsWhole can distinguish it from a
	// truncated one.
	MarkEnds bool
	// Turns enables scripts in users' messages (see script.go). It is called for each scripted
	// request, from any goroutine. If it is nil, scripts are ignored.
	Turns func(Turn)
	// Events configures KV events, which are off by default.
	Events Events
	// ListenEvents binds the sockets of Events. By default they are TCP or Unix sockets.
	ListenEvents func(ctx context.Context, network, address string) (net.Listener, error)
	// Transfer enables disaggregated prefill, which is off by default.
	Transfer Transfer
	// SGLang makes the server imitate SGLang instead of vLLM. A fabric of SGLangRooms implies it.
	SGLang *SGLang
	// LlamaCpp makes the server imitate llama.cpp, with Profile.MaxSeqs slots that share one
	// context. Responses keep vLLM's fields. It cannot be combined with SGLang, Ranks, a CPU tier,
	// Attention, Checkpoints or Events.
	LlamaCpp bool
	// Attention gives the model linear attention or sliding windows, with the cache, metrics and
	// events that the engine has for such a model. Profile.KVTokens is then the size that the
	// engine logs, so what fits with full attention still fits. In vLLM, linear attention has the
	// blocks of Profile.States. See Attention.InVLLM and Attention.InSGLang.
	Attention Attention
	// Checkpoints describes such layers in detail, in place of Attention. Profile.KVTokens is then
	// the pool of all groups.
	Checkpoints Checkpoints
	// NoKVCache gives the server vLLM's metrics for a model such as BERT: one block, which is never
	// in use. Profile.KVTokens should hold a few steps' tokens.
	NoKVCache bool
	// Owners are the allowed values of OwnerHeader.
	Owners []string
	// Lockstep makes the server's ranks step together, and with the ranks of other servers that
	// have the same Lockstep. If it is nil, each rank steps independently.
	Lockstep *Lockstep
}

func (c ServerConfig) withDefaults() ServerConfig {
	if c.Model == "" {
		c.Model = "sim"
	}
	if c.Profile == (Profile{}) {
		c.Profile = Profile8B
	}
	c.Profile = c.Profile.withDefaults()
	c.Ranks = max(c.Ranks, 1)
	if f := c.Transfer.Fabric; c.SGLang == nil && f != nil && f.cfg.Protocol == SGLangRooms {
		c.SGLang = new(SGLang)
	}
	if c.Speedup <= 0 {
		c.Speedup = 1
	}
	if c.MaxModelLen <= 0 {
		c.MaxModelLen = defaultModelTokens
	}
	c.MaxModelLen = min(c.MaxModelLen, c.Profile.KVTokens/c.Profile.BlockTokens*c.Profile.BlockTokens)
	if c.MaxBodyBytes <= 0 {
		c.MaxBodyBytes = 64 << 20
	}
	c.Attention = cmp.Or(c.Attention, c.Profile.Attention)
	if c.Attention != FullAttention {
		l := c.Attention.InVLLM(c.Profile, c.MaxModelLen)
		if c.SGLang != nil {
			l = c.Attention.InSGLang(c.Profile, c.MaxModelLen)
		}
		c.Profile, c.Checkpoints = l.Profile, l.Checkpoints
	}
	if c.CPUTier > 0 {
		c.OffloadBlocks = max(int(c.CPUTier*float64(c.layout().PoolBlocks())), 1)
	}
	return c
}

// layout returns the cache layout. The configuration's defaults must have been applied.
func (c *ServerConfig) layout() Layout {
	return Layout{Profile: c.Profile, Checkpoints: c.Checkpoints, MaxModelLen: c.MaxModelLen}
}

// Server is a simulated engine behind the HTTP API of vLLM's server. Start it before it takes
// requests and close it after.
type Server struct {
	cfg        ServerConfig
	engineUnit int // tokens in a block of the cache
	mux        *http.ServeMux
	models     *models
	faults     faults
	textFaults faults // of the endpoints that only turn requests into tokens
	responses  *responseStore
	ids        atomic.Uint64
	born       time.Time
	endings    endings
	transfers  transferCounts

	*rank    // the first of ranks
	ranks    []*rank
	balanced atomic.Uint64 // counts the requests that specified no rank

	// These hold requests back while the engine sleeps, is paused, or takes new weights.
	asleep, paused, updating gate

	terminating atomic.Bool // the API server has got SIGTERM
	coreLost    atomic.Bool // the API server knows that its core, vLLM's engine process, has ended
}

// NewServer returns a server that has not been started.
func NewServer(cfg ServerConfig) *Server {
	cfg = cfg.withDefaults()
	s := &Server{
		cfg: cfg, engineUnit: cfg.Profile.BlockTokens, ranks: newRanks(cfg),
		models: newModels(cfg), responses: newResponseStore(), born: time.Now(),
	}
	s.rank = s.ranks[0]
	s.mux = s.routes()
	return s
}

// Start starts the engine's clock. The engine runs until ctx ends or Close is called. A second call
// does nothing. Events are published only if OpenEvents has been called.
func (s *Server) Start(ctx context.Context) {
	for _, r := range s.ranks {
		r.driver.launch(ctx)
	}
}

// Close stops the engine as if it had been killed: responses in progress are disconnected. It waits
// for the engine's goroutine and for the goroutines of the event sockets.
func (s *Server) Close() {
	for _, r := range s.ranks {
		r.driver.close()
		r.closeEvents()
	}
}

// Live returns the number of requests in flight, whether queued or running.
func (s *Server) Live() int { return s.state().Live }

// Cancelled is how many requests ended because their client left.
func (s *Server) Cancelled() int { return s.state().Cancelled }

// Inspect calls f with each rank's engine between two steps. f must not retain the engine or submit
// requests to it.
func (s *Server) Inspect(f func(*Engine)) {
	for _, r := range s.ranks {
		r.driver.inspect(f)
	}
}

// keepAlive is the idle time after which uvicorn closes a connection.
const keepAlive = 5 * time.Second

// Serve starts s and serves it on ln until ctx ends, with vLLM's keep-alive. Then it closes all
// connections, as if the process were killed. To simulate a restart, serve a new Server on a
// listener of the same address, with the same endpoints for its events.
func Serve(ctx context.Context, ln net.Listener, s *Server) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if err := s.OpenEvents(); err != nil {
		return errors.Join(err, ln.Close())
	}
	s.Start(ctx)
	hs := &http.Server{Handler: s, IdleTimeout: keepAlive, ReadHeaderTimeout: 10 * time.Second}
	cut := make(chan struct{})
	go func() {
		defer close(cut)
		<-ctx.Done()
		s.Close()
		_ = hs.Close()
	}()
	err := hs.Serve(ln)
	cancel()
	<-cut
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

// models is the list of names served; tests change it while the server runs.
type models struct {
	mu   sync.Mutex
	list []string
}

func newModels(cfg ServerConfig) *models {
	m := &models{}
	m.add(append([]string{cfg.Model}, cfg.Models...)...)
	return m
}

func (m *models) names() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.list)
}

func (m *models) add(names ...string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, n := range names {
		if n != "" && !slices.Contains(m.list, n) {
			m.list = append(m.list, n)
		}
	}
}

func (m *models) remove(names ...string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.list = slices.DeleteFunc(m.list, func(n string) bool { return slices.Contains(names, n) })
}

type modelCard struct {
	ID          string            `json:"id"`
	Object      string            `json:"object"`
	Created     int64             `json:"created"`
	OwnedBy     string            `json:"owned_by"`
	Root        string            `json:"root"`
	Parent      *string           `json:"parent"`
	MaxModelLen int               `json:"max_model_len"`
	Permission  []modelPermission `json:"permission"`
}

type modelPermission struct {
	ID                 string  `json:"id"`
	Object             string  `json:"object"`
	Created            int64   `json:"created"`
	AllowCreateEngine  bool    `json:"allow_create_engine"`
	AllowSampling      bool    `json:"allow_sampling"`
	AllowLogprobs      bool    `json:"allow_logprobs"`
	AllowSearchIndices bool    `json:"allow_search_indices"`
	AllowView          bool    `json:"allow_view"`
	AllowFineTuning    bool    `json:"allow_fine_tuning"`
	Organization       string  `json:"organization"`
	Group              *string `json:"group"`
	IsBlocking         bool    `json:"is_blocking"`
}

func (s *Server) modelCards() []modelCard {
	cards, owner := []modelCard{}, "vllm"
	if s.playsSGLang() {
		owner = "sglang"
	}
	if s.cfg.LlamaCpp {
		owner = "llamacpp"
	}
	for _, name := range s.models.names() {
		created := s.born.Unix()
		cards = append(cards, modelCard{
			ID: name, Object: "model", Created: created, OwnedBy: owner, Root: name, MaxModelLen: s.cfg.MaxModelLen,
			Permission: []modelPermission{{
				ID: "modelperm-" + name, Object: "model_permission", Created: created, AllowSampling: true, AllowLogprobs: true,
				AllowView: true, Organization: "*",
			}},
		})
	}
	return cards
}

// version is the vLLM version that the server reports, and whose response formats it uses.
const version = "0.32.0"

// addPlainRoutes adds the routes that do not use the engine.
func (s *Server) addPlainRoutes(mux *http.ServeMux) {
	mux.HandleFunc("GET /v1/models", s.plain(func(*call) (any, error) {
		return map[string]any{"object": "list", "data": s.modelCards()}, nil
	}))
	mux.HandleFunc("GET /v1/responses/{id}", s.plain(func(c *call) (any, error) {
		r, ok := s.responses.get(c.r.PathValue("id"))
		if !ok {
			return nil, notFound("response_id", "Response with id '%s' not found.", c.r.PathValue("id"))
		}
		return r.object, nil
	}))
	mux.HandleFunc("GET /health", s.health)
	mux.HandleFunc("GET /ping", s.health)
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusNotFound)
		_, _ = w.Write([]byte(`{"detail":"Not Found"}`))
	})
}

// clearIfIdle drops the cache of each rank that runs no request, and reports whether that was all
// of them.
func (s *Server) clearIfIdle() bool {
	cleared := 0
	s.Inspect(func(e *Engine) {
		if e.Running() == 0 {
			e.Clear()
			cleared++
		}
	})
	return cleared == len(s.ranks)
}

func (s *Server) plain(h func(*call) (any, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		c := &call{s: s, w: w, r: r}
		v, err := h(c)
		if err == nil {
			err = c.answer(v)
		}
		c.end(err)
	}
}

func (s *Server) health(w http.ResponseWriter, _ *http.Request) {
	s.faults.mu.Lock()
	unhealthy := s.faults.unhealthy
	s.faults.mu.Unlock()
	if unhealthy || s.coreLost.Load() || !s.driver.running() {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
}

// addHooks adds the /sim/ routes, through which tests inject faults and inspect the engine.
func (s *Server) addHooks(mux *http.ServeMux) {
	mux.HandleFunc("POST /sim/fail", s.plain(func(c *call) (any, error) {
		var o order
		if err := c.decode(&o); err != nil {
			return nil, err
		}
		f, err := s.faultsOf(o.Of)
		if err != nil {
			return nil, err
		}
		return done, f.set(o)
	}))
	mux.HandleFunc("POST /sim/health", s.plain(func(c *call) (any, error) {
		var o struct {
			Healthy bool `json:"healthy"`
		}
		if err := c.decode(&o); err != nil {
			return nil, err
		}
		s.faults.mu.Lock()
		s.faults.unhealthy = !o.Healthy
		s.faults.mu.Unlock()
		return done, nil
	}))
	mux.HandleFunc("POST /sim/clear", s.plain(func(*call) (any, error) {
		s.Inspect(func(e *Engine) { e.Clear() })
		return done, nil
	}))
	mux.HandleFunc("POST /sim/model", s.plain(func(c *call) (any, error) {
		var o struct{ Add, Remove []string }
		if err := c.decode(&o); err != nil {
			return nil, err
		}
		s.models.remove(o.Remove...)
		s.models.add(o.Add...)
		return map[string]any{"models": s.models.names()}, nil
	}))
	mux.HandleFunc("POST /sim/events", s.plain((*call).disturbEvents))
	mux.HandleFunc("GET /sim/state", s.plain(func(*call) (any, error) { return s.state(), nil }))
}

var done = json.RawMessage(`{"ok":true}`)

// State is the response of GET /sim/state: sums over the ranks, and their mean KVUsage.
type State struct {
	Live         int     `json:"live"`
	Cancelled    int     `json:"cancelled"`
	Running      int     `json:"running"`
	Waiting      int     `json:"waiting"`
	Queued       int     `json:"queued"` // the waiting requests that the last step could not admit
	Blocks       int     `json:"blocks"`
	CachedBlocks int     `json:"cached_blocks"`
	KVUsage      float64 `json:"kv_usage"`
	PromptTokens uint64  `json:"prompt_tokens"`
	CachedTokens uint64  `json:"cached_tokens"`
	OutputTokens uint64  `json:"output_tokens"`
	Finished     uint64  `json:"finished"`
	Preemptions  uint64  `json:"preemptions"`
	Batches      uint64  `json:"event_batches"`
	Subscribers  int     `json:"event_subscribers"`
}

func (s *Server) state() (st State) {
	for _, r := range s.ranks {
		r.addState(&st)
	}
	st.KVUsage /= float64(len(s.ranks))
	return st
}

var errContextExceeded = &apiError{Status: http.StatusInternalServerError, Kind: "server_error", Message: "Context size has been exceeded."}

func (s *Server) addLlamaCppRoutes(mux *http.ServeMux) {
	mux.HandleFunc("GET /metrics", s.llamaCppMetrics)
	mux.HandleFunc("GET /props", s.plain(func(*call) (any, error) {
		p := s.cfg.Profile
		return map[string]any{"total_slots": p.MaxSeqs, "default_generation_settings": map[string]int{"n_ctx": p.KVTokens}}, nil
	}))
}

// llamaCppMetrics writes llama.cpp's metrics, which have no memory gauge. A prompt's uncached
// tokens are counted at its first token, and output tokens at the end of the response.
func (s *Server) llamaCppMetrics(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; version=0.0.4")
	write := func(name, kind string, value any) {
		_, _ = fmt.Fprintf(w, "# TYPE llamacpp:%s %s\nllamacpp:%[1]s %[3]d\n", name, kind, value)
	}
	stats, shown := s.exported()
	write("prompt_tokens_total", "counter", stats.Started.Prompt-stats.Started.Cached)
	write("tokens_predicted_total", "counter", stats.Ended.Output)
	write("n_decode_total", "counter", stats.Steps)
	write("requests_processing", "gauge", shown.running)
	write("requests_deferred", "gauge", shown.queued)
}

// llamaCppTimings returns the JSON field with which llama.cpp ends each choice of a stream, without
// its times. It is empty for other chunks and other engines.
func (s *Server) llamaCppTimings(j *job) string {
	if !s.cfg.LlamaCpp || !j.done {
		return ""
	}
	return fmt.Sprintf(`,"timings":{"cache_n":%d,"prompt_n":%d,"predicted_n":%d}`, j.cached, len(j.prompt)-j.cached, j.produced)
}
