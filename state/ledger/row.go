package ledger

import "kvca/state"

// Role is what this node is to one backend. It decides which figure counts for
// what others hold there.
type Role uint8

const (
	// Owner is the one node that grants reservations on the backend: what it
	// granted is what others hold. A lone node owns all.
	Owner Role = iota
	// Learning has just become the owner and does not yet know all reservations
	// of the previous one: others hold the greater of granted and reported.
	Learning
	// Follower asks the owner: others hold what the owner noted lately, else
	// what the peers reported.
	Follower
)

// noteEpochs is the number of NextEpoch calls after which a note expires.
const noteEpochs = 2

// neverSent is an impossible subtotal, so that the next one counts as changed.
var neverSent = Load{-1, -1}

// row is what is known of one slot, apart from what each holder holds. The
// incarnation tells a backend from an earlier one in the same slot: holds of an
// earlier one no longer count.
type row struct {
	granted     Load   // sum of what peers hold here
	reported    Load   // sum of what peers reported of themselves
	note        Load   // what the owner said of others
	sent        Load   // Self's subtotal at the last Changes
	sentBatch   Batch  // and its part of the batch
	memory      Memory // of all holders
	sentMemory  Memory // Self's at the last Changes
	prefixes    prefixBytes
	incarnation uint32
	role        Role
	noteLeft    uint8 // epochs that the note has still to live
	noted       bool  // on Ledger.noted
	changed     bool  // on Ledger.changed
}

// others is the load beyond this node's own.
func (r *row) others() Load {
	switch {
	case r.role == Owner:
		return r.granted
	case r.role == Learning:
		return r.granted.greater(r.reported)
	case r.noteLeft > 0:
		return r.note
	default:
		return r.reported
	}
}

// SetRole says what this node is to the backend in slot s from now on.
func (l *Ledger) SetRole(s state.Slot, role Role) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.row(s).role = role
	l.updateView(s)
}

// row returns slot s's row, growing the tables; the caller holds the lock.
func (l *Ledger) row(s state.Slot) *row {
	if int(s) >= len(l.rows) {
		l.rows, l.views = grown(l.rows, s), grown(l.views, s)
		l.batches = grown(l.batches, s)
	}
	return &l.rows[s]
}

// updateView renews the view of slot s, which has a row. It follows every change.
func (l *Ledger) updateView(s state.Slot) {
	l.views[s] = at(l.holders[Self].booked, s).plus(l.rows[s].others())
	l.changeLog.add(s)
}
