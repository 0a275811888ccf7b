package proxy

import (
	"net/netip"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/backend"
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

// splitMetrics counts split requests, and limits the warnings about them.
type splitMetrics struct {
	results     *prometheus.CounterVec
	prefillTime prometheus.Histogram
	warnings    ratelog.Limiter
}

func newSplitMetrics(reg prometheus.Registerer) *splitMetrics {
	f := collect.With(reg)
	return &splitMetrics{
		warnings: ratelog.Limiter{Every: time.Minute},
		results: f.CounterVec("kvca_splits_total",
			"Attempts with a prefill and a decode engine, by protocol and result: ok, rejected, prefill_failed, no_params, late, decode_failed, cancelled.", "protocol", "result"),
		prefillTime: f.Histogram("kvca_prefill_leg_seconds", "Time from sending a successful prefill leg to the end of its answer.", secondsBuckets),
	}
}

// count records the result of an attempt. Clients notice few failures, so their cause is logged.
func (s *splitter) count(protocol string, result splitResult, cause error) {
	x := s.x
	if cause != nil && x.client.r.Context().Err() != nil {
		result, cause = splitCancelled, nil
	}
	x.result.Split = string(result)
	x.p.splits.results.WithLabelValues(protocol, string(result)).Inc()
	if cause != nil && x.p.splits.warnings.Allow("failure", time.Now()) {
		x.p.services.Logger.Warn("a split request failed at its pair of engines", "result", result, "error", cause,
			"prefill", x.ticket.Decision.Prefill, "decode", x.ticket.Backend.ID, "request_id", x.client.id)
	}
}

// checkSideChannel warns if a prefill engine names a host that the decode engine takes for its own.
func (s *splitter) checkSideChannel(host string, prefill *backend.Backend) {
	if address, _ := netip.ParseAddr(host); host != "localhost" && !address.IsLoopback() {
		return
	}
	p := s.x.p
	if decode := p.pool.Of(s.x.ticket.Backend); decode != nil && decode.Host() != prefill.Host() && p.splits.warnings.Allow("loopback", time.Now()) {
		p.services.Logger.Warn("a prefill engine offers its KV cache on loopback only: set its VLLM_NIXL_SIDE_CHANNEL_HOST", "backend", prefill.ID())
	}
}
