package accesslog

import (
	"github.com/prometheus/client_golang/prometheus"

	"kvca/state/collect"
)

type metrics struct {
	lines                prometheus.Counter
	full, failed, closed prometheus.Counter
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := collect.With(reg)
	dropped := f.CounterVec("kvca_access_log_dropped_total",
		"Lost access log lines, by reason: full (the disk is too slow), write (a write failed), closed (after shutdown).", "reason")
	return &metrics{
		lines:  f.Counter("kvca_access_log_lines_total", "Lines of the access log that were written."),
		full:   dropped.WithLabelValues("full"),
		failed: dropped.WithLabelValues("write"),
		closed: dropped.WithLabelValues("closed"),
	}
}
