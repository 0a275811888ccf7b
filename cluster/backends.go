package cluster

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/state"
	"kvca/state/ledger"
	"kvca/state/ring"
)

// backendState is one backend as this node knows it.
type backendState struct {
	id     string
	key    uint64
	number state.BackendNumber
	// generation is the cluster's count of the times its cache was lost.
	generation atomic.Uint64
	// adopted is when the generation last came from a peer, 0 never.
	adopted atomic.Int64
	// age is how long the oldest location in its full mirror has been idle, as
	// the owner says, in milliseconds plus one; 0 if it is not full.
	age atomic.Uint64
	// requested is whether every peer is due to be asked for the backend's locations; fetched, whether
	// one has sent them all, or all have been asked.
	requested, fetched atomic.Bool
	// newUntil is the time, by Config.Now, before which this node gives away none of its slots as the owner.
	newUntil atomic.Int64

	// ownership.mu guards the fields below.
	role ledger.Role
	// until is when learning ends, or when a former owner stops answering.
	until time.Duration
}

// backendTable finds entries by backend number and by key. It is read for every frame and
// written when the fleet changes.
type backendTable struct {
	mu       sync.RWMutex
	byNumber []*backendState
	byKey    map[uint64]*backendState
}

// open adds a backend. It returns nil if another one has the same key.
func (b *backendTable) open(s state.BackendNumber, id string) *backendState {
	b.mu.Lock()
	defer b.mu.Unlock()
	e := &backendState{id: id, key: ring.Key(id), number: s}
	if b.byKey[e.key] != nil {
		return nil
	}
	for int(s) >= len(b.byNumber) {
		b.byNumber = append(b.byNumber, nil)
	}
	b.byKey[e.key], b.byNumber[s] = e, e
	return e
}

func (b *backendTable) close(s state.BackendNumber) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if int(s) < len(b.byNumber) && b.byNumber[s] != nil {
		delete(b.byKey, b.byNumber[s].key)
		b.byNumber[s] = nil
	}
}

// withNumber returns backend s, nil for none.
func (b *backendTable) withNumber(s state.BackendNumber) *backendState {
	b.mu.RLock()
	defer b.mu.RUnlock()
	if int(s) < len(b.byNumber) {
		return b.byNumber[s]
	}
	return nil
}

// keyAt returns the key of backend s, or 0 and false.
func (b *backendTable) keyAt(s state.BackendNumber) (key uint64, ok bool) {
	if e := b.withNumber(s); e != nil {
		return e.key, true
	}
	return 0, false
}

// withKey returns the backend of that key, nil for one that this node does not know.
func (b *backendTable) withKey(key uint64) *backendState {
	b.mu.RLock()
	defer b.mu.RUnlock()
	return b.byKey[key]
}

func (b *backendTable) count() int {
	b.mu.RLock()
	defer b.mu.RUnlock()
	return len(b.byKey)
}

// all lists the backends in the order of their numbers.
func (b *backendTable) all() []*backendState {
	b.mu.RLock()
	defer b.mu.RUnlock()
	return slices.DeleteFunc(slices.Clone(b.byNumber), func(e *backendState) bool { return e == nil })
}

// Open registers a backend under a number. Call it after the router has taken the number and before the
// backend can be chosen.
func (c *Cluster) Open(s state.BackendNumber, id string) {
	e := c.loads.openBackend(s, id)
	if e == nil {
		c.cfg.Logger.Error("backend is not shared with the cluster: another one has its key; rename it", "backend", id)
		return
	}
	e.generation.Store(c.facts.generation(id))
	if c.Ready() { // a starting node's backends are not new to the cluster
		c.loads.markNew(e)
	}
	c.owners.assignOwner(e)
	if owner := c.owners.view.Load().peer(s); owner != nil && c.cfg.Ledger.Own(s).Active > 0 {
		c.loads.scheduleHeldSet(owner)
	}
	c.services.changed()
	for _, s := range c.services {
		notify(s.BackendOpened, e.key)
	}
	for _, p := range c.peers.all() {
		p.repair.requestNewBackends() // earlier deltas for this backend were dropped
	}
	e.requested.Store(true)
}

// Close removes the backend with a number. Its running requests go on counting at the peers. Call it before the router frees the number.
func (c *Cluster) Close(s state.BackendNumber) {
	e := c.backends.withNumber(s)
	if e != nil {
		c.loads.closeBackend(e)
		for _, s := range c.services {
			notify(s.BackendClosed, e.key)
		}
	}
	c.cfg.Ledger.SetRole(s, ledger.Owner)
	c.services.changed()
}

// Restarted starts a new generation of a backend on all nodes, because its engine lost its cache.
// It does nothing if a peer has already reported the same restart.
func (c *Cluster) Restarted(s state.BackendNumber) {
	e := c.backends.withNumber(s)
	if e == nil {
		c.cfg.Map.Void(s)
		return
	}
	now := c.cfg.Now()
	if at := e.adopted.Swap(0); at != 0 && now-time.Duration(at) < sameRestart {
		return
	}
	next := e.generation.Add(1)
	c.cfg.Map.Void(s)
	c.facts.publishGeneration(e.id, next)
}

// sameRestart is how long after a peer this node may notice the same restart: the
// metrics of an idle backend are read every 16 s, give or take a tenth.
const sameRestart = 20 * time.Second

// Flushed starts a new generation of a backend on all nodes, because this node has had its cache
// cleared. Unlike a restart, no peer can have reported that already.
func (c *Cluster) Flushed(s state.BackendNumber) {
	if e := c.backends.withNumber(s); e != nil {
		e.adopted.Store(0)
	}
	c.Restarted(s)
}
