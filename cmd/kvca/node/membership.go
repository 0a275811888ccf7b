package node

import (
	"time"

	"kvca/proxy/status/finding"
)

const (
	// unjoinedGrace is how long a node may fail to reach --join without a finding. Its peers may
	// start a little later.
	unjoinedGrace = 20 * time.Second
	// sourceGrace is how long the source of what was learned may be gone without a finding. A
	// restart takes less.
	sourceGrace = 30 * time.Second
)

// membership returns the zero value for a node without peers.
func (n *Node) membership() (m finding.Membership) {
	if n.peers == nil {
		return m
	}
	if failure := n.peers.JoinFailure(); hasLasted(failure.Since, unjoinedGrace) {
		m.JoinFailure = failure
	}
	for _, unlisted := range n.peers.Unlisted() {
		if hasLasted(unlisted.Since, sourceGrace) {
			m.Orphans = append(m.Orphans, finding.Orphan{Source: unlisted.Node, Backends: unlisted.IDs})
		}
	}
	learned := n.learner.sync.State()
	if learned.Err != nil {
		m.Refused = finding.RefusedRules{Source: learned.Source, Error: firstLine(learned.Err)}
	}
	if hasLasted(learned.Orphaned, sourceGrace) {
		m.Orphans = append(m.Orphans, finding.Orphan{Source: learned.Source})
	}
	// Before that, the node is not ready instead.
	if n.provedAble.Load() && n.settings.LearnsBackends() {
		m.GuardedModel = n.guardedModel()
	}
	return m
}

func hasLasted(since time.Time, grace time.Duration) bool {
	return !since.IsZero() && time.Since(since) >= grace
}

// guardedModel is localFleet.guardedModel for any peer.
func (n *Node) guardedModel() string {
	own := localFleet{backends: n.pool.Status()}
	fleets, _ := n.peers.PeerFleets()
	for _, peer := range fleets {
		if why := own.guardedModel(peer); why != "" {
			return why
		}
	}
	return ""
}
