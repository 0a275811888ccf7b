package cluster

import (
	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
)

// metrics are the core's. Membership, links and services have their own.
type metrics struct {
	ownerCall    prometheus.Histogram
	reservations struct {
		own, granted, clear prometheus.Counter
		degraded            *prometheus.CounterVec
	}
	claims     *prometheus.CounterVec
	fallback   *prometheus.CounterVec
	refusals   prometheus.Counter
	answers    *prometheus.CounterVec
	leases     prometheus.Counter
	deltaBytes prometheus.Counter
	overflows  prometheus.Counter
	gaps       prometheus.Counter
	dropped    prometheus.Counter
	malformed  *prometheus.CounterVec
	runs       struct{ applied, void, unknown, unannounced prometheus.Counter }

	comparisons prometheus.Counter
	repaired    prometheus.Counter
	divergence  *prometheus.GaugeVec
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := collect.With(reg)
	m := &metrics{
		ownerCall: f.Histogram("kvca_cluster_owner_call_seconds", "Duration of the reservation calls to other nodes that got a response.",
			[]float64{10e-6, 20e-6, 30e-6, 50e-6, 75e-6, 100e-6, 150e-6, 200e-6, 300e-6, 500e-6, 750e-6, 1e-3, 1.5e-3, 2e-3, 3e-3, 5e-3, 10e-3, 25e-3}),
		refusals:    f.Counter("kvca_cluster_refusals_total", "Reservations of this node that an owner rejected, because its lowest cost was too high or it owned none of the backends."),
		answers:     f.CounterVec("kvca_cluster_answers_total", "Reservations of other nodes that this node decided as owner.", "answer"),
		leases:      f.Counter("kvca_cluster_leases_expired_total", "Unresponsive nodes whose reservations were released."),
		deltaBytes:  f.Counter("kvca_cluster_delta_bytes_total", "Bytes of block map updates sent, summed over peers."),
		overflows:   f.Counter("kvca_cluster_delta_overflows_total", "Times that a block map update could not be sent, which leaves the peer out of date until its next repair."),
		gaps:        f.Counter("kvca_cluster_delta_gaps_total", "Gaps found in the peers' block map updates."),
		dropped:     f.Counter("kvca_cluster_frames_dropped_total", "Frames from peers that were dropped because the apply queue was full."),
		malformed:   f.CounterVec("kvca_cluster_malformed_total", "Frames of peers that could not be read, wholly or in part, or are of unknown kind.", "reason"),
		comparisons: f.Counter("kvca_cluster_comparisons_total", "Comparisons of block maps begun with peers."),
		repaired:    f.Counter("kvca_cluster_repaired_locations_total", "Locations copied from peers by comparison, a new node's snapshot included."),
		divergence:  f.GaugeVec("kvca_cluster_divergence_locations", "Locations that the peer had and this node lacked, at the last comparison.", "peer"),
	}
	kinds := f.CounterVec("kvca_cluster_reservations_total", "Reservations by how they were decided: own (this node owns the backend), granted (another owner did), clear (one backend was so clearly the best that its owner was only notified). Those without an owner are counted as degraded.", "kind")
	m.reservations.own, m.reservations.granted, m.reservations.clear = kinds.WithLabelValues("own"), kinds.WithLabelValues("granted"), kinds.WithLabelValues("clear")
	m.reservations.degraded = f.CounterBy("kvca_cluster_degraded_total", "Reservations decided without the owner, by why it was unavailable.", "reason",
		ReasonDown, ReasonHung, ReasonTimeout, ReasonBusy, ReasonDisputed, ReasonGone)
	m.claims = f.CounterBy("kvca_cluster_claims_total", "Claims of large new prompts at their home nodes, by result: first, copy (it learned the first copy's backend), expired (it timed out waiting for that), unanswered.", "result",
		"first", "copy", "expired", "unanswered")
	m.fallback = f.CounterBy("kvca_cluster_fallback_packets_total", "Gossip packets with loads and locations for peers whose link is down: sent, received, limited (dropped at the rate limit), failed.", "result",
		"sent", "received", "limited", "failed")
	runs := f.CounterVec("kvca_cluster_runs_total", "Runs of locations received from peers: applied, void (of an older generation), unknown (of a backend that this node does not know), unannounced (confirms an announcement that this node lost; a repair follows).", "result")
	m.runs.applied, m.runs.void, m.runs.unknown = runs.WithLabelValues("applied"), runs.WithLabelValues("void"), runs.WithLabelValues("unknown")
	m.runs.unannounced = runs.WithLabelValues("unannounced")
	return m
}
