package ledger

import "kvca/state"

// hold is one live reservation: 24 bytes, since there are many.
type hold struct {
	novel        int64
	contextBytes int64 // 0 unless it has joined the batch, which only holds of Self do
	incarnation  uint32
	slot         state.Slot
	prefilled    bool
}

// load is what the hold adds to its backend.
func (n hold) load() Load {
	if n.prefilled {
		return Load{Active: 1}
	}
	return Load{Novel: n.novel, Active: 1}
}

// batch is what the hold adds to its backend's batch.
func (n hold) batch() Batch { return Batch{min(n.contextBytes, 1), n.contextBytes} }

// newHold is a hold on the backend that is now in slot s.
func (l *Ledger) newHold(s state.Slot, novel int64) hold {
	return hold{novel: min(max(novel, 0), maxNovel), slot: s, incarnation: l.row(s).incarnation}
}

// isCurrent is whether the hold's backend is still the one in its slot.
func (l *Ledger) isCurrent(n hold) bool { return l.rows[n.slot].incarnation == n.incarnation }

// canBook is whether a new hold of h may be booked.
func (l *Ledger) canBook(h Holder, id ID) bool {
	held := l.forPeers
	if h == Self {
		held = len(l.holders[Self].holds)
	}
	switch {
	case l.released.has(id.of(h)):
		l.counters.Late++
		return false
	case held >= MaxHeld:
		l.counters.Full++
		return false
	}
	return true
}

// setHold books n for h. It replaces the hold with that id, or adds one if there is room.
func (l *Ledger) setHold(h Holder, t *holder, id ID, n, was hold, held bool) bool {
	switch {
	case held:
		l.subtractHold(h, t, was)
	case !l.canBook(h, id):
		return false
	case h != Self:
		l.forPeers++
	}
	t.holds[id] = n
	l.addLoad(h, t, n.slot, n.load())
	l.addBatch(t, n.slot, n.batch())
	return true
}

// removeHold gives a hold back and forgets it.
func (l *Ledger) removeHold(h Holder, t *holder, id ID, n hold) {
	l.subtractHold(h, t, n)
	delete(t.holds, id)
	if h != Self {
		l.forPeers--
	}
}

// subtractHold takes a hold out of the sums, where it still counts.
func (l *Ledger) subtractHold(h Holder, t *holder, n hold) {
	if l.isCurrent(n) {
		l.addLoad(h, t, n.slot, Load{}.minus(n.load()))
		l.addBatch(t, n.slot, Batch{}.minus(n.batch()))
	}
}

// addLoad adds d to all sums that h's holds on slot s, which has a row, are in.
// This node's own are in its view whatever the role.
func (l *Ledger) addLoad(h Holder, t *holder, s state.Slot, d Load) {
	if int(s) >= len(t.booked) {
		t.booked = grown(t.booked, s)
	}
	t.booked[s].add(d)
	if h == Self {
		l.views[s].add(d)
		l.changeLog.add(s)
		l.batches[s].totals.Novel += max(d.Novel, 0)
		l.markChanged(s)
		return
	}
	l.rows[s].granted.add(d)
	l.updateView(s)
}

// SlotOf is the slot that this node's own reservation of that id is booked on;
// false where there is none.
func (l *Ledger) SlotOf(id ID) (state.Slot, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n, ok := l.holders[Self].holds[id]
	return n.slot, ok
}

// Prefilled releases the novel-block load of one of this node's reservations:
// its backend has begun to respond. It returns false where there was none left to
// give back.
func (l *Ledger) Prefilled(id ID) bool { return l.PrefilledFor(Self, id) }

// PrefilledFor is Prefilled for a reservation of h; others' it does not touch.
func (l *Ledger) PrefilledFor(h Holder, id ID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.findHolder(h)
	if t == nil {
		return false
	}
	n, ok := t.holds[id]
	if !ok || n.prefilled {
		return false
	}
	if l.isCurrent(n) {
		l.addLoad(h, t, n.slot, Load{Novel: -n.novel})
	}
	n.prefilled = true
	t.holds[id] = n
	return true
}

// Release releases all that one of this node's reservations still holds, and
// remembers the id so that whatever would book it later books nothing. It returns
// false where the id was unknown, which is no error.
func (l *Ledger) Release(id ID) bool { return l.ReleaseFor(Self, id) }

// ReleaseFor is Release for a reservation of h; others' it does not touch.
func (l *Ledger) ReleaseFor(h Holder, id ID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.released.add(id.of(h))
	t := l.findHolder(h)
	if t == nil {
		return false
	}
	n, ok := t.holds[id]
	if !ok {
		return false
	}
	l.removeHold(h, t, id, n)
	return true
}
