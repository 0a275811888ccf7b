package cluster

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/ledger"
)

// changedLoads returns a Subtotals frame with the changes since the last call, or nil. Only the
// flush calls it.
func (l *Loads) changedLoads() []byte {
	l.changedSubtotals = l.cfg.Ledger.Changes(l.changedSubtotals[:0])
	l.changedLeftovers = l.leftovers.takeChanges()
	if len(l.changedSubtotals)+len(l.changedLeftovers) == 0 {
		return nil
	}
	return l.encodeSubtotals(l.changedSubtotals, false, l.changedLeftovers...)
}

func (l *Loads) figuresOf(list []ledger.Subtotal) []wire.Figure {
	figures := make([]wire.Figure, 0, len(list))
	for _, s := range list {
		if e := l.backends.withNumber(s.Backend); e != nil {
			figures = append(figures, wire.Figure{Key: e.key, Load: s.Load})
		}
	}
	return figures
}

// encodeSubtotals also takes the subtotals of backends that this node no longer lists. They have no
// batch and no memory.
func (l *Loads) encodeSubtotals(list []ledger.Subtotal, complete bool, unlisted ...wire.Figure) []byte {
	var figures, batches, memories, prefills, models, windows []byte
	n := 0
	anyMemory := func(has func(ledger.Memory) bool) bool {
		return slices.ContainsFunc(list, func(s ledger.Subtotal) bool { return has(l.cfg.Ledger.SentMemory(s.Backend)) })
	}
	// A list needs all lists before it.
	hasMemory := anyMemory(func(m ledger.Memory) bool { return m != ledger.Memory{} })
	hasWindows := hasMemory && anyMemory(func(m ledger.Memory) bool { return m.Windows != ledger.Windows{} })
	hasModels := hasWindows || hasMemory && anyMemory(func(m ledger.Memory) bool { return m.Models != nil })
	add := func(f wire.Figure, batch ledger.Batch, memory ledger.Memory) {
		figures = wire.AppendFigure(figures, &f)
		batches = wire.AppendBatch(batches, batch)
		if hasMemory {
			memories = wire.AppendMemory(memories, memory)
			prefills = wire.AppendPrefills(prefills, memory)
		}
		if hasModels {
			models = wire.AppendModels(models, memory.Models)
		}
		if hasWindows {
			windows = wire.AppendWindows(windows, memory.Windows)
		}
		n++
	}
	for _, f := range unlisted {
		add(f, ledger.Batch{}, ledger.Memory{})
	}
	for _, s := range list {
		if e := l.backends.withNumber(s.Backend); e != nil {
			var memory ledger.Memory
			if hasMemory {
				memory = l.cfg.Ledger.SentMemory(s.Backend)
			}
			add(wire.Figure{Key: e.key, Load: s.Load}, l.cfg.Ledger.SentBatch(s.Backend), memory)
		}
	}
	return slices.Concat(wire.AppendSubtotals(nil, complete, n), figures, batches, memories, prefills, models, windows)
}

// resendLoads makes the next flush send a peer all subtotals, and the next held set go out even if
// empty.
func (l *Loads) resendLoads(p *Peer) {
	p.needsSubtotals.Store(true)
	p.mu.Lock()
	p.sentHolds = true
	p.mu.Unlock()
	state.Wake(l.flushDue)
}

// handlePeerLoads applies a peer's loads.
func (l *Loads) handlePeerLoads(p *Peer, r *wire.Reader) {
	complete, n := r.Subtotals()
	figures := *r
	l.bookPeerLoads(p, r, n, complete)
	// A peer with a new link, or one that is no member here, may have booked this node's backends
	// without asking it.
	if complete || !l.owners.isLive(p.name) {
		for range n {
			f := figures.Figure()
			if e := l.backends.withKey(f.Key); e != nil && f.Load.Active > 0 && !figures.Bad() {
				l.owners.awaitHolds(e, l.cfg.Now())
			}
		}
	}
	if complete {
		p.loadsLink.Store(p.link.Load())
	}
}

// bookPeerLoads enters the n subtotals of a frame in the ledger. If they are complete, the peer has
// no other load.
func (l *Loads) bookPeerLoads(p *Peer, r *wire.Reader, n int, complete bool) {
	l.listing.RLock()
	defer l.listing.RUnlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	var listed map[state.BackendNumber]bool
	if complete {
		clear(p.unlistedLoads)
		listed = make(map[state.BackendNumber]bool)
	}
	if !l.applySubtotals(p, r, n, listed) {
		p.Malformed(wire.Subtotals)
	}
	if complete {
		l.cfg.Ledger.KeepPeerLoads(p.holder, listed, l.cfg.Now())
	}
}

// applySubtotals applies n figures and the batches, memories, prefills, models and windows that
// follow them. It returns false if they are malformed. It adds their backends to listed, unless
// that is nil.
func (l *Loads) applySubtotals(p *Peer, figures *wire.Reader, n int, listed map[state.BackendNumber]bool) bool {
	// Each list gets its own copy of the reader, which skips the list before it. A frame may end
	// after the batches, the prefills or the models.
	batches := *figures
	for range n {
		batches.Figure()
	}
	memories := batches
	for range n {
		memories.Batch()
	}
	hasMemories := memories.Rest() > 0
	prefills := memories
	for i := 0; hasMemories && i < n; i++ {
		prefills.Memory()
	}
	models := prefills
	for i := 0; hasMemories && i < n; i++ {
		models.Prefills(new(ledger.Memory))
	}
	hasModels := models.Rest() > 0
	windows := models
	for i := 0; hasModels && i < n; i++ {
		windows.Models()
	}
	hasWindows := windows.Rest() > 0
	for range n {
		f := figures.Figure()
		batch := batches.Batch()
		var memory ledger.Memory
		if hasMemories {
			memory = memories.Memory()
			prefills.Prefills(&memory)
		}
		if hasModels {
			memory.Models = models.Models()
		}
		if hasWindows {
			memory.Windows = windows.Windows()
		}
		switch e := l.backends.withKey(f.Key); {
		case windows.Bad():
		case e == nil:
			p.keepUnlisted(f.Key, peerSubtotal{f.Load, batch, memory})
		default:
			l.setPeerLoad(p, e.number, peerSubtotal{f.Load, batch, memory})
			if listed != nil {
				listed[e.number] = true
			}
		}
	}
	return !windows.Bad()
}

// setPeerLoad replaces what a peer has reported of one backend.
func (l *Loads) setPeerLoad(p *Peer, s state.BackendNumber, report peerSubtotal) {
	l.cfg.Ledger.SetPeerMemory(p.holder, s, report.memory)
	l.cfg.Ledger.SetPeerBatch(p.holder, s, report.batch, l.cfg.Now())
	l.cfg.Ledger.SetPeerLoad(p.holder, s, report.load)
}

// sendLoads sends a peer this node's changed loads, or all of them if it is new or missed a
// frame.
func (l *Loads) sendLoads(p *Peer, changed []byte) {
	if p.needsSubtotals.Swap(false) {
		changed = l.encodeSubtotals(l.cfg.Ledger.Subtotals(nil), true, l.leftovers.subtotals()...)
	}
	if changed != nil && !p.Send(link.Urgent, wire.Subtotals, changed) {
		p.needsSubtotals.Store(true)
	}
}

// leftovers are this node's running requests on backends that it has dropped. They are safe for
// concurrent use. The ledger bounds them, since it keeps each one's hold until its release.
//
// A request counts on its engine until it ends, whichever nodes list the backend. The ledger has
// rows only for listed backends, so other loads wait under the backend's key. Say nodes read an
// edit of their files a second apart:
//
//   - gw-1 drops e first, while 8 of its requests run there. It goes on reporting them, so gw-2
//     sends e no further 8.
//   - gw-1 adds e first, and fills it. gw-2 keeps those reports, and books them as soon as it has e
//     too.
type leftovers struct {
	count atomic.Int64 // of keyOf, and one more during collect. At 0, requests take no lock here.

	mu    sync.Mutex
	keyOf map[ledger.ID]uint64 // each request's backend
	// unlisted counts the requests by backend, except on one that is listed again: the ledger
	// reports those. changed are the backends whose count the peers have yet to get.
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

// handBack books the requests on a backend that is listed again, and reports whether the peers must
// get all subtotals again.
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

// release forgets a request, and reports whether it was a leftover. Call it after the ledger's
// Release.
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

// holds returns the holds on unlisted backends. Every peer gets them in its held set, since this
// node does not track which node owns such a backend.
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

// keepUnlisted keeps a peer's report of a backend that this node does not list, for at most
// wire.MaxRoster backends. p.mu is held.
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

// openBackend enters a backend in the table, and books the loads that it has already. It returns
// nil if another one has the same key.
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

// closeBackend takes a backend out of the table, and keeps its loads. The caller then has the
// ledger's row reset.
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

// scheduleHeldSet sends this node's holds to a peer at the next tick.
func (l *Loads) scheduleHeldSet(p *Peer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.heldDue = 0
}
