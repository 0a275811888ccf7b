package engine

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync/atomic"
	"time"
)

// ServerConfig describes a simulated inference server.
type ServerConfig struct {
	// Model is the name it serves; "sim" by default. It labels the metrics.
	Model string
	// Models are further names. Each has a cache of its own content within the same memory, and is an adapter in events.
	Models []string
	// Profile is the engine; Profile8B by default.
	Profile Profile
	// Speedup is how many seconds of the engine pass in one of the clock; 1 by default. Above about 200 the steps of a batch are
	// shorter than the shell's own work and latencies say more about the shell than about the engine.
	Speedup float64
	// MaxModelLen is the longest prompt and answer together; 131,072 tokens by default, and never more than the cache holds.
	MaxModelLen int
	// MaxBodyBytes bounds a request's body; 64 MiB by default. A longer Content-Length is refused before the body is read, and the
	// connection is closed.
	MaxBodyBytes int64
	// Ranks is how many data-parallel engines stand behind the address, each as Profile describes it; 1 by default.
	Ranks int
	// OffloadBlocks is the size of each rank's CPU tier, which events announce by placeholders. 0: none.
	OffloadBlocks int
	// Seed changes all answers.
	Seed uint64
	// MarkEnds makes a full stop the last byte of every whole text, so that IsWhole can tell it from one that was cut.
	MarkEnds bool
	// Turns has users' texts order what the model does, as script.go says, and is told of each such request, from any goroutine.
	// nil: no text orders anything.
	Turns func(Turn)
	// Events announce what the cache holds. By default they do not.
	Events Events
	// ListenEvents binds the sockets of Events. By default they are TCP or Unix sockets.
	ListenEvents func(ctx context.Context, network, address string) (net.Listener, error)
	// Transfer lets it take legs of split requests. By default it takes none.
	Transfer Transfer
	// SGLang makes it play that engine in place of vLLM. A fabric of SGLangRooms implies it.
	SGLang *SGLang
	// LlamaCpp makes it play that engine, with Profile.MaxSeqs slots that share one context. Answers keep vLLM's members.
	// It does not go with SGLang, Ranks, OffloadBlocks, Checkpoints or Events.
	LlamaCpp bool
	// Checkpoints gives the model linear attention or sliding windows. Of the metrics, only vLLM's tell of them.
	Checkpoints Checkpoints
	// NoKVCache gives it vLLM's metrics for a model such as BERT: one block, which is never in use. Profile.KVTokens should hold
	// a few steps' tokens.
	NoKVCache bool
	// Owners are the names that OwnerHeader may give.
	Owners []string
	// Lockstep makes its ranks step together, and with those of other servers that have the same one. nil: each steps by itself.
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
		c.MaxModelLen = 131_072
	}
	c.MaxModelLen = min(c.MaxModelLen, c.Profile.KVTokens/c.Profile.BlockTokens*c.Profile.BlockTokens)
	if c.MaxBodyBytes <= 0 {
		c.MaxBodyBytes = 64 << 20
	}
	return c
}

// Server is a simulated engine behind the HTTP API of vLLM's server. Start it before it takes requests and close it after.
type Server struct {
	cfg        ServerConfig
	engineUnit int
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
	balanced atomic.Uint64 // requests that named no rank

	asleep, paused, updating gate

	terminating atomic.Bool // the API server has got SIGTERM
	coreLost    atomic.Bool // it knows that its core has ended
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

// Start begins the engine's time. It ends with ctx or with Close, whichever is first. A second call does nothing. Events are
// published only if OpenEvents has been called.
func (s *Server) Start(ctx context.Context) {
	for _, r := range s.ranks {
		r.driver.launch(ctx)
	}
}

// Close stops the engine as if it had been killed: answers in the making are cut off. It waits for the engine's goroutine and for
// those of the event sockets.
func (s *Server) Close() {
	for _, r := range s.ranks {
		r.driver.close()
		r.closeEvents()
	}
}

// Live is how many requests wait for the engine or for the rest of their answer.
func (s *Server) Live() int { return s.state().Live }

// Cancelled is how many requests ended because their client left.
func (s *Server) Cancelled() int { return s.state().Cancelled }

// Inspect runs f on each rank's engine between two steps. f must not keep it, nor submit to it.
func (s *Server) Inspect(f func(*Engine)) {
	for _, r := range s.ranks {
		r.driver.inspect(f)
	}
}

// uvicorn closes a connection that has been idle for so long.
const keepAlive = 5 * time.Second

// Serve starts s and serves it on ln until ctx ends, with vLLM's keep-alive. Then connections are cut, as by a kill. An engine that
// comes back is another Server on a listener of the same address, with the same endpoints for its events.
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
