package tenant

import (
	"strconv"

	"kvca/internal/waitlist"
	"kvca/state/collect"

	"github.com/prometheus/client_golang/prometheus"
)

// authResult is the outcome of authenticating a request.
type authResult uint8

const (
	authOK authResult = iota
	authAnonymous
	authMissing
	authUnknown
	authExpired
	authAmbiguous
	authResults
)

var authNames = [authResults]string{"ok", "anonymous", "missing", "unknown", "expired", "ambiguous"}

// authMetrics count keys. Each series is there before its first event.
type authMetrics struct {
	results, reloads *prometheus.CounterVec
	auth             [authResults]prometheus.Counter
}

func newAuthMetrics() *authMetrics {
	f := collect.With(nil) // see Directory.Register
	m := &authMetrics{
		results: f.CounterVec("kvca_auth_total",
			"Requests by result of authentication: ok, anonymous for none where that is allowed, else missing, unknown, expired, or ambiguous for two that differ.", "result"),
		reloads: f.CounterBy("kvca_keys_reload_total",
			"Readings of a changed keys file by result: ok, or error where the file or an entry of it was refused; failed is an older name for error and counts the same.", "result", "ok", "error", "failed"),
	}
	for i, name := range authNames {
		m.auth[i] = m.results.WithLabelValues(name)
	}
	return m
}

// reloaded counts a reading of the keys file.
func (m *authMetrics) reloaded(err error) {
	if err == nil {
		m.reloads.WithLabelValues("ok").Inc()
		return
	}
	m.reloads.WithLabelValues("error").Inc()
	m.reloads.WithLabelValues("failed").Inc()
}

// Why a request lost its place in the queue, as label values.
const (
	shedFull       = "full"
	shedDeadline   = "deadline"
	shedClientGone = "client_gone"
)

// queueMetrics count waiting. Each series is there before its first event.
type queueMetrics struct {
	waiting [waitlist.Classes]prometheus.Gauge
	waited  prometheus.Histogram
	shed    *prometheus.CounterVec // by reason
	turns   *prometheus.CounterVec // by the waiter's node
}

func newQueueMetrics(reg prometheus.Registerer) *queueMetrics {
	f := collect.With(reg)
	waiting := f.GaugeVec("kvca_queue_waiting",
		"Requests that wait for room in their pool, by their tenant's class, or flex.", "class")
	m := &queueMetrics{
		shed: f.CounterBy("kvca_queue_shed_total",
			"Requests that lost their place in the queue or got none: the queue was full, their deadline passed, or their client left.", "reason", shedFull, shedDeadline, shedClientGone),
		turns: f.CounterBy("kvca_queue_turns_total",
			"Waiters that this node admitted as scheduler, by their node: own or other.", "node", "own", "other"),
		waited: f.Histogram("kvca_queue_wait_seconds", "Time in the queue of requests that waited and were admitted.",
			[]float64{.005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 20, 30, 60, 120}),
	}
	for c := range waitlist.FlexClass {
		m.waiting[c] = waiting.WithLabelValues(strconv.Itoa(c))
	}
	m.waiting[waitlist.FlexClass] = waiting.WithLabelValues("flex")
	return m
}
