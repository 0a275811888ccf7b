package listen

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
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
	f := promauto.With(reg)
	m := &Metrics{
		expiry: f.NewGaugeVec(prometheus.GaugeOpts{
			Name: "kvca_tls_certificate_expiry_seconds", Help: "Unix time of the earliest expiry in the listener's certificate chain.",
		}, []string{"listener"}),
		reloads: f.NewCounterVec(prometheus.CounterOpts{
			Name: "kvca_tls_reload_total", Help: "Times that changed certificate files were read, by result: ok or failed.",
		}, []string{"result"}),
		connections: f.NewGaugeVec(prometheus.GaugeOpts{
			Name: "kvca_client_connections", Help: "Open connections of the listener.",
		}, []string{"listener"}),
		closed: f.NewCounterVec(prometheus.CounterOpts{
			Name: "kvca_client_connections_closed_total", Help: "Idle connections that were closed to make room, by what had run out: connections or descriptors.",
		}, []string{"listener", "reason"}),
	}
	m.reloads.WithLabelValues("ok")
	m.reloads.WithLabelValues("failed")
	return m
}

func (m *Metrics) expires(listener string, unixSeconds int64) {
	if m != nil {
		m.expiry.WithLabelValues(listener).Set(float64(unixSeconds))
	}
}

func (m *Metrics) reloaded(err error) {
	if m == nil {
		return
	}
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
