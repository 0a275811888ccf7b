package waitlist

import "time"

// flow is one tenant in one class of a pool: its waiters, in the order of Entry.goesBefore, and what it
// has had of the slots.
type flow struct {
	tenant      string
	first, last *Entry
	index       int // in fairQueue.busy

	weight  float64
	held    int       // the tenant's slots in the pool's group
	tag     float64   // slot-seconds for each unit of weight, on the scale of fairQueue.clock
	settled time.Time // up to when tag counts
}

// link puts e where it belongs among the waiters: behind before, or further ahead.
func (f *flow) link(e, before *Entry) {
	for before != nil && e.goesBefore(before) {
		before = before.prev
	}
	e.flow, e.prev = f, before
	if before == nil {
		e.next, f.first = f.first, e
	} else {
		e.next, before.next = before.next, e
	}
	if e.next == nil {
		f.last = e
	} else {
		e.next.prev = e
	}
}

func (f *flow) unlink(e *Entry) {
	if e.prev == nil {
		f.first = e.next
	} else {
		e.prev.next = e.next
	}
	if e.next == nil {
		f.last = e.prev
	} else {
		e.next.prev = e.prev
	}
	e.flow, e.prev, e.next = nil, nil, nil
}

// lastBounded returns the last waiter that is not Exempt, or nil.
func (f *flow) lastBounded() *Entry {
	e := f.last
	for e != nil && e.Exempt {
		e = e.prev
	}
	return e
}

// promote marks the waiters that arrived by cutoff as old, and moves them ahead of the others. It returns
// the earliest arrival among those others, or now if there is none.
func (f *flow) promote(cutoff, now time.Time) time.Time {
	earliest := now
	for next := f.first; next != nil; {
		e := next
		next = e.next
		switch {
		case e.old:
		case e.Since.After(cutoff):
			earliest = earlier(earliest, e.Since)
		default:
			before := e.prev
			f.unlink(e)
			e.old = true
			f.link(e, before)
		}
	}
	return earliest
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}
