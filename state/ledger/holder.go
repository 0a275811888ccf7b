package ledger

import (
	"time"

	"kvca/state"
)

// MaxHolders bounds the holders of one ledger: this node and its peers.
const MaxHolders = 64

// Holder is the number of a node that holds reservations. The caller assigns the numbers, and
// reuses one only after Drop.
type Holder uint8

// Self is this node.
const Self Holder = 0

// holder is what one node holds here, and for a peer what it reported of itself. The
// tables are by slot and as long as the highest one seen.
type holder struct {
	holds    map[ID]hold
	booked   []Load // what the holds add up to, earlier incarnations' left out
	reported []Load
	batches  []Batch // of the holds for Self, as reported for a peer
	memory   []Memory
}

func newHolder() *holder { return &holder{holds: make(map[ID]hold)} }

// forget clears what is known of slot s.
func (t *holder) forget(s state.Slot) {
	for _, table := range [...][]Load{t.booked, t.reported} {
		if int(s) < len(table) {
			table[s] = Load{}
		}
	}
	if int(s) < len(t.batches) {
		t.batches[s] = Batch{}
	}
}

// findHolder is h's holder, nil where nothing was ever booked or reported for it.
func (l *Ledger) findHolder(h Holder) *holder {
	if h >= MaxHolders {
		return nil
	}
	return l.holders[h]
}

// ensureHolder is h's holder, made at first use; nil where there can be no such holder.
func (l *Ledger) ensureHolder(h Holder) *holder {
	t := l.findHolder(h)
	if t == nil && h < MaxHolders {
		t = newHolder()
		l.holders[h] = t
	}
	return t
}

// OnDrop sets a function that Drop calls for each backend on which it forgets requests. It runs under the ledger's lock, so
// it must not call the ledger.
func (l *Ledger) OnDrop(dropped func(s state.Slot, requests int64)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.onDrop = dropped
}

// Drop forgets all that was granted to h and reported by it: its lease
// is over. This node's own cannot be dropped.
func (l *Ledger) Drop(h Holder) { l.DropAt(h, 0) }

// DropAt is Drop with a time, up to which Totals count the holder's requests.
func (l *Ledger) DropAt(h Holder, now time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.findHolder(h)
	if t == nil || h == Self {
		return
	}
	l.holders[h] = nil
	l.forPeers -= len(t.holds)
	l.clearBatches(t, nil, now)
	for s := range max(len(t.booked), len(t.reported)) {
		slot := state.Slot(s)
		if requests := max(at(t.booked, slot).Active, at(t.reported, slot).Active); requests > 0 && l.onDrop != nil {
			l.onDrop(slot, requests)
		}
		r := l.row(slot)
		r.granted = r.granted.minus(at(t.booked, slot))
		r.reported = r.reported.minus(at(t.reported, slot))
		l.updateView(slot)
	}
}
