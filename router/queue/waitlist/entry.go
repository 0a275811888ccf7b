package waitlist

import (
	"time"
)

// Entry is one queued request. Its exported fields must not change while it is in a List.
type Entry struct {
	// Pool names the backends that the request waits for. Group is that pool's group when the request arrives.
	Pool, Group string
	Tenant      string
	// Person identifies one of the tenant's API keys, or a person whom a trusted proxy has named. User identifies one
	// of that person's end users. In both fields, all requests with the value 0 count as one sender.
	Person, User uint64
	// Model is the requested model. Only eviction reads it.
	Model string
	// Class is the priority class, from 0 to Classes-1. Weight is the tenant's weight within the class, above 0.
	Class  int
	Weight float64
	// Bytes is the gateway's memory that the request occupies while it waits.
	Bytes int64
	// Since is the request's arrival time. Expire removes the request at Deadline.
	Since, Deadline time.Time
	// HeadStart makes the request count as having arrived that much earlier. See the function HeadStart.
	HeadStart time.Duration
	// Overdue says that the client will probably time out before the response ends. The request then goes after its
	// tenant's other requests, and is evicted before its user's other requests. Among overdue requests, the newest goes
	// first.
	Overdue bool
	// Timed says that the caller measures how long the request holds its slots. They count toward the tenant's share
	// from List.Admit until the caller returns them with List.AddHeld. Otherwise the tenant is charged once, for the
	// mean duration of a request.
	Timed bool
	// Units is the number of slots that the request takes under --max-active auto. It is 0 where each request takes one
	// slot.
	Units int
	// Exempt excludes the request from the list's bounds, so it neither evicts nor is evicted. Use it for a request for
	// which a slot is free. The caller must bound the number of such requests.
	Exempt bool
	// Owner links the entry to the caller's own record of the request. This package never reads it.
	Owner any

	seq     uint64 // in the order of arrival
	old     bool
	parking Parking
	flow    *flow // the tenant's waiters of this class and pool; nil once the entry has left the List
	lane    *lane // the end user's waiters within flow
	// index has the entry's position in each heap.
	index struct{ turn, eviction, arrival, deadline, walk int }
}

const (
	// FlexClass is the lowest priority class, for requests with the service tier "flex". Tenants have the classes 0 to
	// FlexClass-1.
	FlexClass = 10
	// Classes is the number of classes.
	Classes = FlexClass + 1
)

// Parking sets aside a waiter that wants one particular engine, so that each Walk does not have to visit it while that
// engine is full. A parked waiter keeps its age, and its tenant still counts as waiting.
type Parking uint8

// The kinds of parking.
const (
	NotParked Parking = iota
	// SoftParked waiters come after all unparked waiters of their class, whatever their tenants.
	SoftParked
	// HardParked waiters are skipped.
	HardParked
)

// Waits reports whether the entry is in a List.
func (e *Entry) Waits() bool { return e.flow != nil }

// IsOld reports whether the entry had waited for half of the queue timeout at the last Walk.
func (e *Entry) IsOld() bool { return e.old }

func (e *Entry) slots() int { return max(e.Units, 1) }

// IsUrgent reports whether a waiter may use the headroom, which is the part of each engine that low priorities normally
// leave free for higher ones. That prevents starvation. A waiter is urgent in three cases:
//
//   - Its tenant holds less than its reserve.
//   - It is old, and its tenant holds no slot in the group.
//   - It is an old flex request, and its class is due an old turn. Its tenant's other requests may hold slots all the
//     time.
func (e *Entry) IsUrgent() bool {
	if e.Units == 0 || !e.Waits() { // only --max-active auto has headroom, and only there are Units set
		return false
	}
	// The account counts only the slots of Timed entries, so a count of 0 says nothing about other entries.
	holdsNothing := e.Timed && e.flow.account.holding.slots == 0
	hasFlexTurn := e.Class == FlexClass && e.flow.pool.owesOldTurn(e.Class)
	return e.flow.kind&belowReserve != 0 || e.old && (holdsNothing || hasFlexTurn)
}

// reorder restores e's position in all heaps. Call it after changing a field that goesBefore reads.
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
	case e.old && !e.Overdue && !e.Since.Equal(other.Since): // otherwise later arrivals with a HeadStart could starve it
		return e.Since.Before(other.Since)
	}
	return e.isAheadOf(other)
}

// isAheadOf compares two waiters by arrival time minus HeadStart. Overdue waiters come last, the newest first.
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

// HeadStart converts a preference from 0 to 1, such as the cached fraction of a prompt, into Entry.HeadStart. The
// result is at most half of maxWait, so no waiter is overtaken for longer than that.
func HeadStart(precedence float64, maxWait time.Duration) time.Duration {
	return time.Duration(min(max(precedence, 0), 1) * float64(maxWait/2))
}
