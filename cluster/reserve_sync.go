package cluster

import (
	"maps"
	"slices"
	"sync"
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

func (l *Loads) notifyHeld(v *View, h ledger.Held) {
	if p, e := v.peer(h.Slot), l.backends.atSlot(h.Slot); p != nil && e != nil {
		l.queueChange(p, wire.OpHeld, &wire.Hold{ID: h.ID, Key: e.key, Novel: h.Novel, Prefilled: h.Prefilled})
	}
}

// notifyOwner queues a change for the slot's owner, and schedules a flush of the changed load.
func (l *Loads) notifyOwner(s state.Slot, op wire.Op, id ledger.ID) {
	if p := l.owners.view.Load().peer(s); p != nil {
		l.queueChange(p, op, &wire.Hold{ID: id})
	}
	state.Wake(l.flushDue)
}

func (l *Loads) queueChange(p *Peer, op wire.Op, h *wire.Hold) {
	if p.changes.add(op, h) {
		p.changes.flush(p)
	}
}

// syncHeldSet sends an owner all of this node's reservations there. It blocks new calls meanwhile,
// or the owner could take one for released.
func (l *Loads) syncHeldSet(p *Peer, now time.Duration) {
	v := l.owners.view.Load()
	p.changes.flush(p)
	p.calls.mu.Lock()
	defer p.calls.mu.Unlock()
	pending := slices.Collect(maps.Keys(p.calls.waiting))
	holds := l.cfg.Ledger.Holds(ledger.Self, nil, func(s state.Slot) bool { return v.peer(s) == p })
	p.mu.Lock()
	p.heldDue = now + heldEvery
	nothing := len(holds) == 0 && !p.sentHolds
	p.sentHolds = len(holds) > 0
	p.mu.Unlock()
	if !nothing {
		l.sendHeldSet(p, holds, pending)
	}
}

func (l *Loads) sendHeldSet(p *Peer, holds []ledger.Held, pending []ledger.ID) {
	flags := byte(wire.FirstPart)
	for {
		n := min(len(holds), heldPart)
		if n == len(holds) {
			flags |= wire.LastPart
		}
		b := wire.AppendHeldSet(nil, flags, n)
		for _, h := range holds[:n] {
			key, _ := l.backends.keyAt(h.Slot)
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

// changeBuffer buffers the unsent state changes of reservations at one owner.
type changeBuffer struct {
	mu  sync.Mutex
	buf []byte
}

const (
	// changesFull is the size at which they are sent without waiting for a flush.
	changesFull = 4 << 10
	// changesBound bounds the buffer. The next held set repairs what is dropped.
	changesBound = 256 << 10
)

// add appends a change and reports whether the buffer should be sent now.
func (s *changeBuffer) add(op wire.Op, h *wire.Hold) (full bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.buf) < changesBound {
		s.buf = wire.AppendChange(s.buf, op, h)
	}
	return len(s.buf) >= changesFull
}

// flush sends the buffered changes.
func (s *changeBuffer) flush(p *Peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.buf) > 0 {
		p.Send(link.Urgent, wire.Changes, s.buf)
		s.buf = s.buf[:0]
	}
}
