package cluster

import (
	"slices"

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

// encodeSubtotals also takes the subtotals of backends that this node no longer lists. They have no batch and no memory.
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
	// A peer with a new link, or one that is no member here, may have booked this node's backends without asking it.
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

// bookPeerLoads enters the n subtotals of a frame in the ledger. If they are complete, the peer has no other load.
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

// applySubtotals applies n figures and the batches, memories, prefills, models and windows behind them. It returns false if they are malformed.
// It adds their backends to listed, unless that is nil.
func (l *Loads) applySubtotals(p *Peer, figures *wire.Reader, n int, listed map[state.BackendNumber]bool) bool {
	// Each list gets its own copy of the reader, which skips the list before it. A frame may end after the batches, the prefills
	// or the models.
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
