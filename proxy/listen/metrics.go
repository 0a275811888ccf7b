package listen

import (
	"github.com/prometheus/client_golang/prometheus"

	"kvca/state/collect"
)

// Metrics is shared by all listeners of a process. A nil *Metrics counts nothing.
type Metrics struct {
	expiry      *prometheus.GaugeVec
	reloads     *prometheus.CounterVec
	connections *prometheus.GaugeVec
	closed      *prometheus.CounterVec
}

// NewMetrics registers the metrics; reg may be nil.
func NewMetrics(reg prometheus.Registerer) *Metrics {
	f := collect.With(reg)
	return &Metrics{
		expiry:      f.GaugeVec("kvca_tls_certificate_expiry_seconds", "Unix time of the earliest expiry in the listener's certificate chain.", "listener"),
		reloads:     f.CounterBy("kvca_tls_reload_total", "Times that changed certificate files were read, by result: ok or failed.", "result", "ok", "failed"),
		connections: f.GaugeVec("kvca_client_connections", "Open connections of the listener.", "listener"),
		closed: f.CounterVec("kvca_client_connections_closed_total",
			"Idle connections that were closed to make room, by what had run out: connections or descriptors.", "listener", "reason"),
	}
}

func (m *Metrics) reloaded(err error) {
	result := "ok"
	if err != nil {
		result = "failed"
	}
	m.reloads.WithLabelValues(result).Inc()
}

// listenerMetrics are those of one listener.
type listenerMetrics struct {
	open prometheus.Gauge
	// Idle connections that were closed because of --max-client-connections, and
	// because the process had no file descriptor left.
	closedForLimit, closedForDescriptors prometheus.Counter
}

func (m *Metrics) of(listener string) listenerMetrics {
	if m == nil {
		m = NewMetrics(nil)
	}
	return listenerMetrics{
		m.connections.WithLabelValues(listener),
		m.closed.WithLabelValues(listener, "connections"),
		m.closed.WithLabelValues(listener, "descriptors"),
	}
}
