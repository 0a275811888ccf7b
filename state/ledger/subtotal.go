package ledger

import "kvca/state"

// Subtotal is what this node itself holds on one backend.
type Subtotal struct {
	Slot state.Slot
	Load
}

// Changes appends the subtotals that are no longer what the last call returned, or whose SentBatch or
// SentMemory has changed.
func (l *Ledger) Changes(dst []Subtotal) []Subtotal {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.changed {
		r, own := &l.rows[s], at(l.holders[Self].booked, s)
		r.changed = false
		batch, memory := at(l.holders[Self].batches, s), at(l.holders[Self].memory, s)
		if own != r.sent || batch != r.sentBatch || memory != r.sentMemory {
			r.sentMemory = memory
			r.sent = own
			r.sentBatch = batch
			dst = append(dst, Subtotal{s, own})
		}
	}
	l.changed = l.changed[:0]
	return dst
}

// Subtotals appends all non-zero subtotals as of the last call of Changes. Later changes come with
// the next call of Changes, which omits a value that has changed back.
func (l *Ledger) Subtotals(dst []Subtotal) []Subtotal {
	l.mu.Lock()
	defer l.mu.Unlock()
	for s := range l.rows {
		if sent := l.rows[s].sent; sent != (Load{}) {
			dst = append(dst, Subtotal{state.Slot(s), sent})
		}
	}
	return dst
}

// SentBatch returns this node's part of the batch on slot s, as of the last call of Changes.
func (l *Ledger) SentBatch(s state.Slot) Batch {
	l.mu.Lock()
	defer l.mu.Unlock()
	return at(l.rows, s).sentBatch
}

// markChanged puts slot s, which has a row, among those that Changes looks at. There are never more
// of them than slots, even if Changes is never called.
func (l *Ledger) markChanged(s state.Slot) {
	if r := &l.rows[s]; !r.changed {
		r.changed = true
		l.changed = append(l.changed, s)
	}
}
