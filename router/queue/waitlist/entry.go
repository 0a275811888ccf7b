package waitlist

import (
	"time"
)

// Entry is one request that waits. Its exported fields must not change while it is in a List.
type Entry struct {
	// Pool is where it waits, and Group the group of that pool at its arrival.
	Pool, Group string
	Tenant      string
	// Person stands for one of the tenant's API keys, or for a person whom a trusted proxy has named. User stands for one of that person's
	// end users. In both fields, all requests with 0 count as one.
	Person, User uint64
	// Model is what it asks for. Only eviction reads it.
	Model string
	// Class is 0 to Classes-1. Weight is the tenant's share of its class, above 0.
	Class  int
	Weight float64
	// Bytes is the memory that it holds while it waits.
	Bytes int64
	// Since is its arrival, and Deadline when Expire removes it.
	Since, Deadline time.Time
	// HeadStart moves it ahead of its tenant's others in a round of users; see the function of that name.
	HeadStart time.Duration
	// Overdue says that its client will probably leave before the answer ends. It goes after its tenant's others, and is
	// evicted before its user's. Of several such entries the newest goes first.
	Overdue bool
	// Timed says that the time for which it holds its slots is measured: they count as its tenant's from List.Admit until the caller gives
	// them back with List.AddHeld. It is no timeout. Without it, the tenant is charged once, for the usual duration of a request.
	Timed bool
	// Units is how many slots it takes under --max-active auto. It is 0 where each request takes one.
	Units int
	// Exempt keeps it out of the list's bounds, so it neither evicts nor is evicted. It is for a request
	// that has a free slot. The caller bounds their number.
	Exempt bool
	// Owner leads the caller from an entry that the List returns to its own record of the request. This package never reads it.
	Owner any

	seq     uint64 // in the order of arrival
	old     bool
	parking Parking
	flow    *flow // its tenant's waiters of this class and pool; nil once it has left the List
	lane    *lane // its end user's waiters among those
	// index is its position in each heap.
	index struct{ turn, eviction, arrival, deadline, walk int }
}

const (
	// FlexClass is for requests that give way to all others. Tenants have the classes before it, of which 0 is first.
	FlexClass = 10
	// Classes is the number of classes.
	Classes = FlexClass + 1
)

// Parking sets a waiter aside that wants one particular engine. Each Walk, the search for the next request that has room, would otherwise
// visit it in vain. A parked waiter keeps its age, and its tenant counts as waiting.
type Parking uint8

// The kinds of parking.
const (
	NotParked Parking = iota
	// SoftParked waiters come after all of their class that are not parked, whatever their tenants.
	SoftParked
	// HardParked waiters are left out.
	HardParked
)

// Waits reports whether the entry is in a List.
func (e *Entry) Waits() bool { return e.flow != nil }

// IsOld reports whether the entry had waited for half of the longest wait at the last Walk.
func (e *Entry) IsOld() bool { return e.old }

func (e *Entry) slots() int { return max(e.Units, 1) }

// IsUrgent reports whether a waiter may use the headroom: the part of each engine that later classes normally leave free for earlier ones.
// That keeps its tenant from starving. A waiter is urgent if its tenant holds less than its reserve, or if it is old and its tenant holds
// no slot in the group. A tenant's other requests may hold slots all the time while its flex request waits, so an old flex request is also
// urgent when its class is due an old turn.
func (e *Entry) IsUrgent() bool {
	if e.Units == 0 || !e.Waits() { // only --max-active auto has headroom, and only there are Units set
		return false
	}
	// The account has the tenant's use of the group. It counts only the slots of Timed entries, so 0 proves nothing for others.
	holdsNothing := e.Timed && e.flow.account.holding.slots == 0
	hasFlexTurn := e.Class == FlexClass && e.flow.pool.owesOldTurn(e.Class)
	return e.flow.kind&belowReserve != 0 || e.old && (holdsNothing || hasFlexTurn)
}

// reorder moves e to its place after a change of what goesBefore reads.
func (e *Entry) reorder() {
	e.lane.waiters.fix(e)
	e.lane.parent.lanes.fix(e.lane)
	e.flow.persons.fix(e.lane.parent)
	e.flow.refile()
}

// goesBefore reports whether e is served before another waiter of its tenant and class.
func (e *Entry) goesBefore(other *Entry) bool {
	round, userRound := e.lane.rounds()
	otherRound, otherUserRound := other.lane.rounds()
	switch {
	case e.parking != other.parking:
		return e.parking < other.parking
	case e.Overdue != other.Overdue:
		return other.Overdue
	case round != otherRound:
		return round < otherRound
	case userRound != otherUserRound:
		return userRound < otherUserRound
	case e.old != other.old && !e.Overdue:
		return e.old
	case e.old && !e.Overdue && !e.Since.Equal(other.Since): // with a HeadStart, later arrivals could pass it until its deadline
		return e.Since.Before(other.Since)
	}
	return e.isAheadOf(other)
}

// isAheadOf compares two waiters by arrival, less their HeadStart, unless one is Overdue.
func (e *Entry) isAheadOf(other *Entry) bool {
	switch {
	case e.Overdue != other.Overdue:
		return other.Overdue
	case e.Overdue && !e.Since.Equal(other.Since):
		return e.Since.After(other.Since)
	}
	if lead := other.Since.Sub(e.Since) + e.HeadStart - other.HeadStart; lead != 0 {
		return lead > 0
	}
	return e.seq < other.seq
}

// The orders of the heaps of entries.
type (
	byTurn     struct{}
	lastFirst  struct{}
	byArrival  struct{}
	byDeadline struct{}
)

func (byTurn) before(a, b *Entry) bool { return a.goesBefore(b) }
func (byTurn) position(e *Entry) *int  { return &e.index.turn }

func (lastFirst) before(a, b *Entry) bool { return b.isAheadOf(a) }
func (lastFirst) position(e *Entry) *int  { return &e.index.eviction }

func (byArrival) before(a, b *Entry) bool { return a.Since.Before(b.Since) }
func (byArrival) position(e *Entry) *int  { return &e.index.arrival }

func (byDeadline) before(a, b *Entry) bool { return a.Deadline.Before(b.Deadline) }
func (byDeadline) position(e *Entry) *int  { return &e.index.deadline }

// HeadStart is by how much a waiter counts as having arrived earlier than the others of its tenant. precedence is the caller's preference
// for it, such as for a cached prompt. That is clamped to 0 to 1, so no waiter is passed for more than half of maxWait.
func HeadStart(precedence float64, maxWait time.Duration) time.Duration {
	return time.Duration(min(max(precedence, 0), 1) * float64(maxWait/2))
}
