package kvlookup

import (
	"cmp"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/backend"
	"kvca/proxy/engine/tokens"
	"kvca/router"
	"kvca/state/kvindex"
)

// Config configures a Client. Index, Prompts and Pool are required.
type Config struct {
	Index *kvindex.Index
	// Prompts finds the tokens of requests.
	Prompts *tokens.Service
	Pool    *backend.Pool
	// LoadOnly names the models that are routed by load, not by the block map, when the index can't
	// answer. "" stands for all models.
	LoadOnly map[string]bool
	// Expect is called after a backend has computed new blocks, so it must publish events. Optional.
	Expect func(*router.Backend)
	// Sources returns a new list of the event sources, for status and metrics. Optional.
	Sources func() []Source
	// Logger takes warnings; nil for none.
	Logger *slog.Logger
	// Registerer takes the metrics; nil for none.
	Registerer prometheus.Registerer
	// Now is the time since a fixed moment; default: since New.
	Now func() time.Duration
}

// Client looks requests up in the KV index. It is safe for concurrent use.
type Client struct {
	cfg         Config
	metrics     *metrics
	accuracy    *accuracy
	predictions predictionStats
	coverage    coverage
	queries     sync.Pool
}

// New makes a client and registers its metrics.
func New(cfg Config) (*Client, error) {
	if cfg.Index == nil || cfg.Prompts == nil || cfg.Pool == nil {
		return nil, errors.New("kvlookup: want an index, a token service and a pool")
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Sources == nil {
		cfg.Sources = func() []Source { return nil }
	}
	if cfg.Now == nil {
		began := time.Now()
		cfg.Now = func() time.Duration { return time.Since(began) }
	}
	c := &Client{cfg: cfg, accuracy: newAccuracy(), metrics: newMetrics(cfg.Registerer)}
	c.predictions.byBackend = make(map[string]Predictions)
	c.coverage.last = make(map[string]time.Duration)
	c.queries.New = func() any { return &Query{client: c} }
	if cfg.Registerer == nil {
		return c, nil
	}
	return c, c.registerState(cfg.Registerer)
}
