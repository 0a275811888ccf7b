package discovery

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// measuredSource is a source with metrics, as all from Parse are.
type measuredSource interface {
	health() (failures uint64, success time.Time)
}

// collector reads the Reconciler at each scrape. Its label values come from the configuration.
type collector struct {
	reconciler                *Reconciler
	backends, errors, success *prometheus.Desc
}

func newCollector(k *Reconciler) *collector {
	desc := func(name, help string) *prometheus.Desc {
		return prometheus.NewDesc("kvca_discovery_"+name, help, []string{"source"}, nil)
	}
	return &collector{
		reconciler: k,
		backends:   desc("backends", "Backends that the source lists, including draining ones."),
		errors:     desc("errors_total", "Failed lookups and unusable answers of the source."),
		success:    desc("last_success_seconds", "When the source last answered, in seconds since 1970; 0 for never."),
	}
}

// Describe names the series.
func (c *collector) Describe(out chan<- *prometheus.Desc) {
	out <- c.backends
	out <- c.errors
	out <- c.success
}

// Collect reads every source once.
func (c *collector) Collect(out chan<- prometheus.Metric) {
	for i, s := range c.reconciler.sources {
		c.reconciler.mu.Lock()
		found := len(c.reconciler.planner.answers[i].list)
		c.reconciler.mu.Unlock()
		out <- prometheus.MustNewConstMetric(c.backends, prometheus.GaugeValue, float64(found), s.String())
		o, ok := s.(measuredSource)
		if !ok {
			continue
		}
		failures, at := o.health()
		success := 0.0
		if !at.IsZero() {
			success = float64(at.UnixMilli()) / 1e3
		}
		out <- prometheus.MustNewConstMetric(c.errors, prometheus.CounterValue, float64(failures), s.String())
		out <- prometheus.MustNewConstMetric(c.success, prometheus.GaugeValue, success, s.String())
	}
}
