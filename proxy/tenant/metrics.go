package tenant

import (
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
