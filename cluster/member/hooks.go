package member

import (
	"bytes"
	"net"
	"strconv"
	"time"

	"github.com/hashicorp/memberlist"
)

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
func (h hooks) NodeMeta(int) []byte { return h.m.meta }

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
	h.m.noteLosses(peers)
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
