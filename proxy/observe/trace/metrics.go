package trace

import (
	"github.com/prometheus/client_golang/prometheus"

	"kvca/state/collect"
)

type metrics struct {
	sent                 prometheus.Counter
	full, failed, closed prometheus.Counter
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := collect.With(reg)
	dropped := f.CounterVec("kvca_trace_spans_dropped_total",
		"Spans that were lost: full (the collector is slower than requests), export (it did not take them), closed (after the end).", "reason")
	return &metrics{
		sent:   f.Counter("kvca_trace_spans_sent_total", "Spans that the collector took, a request's and one for each of its attempts."),
		full:   dropped.WithLabelValues("full"),
		failed: dropped.WithLabelValues("export"),
		closed: dropped.WithLabelValues("closed"),
	}
}
