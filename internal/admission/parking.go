package admission

import (
	"slices"
	"time"

	"kvca/internal/room"
	"kvca/internal/waitlist"
)

// An overloaded pool of 1,000 engines has thousands of waiters whose homes are full. A pass that visited them all would take
// milliseconds, to admit one. So a large pool parks such a waiter on its home, and passes leave it out:
//
//   - It keeps the waiters of its class and of later ones off that engine, as it would by blocking it in each pass.
//   - Once the engine has room for the first, all that are parked there return to their places in the order. An earlier waiter
//     of another tenant then gets the room, so shares hold.
//   - It takes room that would idle elsewhere once it has waited for as long as its home saves. It returns to its place after
//     HomeWaitFactor times that.

// parking is where and until when a waiter is parked. The zero value is not parked.
type parking struct {
	home *Engine
	// softFrom is from when it takes idle room elsewhere, and until is when it stops waiting for its home.
	softFrom, until time.Time
}

func (w *Waiter) isParked() bool { return w.parking.home != nil }

// parkingAt returns how a parked waiter stands in the List.
func (w *Waiter) parkingAt(now time.Time) waitlist.Parking {
	if now.Before(w.parking.softFrom) {
		return waitlist.HardParked
	}
	return waitlist.SoftParked
}

// isBehind reports whether one of the parked waiters keeps a waiter of that class and priority off their engine.
func isBehind(parked []*Waiter, class int, p room.Priority) bool {
	return slices.ContainsFunc(parked, func(w *Waiter) bool { return w.Class <= class && rivalOf(w.Demand.Need.Rank) <= rivalOf(p) })
}

// park lets w wait for a home that saves so much. The caller tells the List.
func (s *Scheduler) park(w *Waiter, home *Engine, saves time.Duration, now time.Time) {
	w.passUp(now)
	w.parking = parking{home: home, softFrom: w.endOfWait(saves), until: w.endOfWait(HomeWaitFactor * saves)}
	if home.secondsUntilRoom() >= saves.Seconds() {
		w.parking.softFrom = now
	}
	home.parked = append(home.parked, w)
	s.readings.rate(home)
}

// leaveHome is for a waiter that has left the List. It does nothing if that was not parked.
func (s *Scheduler) leaveHome(w *Waiter) {
	home := w.parking.home
	if home == nil {
		return
	}
	w.parking = parking{}
	home.parked = slices.DeleteFunc(home.parked, func(other *Waiter) bool { return other == w })
	s.readings.rate(home)
	s.readings.askReview(home) // the next one may be smaller
}

// reviewParked looks at the waiters that are parked on engines which have been read anew.
func (s *Scheduler) reviewParked(now time.Time) {
	r := &s.readings
	for i := 0; i < len(r.toReview); i++ { // a review may read a pool, and so add engines
		s.reviewHome(r.toReview[i], now)
		r.toReview[i].needsReview = false
	}
	r.toReview = r.toReview[:0]
}

// reviewHome returns those of e's parked waiters to their places that need not wait for it any longer.
func (s *Scheduler) reviewHome(e *Engine, now time.Time) {
	hasRoom := s.hasRoomForParked(e)
	e.parked = slices.DeleteFunc(e.parked, func(w *Waiter) bool {
		if pool := s.poolNamed(w.Pool); !hasRoom && now.Before(w.parking.until) && pool.isLarge && pool.find(e.Key) == e {
			s.List.Park(&w.Entry, w.parkingAt(now))
			return false
		}
		w.parking = parking{}
		s.List.Park(&w.Entry, waitlist.NotParked)
		return true
	})
	s.readings.rate(e)
}

// hasRoomForParked reports whether one of e's parked waiters fits there, and is behind no other.
func (s *Scheduler) hasRoomForParked(e *Engine) bool {
	for i, w := range e.parked {
		if !w.IsUrgent() && isBehind(e.parked[:i], w.Class, w.Demand.Need.Rank) {
			continue
		}
		s.Work.WaitersVisited++
		if r := s.requestOf(w); r.hasRoomAtHome(e) {
			return true
		}
	}
	return false
}
