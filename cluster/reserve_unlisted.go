package cluster

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/ledger"
)

// leftovers are this node's running requests on backends that it has dropped. They are safe for concurrent use. The ledger bounds them,
// since it keeps each one's hold until its release.
//
// A request counts on its engine until it ends, whichever nodes list the backend. The ledger has rows only for listed backends, so
// other loads wait under the backend's key. Say nodes read an edit of their files a second apart:
//
//   - gw-1 drops e first, while 8 of its requests run there. It goes on reporting them, so gw-2 sends e no further 8.
//   - gw-1 adds e first, and fills it. gw-2 keeps those reports, and books them as soon as it has e too.
type leftovers struct {
	count atomic.Int64 // of keyOf, and one more during collect. At 0, requests take no lock here.

	mu    sync.Mutex
	keyOf map[ledger.ID]uint64 // each request's backend
	// unlisted counts the requests by backend, except on one that is listed again: the ledger reports those. changed are the backends
	// whose count the peers have yet to get.
	unlisted map[uint64]int64
	changed  map[uint64]bool
}

func newLeftovers() *leftovers {
	return &leftovers{keyOf: make(map[ledger.ID]uint64), unlisted: make(map[uint64]int64), changed: make(map[uint64]bool)}
}

// collect takes over the holds on a backend that is being dropped, and reports whether it has any.
func (o *leftovers) collect(books *ledger.Ledger, e *backendState) (hasAny bool) {
	o.count.Add(1) // before the holds are read, or a release in between would miss them
	defer o.count.Add(-1)
	o.mu.Lock()
	defer o.mu.Unlock()
	holds := books.Holds(ledger.Self, nil, func(s state.BackendNumber) bool { return s == e.number })
	for _, h := range holds {
		if _, isKnown := o.keyOf[h.ID]; !isKnown {
			o.count.Add(1)
		}
		o.keyOf[h.ID] = e.key
	}
	if len(holds) > 0 {
		o.unlisted[e.key] = int64(len(holds))
	}
	o.changed[e.key] = true
	return len(holds) > 0
}

// handBack books the requests on a backend that is listed again, and reports whether the peers must get all subtotals anew.
func (o *leftovers) handBack(books *ledger.Ledger, e *backendState) (wasReported bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	wasReported = o.unlisted[e.key] > 0 || o.changed[e.key]
	delete(o.unlisted, e.key)
	delete(o.changed, e.key)
	for id, key := range o.keyOf {
		if key == e.key {
			books.Adopt(ledger.Self, ledger.Held{ID: id, Backend: e.number, Prefilled: true})
		}
	}
	return wasReported
}

func (o *leftovers) has(id ledger.ID) bool {
	if o.count.Load() == 0 {
		return false
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	_, isLeftover := o.keyOf[id]
	return isLeftover
}

// release forgets a request, and reports whether it was a leftover. Call it after the ledger's Release.
func (o *leftovers) release(id ledger.ID) (wasLeftover bool) {
	if o.count.Load() == 0 {
		return false
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	key, wasLeftover := o.keyOf[id]
	if !wasLeftover {
		return false
	}
	delete(o.keyOf, id)
	o.count.Add(-1)
	if o.unlisted[key] > 0 {
		o.unlisted[key]--
		o.changed[key] = true
	}
	if o.unlisted[key] == 0 {
		delete(o.unlisted, key)
	}
	return true
}

// takeChanges returns the subtotals that have changed since the last call.
func (o *leftovers) takeChanges() []wire.Figure {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.changed) == 0 {
		return nil
	}
	defer clear(o.changed)
	return o.figuresOf(slices.Sorted(maps.Keys(o.changed)))
}

// subtotals returns all that are not 0.
func (o *leftovers) subtotals() []wire.Figure {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.figuresOf(slices.Sorted(maps.Keys(o.unlisted)))
}

func (o *leftovers) figuresOf(keys []uint64) (figures []wire.Figure) {
	for _, key := range keys {
		figures = append(figures, wire.Figure{Key: key, Load: ledger.Load{Active: o.unlisted[key]}})
	}
	return figures
}

// holds returns those on unlisted backends. Every peer gets them in its held set, since this node does not follow who owns such a backend.
func (o *leftovers) holds() (list []wire.Hold) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for id, key := range o.keyOf {
		if o.unlisted[key] > 0 {
			list = append(list, wire.Hold{ID: id, Key: key, Prefilled: true})
		}
	}
	return list
}

// peerSubtotal is what a peer has reported of one backend.
type peerSubtotal struct {
	load   ledger.Load
	batch  ledger.Batch
	memory ledger.Memory
}

// keepUnlisted keeps a peer's report of a backend that this node does not list, for at most wire.MaxRoster backends. p.mu is held.
func (p *Peer) keepUnlisted(key uint64, report peerSubtotal) {
	delete(p.unlistedLoads, key)
	if report.load.Active <= 0 || len(p.unlistedLoads) >= wire.MaxRoster {
		return
	}
	if p.unlistedLoads == nil {
		p.unlistedLoads = make(map[uint64]peerSubtotal)
	}
	p.unlistedLoads[key] = report
}

// openBackend enters a backend in the table, and books the loads that it has already. It returns nil if another one has the same key.
func (l *Loads) openBackend(s state.BackendNumber, id string) *backendState {
	l.listing.Lock()
	defer l.listing.Unlock()
	e := l.backends.open(s, id)
	if e == nil {
		return nil
	}
	wasReported := l.leftovers.handBack(l.cfg.Ledger, e)
	for _, p := range l.peers.all() {
		p.mu.Lock()
		if report, isKept := p.unlistedLoads[e.key]; isKept {
			l.setPeerLoad(p, s, report)
			delete(p.unlistedLoads, e.key)
		}
		p.mu.Unlock()
		if wasReported {
			l.resendLoads(p)
		}
	}
	return e
}

// closeBackend takes a backend out of the table, and keeps its loads. The caller then has the ledger's row reset.
func (l *Loads) closeBackend(e *backendState) {
	l.listing.Lock()
	defer l.listing.Unlock()
	l.backends.close(e.number)
	hasLeftovers := l.leftovers.collect(l.cfg.Ledger, e)
	for _, p := range l.peers.all() {
		p.mu.Lock()
		load, batch, memory := l.cfg.Ledger.PeerReport(p.holder, e.number)
		p.keepUnlisted(e.key, peerSubtotal{load, batch, memory})
		p.mu.Unlock()
		if hasLeftovers {
			l.scheduleHeldSet(p)
		}
	}
	state.Wake(l.flushDue)
}

// scheduleHeldSet has a peer get this node's holds with the next beat.
func (l *Loads) scheduleHeldSet(p *Peer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.heldDue = 0
}
