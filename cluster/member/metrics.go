package member

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"kvca/internal/collect"
)

// metrics are what membership counts. Label sets are closed and made in advance, so
// that a series is there before its first event.
type metrics struct {
	joins     *prometheus.CounterVec // result
	refused   *prometheus.CounterVec // reason
	sent      prometheus.Counter
	received  prometheus.Counter
	dropped   *prometheus.CounterVec // reason
	malformed *prometheus.CounterVec // transport
	busy      prometheus.Counter
	conflicts prometheus.Counter
	queueFull prometheus.Counter
	tcpOnly   prometheus.Counter
	rotations prometheus.Counter
}

// Why a fact is dropped.
const (
	dropMalformed = "malformed"  // it can't be read
	dropInbox     = "inbox_full" // facts came faster than they were merged
	dropTable     = "table_full" // maxFacts are held
	dropQueue     = "queue_full" // too many wait to be gossiped
)

func newMetrics(reg prometheus.Registerer, m *Members) *metrics {
	f := collect.With(reg)
	members := func(state string, count func() int) {
		promauto.With(reg).NewGaugeFunc(prometheus.GaugeOpts{
			Name: "kvca_cluster_members", Help: "Members known, this node included, by state.",
			ConstLabels: prometheus.Labels{"state": state},
		}, func() float64 { return float64(count()) })
	}
	for s, name := range states {
		members(name, func() int { return m.count(State(s)) })
	}
	members(WaitingState, m.countWaiting)
	return &metrics{
		joins:     f.CounterBy("kvca_cluster_joins_total", "Membership exchanges that this node started, to join or to compare state, by result.", "result", "ok", "failed"),
		refused:   f.CounterBy("kvca_cluster_refused_total", "Nodes, packets and streams that were rejected, by reason.", "reason", reasons...),
		sent:      f.Counter("kvca_cluster_facts_sent_total", "Gossip updates queued for sending, whether published by this node or forwarded."),
		received:  f.Counter("kvca_cluster_facts_received_total", "Gossip updates received, including those already known."),
		dropped:   f.CounterBy("kvca_cluster_facts_dropped_total", "Gossip updates dropped, by reason.", "reason", dropMalformed, dropInbox, dropTable, dropQueue),
		malformed: f.CounterBy("kvca_cluster_gossip_malformed_total", "Malformed packets and streams on the gossip port.", "transport", "packet", "stream"),
		busy:      f.Counter("kvca_cluster_gossip_streams_refused_total", "Streams to the gossip port closed at once because too many were open."),
		conflicts: f.Counter("kvca_cluster_name_conflicts_total", "Pairs of live nodes found to have the same name."),
		queueFull: f.Counter("kvca_cluster_gossip_messages_dropped_total", "Gossip messages dropped because memberlist's queue was full."),
		tcpOnly:   f.Counter("kvca_cluster_udp_blocked_total", "Probes that failed by UDP and succeeded by TCP: the network loses UDP."),
		rotations: f.Counter("kvca_cluster_gossip_key_rotations_total", "Times the gossip keys were changed while running."),
	}
}
