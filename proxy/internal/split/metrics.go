package split

import (
	"log/slog"
	"net/netip"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/backend"
	"kvca/proxy/observe"
	"kvca/state/collect"
	"kvca/state/ratelog"
)

// splitResult is how an attempt with two engines ended: a label of metrics.
type splitResult string

const (
	splitOK            splitResult = "ok"             // the decode engine began its answer
	splitRejected      splitResult = "rejected"       // an engine found fault with the request
	splitPrefillFailed splitResult = "prefill_failed" // the prefill engine refused or failed
	splitNoParams      splitResult = "no_params"      // its answer had no usable transfer parameters
	splitLate          splitResult = "late"           // the lease was about to end
	splitDecodeFailed  splitResult = "decode_failed"  // the decode engine or the transfer failed
	splitCancelled     splitResult = "cancelled"      // the client left
)

// Service is what split requests share: the pool, their metrics, and a limit on their warnings.
type Service struct {
	pool        *backend.Pool
	log         *slog.Logger
	results     *prometheus.CounterVec
	prefillTime prometheus.Histogram
	warnings    ratelog.Limiter
}

// NewService registers the metrics with reg, which may be nil.
func NewService(pool *backend.Pool, log *slog.Logger, reg prometheus.Registerer) *Service {
	f := collect.With(reg)
	return &Service{
		pool: pool, log: log,
		warnings: ratelog.Limiter{Every: time.Minute},
		results: f.CounterVec("kvca_splits_total",
			"Attempts with a prefill and a decode engine, by protocol and result: ok, rejected, prefill_failed, no_params, late, decode_failed, cancelled.", "protocol", "result"),
		prefillTime: f.Histogram("kvca_prefill_leg_seconds", "Time from sending a successful prefill leg to the end of its answer.", observe.SecondsBuckets()),
	}
}

// count records the result of an attempt. Clients notice few failures, so their cause is logged.
func (s *Splitter) count(protocol string, result splitResult, cause error) {
	if cause != nil && s.client.Err() != nil {
		result, cause = splitCancelled, nil
	}
	s.request.Record.Split = string(result)
	s.service.results.WithLabelValues(protocol, string(result)).Inc()
	if cause != nil && s.service.warnings.Allow("failure", time.Now()) {
		s.service.log.Warn("a split request failed at its pair of engines", "result", result, "error", cause,
			"prefill", s.ticket.Decision.Prefill, "decode", s.ticket.Backend.ID, "request_id", s.request.ID)
	}
}

// checkSideChannel warns if a prefill engine names a host that the decode engine takes for its own.
func (s *Splitter) checkSideChannel(host string, prefill *backend.Backend) {
	if address, _ := netip.ParseAddr(host); host != "localhost" && !address.IsLoopback() {
		return
	}
	if decode := s.service.pool.Of(s.ticket.Backend); decode != nil && decode.Host() != prefill.Host() && s.service.warnings.Allow("loopback", time.Now()) {
		s.service.log.Warn("a prefill engine offers its KV cache on loopback only: set its VLLM_NIXL_SIDE_CHANNEL_HOST", "backend", prefill.ID())
	}
}
