package cluster

import (
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state/ledger"
)

// changedLoads returns a Subtotals frame with the changes since the last call, or nil. Only the
// flush calls it.
func (l *Loads) changedLoads() []byte {
	l.changedSubtotals = l.cfg.Ledger.Changes(l.changedSubtotals[:0])
	if len(l.changedSubtotals) == 0 {
		return nil
	}
	return l.encodeSubtotals(l.changedSubtotals, false)
}

func (l *Loads) encodeSubtotals(list []ledger.Subtotal, complete bool) []byte {
	figures := make([]wire.Figure, 0, len(list))
	for _, s := range list {
		if e := l.backends.atSlot(s.Slot); e != nil {
			figures = append(figures, wire.Figure{Key: e.key, Load: s.Load})
		}
	}
	b := wire.AppendSubtotals(nil, complete, len(figures))
	for i := range figures {
		b = wire.AppendFigure(b, &figures[i])
	}
	return b
}

// resendLoads makes the next flush send a peer all subtotals, and the next held set go out even if
// empty.
func (l *Loads) resendLoads(p *Peer) {
	p.mu.Lock()
	p.needsSubtotals, p.sentHolds = true, true
	p.mu.Unlock()
	signal(l.flushDue)
}

// handlePeerLoads applies a peer's loads.
func (l *Loads) handlePeerLoads(p *Peer, r *wire.Reader) {
	complete, n := r.Subtotals()
	if complete {
		for _, e := range l.backends.all() {
			l.cfg.Ledger.SetPeerLoad(p.holder, e.slot, ledger.Load{})
		}
	}
	for range n {
		f := r.Figure()
		if e := l.backends.withKey(f.Key); e != nil && !r.Bad() {
			l.cfg.Ledger.SetPeerLoad(p.holder, e.slot, f.Load)
		}
	}
	if r.Bad() {
		p.Malformed(wire.Subtotals)
	}
}

// sendLoads sends a peer this node's changed loads, or all of them if it is new or missed a
// frame.
func (l *Loads) sendLoads(p *Peer, update []byte) {
	p.mu.Lock()
	all := p.needsSubtotals
	p.mu.Unlock()
	if all {
		update = l.encodeSubtotals(l.cfg.Ledger.Subtotals(nil), true)
	}
	if update == nil {
		return
	}
	taken := p.Send(link.Urgent, wire.Subtotals, update)
	p.mu.Lock()
	p.needsSubtotals = !taken
	p.mu.Unlock()
}
