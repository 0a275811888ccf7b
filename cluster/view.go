package cluster

import (
	"slices"
	"strings"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/ledger"
	"kvca/state/ring"
)

// View is an immutable snapshot of the live nodes and the owner of each backend.
type View struct {
	ring *ring.Ring
	// names are the live nodes, sorted; self is this node's index.
	names []string
	self  int
	// peers is parallel to names, with nil at self.
	peers []*Peer
	// ownerOf maps a slot to its owner's index.
	ownerOf []uint8
	// Term counts the member sets that this node has seen, Since is when it first saw this one, and
	// Sum identifies the set on all nodes.
	Term  uint64
	Since time.Duration
	Sum   uint64
}

// Size returns the number of live nodes, including this one.
func (v *View) Size() int { return len(v.names) }

// Peers returns one element for each live node; this node's is nil. Do not modify it.
func (v *View) Peers() []*Peer { return v.peers }

// OwnerOf returns the peer that owns a key (see ring.Key), or own if this node does.
func (v *View) OwnerOf(key uint64) (p *Peer, own bool) {
	i := v.ring.Index(key)
	return v.peers[i], i == v.self
}

// alone reports whether this is the only node.
func (v *View) alone() bool { return len(v.names) == 1 }

// owner returns the index of a slot's owner.
func (v *View) owner(s state.Slot) int {
	if int(s) < len(v.ownerOf) {
		return int(v.ownerOf[s])
	}
	return v.self
}

// peer returns a slot's owner, or nil for this node.
func (v *View) peer(s state.Slot) *Peer { return v.peers[v.owner(s)] }

// handover is how long a new owner relies on peers' subtotals, and a former owner keeps answering.
const handover = lease

// rebuildView builds a new view, updates this node's roles, and schedules held sets if the members have
// changed.
func (c *Cluster) rebuildView() {
	c.viewMu.Lock()
	defer c.viewMu.Unlock()
	old := c.view.Load()
	v := &View{ring: ring.New(c.liveNames())}
	v.names = v.ring.Names()
	v.self = slices.Index(v.names, c.cfg.Node)
	v.peers = make([]*Peer, len(v.names))
	for i, name := range v.names {
		if i != v.self {
			v.peers[i] = c.peers.get(name)
		}
	}
	now := c.cfg.Now()
	v.setTerm(old, now)
	for _, e := range c.backends.all() {
		for int(e.slot) >= len(v.ownerOf) {
			v.ownerOf = append(v.ownerOf, uint8(v.self))
		}
		place := v.ring.Index(e.key)
		v.ownerOf[e.slot] = uint8(place)
		c.setRole(e, place == v.self, now)
	}
	c.view.Store(v)
	if old == nil || !slices.Equal(old.names, v.names) {
		c.scheduleHeldSets(v, now)
	}
}

// assignOwner assigns an owner to a new backend.
func (c *Cluster) assignOwner(e *backendState) {
	c.viewMu.Lock()
	defer c.viewMu.Unlock()
	v := *c.view.Load()
	owner := v.ring.Index(e.key)
	if int(e.slot) < len(v.ownerOf) {
		v.ownerOf = slices.Clone(v.ownerOf) // readers may still use the old view
		v.ownerOf[e.slot] = uint8(owner)
	} else {
		for len(v.ownerOf) < int(e.slot) {
			v.ownerOf = append(v.ownerOf, uint8(v.self))
		}
		v.ownerOf = append(v.ownerOf, uint8(owner)) // beyond what the former view reads
	}
	c.setRole(e, owner == v.self, c.cfg.Now())
	c.view.Store(&v)
}

// setTerm sets Term, Since and Sum.
func (v *View) setTerm(old *View, now time.Duration) {
	if old != nil && slices.Equal(old.names, v.names) {
		v.Term, v.Since, v.Sum = old.Term, old.Since, old.Sum
		return
	}
	v.Term, v.Since, v.Sum = 1, now, ring.Key(strings.Join(v.names, "\x00"))
	if old != nil {
		v.Term = old.Term + 1
	}
}

// setRole updates this node's role for a backend. The caller holds mu.
func (c *Cluster) setRole(e *backendState, own bool, now time.Duration) {
	role := e.role
	switch {
	case own && role == ledger.Follower:
		role, e.until = ledger.Learning, now+handover
	case !own && role != ledger.Follower:
		role, e.until = ledger.Follower, now+handover
	}
	if role != e.role {
		e.role = role
		c.cfg.Ledger.SetRole(e.slot, role)
	}
}

// finishHandovers turns Learning into Owner once the handover is over.
func (c *Cluster) finishHandovers(now time.Duration) {
	c.viewMu.Lock()
	defer c.viewMu.Unlock()
	for _, e := range c.backends.all() {
		if e.role == ledger.Learning && now >= e.until {
			e.role = ledger.Owner
			c.cfg.Ledger.SetRole(e.slot, ledger.Owner)
		}
	}
}

// answersFor reports whether this node owns a backend, or did so within the handover time.
func (c *Cluster) answersFor(v *View, e *backendState, now time.Duration) bool {
	if v.owner(e.slot) == v.self {
		return true
	}
	c.viewMu.Lock()
	defer c.viewMu.Unlock()
	return e.role != ledger.Follower || now < e.until
}

// countOwned returns how many backends this node owns.
func (c *Cluster) countOwned() (n int) {
	v := c.view.Load()
	for _, e := range c.backends.all() {
		if v.owner(e.slot) == v.self {
			n++
		}
	}
	return n
}

// Open registers a backend in a slot. Call it after the router has taken the slot and before the
// backend can be chosen.
func (c *Cluster) Open(s state.Slot, id string) {
	e := c.backends.open(s, id)
	if e == nil {
		c.log.Error("backend is not shared with the cluster: another one has its key; rename it", "backend", id)
		return
	}
	e.generation.Store(c.facts.generation(id))
	c.assignOwner(e)
	c.fleetDue()
	for _, s := range c.services {
		notify(s.BackendOpened, e.key)
	}
	for _, p := range c.peers.all() {
		p.repair.request() // earlier deltas for this backend were dropped
	}
}

// Close removes the backend in a slot. Call it before the router frees the slot.
func (c *Cluster) Close(s state.Slot) {
	e := c.backends.atSlot(s)
	if e != nil {
		// Clear its load at the peers now, since the slot may be reused.
		none := wire.AppendFigure(wire.AppendSubtotals(nil, false, 1), &wire.Figure{Key: e.key})
		for _, p := range c.peers.all() {
			p.Send(link.Urgent, wire.Subtotals, none)
		}
	}
	c.backends.close(s)
	if e != nil {
		for _, s := range c.services {
			notify(s.BackendClosed, e.key)
		}
	}
	c.cfg.Ledger.SetRole(s, ledger.Owner)
	c.fleetDue()
}
