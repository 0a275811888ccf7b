package kvlookup

import (
	"cmp"
	"errors"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
	"kvca/proxy/backend"
	"kvca/proxy/kvindex/tokens"
	"kvca/router/fleet"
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
	// Expect is called after a backend has computed new blocks, so it must publish events.
	// Optional.
	Expect func(*fleet.Backend)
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

// metrics count lookups and how right they were. Labels are backends and closed sets.
type metrics struct {
	tokens, lookup      prometheus.Histogram
	sources             *prometheus.CounterVec
	predicted, reported *prometheus.CounterVec
	wrong               *prometheus.CounterVec
	fallbacks           *prometheus.CounterVec
	lengths, distrusted prometheus.Counter
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := collect.With(reg)
	return &metrics{
		tokens:     f.Histogram("kvca_index_tokens_seconds", "Time that a request waited to be tokenized.", prometheus.ExponentialBuckets(5e-5, 2, 14)),
		lookup:     f.Histogram("kvca_index_lookup_seconds", "Time to look a prompt up in the KV index, hashing included.", prometheus.ExponentialBuckets(2e-6, 2, 14)),
		sources:    f.CounterBy("kvca_index_tokens_total", "Requests that were tokenized, by method.", "source", tokens.Sources[:]...),
		predicted:  f.CounterVec("kvca_index_predicted_tokens_total", "Cached tokens that the KV index predicted, for responses that report them.", "backend"),
		reported:   f.CounterVec("kvca_index_reported_tokens_total", "Cached tokens that engines reported for the same responses.", "backend"),
		wrong:      f.CounterVec("kvca_index_wrong_total", "Predictions that were off by a block or more, by whether the engine reported less (the index is then corrected) or more.", "backend", "reported"),
		lengths:    f.Counter("kvca_index_length_mismatch_total", "Prompts whose token count at the engine differed from the one looked up."),
		distrusted: f.Counter("kvca_index_distrusted_total", "Times that a model fell back to the block map because predictions were wrong."),
		fallbacks: f.CounterBy("kvca_index_fallback_total", "Requests for models with a KV index that were decided by the block map or by load, by reason.",
			"reason", append([]string{noSource, privateKey, distrusted}, tokens.Reasons[:]...)...),
	}
}

// registerState adds the metrics of the index's size and its sources, and of the events that this
// node reads itself.
func (c *Client) registerState(reg prometheus.Registerer) error {
	size := collect.One(c.cfg.Index.Stats)
	size.Gauge("kvca_index_entries", "Entries of the KV index: blocks, once for each stream of KV events that holds them.",
		func(s kvindex.Stats) float64 { return float64(s.Entries) })
	size.Gauge("kvca_index_blocks", "Distinct blocks in the KV index.",
		func(s kvindex.Stats) float64 { return float64(s.Blocks) })
	size.Gauge("kvca_index_bytes", "Memory that the KV index takes.",
		func(s kvindex.Stats) float64 { return float64(s.Bytes) })
	size.Gauge("kvca_index_max_bytes", "Memory limit of the KV index.",
		func(s kvindex.Stats) float64 { return float64(s.MaxBytes) })
	size.Counter("kvca_index_dropped_total", "Blocks that did not fit into the KV index's memory limit.",
		func(s kvindex.Stats) float64 { return float64(s.Dropped) })

	own := func() []Source {
		return slices.DeleteFunc(c.cfg.Sources(), func(s Source) bool { return s.By != byEvents })
	}
	events := collect.Rows(own, func(s Source) []string { return []string{s.Backend, strconv.Itoa(s.Rank)} }, "backend", "rank")
	events.Gauge("kvca_events_live", "1 where this node knows what the engine has cached, 0 where it does not.",
		func(s Source) float64 { return collect.Bool(s.State == "live") })
	events.Counter("kvca_events_batches_total", "Batches of KV cache events that were applied.",
		func(s Source) float64 { return float64(s.Batches) })
	events.Counter("kvca_events_total", "KV cache events in the applied batches.",
		func(s Source) float64 { return float64(s.Events) })
	events.Counter("kvca_events_gaps_total", "Gaps in the sequence of event batches.",
		func(s Source) float64 { return float64(s.Gaps) })
	events.Counter("kvca_events_replays_total", "Replays of event batches requested from the engine.",
		func(s Source) float64 { return float64(s.Replays) })
	events.CounterVec("kvca_events_resets_total", "Times that the engine's blocks were cleared from the KV index.", "reason",
		func(s Source, emit collect.Emit) {
			for reason, n := range s.Resets {
				emit(reason, float64(n))
			}
		})
	events.Counter("kvca_events_damaged_total", "Batches that could not be read.",
		func(s Source) float64 { return float64(s.Damaged) })
	events.Counter("kvca_events_dropped_total", "Batches that this node had no buffer space for; they are requested again.",
		func(s Source) float64 { return float64(s.Dropped) })
	return errors.Join(reg.Register(size), reg.Register(events), reg.Register(c.sourceMetrics()))
}

// sourceTotals sums the sources that arrive in one way.
type sourceTotals struct {
	via                string // the first word of Source.By
	live, down, blocks float64
}

func (c *Client) sourceTotals() []sourceTotals {
	rows := []sourceTotals{{via: byEvents}, {via: "agent"}, {via: "peer"}}
	for _, s := range c.cfg.Sources() {
		// Such a feed lacks only a replay.
		used := s.State == "live" || s.By == byEvents && s.State == "degraded"
		for i := range rows {
			if t := &rows[i]; strings.HasPrefix(s.By, t.via) {
				t.live += collect.Bool(used)
				t.down += collect.Bool(!used)
				t.blocks += float64(s.Blocks)
			}
		}
	}
	return rows
}

func (c *Client) sourceMetrics() prometheus.Collector {
	m := collect.Rows(c.sourceTotals, func(t sourceTotals) []string { return []string{t.via} }, "via")
	m.GaugeVec("kvca_index_sources", "Streams of KV events in the index, by how this node receives them and whether lookups use them.", "state",
		func(t sourceTotals, emit collect.Emit) {
			emit("live", t.live)
			emit("down", t.down)
		})
	m.Gauge("kvca_index_source_blocks", "Blocks of all streams of KV events, by how this node receives them.",
		func(t sourceTotals) float64 { return t.blocks })
	return m
}
