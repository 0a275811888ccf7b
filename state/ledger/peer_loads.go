package ledger

import (
	"time"

	"kvca/state"
)

// SetPeerLoad records the load that peer h reports for itself on slot s, replacing its previous report.
// It raises an earlier note to the sum of the reports, which in a burst soon exceed it.
func (l *Ledger) SetPeerLoad(h Holder, s state.Slot, sub Load) {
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
	r.note = r.note.greater(r.reported)
	l.updateView(s)
}

// ClearPeerLoads forgets all loads and batches that peer h has reported. It takes no time, so Totals lack them
// since their last reading. KeepPeerLoads avoids that.
func (l *Ledger) ClearPeerLoads(h Holder) { l.KeepPeerLoads(h, nil, 0) }

// KeepPeerLoads ends a complete report of peer h: from now on the peer has no load on the backends that it has not listed.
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
			l.updateView(state.Slot(s))
		}
	}
}

// Note records what the owner of the backend in slot s said of others' load on
// it, beyond what this node holds. It is valid until the second NextEpoch.
func (l *Ledger) Note(s state.Slot, others Load) {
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

// Others returns the load of slot s without h's share. An owner sends this to h, which knows its
// own load best.
func (l *Ledger) Others(h Holder, s state.Slot) Load {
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
		r.note = r.note.minus(reported).clamped(maxNote)
	}
	return at(l.holders[Self].booked, s).plus(r.others())
}
