package member

import (
	"time"

	"kvca/state"

	"github.com/hashicorp/memberlist"
)

// nameConflicts tracks names that appear at two addresses. A node that crashed and restarted elsewhere
// conflicts with its old entry for about ten seconds; a longer conflict means two live nodes.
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
	tell := !s.logged && now.Sub(s.first) >= conflictAfter
	s.logged = s.logged || tell
	c.since[key] = s
	return tell
}

// handleConflict handles a name that is claimed at a second address.
func (m *Members) handleConflict(name, held, claimed string) {
	now := time.Now()
	m.mu.Lock()
	tell := m.conflicts.record(name, claimed, now)
	lasts := m.conflicts.since[[2]string{name, claimed}].logged
	m.mu.Unlock()
	if lasts {
		m.noteRefusal(claimed, sameName)
	}
	if tell {
		m.metrics.conflicts.Inc()
		m.logLater(func() {
			m.log.Error("two live nodes have the same name: rename one", "node", name, "address", held, "other", claimed)
		})
	}
}

// recordOwnAddress records the address at which a peer lists this node. While it is wrong, the joiner keeps
// announcing the right one.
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
