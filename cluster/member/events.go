package member

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/memberlist"

	"kvca/state"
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
	m.unjoined.hasHadPeer = m.unjoined.hasHadPeer || n.Name != m.config.Name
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
	logEvent := func() { m.log.Info(what, "node", name, "address", at, "boot", meta.Boot) }
	if gone == Left {
		m.logLater(logEvent)
		return
	}
	m.logLater(func() { m.losses[name] = pendingLoss{time.Now(), logEvent} })
}

// pendingLoss delays the log line for a lost member, because its departure fact often arrives a
// moment later.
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
			r = &refusal{n.Name, clusterFull, fmt.Sprintf("the limit of %d known nodes is reached, and only %d of them are active in the cluster: run fewer nodes, or give some another --cluster-name", maxKnown, m.config.MaxMembers)}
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

// hooks are memberlist's delegates. Those about nodes run under memberlist's node lock, on any
// goroutine, even before New returns. They must never call memberlist.
type hooks struct{ m *Members }

var (
	_ memberlist.Delegate         = hooks{}
	_ memberlist.EventDelegate    = hooks{}
	_ memberlist.AliveDelegate    = hooks{}
	_ memberlist.MergeDelegate    = hooks{}
	_ memberlist.ConflictDelegate = hooks{}
	_ memberlist.PingDelegate     = hooks{}
)

// NodeMeta returns what others learn of this node.
func (h hooks) NodeMeta(int) []byte { return h.m.encodeMeta() }

// NotifyMsg takes a fact or an update off the packet goroutine, which reuses the buffer.
func (h hooks) NotifyMsg(b []byte) {
	if len(b) > maxFact {
		h.m.metrics.dropped.WithLabelValues(dropMalformed).Inc()
		return
	}
	select {
	case h.m.inbox <- bytes.Clone(b):
	default:
		h.m.metrics.dropped.WithLabelValues(dropInbox).Inc()
	}
}

// GetBroadcasts returns the facts that wait to be gossiped.
func (h hooks) GetBroadcasts(overhead, limit int) [][]byte {
	return h.m.queue.GetBroadcasts(overhead, limit)
}

// LocalState and MergeRemoteState are empty: facts are synchronised over the link.
func (h hooks) LocalState(bool) []byte        { return nil }
func (h hooks) MergeRemoteState([]byte, bool) {}

// NotifyJoin, NotifyUpdate and NotifyLeave update the member list, under the node lock.
func (h hooks) NotifyJoin(n *memberlist.Node) { h.m.handleJoin(n, "member joined") }

func (h hooks) NotifyUpdate(n *memberlist.Node) { h.m.handleJoin(n, "member changed") }

func (h hooks) NotifyLeave(n *memberlist.Node) { h.m.handleLeave(n) }

// NotifyAlive accepts or refuses a live node, under the node lock.
func (h hooks) NotifyAlive(n *memberlist.Node) error {
	if n.Name == h.m.config.Name {
		return nil // conflicts of names are NotifyConflict's
	}
	if r := h.m.checkNode(n); r != nil {
		return r
	}
	h.m.setSuspect(n.Name, false)
	return nil
}

// NotifyMerge refuses a merge if any of the other side's live members is incompatible. No lock is
// held.
func (h hooks) NotifyMerge(peers []*memberlist.Node) error {
	for _, n := range peers {
		if n.Name == h.m.config.Name {
			h.m.recordOwnAddress(address(n), n.State)
			continue
		}
		if n.State != memberlist.StateAlive && n.State != memberlist.StateSuspect {
			continue
		}
		if r := h.m.checkNode(n); r != nil {
			return r
		}
	}
	h.m.noteLosses(peers) // of nodes that the peer lists as gone, and that this node never knew
	return nil
}

// NotifyConflict reports one name at two addresses, under the node lock.
func (h hooks) NotifyConflict(existing, other *memberlist.Node) {
	h.m.handleConflict(existing.Name, address(existing), address(other))
}

// AckPayload adds nothing to the answers to probes.
func (h hooks) AckPayload() []byte { return nil }

// NotifyPingComplete clears the suspicion of a node that answered a probe.
func (h hooks) NotifyPingComplete(n *memberlist.Node, _ time.Duration, _ []byte) {
	h.m.setSuspect(n.Name, false)
}

func address(n *memberlist.Node) string {
	return net.JoinHostPort(n.Addr.String(), strconv.Itoa(int(n.Port)))
}

// WaitingState is the state, in status and metrics, of a live member beyond Config.MaxMembers.
const WaitingState = "waiting"

// waiting returns the live members beyond the limit, in the order of their own start times. Nodes
// with the same list therefore agree, and the longest-waiting member becomes active first.
func (r *memberList) waiting() map[string]bool {
	if r.live <= r.maxActive {
		return nil
	}
	live := make([]*Member, 0, r.live)
	for _, m := range r.members {
		if m.State.Live() {
			live = append(live, m)
		}
	}
	slices.SortFunc(live, func(a, b *Member) int {
		return cmp.Or(cmp.Compare(a.Meta.Boot, b.Meta.Boot), cmp.Compare(a.Name, b.Name))
	})
	names := make(map[string]bool, len(live)-r.maxActive)
	for _, m := range live[r.maxActive:] {
		names[m.Name] = true
	}
	return names
}

// activeMembers returns the active members, or only this node if it is waiting. It logs which nodes
// started or stopped waiting, and warns near the limit. Run's goroutine calls it.
func (m *Members) activeMembers(live []Member) []Member {
	waiting := make(map[string]bool)
	var with, self []Member
	for _, o := range live {
		if o.Name == m.config.Name {
			self = []Member{o}
		}
		switch {
		case o.Waiting:
			waiting[o.Name] = true
			if !m.waiting[o.Name] {
				m.logWaiting(&o)
			}
		default:
			with = append(with, o)
			if m.waiting[o.Name] {
				m.log.Info("node is now active in the cluster", "node", o.Name, "address", o.Address)
			}
		}
	}
	if state.NearBound(m.activeCount, len(with), m.config.MaxMembers) {
		m.log.Warn("the cluster is near its limit of nodes: further nodes will run standalone",
			"nodes", len(with), "most", m.config.MaxMembers)
	}
	m.activeCount = len(with)
	changed := !maps.Equal(waiting, m.waiting)
	m.waiting = waiting
	if changed {
		state.Wake(m.joinSoon) // compare with a live member soon: all must know the same ones
	}
	if waiting[m.config.Name] {
		return self
	}
	return with
}

// logWaiting counts and logs that a live member, or this node, has no place.
func (m *Members) logWaiting(o *Member) {
	m.metrics.refused.WithLabelValues(clusterFull).Inc()
	which := "that node"
	if o.Name == m.config.Name {
		which = "this node"
	}
	m.log.Warn("node refused", "node", o.Name, "address", o.Address, "reason", clusterFull, "most", m.config.MaxMembers,
		"text", fmt.Sprintf("the cluster is at its limit of %d nodes, all started before %s, which runs standalone until one of them stops: "+
			"run fewer nodes, or give some another --cluster-name", m.config.MaxMembers, which))
}

// nameConflicts tracks names that appear at two addresses. A node that crashed and restarted
// elsewhere conflicts with its old entry for about ten seconds; a longer conflict means two live
// nodes.
type nameConflicts struct {
	since map[[2]string]sighting // by name and the address that came second
	// displaced is when a peer last listed this node's name at another address.
	displaced time.Time
}

type sighting struct {
	first, last time.Time
	logged      bool
}

const (
	conflictAfter = 12 * time.Second // a crashed node's old entry is gone by then
	conflictGap   = 30 * time.Second // a conflict that is not seen for this long is over
	maxConflicts  = 256
)

// record records a conflict. It returns true once, when the conflict has lasted conflictAfter.
func (c *nameConflicts) record(name, other string, now time.Time) bool {
	key := [2]string{name, other}
	s, ok := c.since[key]
	if !ok || now.Sub(s.last) > conflictGap {
		s = sighting{first: now}
	}
	if c.since == nil || !ok && len(c.since) >= maxConflicts {
		c.since = map[[2]string]sighting{}
	}
	s.last = now
	shouldLog := !s.logged && now.Sub(s.first) >= conflictAfter
	s.logged = s.logged || shouldLog
	c.since[key] = s
	return shouldLog
}

// handleConflict handles a name that is claimed at a second address.
func (m *Members) handleConflict(name, held, claimed string) {
	now := time.Now()
	m.mu.Lock()
	shouldLog := m.conflicts.record(name, claimed, now)
	lasts := m.conflicts.since[[2]string{name, claimed}].logged
	m.mu.Unlock()
	if lasts {
		m.noteRefusal(claimed, sameName)
	}
	if shouldLog {
		m.metrics.conflicts.Inc()
		m.logLater(func() {
			m.log.Error("two live nodes have the same name: rename one", "node", name, "address", held, "other", claimed)
		})
	}
}

// recordOwnAddress records the address at which a peer lists this node. While it is wrong, the
// joiner keeps announcing the right one.
func (m *Members) recordOwnAddress(at string, s memberlist.NodeStateType) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if at == m.self || s == memberlist.StateLeft {
		m.conflicts.displaced = time.Time{}
		return
	}
	m.conflicts.displaced = time.Now()
	state.Wake(m.joinSoon)
}
