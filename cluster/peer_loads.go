package cluster

import (
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state/ledger"
)

// agesEvery is the time between two frames of ages.
const agesEvery = time.Second

// changedLoads returns a Subtotals frame with the changes since the last call, or nil. Only the
// flush calls it.
func (c *Cluster) changedLoads() []byte {
	c.changedSubtotals = c.cfg.Ledger.Changes(c.changedSubtotals[:0])
	if len(c.changedSubtotals) == 0 {
		return nil
	}
	return c.encodeSubtotals(c.changedSubtotals, false)
}

func (c *Cluster) encodeSubtotals(list []ledger.Subtotal, complete bool) []byte {
	figures := make([]wire.Figure, 0, len(list))
	for _, s := range list {
		if e := c.backends.atSlot(s.Slot); e != nil {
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
func (c *Cluster) resendLoads(p *Peer) {
	p.mu.Lock()
	p.needsSubtotals, p.sentHolds = true, true
	p.mu.Unlock()
	signal(c.stir)
}

// handlePeerLoads applies a peer's loads.
func (c *Cluster) handlePeerLoads(p *Peer, r *wire.Reader) {
	complete, n := r.Subtotals()
	if complete {
		for _, e := range c.backends.all() {
			c.cfg.Ledger.Tell(p.holder, e.slot, ledger.Load{})
		}
	}
	for range n {
		f := r.Figure()
		if e := c.backends.withKey(f.Key); e != nil && !r.Bad() {
			c.cfg.Ledger.Tell(p.holder, e.slot, f.Load)
		}
	}
	if r.Bad() {
		p.Malformed(wire.Subtotals)
	}
}

// sendAges broadcasts the age of the oldest location in each full mirror that this node owns, so
// that all nodes use the same horizon.
func (c *Cluster) sendAges(now time.Duration) {
	v := c.view.Load()
	var b []byte
	for _, e := range c.backends.all() {
		if v.owner(e.slot) != v.self {
			continue
		}
		age := uint64(0)
		if idle, full := c.cfg.Map.Age(e.slot, now); full {
			age = uint64(idle.Milliseconds()) + 1
		}
		if was := e.age.Swap(age); was != age {
			b = wire.AppendAge(b, e.key, age)
		}
	}
	if len(b) == 0 {
		return
	}
	for _, p := range c.peers.all() {
		p.Send(link.Deltas, wire.Ages, b)
	}
}

func (c *Cluster) handleAges(p *Peer, r *wire.Reader) {
	v := c.view.Load()
	known := c.sharesWith(p) // otherwise the ages refer to other hashes
	for r.Rest() > 0 {
		key, age := r.Age()
		if r.Bad() {
			p.Malformed(wire.Ages)
			return
		}
		if e := c.backends.withKey(key); e != nil && v.peer(e.slot) == p && known {
			e.age.Store(age)
		}
	}
}
