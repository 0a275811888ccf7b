package link

import (
	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
)

// metrics counts the traffic of links. A peer's series are dropped when it is neither linked nor a
// target.
type metrics struct {
	sentFrames, sentBytes         *prometheus.CounterVec
	receivedFrames, receivedBytes *prometheus.CounterVec
	dropped                       *prometheus.CounterVec
	queue, up                     *prometheus.GaugeVec
	rtt                           *prometheus.HistogramVec

	connects, closes  *prometheus.CounterVec
	refused, failures *prometheus.CounterVec
	dialFailures      prometheus.Counter

	peers        map[string]*peerMetrics // guarded by Links.mu
	unregistered *peerMetrics            // for agents and refused links
}

// peerMetrics are one peer's, looked up once.
type peerMetrics struct {
	sentFrames, sentBytes         [lanes]prometheus.Counter
	receivedFrames, receivedBytes prometheus.Counter
	dropped                       [lanes]prometheus.Counter
	queue                         [lanes]prometheus.Gauge
	up                            prometheus.Gauge
	rtt                           prometheus.Observer
}

func newMetrics(reg prometheus.Registerer) *metrics {
	m := makeMetrics(reg)
	m.peers = map[string]*peerMetrics{}
	m.unregistered = makeMetrics(nil).lookUp("")
	return m
}

func makeMetrics(reg prometheus.Registerer) *metrics {
	f := collect.With(reg)
	return &metrics{
		sentFrames:     f.CounterVec("kvca_link_sent_frames_total", "Frames written to a peer by lane.", "peer", "lane"),
		sentBytes:      f.CounterVec("kvca_link_sent_bytes_total", "Bytes of frames written to a peer by lane, before TLS.", "peer", "lane"),
		receivedFrames: f.CounterVec("kvca_link_received_frames_total", "Frames read from a peer.", "peer"),
		receivedBytes:  f.CounterVec("kvca_link_received_bytes_total", "Bytes of frames read from a peer, after TLS.", "peer"),
		dropped:        f.CounterVec("kvca_link_dropped_frames_total", "Frames that were not queued, because the lane was full or the link was down.", "peer", "lane"),
		queue:          f.GaugeVec("kvca_link_queue_bytes", "Bytes queued for writing at the last heartbeat.", "peer", "lane"),
		up:             f.GaugeVec("kvca_link_up", "Whether the link with a peer is up.", "peer"),
		rtt: f.HistogramVec("kvca_link_rtt_seconds", "Time from a ping to its pong, queues included.",
			prometheus.ExponentialBuckets(20e-6, 2.5, 12), "peer"),
		connects:     f.CounterVec("kvca_link_connects_total", "Links that came up, by which side connected.", "direction"),
		closes:       f.CounterVec("kvca_link_closes_total", "Links that went down, by reason.", "reason"),
		refused:      f.CounterVec("kvca_link_refused_total", "Handshakes that one side rejected, by reason and side.", "reason", "by"),
		failures:     f.CounterVec("kvca_link_handshake_failures_total", "Connections that ended before the handshake was over, by reason.", "reason"),
		dialFailures: f.Counter("kvca_link_dial_failures_total", "Failed attempts to connect to peers."),
	}
}

func (m *metrics) lookUp(peer string) *peerMetrics {
	pm := &peerMetrics{
		receivedFrames: m.receivedFrames.WithLabelValues(peer),
		receivedBytes:  m.receivedBytes.WithLabelValues(peer),
		up:             m.up.WithLabelValues(peer),
		rtt:            m.rtt.WithLabelValues(peer),
	}
	for i, lane := range laneNames {
		pm.sentFrames[i] = m.sentFrames.WithLabelValues(peer, lane)
		pm.sentBytes[i] = m.sentBytes.WithLabelValues(peer, lane)
		pm.dropped[i] = m.dropped.WithLabelValues(peer, lane)
		pm.queue[i] = m.queue.WithLabelValues(peer, lane)
	}
	return pm
}

// peer returns a peer's metrics. The caller holds Links.mu, as for forget.
func (m *metrics) peer(name string) *peerMetrics {
	pm := m.peers[name]
	if pm == nil {
		pm = m.lookUp(name)
		m.peers[name] = pm
	}
	return pm
}

func (m *metrics) forget(name string) {
	if m.peers[name] == nil {
		return
	}
	delete(m.peers, name)
	type vector interface{ DeletePartialMatch(prometheus.Labels) int }
	for _, v := range []vector{m.sentFrames, m.sentBytes, m.receivedFrames, m.receivedBytes, m.dropped, m.queue, m.up, m.rtt} {
		v.DeletePartialMatch(prometheus.Labels{"peer": name})
	}
}

func (m *metrics) connected(p *Peer) {
	direction := "accepted"
	if p.dialled {
		direction = "dialled"
	}
	m.connects.WithLabelValues(direction).Inc()
	p.m.up.Set(1)
}

func (m *metrics) closed(p *Peer) {
	m.closes.WithLabelValues(string(p.closeErr.reason)).Inc()
	p.m.up.Set(0)
	for i := range lanes {
		p.m.queue[i].Set(0)
	}
}

func (pm *peerMetrics) received(bytes int) {
	pm.receivedFrames.Inc()
	pm.receivedBytes.Add(float64(bytes))
}
