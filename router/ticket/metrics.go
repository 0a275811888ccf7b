package ticket

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
	"kvca/router/plan"
)

// Metrics holds the Prometheus metrics of routing decisions.
type Metrics struct {
	decisions *prometheus.CounterVec
	degraded  prometheus.Counter
	matched   prometheus.Counter
	novel     prometheus.Counter
	chain     prometheus.Counter
	seconds   prometheus.Histogram
	predicted prometheus.Counter
	reported  prometheus.Counter
}

func newMetrics(reg prometheus.Registerer) *Metrics {
	f := collect.With(reg)
	return &Metrics{
		decisions: f.CounterVec("kvca_decisions_total", "Routing decisions, by policy and by the reason for the choice.", "policy", "reason"),
		degraded:  f.Counter("kvca_decisions_degraded_total", "Routing decisions made from local state, because the node that owns the backends did not respond in time."),
		matched:   f.Counter("kvca_matched_blocks_total", "Prompt blocks that were predicted to be cached on the chosen backend."),
		novel:     f.Counter("kvca_novel_blocks_total", "Prompt blocks that were predicted not to be cached on the chosen backend."),
		chain:     f.Counter("kvca_chain_blocks_total", "Blocks of all routed requests."),
		seconds: f.Histogram("kvca_decision_seconds", "Time to look up the prompt's prefix, choose a backend and reserve it.",
			prometheus.ExponentialBuckets(2e-6, 2, 14)),
		predicted: f.Counter("kvca_predicted_cached_tokens_total", "Prompt tokens predicted to be cached, for responses that report cached tokens."),
		reported:  f.Counter("kvca_reported_cached_tokens_total", "Prompt tokens that engines reported as served from their cache."),
	}
}

// CountDecision counts a decision that has reserved a backend.
func (m *Metrics) CountDecision(d *plan.Decision, took time.Duration) {
	m.decisions.WithLabelValues(d.Policy, string(d.Reason)).Inc()
	if d.Degraded {
		m.degraded.Inc()
	}
	m.matched.Add(float64(d.MatchedBlocks))
	m.novel.Add(float64(d.NovelBlocks))
	m.chain.Add(float64(d.ChainBlocks))
	m.seconds.Observe(took.Seconds())
}

func (m *Metrics) countTokens(cached, predicted int64) {
	if cached >= 0 {
		m.predicted.Add(float64(predicted))
		m.reported.Add(float64(cached))
	}
}
