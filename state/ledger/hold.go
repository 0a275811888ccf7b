package ledger

import (
	"slices"
	"time"

	"kvca/state"
	"kvca/state/ring"
)

// hold is one live reservation: 24 bytes, since there are many.
type hold struct {
	novel        int64
	contextBytes int64 // 0 unless it has joined the batch, which only holds of Self do
	incarnation  uint32
	number       state.BackendNumber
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

// newHold is a hold on backend s.
func (l *Ledger) newHold(s state.BackendNumber, novel int64) hold {
	return hold{novel: min(max(novel, 0), maxNovel), number: s, incarnation: l.row(s).incarnation}
}

// isCurrent is whether the hold's backend is still the one with its number.
func (l *Ledger) isCurrent(n hold) bool { return l.rows[n.number].incarnation == n.incarnation }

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
	l.addLoad(h, t, n.number, n.load())
	l.addBatch(t, n.number, n.batch())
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
		l.addLoad(h, t, n.number, Load{}.minus(n.load()))
		l.addBatch(t, n.number, Batch{}.minus(n.batch()))
	}
}

// addLoad adds d to all sums that h's holds on backend s, which has a row, are in.
// This node's own are in its view whatever the role.
func (l *Ledger) addLoad(h Holder, t *holder, s state.BackendNumber, d Load) {
	if int(s) >= len(t.booked) {
		t.booked = grown(t.booked, s)
	}
	t.booked[s].add(d)
	if h == Self {
		l.views[s].add(d)
		l.raisePeak(s)
		l.changeLog.add(s)
		l.batches[s].totals.Novel += max(d.Novel, 0)
		l.markChanged(s)
		return
	}
	l.rows[s].granted.add(d)
	l.updateView(s)
}

// BackendOf is the backend that this node's own reservation of that id is booked on;
// false where there is none.
func (l *Ledger) BackendOf(id ID) (state.BackendNumber, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n, ok := l.holders[Self].holds[id]
	return n.number, ok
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
		l.addLoad(h, t, n.number, Load{Novel: -n.novel})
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

// releasedPerGeneration is how many releases one generation remembers: 32,768 ids of 16
// bytes, twice, are about 2 MiB in Go's maps.
const releasedPerGeneration = 1 << 15

// releasedIDs remembers the last released ids, each for its holder: at least
// releasedPerGeneration of them, at most twice as many.
type releasedIDs struct {
	young, old map[ID]struct{}
}

// of makes an id specific to its holder, so that one holder's release can't block another's
// booking.
func (id ID) of(h Holder) ID { return ID{id[0], id[1] ^ ring.Mix(uint64(h))} }

func newReleasedIDs() releasedIDs { return releasedIDs{young: make(map[ID]struct{})} }

func (r *releasedIDs) add(id ID) {
	if len(r.young) >= releasedPerGeneration {
		spare := r.old
		clear(spare)
		if spare == nil {
			spare = make(map[ID]struct{}, releasedPerGeneration)
		}
		r.young, r.old = spare, r.young
	}
	r.young[id] = struct{}{}
}

func (r *releasedIDs) has(id ID) bool {
	if _, ok := r.young[id]; ok {
		return true
	}
	_, ok := r.old[id]
	return ok
}

// adoptBatch is how many holds are taken over before others get the lock.
const adoptBatch = 512

// Held is one live reservation as its holder knows it.
type Held struct {
	ID        ID
	Backend   state.BackendNumber
	Novel     int64 // bytes of CBR
	Prefilled bool
}

// Adopt books a hold as its holder reports it, or moves it if it is booked on another backend. A
// prefilled hold that does not move stays prefilled, since a report to the contrary is older. Adopt
// returns false if the id was already released or there is no room.
func (l *Ledger) Adopt(h Holder, d Held) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.adopt(h, &d)
}

func (l *Ledger) adopt(h Holder, d *Held) bool {
	t := l.ensureHolder(h)
	if t == nil {
		return false
	}
	n := l.newHold(d.Backend, d.Novel)
	n.prefilled = d.Prefilled
	was, held := t.holds[d.ID]
	if held && was.number == n.number && was.incarnation == n.incarnation {
		n.prefilled = n.prefilled || was.prefilled
		n.contextBytes = was.contextBytes
		if n == was {
			return true
		}
	}
	ok := l.setHold(h, t, d.ID, n, was, held)
	if ok && !held {
		l.counters.Adopted++
	}
	return ok
}

// Replace makes the ledger hold for h exactly what h says it holds: a lost release, a reservation
// booked twice and a ledger that started empty all heal by it. It replaces, it never adds. Pending
// are ids whose grant may still be on its way to the holder: they are kept if they are booked, and
// not added otherwise. An id that was released before is not booked again.
//
// What h no longer holds goes in one pass; what it does hold is taken over in
// pieces, between which other calls get their turn.
func (l *Ledger) Replace(h Holder, held []Held, pending []ID) {
	l.removeOthers(h, idsOf(held, pending))
	for some := range slices.Chunk(held, adoptBatch) {
		l.adoptAll(h, some)
	}
}

// BackendsLosingHolds returns the backends from which Replace with these arguments would remove a
// hold, in the order of their numbers.
func (l *Ledger) BackendsLosingHolds(h Holder, held []Held, pending []ID) (losing []state.BackendNumber) {
	keep := idsOf(held, pending)
	for _, booked := range l.Holds(h, nil, nil) {
		if _, isKept := keep[booked.ID]; !isKept {
			losing = append(losing, booked.Backend)
		}
	}
	slices.Sort(losing)
	return slices.Compact(losing)
}

func idsOf(held []Held, pending []ID) map[ID]struct{} {
	ids := make(map[ID]struct{}, len(held)+len(pending))
	for i := range held {
		ids[held[i].ID] = struct{}{}
	}
	for _, id := range pending {
		ids[id] = struct{}{}
	}
	return ids
}

func (l *Ledger) removeOthers(h Holder, keep map[ID]struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.findHolder(h)
	if t == nil {
		return
	}
	for id, n := range t.holds {
		if _, ok := keep[id]; !ok {
			l.removeHold(h, t, id, n)
		}
	}
}

func (l *Ledger) adoptAll(h Holder, held []Held) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range held {
		if t, s := l.findHolder(h), held[i].Backend; t != nil && at(t.awaited, s) > 0 {
			l.setAwaited(t, s, 0)
			l.updateView(s)
		}
		l.adopt(h, &held[i])
	}
}

// Holds appends to dst what h holds on the backends that keep returns true for, on
// all of them where keep is nil; holds of backends that are gone are left out.
// The lock is held meanwhile: keep must not call the ledger.
func (l *Ledger) Holds(h Holder, dst []Held, keep func(state.BackendNumber) bool) []Held {
	dst = slices.Grow(dst, l.HeldBy(h))
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.findHolder(h)
	if t == nil {
		return dst
	}
	for id, n := range t.holds {
		if l.isCurrent(n) && (keep == nil || keep(n.number)) {
			dst = append(dst, Held{ID: id, Backend: n.number, Novel: n.novel, Prefilled: n.prefilled})
		}
	}
	return dst
}

// SetPeerLoad records the load that peer h reports for itself on backend s, replacing its previous
// report. It raises an earlier note to the sum of the reports, which in a burst soon exceed it.
func (l *Ledger) SetPeerLoad(h Holder, s state.BackendNumber, sub Load) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if h == Self || h >= MaxHolders {
		return
	}
	t, r := l.ensureHolder(h), l.row(s)
	sub = sub.clamped(maxReported)
	t.reported = grown(t.reported, s)
	l.batches[s].totals.Novel += max(sub.Novel-t.reported[s].Novel, 0)
	r.reported = r.reported.minus(t.reported[s]).plus(sub)
	t.reported[s] = sub
	l.setAwaited(t, s, min(at(t.awaited, s), sub.Active))
	r.note = r.note.greater(r.reported)
	l.updateView(s)
}

// PeerReport returns what peer h has last reported of backend s.
func (l *Ledger) PeerReport(h Holder, s state.BackendNumber) (Load, Batch, Memory) {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.findHolder(h)
	if t == nil || h == Self {
		return Load{}, Batch{}, Memory{}
	}
	return at(t.reported, s), at(t.batches, s), at(t.memory, s)
}

// ClearPeerLoads forgets all loads and batches that peer h has reported. It is not given the time,
// so Totals lack them since their last reading. KeepPeerLoads avoids that.
func (l *Ledger) ClearPeerLoads(h Holder) { l.KeepPeerLoads(h, nil, 0) }

// KeepPeerLoads ends a complete report of peer h: from now on the peer has no load on the backends
// that it has not listed.
func (l *Ledger) KeepPeerLoads(h Holder, listed map[state.BackendNumber]bool, now time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.findHolder(h)
	if t == nil || h == Self {
		return
	}
	l.clearBatches(t, listed, now)
	for s, load := range t.reported {
		if load != (Load{}) && !listed[state.BackendNumber(s)] {
			l.rows[s].reported, t.reported[s] = l.rows[s].reported.minus(load), Load{}
			l.setAwaited(t, state.BackendNumber(s), 0)
			l.updateView(state.BackendNumber(s))
		}
	}
}

// Note records what the owner of backend s said of others' load on
// it, beyond what this node holds. It is valid until the second NextEpoch.
func (l *Ledger) Note(s state.BackendNumber, others Load) {
	l.mu.Lock()
	defer l.mu.Unlock()
	r := l.row(s)
	r.note, r.noteLeft = others.clamped(maxNote), noteEpochs
	if !r.noted {
		r.noted = true
		l.noted = append(l.noted, s)
	}
	l.updateView(s)
}

// NextEpoch lets notes age: call it as often as peers report their subtotals.
func (l *Ledger) NextEpoch() {
	l.mu.Lock()
	defer l.mu.Unlock()
	live := l.noted[:0]
	for _, s := range l.noted {
		r := &l.rows[s]
		r.noteLeft -= min(r.noteLeft, 1)
		if r.noted = r.noteLeft > 0; r.noted {
			live = append(live, s)
		}
		l.updateView(s)
	}
	l.noted = live
}

// Others returns the load of backend s without h's share. An owner sends this to h, which knows its
// own load best.
func (l *Ledger) Others(h Holder, s state.BackendNumber) Load {
	l.mu.Lock()
	defer l.mu.Unlock()
	if int(s) >= len(l.rows) {
		return Load{}
	}
	r := l.rows[s]
	if h == Self {
		return r.others()
	}
	if t := l.findHolder(h); t != nil {
		reported := at(t.reported, s)
		r.granted = r.granted.minus(at(t.booked, s))
		r.reported = r.reported.minus(reported)
		r.awaited -= at(t.awaited, s)
		r.note = r.note.minus(reported).clamped(maxNote)
	}
	return at(l.holders[Self].booked, s).plus(r.others())
}
