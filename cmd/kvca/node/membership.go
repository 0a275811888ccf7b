package node

import (
	"time"

	"kvca/cmd/kvca/node/settingsync"
	"kvca/proxy/status/finding"
)

const (
	// unjoinedGrace is how long a node may fail to reach --join without a finding. Its peers may start a little later.
	unjoinedGrace = 20 * time.Second
	// sourceGrace is how long the source of what was learned may be gone without a finding. A restart takes less.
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
	n.learner.describe(&m, settingsync.Settings, "settings")
	if n.current.Load().Access.KeysFile == "" {
		n.learner.describe(&m, settingsync.Tenants, "tenants")
	}
	m.KeysConflict = n.learner.keysConflict()
	if n.provedAble.Load() && n.settings.LearnsBackends() { // before that, the node is not ready instead
		m.GuardedModel = n.guardedModel()
	}
	return m
}

func hasLasted(since time.Time, grace time.Duration) bool {
	return !since.IsZero() && time.Since(since) >= grace
}

// describe adds what is wrong with the learned settings or tenants.
func (l *learner) describe(m *finding.Membership, kind settingsync.Kind, name string) {
	learned := l.sync.State(kind)
	if learned.Err != nil {
		m.Refused = append(m.Refused, finding.RefusedRules{What: name, Source: learned.Source, Error: firstLine(learned.Err)})
	}
	if hasLasted(learned.Orphaned, sourceGrace) {
		m.Orphans = append(m.Orphans, finding.Orphan{Source: learned.Source, What: name})
	}
}

// keysConflict returns the zero value unless a source's keys file has not been in force for conflictGrace.
func (l *learner) keysConflict() (c finding.KeysConflict) {
	if since := l.conflictSince.Load(); since == nil || !hasLasted(*since, conflictGrace) {
		return c
	}
	found := l.sync.TenantsConflict()
	c = finding.KeysConflict{Followed: finding.KeysFile{Node: found.Followed.Node, Path: found.Followed.File}, IsGone: found.IsGone, RevokedKeys: found.RevokedKeys}
	for _, source := range found.Differing {
		c.Differing = append(c.Differing, finding.KeysFile{Node: source.Node, Path: source.File})
	}
	return c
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
