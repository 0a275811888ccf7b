package cluster

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"kvca/state"
	"kvca/state/ledger"
	"kvca/state/ring"
)

// handover is how long a new owner relies on peers' subtotals, and a former owner keeps answering.
// It is one lease: the time for which a peer's load counts after its last frame on the link, the
// direct connection to it.
const handover = lease

// ownership maintains the view, and this node's role for each backend.
//
// This node's role for a backend is Follower if another node owns it, Learning just after it took
// the backend over, and then Owner.
type ownership struct {
	*shared
	mu   sync.Mutex // serializes changes of the view, and guards the backends' roles
	view atomic.Pointer[View]
}

func (o *ownership) isLive(name string) bool { return o.liveMember(name) != nil }

// liveNames are the names of all live nodes, this one's included.
func (o *ownership) liveNames() []string {
	names := []string{o.cfg.Node}
	for _, m := range *o.live.Load() {
		names = append(names, m.Name)
	}
	return names
}

// rebuildView builds a new view, updates this node's roles, and schedules held sets if the owners
// have changed.
func (o *ownership) rebuildView() {
	o.mu.Lock()
	defer o.mu.Unlock()
	old := o.view.Load()
	v := &View{ring: ring.New(o.liveNames())}
	v.names = v.ring.Names()
	v.self = slices.Index(v.names, o.cfg.Node)
	v.peers = make([]*Peer, len(v.names))
	v.fleets = make([]*peerFleet, len(v.names))
	for i, name := range v.names {
		if i != v.self {
			v.peers[i] = o.peers.get(name)
		}
		if p := v.peers[i]; p != nil {
			v.fleets[i] = p.fleet.Load()
		}
	}
	now := o.cfg.Now()
	v.setTerm(old, now)
	for _, e := range o.backends.all() {
		o.setOwner(v, e, now)
	}
	o.view.Store(v)
	if old == nil || !slices.Equal(old.names, v.names) || !slices.Equal(old.ownerOf, v.ownerOf) {
		o.scheduleHeldSets(v, now)
	}
}

// assignOwner assigns an owner to a new backend.
func (o *ownership) assignOwner(e *backendState) {
	o.mu.Lock()
	defer o.mu.Unlock()
	v := *o.view.Load()
	if int(e.number) < len(v.ownerOf) {
		v.ownerOf = slices.Clone(v.ownerOf) // readers may still use the old view, but not beyond its end
	}
	if v.backendOwner(e.key) == v.self && !v.alone() {
		// Peers that get the backend at the same time don't know yet that this node has it, and
		// book it themselves. Starting as a Follower makes setOwner enter Learning, which counts
		// their subtotals.
		e.role = ledger.Follower
	}
	o.setOwner(&v, e, o.cfg.Now())
	o.view.Store(&v)
}

// setOwner enters a backend's owner in a view that is not published yet. The caller holds mu.
func (o *ownership) setOwner(v *View, e *backendState, now time.Duration) {
	for int(e.number) >= len(v.ownerOf) {
		v.ownerOf = append(v.ownerOf, uint8(v.self))
	}
	ownerIndex := v.backendOwner(e.key)
	v.ownerOf[e.number] = uint8(ownerIndex)
	o.setRole(e, ownerIndex == v.self, now)
}

// setRole updates this node's role for a backend. The caller holds mu.
func (o *ownership) setRole(e *backendState, own bool, now time.Duration) {
	switch {
	case own && e.role == ledger.Follower:
		e.role = ledger.Learning
	case !own && e.role != ledger.Follower:
		e.role = ledger.Follower
	default:
		return
	}
	e.until = now + handover
	o.cfg.Ledger.SetRole(e.number, e.role)
	if own {
		o.cfg.Ledger.AwaitHolds(e.number)
	}
}

// countReportedLoads makes an owner rely on subtotals for one more handover, because a peer without
// a link uses the backend and can't reserve here.
func (o *ownership) countReportedLoads(e *backendState, now time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if e.role != ledger.Follower {
		e.role = ledger.Learning
		e.until = now + handover
		o.cfg.Ledger.SetRole(e.number, e.role)
	}
}

// awaitHolds is countReportedLoads for a peer whose held set is still to come, so that its requests
// count beside new grants.
func (o *ownership) awaitHolds(e *backendState, now time.Duration) {
	o.countReportedLoads(e, now)
	o.mu.Lock()
	defer o.mu.Unlock()
	if e.role == ledger.Learning {
		o.cfg.Ledger.AwaitHolds(e.number)
	}
}

// finishHandovers turns Learning into Owner once the handover is over.
func (o *ownership) finishHandovers(now time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, e := range o.backends.all() {
		if e.role == ledger.Learning && now >= e.until {
			e.role = ledger.Owner
			o.cfg.Ledger.SetRole(e.number, ledger.Owner)
		}
	}
}

// answersFor reports whether this node owns a backend, or did so within the handover time.
func (o *ownership) answersFor(v *View, e *backendState, now time.Duration) bool {
	if v.owner(e.number) == v.self {
		return true
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	return e.role != ledger.Follower || now < e.until
}

// countOwned returns how many backends this node owns.
func (o *ownership) countOwned() (n int) {
	v := o.view.Load()
	for _, e := range o.backends.all() {
		if v.owner(e.number) == v.self {
			n++
		}
	}
	return n
}

// scheduleHeldSets schedules full held sets, with jitter, because the owners have changed.
func (o *ownership) scheduleHeldSets(v *View, now time.Duration) {
	for _, p := range v.peers {
		if p != nil {
			p.mu.Lock()
			p.heldDue = now + time.Duration(o.cfg.Rand()%uint64(reassertJitter))
			p.sentHolds = true // even an empty set must be sent
			p.resyncDue.Store(true)
			p.mu.Unlock()
		}
	}
}

// reassertJitter spreads the held sets over time, since all nodes see a change of owners together.
const reassertJitter = 100 * time.Millisecond

// View is an immutable snapshot of the live nodes and the owner of each backend.
type View struct {
	ring *ring.Ring
	// names are the live nodes, sorted; self is this node's index.
	names []string
	self  int
	// peers is parallel to names, with nil at self.
	peers []*Peer
	// fleets are their backends, with nil at self.
	fleets []*peerFleet
	// ownerOf maps a backend's number to its owner's index.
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

// owner returns the index of a backend's owner. A number that the view lacks, such as the number of
// a backend that was just removed, belongs to this node.
func (v *View) owner(s state.BackendNumber) int {
	if int(s) < len(v.ownerOf) {
		return int(v.ownerOf[s])
	}
	return v.self
}

// peer returns a backend's owner, or nil for this node.
func (v *View) peer(s state.BackendNumber) *Peer { return v.peers[v.owner(s)] }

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

// peerFleet is an immutable set of the backends that a peer has. nil stands for a peer that has not
// listed them yet, and is assumed to have all.
type peerFleet struct {
	keys []uint64 // sorted
}

func (f *peerFleet) has(key uint64) bool {
	if f == nil {
		return true
	}
	_, found := slices.BinarySearch(f.keys, key)
	return found
}

// backendOwner returns the index of the owner of a backend that this node has: the first node in
// the key's rendezvous order that has it too.
func (v *View) backendOwner(key uint64) int {
	first := v.ring.Index(key)
	if v.fleets[first].has(key) {
		return first
	}
	return v.ring.IndexAmong(key, func(i int) bool { return v.fleets[i].has(key) })
}

// OwnerName returns the name of the owner of a key by its id, among all nodes. That is a backend's
// owner too, unless the node lacks the backend.
func (v *View) OwnerName(id string) string { return v.ring.Owner(ring.Key(id)) }
