package cluster

import (
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/ledger"
)

// A node sends each owner the changes to its reservations with every flush. It sends the full set
// on each new link, after each change of owners, and every heldEvery. A lost change therefore
// affects balance only until the next set.
const (
	heldEvery = 2 * time.Second
	// heldPart keeps a frame of holds under 16 KiB, so that it does not delay reservations.
	heldPart = 500
)

func (c *Cluster) notifyHeld(v *View, h ledger.Held) {
	if p, e := v.peer(h.Slot), c.backends.atSlot(h.Slot); p != nil && e != nil {
		c.queueChange(p, wire.OpHeld, &wire.Hold{ID: h.ID, Key: e.key, Novel: h.Novel, Prefilled: h.Prefilled})
	}
}

func (c *Cluster) notifyPrefilled(s state.Slot, id ledger.ID) {
	if p := c.view.Load().peer(s); p != nil {
		c.queueChange(p, wire.OpPrefilled, &wire.Hold{ID: id})
	}
}

func (c *Cluster) notifyReleased(s state.Slot, id ledger.ID) {
	if p := c.view.Load().peer(s); p != nil {
		c.queueChange(p, wire.OpReleased, &wire.Hold{ID: id})
	}
}

func (c *Cluster) queueChange(p *Peer, op wire.Op, h *wire.Hold) {
	if p.changes.add(op, h) {
		p.changes.flush(p)
	}
}

// scheduleHeldSets schedules full held sets, with jitter, because the owners have changed.
func (c *Cluster) scheduleHeldSets(v *View, now time.Duration) {
	for _, p := range v.peers {
		if p != nil {
			p.mu.Lock()
			p.heldDue = now + time.Duration(c.cfg.Rand()%uint64(reassertJitter))
			p.sentHolds = true // even an empty set must be sent
			p.resyncDue.Store(true)
			p.mu.Unlock()
		}
	}
}

const reassertJitter = 100 * time.Millisecond

// syncHeldSet sends an owner all of this node's reservations there. It blocks new calls meanwhile,
// or the owner could take one for released.
func (c *Cluster) syncHeldSet(p *Peer, now time.Duration) {
	v := c.view.Load()
	p.changes.flush(p)
	p.calls.mu.Lock()
	defer p.calls.mu.Unlock()
	pending := make([]ledger.ID, 0, len(p.calls.waiting))
	for id := range p.calls.waiting {
		pending = append(pending, id)
	}
	holds := c.cfg.Ledger.Holds(ledger.Self, nil, func(s state.Slot) bool { return v.peer(s) == p })
	p.mu.Lock()
	p.heldDue = now + heldEvery
	nothing := len(holds) == 0 && !p.sentHolds
	p.sentHolds = len(holds) > 0
	p.mu.Unlock()
	if !nothing {
		c.sendHeldSet(p, holds, pending)
	}
}

func (c *Cluster) sendHeldSet(p *Peer, holds []ledger.Held, pending []ledger.ID) {
	flags := byte(wire.FirstPart)
	for {
		n := min(len(holds), heldPart)
		if n == len(holds) {
			flags |= wire.LastPart
		}
		b := wire.AppendHeldSet(nil, flags, n)
		for _, h := range holds[:n] {
			key := uint64(0)
			if e := c.backends.atSlot(h.Slot); e != nil {
				key = e.key
			}
			b = wire.AppendHold(b, &wire.Hold{ID: h.ID, Key: key, Novel: h.Novel, Prefilled: h.Prefilled})
		}
		if n == len(holds) {
			b = wire.AppendIDs(b, pending)
			p.Send(link.Urgent, wire.HeldSet, b)
			return
		}
		p.Send(link.Urgent, wire.HeldSet, wire.AppendIDs(b, nil))
		holds, flags = holds[n:], 0
	}
}
