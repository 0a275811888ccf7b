package load

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"strconv"
	"sync"
	"time"
)

// FakeConfig is how the backends of a fleet behave. They all behave the same.
type FakeConfig struct {
	// Host is the address that they listen on.
	Host string
	// Port is the first backend's port; the others follow it. 0 picks free ports.
	Port int
	// Backends is how many there are.
	Backends int
	// Model is the one base model they serve. Adapters are its LoRA adapters, with spaces between them:
	// a slice would keep programs from comparing configs.
	Model, Adapters string
	// Delay is the time until an answer begins, more or less by up to Spread, since
	// backends that all take the same time get into step.
	Delay, Spread time.Duration
	// Chunks is the number of content events of a stream, ChunkDelay the time
	// between two of them; 0 sends them back to back.
	Chunks     int
	ChunkDelay time.Duration
	// MaxBodyBytes bounds what is read of a request.
	MaxBodyBytes int64
}

// DefaultFakeConfig is a fleet of four that answers at once.
func DefaultFakeConfig() FakeConfig {
	return FakeConfig{Host: "127.0.0.1", Backends: 4, Model: "fake", Chunks: 20, MaxBodyBytes: 64 << 20}
}

// Validate returns all faults at once.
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

// StartFakes listens.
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
	return m
}

// URLs are the base URLs of the backends, in order.
func (f *FakeFleet) URLs() []string { return f.urls }

// Stats is what the fleet was asked so far.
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

// Close cuts all connections and waits for the listeners, and for a second at
// most for the handlers.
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
