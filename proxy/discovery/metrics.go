package discovery

import (
	"math"
	"time"

	"kvca/state/collect"

	"github.com/prometheus/client_golang/prometheus"
)

// measuredSource is a source with metrics, as all from Parse are.
type measuredSource interface {
	health() (failures uint64, success time.Time)
	currentProblem() *problem
}

// sourceMetrics are one source's values at a scrape. NaN leaves a series out.
type sourceMetrics struct {
	spec                            string
	backends, failures, lastSuccess float64
}

// newCollector reads the Reconciler at each scrape. Its label values come from the configuration.
func newCollector(r *Reconciler) prometheus.Collector {
	t := collect.Rows(r.sourceMetrics, func(s sourceMetrics) []string { return []string{s.spec} }, "source")
	t.Gauge("kvca_discovery_backends", "Backends that the source lists, including draining ones.", func(s sourceMetrics) float64 { return s.backends })
	t.Counter("kvca_discovery_errors_total", "Failed lookups and unusable answers of the source.", func(s sourceMetrics) float64 { return s.failures })
	t.Gauge("kvca_discovery_last_success_seconds", "When the source last answered, in seconds since 1970; 0 for never.", func(s sourceMetrics) float64 { return s.lastSuccess })
	return t
}

func (r *Reconciler) sourceMetrics() (rows []sourceMetrics) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, s := range r.sources {
		row := sourceMetrics{s.String(), float64(len(r.planner.answers[i].list)), math.NaN(), math.NaN()}
		if measured, ok := s.(measuredSource); ok {
			failures, at := measured.health()
			row.failures, row.lastSuccess = float64(failures), float64(max(at.UnixMilli(), 0))/1e3
		}
		rows = append(rows, row)
	}
	return rows
}
