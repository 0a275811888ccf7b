package member

import (
	"fmt"
	"time"

	"kvca/state"

	"github.com/hashicorp/memberlist"
)

// handleJoin records a live node.
func (m *Members) handleJoin(n *memberlist.Node, what string) {
	meta, err := decodeMeta(n.Meta)
	if err != nil && n.Name != m.config.Name {
		return // NotifyAlive has refused it
	}
	at := address(n)
	m.mu.Lock()
	m.known.markAlive(Member{Name: n.Name, Address: at, Meta: meta}, time.Now())
	m.mu.Unlock()
	state.Wake(m.wake)
	if name := n.Name; name != m.config.Name {
		state.Wake(m.joinSoon)
		m.logLater(func() {
			m.logLosses(func(other string, _ pendingLoss) bool { return other == name })
			m.log.Info(what, "node", name, "address", at, "boot", meta.Boot)
		})
	}
}

// handleLeave records a node as left if it announced its departure, and otherwise as dead.
func (m *Members) handleLeave(n *memberlist.Node) {
	name, at := n.Name, address(n)
	meta, _ := decodeMeta(n.Meta)
	gone, what := Dead, "member lost"
	m.mu.Lock()
	defer m.mu.Unlock() // a departure that is merged next must find the loss in the log's queue
	if f, ok := m.table.Get(departure, name); name == m.config.Name || ok && f.Value == meta.Boot {
		gone, what = Left, "member left"
	}
	m.known.markGone(name, gone, time.Now())
	state.Wake(m.wake)
	state.Wake(m.joinSoon)
	if name == m.config.Name {
		return
	}
	told := func() { m.log.Info(what, "node", name, "address", at, "boot", meta.Boot) }
	if gone == Left {
		m.logLater(told)
		return
	}
	m.logLater(func() { m.losses[name] = pendingLoss{time.Now(), told} })
}

// pendingLoss delays the log line for a lost member, because its departure fact often arrives a moment
// later.
type pendingLoss struct {
	at  time.Time
	log func() // logs that it was lost
}

// logLosses logs and forgets the pending losses for which due is true.
func (m *Members) logLosses(due func(name string, e pendingLoss) bool) {
	for name, e := range m.losses {
		if due(name, e) {
			delete(m.losses, name)
			e.log()
		}
	}
}

// setSuspect marks a member suspect or takes that back.
func (m *Members) setSuspect(name string, suspect bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.known.setSuspect(name, suspect, time.Now())
}

// checkNode decides whether a node is let in; a refusal is counted and logged.
func (m *Members) checkNode(n *memberlist.Node) *refusal {
	_, r := checkRawMeta(&m.config.Meta, n.Name, n.Meta)
	if r == nil {
		m.mu.Lock()
		if !m.known.hasRoomFor(n.Name) {
			r = &refusal{n.Name, clusterFull, fmt.Sprintf("the limit of %d known nodes is reached, and only %d of them have a place in the cluster: run fewer nodes, or give some another --cluster-name", maxKnown, m.config.MaxMembers)}
		}
		m.mu.Unlock()
	}
	if r != nil {
		m.refuse(r, address(n))
	}
	return r
}

// refuse counts a refusal and logs it once per peer, reason and values.
func (m *Members) refuse(r *refusal, at string) {
	m.noteRefusal(at, r.reason)
	m.metrics.refused.WithLabelValues(r.reason).Inc()
	if m.logLimit.Allow(r.peer+"\x00"+r.text, time.Now()) {
		m.logLater(func() {
			m.log.Warn("node refused", "node", r.peer, "address", at, "reason", r.reason, "text", r.text)
		})
	}
}

// logLater has Run's goroutine call f, outside memberlist's lock. Beyond maxNotes it drops f, which
// only logs.
func (m *Members) logLater(f func()) {
	select {
	case m.notes <- f:
	default:
	}
}

// The methods of transportEvents follow.

func (m *Members) onOtherCluster(label, from string) {
	m.refuse(&refusal{hostOf(from), otherCluster, otherClusterText(label, m.config.Cluster)}, from)
}

func (m *Members) onMalformed(transport string) {
	m.metrics.malformed.WithLabelValues(transport).Inc()
}

func (m *Members) onTooManyStreams() { m.metrics.busy.Inc() }

func (m *Members) onRefusedBy(at, answer string) {
	m.refuse(&refusal{at, otherCluster, "it says: " + answer}, at)
}

// refuseUndecryptable refuses gossip that can't be read.
func (m *Members) refuseUndecryptable(from, text string) {
	m.refuse(&refusal{hostOf(from), otherGossipKey, text}, from)
}

// handleLogEvent handles an event parsed from memberlist's log. name is a node or a remote address.
func (m *Members) handleLogEvent(e event, name string) {
	switch e {
	case suspected:
		m.setSuspect(name, true)
	case undecrypted:
		m.refuseUndecryptable(name, "none of this node's keys decrypts its gossip: want the same --cluster-secret-file; compare the nodes' log lines \"cluster secret\"")
	case inClear:
		m.refuseUndecryptable(name, "its gossip is not encrypted, and this node has a secret: want --cluster-secret-file there too")
	case noKey:
		m.refuseUndecryptable(name, "its gossip is encrypted, and this node has no secret: want --cluster-secret-file here too")
	case badPacket:
		m.onMalformed("packet")
	case badStream:
		m.onMalformed("stream")
	case queueFull:
		m.metrics.queueFull.Inc()
	case tcpOnly:
		m.metrics.tcpOnly.Inc()
	}
}
