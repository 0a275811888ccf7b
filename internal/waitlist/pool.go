package waitlist

import "time"

const (
	// A pool's usualHold starts at firstHold and stays above minHold, in seconds. It is a mean over as many
	// admissions as there are slots, and over minHoldSamples at least.
	firstHold      = 1.0
	minHold        = 0.001
	minHoldSamples = 32
)

// pool holds the waiters of one pool. It ends with its last waiter, and the tenants' shares with it: they
// matter only while requests wait.
type pool struct {
	name          string
	group         *group
	class         [Classes]fairQueue
	waiting       int
	nextPromotion time.Time // no waiter becomes old before this

	usualHold     float64 // for how many seconds a request holds its slot
	lastAdmission time.Time
}

// entries yields the pool's waiters, in no particular order.
func (p *pool) entries(yield func(*Entry) bool) {
	for c := range p.class {
		for _, f := range p.class[c].busy {
			for e := f.first; e != nil; e = e.next {
				if !yield(e) {
					return
				}
			}
		}
	}
}

// promote marks the waiters that have waited for oldAfter as old.
func (p *pool) promote(now time.Time, oldAfter time.Duration) {
	if now.Before(p.nextPromotion) {
		return
	}
	earliest := now
	for c := range p.class {
		for _, f := range p.class[c].busy {
			earliest = earlier(earliest, f.promote(now.Add(-oldAfter), now))
		}
	}
	p.nextPromotion = earliest.Add(oldAfter)
}

// next returns the pool's next waiter by class and share among those that accepts takes, or nil.
func (p *pool) next(at moment, accepts func(*Entry) bool) *Entry {
	for c := range p.class {
		if e := p.class[c].next(at, p.usualHold, accepts); e != nil {
			return e
		}
	}
	return nil
}

// learnHold takes an admission as a sample. By Little's law a slot is held for the time between two
// admissions, times the slots in use.
func (p *pool) learnHold(now time.Time) {
	slots := float64(p.group.held)
	sample := slots * now.Sub(p.lastAdmission).Seconds()
	p.usualHold = max(p.usualHold+(sample-p.usualHold)/max(slots, minHoldSamples), minHold)
	p.lastAdmission = now
}
