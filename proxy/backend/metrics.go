package backend

import (
	"fmt"

	"kvca/router"
	"kvca/state/collect"
)

// register adds the backends' metrics. They are read from Status at each scrape, so a removed
// backend's series end with it.
func (p *Pool) register() error {
	if p.config.Registerer == nil {
		return nil
	}
	t := collect.Rows(p.Status, func(s Status) []string { return []string{s.ID} }, "backend")
	t.Gauge("kvca_backend_up", "Whether decisions may choose the backend.",
		func(s Status) float64 { return collect.Bool(s.Standing == router.Available.String()) })
	t.GaugeVec("kvca_backend_standing", "1 for the backend's standing, 0 for the others.", "standing",
		func(s Status, emit collect.Emit) {
			for standing := router.Available; standing <= router.Draining; standing++ {
				emit(standing.String(), collect.Bool(s.Standing == standing.String()))
			}
		})
	t.Counter("kvca_backend_restarts_total", "Detected restarts of the engine; each invalidates its locations.",
		func(s Status) float64 { return float64(s.Generation) })
	t.Gauge("kvca_backend_engine_running_requests", "Running requests, as the engine reports them.",
		func(s Status) float64 { return collect.If(!s.LoadUnknown, s.Running) })
	t.Gauge("kvca_backend_engine_waiting_requests", "Queued requests, as the engine reports them.",
		func(s Status) float64 { return collect.If(!s.LoadUnknown, s.Waiting) })
	t.Gauge("kvca_backend_engine_kv_usage_ratio", "Share of the KV cache in use, as the engine reports it.",
		func(s Status) float64 { return collect.If(!s.KVUsageUnknown, s.KVUsage) })
	t.Gauge("kvca_backend_engine_cache_tokens", "Size of the engine's KV cache in tokens, 0 if unknown.",
		func(s Status) float64 { return float64(s.CacheTokens) })
	t.Counter("kvca_backend_engine_cache_query_tokens_total", "Prompt tokens that the engine has looked up in its cache, by its own metrics; take the maximum over the nodes.",
		func(s Status) float64 { return collect.If(s.totals.Queries > 0, s.totals.Queries) })
	t.Counter("kvca_backend_engine_cache_hit_tokens_total", "Prompt tokens that the engine has found in its cache; divide by kvca_backend_engine_cache_query_tokens_total.",
		func(s Status) float64 { return collect.If(s.totals.Queries > 0, s.totals.Hits) })
	t.CounterVec("kvca_backend_breaker_opens_total", "Times the backend's breaker opened.", "reason",
		func(s Status, emit collect.Emit) {
			for f := ConnectFailure; f <= StreamFailure; f++ {
				emit(f.String(), float64(s.counts.opens[f].Load()))
			}
		})
	t.GaugeVec("kvca_backend_problem", "1 for each reason that keeps all or some requests from the backend at the moment. Others are left out.", "reason",
		func(s Status, emit collect.Emit) {
			for _, reason := range s.problems() {
				emit(reason, 1)
			}
		})
	t.CounterVec("kvca_backend_avoided_total", "Times that some requests began to avoid the backend, while it stayed in service for others.", "reason",
		func(s Status, emit collect.Emit) {
			for reason := range avoidReasons {
				emit(reason.String(), float64(s.counts.avoided[reason].Load()))
			}
		})
	t.Counter("kvca_backend_probe_failures_total", "Health checks that failed.",
		func(s Status) float64 { return float64(s.counts.probeFailures.Load()) })
	t.Counter("kvca_backend_scrape_failures_total", "Readings of the engine's metrics that failed.",
		func(s Status) float64 { return float64(s.counts.scrapeFailures.Load()) })
	t.Counter("kvca_backend_stale_connection_retries_total", "Requests sent again because the engine had closed an idle connection.",
		func(s Status) float64 { return float64(s.staleRetries) })
	p.metrics = t
	if err := p.config.Registerer.Register(t); err != nil {
		return fmt.Errorf("register metrics: %w", err)
	}
	return nil
}

// problems lists the reason of s and those of its avoidances, each once.
func (s *Status) problems() (reasons []string) {
	if s.Reason != "" {
		reasons = append(reasons, s.Reason)
	}
	for _, a := range s.Avoided {
		if a.Reason != s.Reason {
			reasons = append(reasons, a.Reason)
		}
	}
	return reasons
}

func (p *Pool) unregister() {
	if p.metrics != nil {
		p.config.Registerer.Unregister(p.metrics)
	}
}
