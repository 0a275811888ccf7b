package dns

import (
	"log/slog"
	"sync"

	"kvca/state/collect"

	"github.com/prometheus/client_golang/prometheus"
)

// health logs and counts lookups.
type health struct {
	log     *slog.Logger
	lookups *prometheus.CounterVec
	gauge   prometheus.Gauge

	mu    sync.Mutex
	names int // with a stale answer in use
}

func newHealth(log *slog.Logger, reg prometheus.Registerer) *health {
	f := collect.With(reg)
	return &health{
		log: log,
		lookups: f.CounterBy("kvca_dns_lookups_total",
			"Lookups of the names of backends and peers by result: ok, not_found, failed.", "result", "ok", "not_found", "failed"),
		gauge: f.Gauge("kvca_dns_stale_names", "Names whose last lookup failed, and whose last good addresses stay in use."),
	}
}

// countLookup counts a lookup.
func (h *health) countLookup(err error) {
	result := "ok"
	switch {
	case NotFound(err):
		result = "not_found"
	case err != nil:
		result = "failed"
	}
	h.lookups.WithLabelValues(result).Inc()
}

// setStale records that a name's answer became stale or fresh. Name servers fail for all names at
// once, so only the first failure and the last recovery are logged.
func (h *health) setStale(name string, stale bool, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if stale {
		h.names++
	} else {
		h.names--
	}
	h.gauge.Set(float64(h.names))
	switch {
	case stale && h.names == 1:
		h.log.Warn("name lookups fail: last good addresses stay in use", "name", name, "error", err)
	case !stale && h.names == 0:
		h.log.Info("name lookups have recovered")
	}
}
