package benchmark

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"sync"
	"time"

	"kvca/bench/sim/recording"
	"kvca/internal/timing"
	"kvca/proxy/backend"
	"kvca/proxy/backend/dialect"
)

// Engine is an inference server behind both sides.
type Engine struct {
	Endpoint
	Facts
	// ReadMetrics may be called from any goroutine.
	ReadMetrics func(context.Context) (backend.Reading, error)
	// Outage returns why the engine is out of service, or that it has restarted. It returns "" if
	// neither is the case.
	Outage func() string
	// These sentences are shown if the engine lacks metrics, cached token counts in its responses,
	// or a prefix cache.
	MetricsNote, CachedTokensNote, CachingAdvice string
}

// Facts are what an engine reports about itself. A number that it does not report is 0.
type Facts struct {
	Kind          string `json:"engine"`
	CacheTokens   int    `json:"cache_tokens,omitempty"`
	ContextTokens int    `json:"context_tokens,omitempty"`
	Slots         int    `json:"slots,omitempty"`
	Ranks         int    `json:"ranks,omitempty"`
	recording.Layout
}

// EngineOf returns the engine of a node's backend, which it reaches with that backend's key and
// TLS.
func EngineOf(b *backend.Backend, model string) *Engine {
	status, dialect := b.Status(), b.Dialect()
	capacity := status.Capacity
	return &Engine{
		Endpoint: Endpoint{Name: status.ID, URLs: []string{""}, HTTP: &http.Client{Transport: backendTransport{b}, CheckRedirect: refuseRedirect}},
		Facts: Facts{
			Kind: status.Engine, CacheTokens: cmp.Or(status.CacheTokens, capacity.Tokens.Value),
			ContextTokens: int(b.Contexts.Length(model)), Slots: capacity.Slots.Value, Ranks: len(status.Ranks),
			Layout: recording.LayoutOf(&capacity, status.CacheTokens),
		},
		ReadMetrics: b.Metrics.Read,
		Outage:      func() string { return outageBetween(status, b.Status()) },
		MetricsNote: dialect.MetricsNote(), CachedTokensNote: dialect.CachedTokensNote(), CachingAdvice: dialect.CachingAdvice,
	}
}

func outageBetween(first, now backend.Status) string {
	switch {
	case now.Health != first.Health:
		return "is " + now.Health + ": " + now.LastError
	case now.Generation != first.Generation:
		return "has restarted"
	}
	return ""
}

// backendTransport sends requests that have a body to one backend.
type backendTransport struct{ backend *backend.Backend }

func (t backendTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, err
	}
	return t.backend.Do(r.Context(), r.Method, r.URL.Path, r.Header, body)
}

const (
	metricsTimeout = 3 * time.Second
	settleInterval = 50 * time.Millisecond
)

// readSettled polls the metrics until the engine is idle and its counters have stopped changing,
// for at most limit. Engines count a request a moment after its response. Metrics that can't be
// read are treated as absent.
func (e *Engine) readSettled(ctx context.Context, limit time.Duration) backend.Reading {
	deadline := time.Now().Add(limit)
	ctx, cancel := context.WithTimeout(ctx, limit+metricsTimeout)
	defer cancel()
	var previous backend.Reading
	for {
		reading, err := e.ReadMetrics(ctx)
		if err != nil || reading == previous && reading.Requests == 0 || !time.Now().Before(deadline) {
			return reading
		}
		previous = reading
		timing.Sleep(ctx, settleInterval)
	}
}

// readEngines calls readSettled for all engines at once.
func (b *Benchmark) readEngines(ctx context.Context, limit time.Duration) []backend.Reading {
	readings := make([]backend.Reading, len(b.Engines))
	var reading sync.WaitGroup
	for i, e := range b.Engines {
		reading.Go(func() { readings[i] = e.readSettled(ctx, limit) })
	}
	reading.Wait()
	return readings
}

// countedBetween returns what an engine counted between two readings. ok is false if either reading
// has no metrics, or after a restart.
func countedBetween(before, after backend.Reading) (counted dialect.Counters, ok bool) {
	counted, ok = after.Since(before.Counters)
	return counted, ok && before.HasMetrics && after.HasMetrics
}

// engineUse describes how the engines that served a side's requests differ from the listed ones.
type engineUse struct {
	// unlistedShare is the fraction of the output tokens that the listed engines did not count, at
	// most 1.
	unlistedShare float64
	// unused has the indexes of the listed engines that generated nothing.
	unused []int
}

// engineUseOf compares a side's responses with the engines' counters. It finds no difference if
// either is missing.
func engineUseOf(s *sums, c engineCounts) (use engineUse) {
	if c.lacksGenerated || s.output == 0 {
		return use
	}
	use.unlistedShare = 1 - c.total.Generated/float64(s.output)
	for i := range len(c.byEngine) {
		if c.byEngine[i].Generated == 0 {
			use.unused = append(use.unused, i)
		}
	}
	return use
}

func (u engineUse) reachesOthers() bool { return u.unlistedShare > countTolerance }

func (u engineUse) differsFromList() bool { return u.reachesOthers() || len(u.unused) > 0 }
