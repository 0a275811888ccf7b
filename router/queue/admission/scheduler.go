package admission

import (
	"maps"
	"math"
	"slices"
	"time"

	"kvca/router/queue/room"
	"kvca/router/queue/waitlist"
)

// Fleet is a Scheduler's source of information about engines. The argument pool names the engines that a request may
// use.
type Fleet interface {
	// AppendEngines appends a reading of each engine of a pool. isLimited is false if the pool has no limit.
	AppendEngines(to []Engine, pool string) (engines []Engine, isLimited bool)
	// Reserves returns, in a new slice, the reserves that a pool's requests must leave free.
	Reserves(pool string) []waitlist.Reserves
	// ReserveScope returns the same name for pools with the same reserves.
	ReserveScope(pool string) string
}

// ChangeLog is implemented by a Fleet that knows which engines have changed. Without it, each call of Schedule reads
// all engines of large pools.
type ChangeLog interface {
	// AppendChanged appends the keys of the engines whose load has changed since the last call, possibly with
	// duplicates. isComplete is false if the log has lost track, or if the pools' engines may have changed.
	AppendChanged(to []uint64) (keys []uint64, isComplete bool)
	// ReadEngine returns a reading of a pool's engine, without its Role. ok is false if the engine is gone.
	ReadEngine(pool string, key uint64) (e Engine, ok bool)
}

// NoEngines is the Fleet of waiters that have no Demand and no reserves.
type NoEngines struct{}

// AppendEngines implements Fleet.
func (NoEngines) AppendEngines(to []Engine, _ string) ([]Engine, bool) { return to, false }

// Reserves implements Fleet.
func (NoEngines) Reserves(string) []waitlist.Reserves { return nil }

// ReserveScope implements Fleet.
func (NoEngines) ReserveScope(pool string) string { return pool }

// WaiterID identifies a waiter in the cluster. Node is "" for a waiter of the scheduler's own node.
type WaiterID struct {
	Node   string
	Number uint64
}

// Waiter is a queued request. Its fields must not change while it waits.
type Waiter struct {
	// Entry is the waiter's position in the order. Scheduler.Add sets its Owner.
	waitlist.Entry
	ID WaiterID
	// Demand is nil for a waiter that asks for no particular engine, as in session admission. Room then returns how
	// many such waiters can be admitted, and the waiter gets no Grant.
	Demand *Demand
	Room   func() int
	// GivesUp is when the waiter times out, or zero for never.
	GivesUp time.Time
	// AlwaysSettles says that the call of Pending.Settle can't get lost, so the waiter's grant needs no GrantTimeout.
	AlwaysSettles bool
	// Request links the waiter to the caller's own record of the request. The scheduler never reads it.
	Request any

	// passedUp is when the waiter first declined free capacity in order to wait for its home.
	passedUp time.Time
	parking  parking
}

// Admission is the decision to admit a waiter.
type Admission struct {
	*Waiter
	// Grant is nil if the waiter has no Demand, or if its pool has no limit.
	Grant Grant
	// UsesHeadroom says that the waiter was urgent, and so may use the headroom. See waitlist.Entry.IsUrgent.
	UsesHeadroom bool
}

// Work counts what a Scheduler has done. The work per admission does not grow with the size of the fleet.
type Work struct {
	// EnginesRead counts readings, and WaitersVisited counts the waiters that passes have looked at.
	EnginesRead, WaitersVisited uint64
}

// Scheduler admits the waiters of any number of groups. It is not safe for concurrent use.
type Scheduler struct {
	Fleet Fleet
	// List has the waiters, without a bound, and the slots that their tenants hold. Add and remove waiters only through
	// the Scheduler.
	List    *waitlist.List
	Pending Pending
	// MaxAdmissions bounds the admissions in one call of Schedule, and so the duration of the call. 0 means no bound.
	MaxAdmissions int
	// Work only grows, unless the caller resets it.
	Work Work

	// now is the time of the last call of Schedule.
	now time.Time
	// starvedAt has, for each group, when an old waiter last left without being admitted. An entry lasts for one queue
	// timeout.
	starvedAt map[string]time.Time

	readings readings
	options  options // a reusable buffer
}

// NewScheduler returns a scheduler with the queue timeout maxWait.
func NewScheduler(fleet Fleet, maxWait time.Duration) *Scheduler {
	s := &Scheduler{Fleet: fleet, List: waitlist.New(math.MaxInt, math.MaxInt64, maxWait), starvedAt: make(map[string]time.Time)}
	s.readings = newReadings(&s.Pending, &s.Work)
	return s
}

// Add queues w.
func (s *Scheduler) Add(w *Waiter, now time.Time) {
	w.Owner = w
	s.List.Add(&w.Entry, now)
}

// Drop removes w without charging its tenant. It does nothing if w does not wait.
func (s *Scheduler) Drop(w *Waiter) {
	if s.List.Drop(&w.Entry) {
		s.leaveUnserved(w)
	}
}

// Expire removes and returns the waiters whose deadline has passed.
func (s *Scheduler) Expire(now time.Time) []*waitlist.Entry {
	late := s.List.Expire(now)
	for _, e := range late {
		s.leaveUnserved(e.Owner.(*Waiter))
	}
	return late
}

// leaveUnserved cleans up after a waiter that has left the List without being admitted.
func (s *Scheduler) leaveUnserved(w *Waiter) {
	s.leaveHome(w)
	if w.IsOld() && w.Demand != nil {
		s.starvedAt[w.Group] = s.now
	}
}

// Schedule removes and returns the waiters of a group that can be admitted, in order. Each stays pending until
// Pending.Settle. Schedule skips the pools for which isPaused is true; isPaused may be nil. If the result has
// MaxAdmissions elements, another call may admit more.
func (s *Scheduler) Schedule(group string, now time.Time, isPaused func(pool string) bool) (admitted []Admission) {
	s.now = now
	maps.DeleteFunc(s.starvedAt, func(_ string, at time.Time) bool { return now.Sub(at) > s.List.MaxWait() })
	s.Pending.expire(now)
	s.readings.update(s.Fleet, now, func(pool string) bool { return s.List.CountInPool(pool) > 0 })
	s.reviewParked(now)
	for s.List.HasWaiters(group) && (s.MaxAdmissions == 0 || len(admitted) < s.MaxAdmissions) {
		// A pass admits at most one waiter. If it sets owesWalk, it has parked a waiter that would accept another
		// engine, so another pass must follow.
		p := newPass(s, group, now, isPaused)
		w, room := p.findNext()
		p.end()
		if w != nil {
			admitted = append(admitted, s.admit(w, room, group, now))
		} else if !p.owesWalk {
			break
		}
	}
	return admitted
}

// admit removes w, and makes its grant pending.
func (s *Scheduler) admit(w *Waiter, room options, group string, now time.Time) Admission {
	claims := room.claims()
	a := Admission{Waiter: w, Grant: room.grant(claims...), UsesHeadroom: w.IsUrgent()}
	for _, c := range claims {
		s.readings.addClaim(c)
	}
	s.Pending.add(w, group, claims, now)
	s.List.Admit(&w.Entry, now)
	s.leaveHome(w)
	return a
}

func (s *Scheduler) poolNamed(name string) *pool { return s.readings.pool(s.Fleet, name) }

func (s *Scheduler) requestOf(w *Waiter) request {
	r := request{Demand: w.Demand, pool: s.poolNamed(w.Pool), class: w.Class, isUrgent: w.IsUrgent(), hasRivals: s.List.CountInPool(w.Pool) > 1}
	if r.isUrgent {
		r.Demand = r.urgent()
	}
	// Once a waiter has timed out, agents wait for capacity too, or they could keep the engines overfull.
	if _, isStarved := s.starvedAt[w.Group]; isStarved && r.Need.IsAgent {
		r.Demand = r.waitingForRoom()
	}
	return r
}

// An overloaded pool of 1,000 engines has thousands of waiters whose homes are full. A pass that visited them all would
// take milliseconds to admit one request. So a large pool parks such a waiter on its home, and passes skip it:
//
//   - A parked waiter keeps waiters of the same or a lower priority off that engine, as if it blocked the engine in
//     each pass.
//   - Once the first parked waiter fits, all waiters on that engine return to their normal positions. If another
//     tenant's waiter is earlier in the order, that waiter gets the capacity, so fair shares still hold.
//   - After waiting for as long as its home saves, a parked waiter accepts capacity that would otherwise be idle. After
//     homeWaitFactor times as long, it returns to its normal position.

// parking says where and until when a waiter is parked. The zero value means not parked.
type parking struct {
	home *Engine
	// softFrom is when the waiter starts to accept idle capacity elsewhere, and until is when it stops waiting for its
	// home.
	softFrom, until time.Time
}

func (w *Waiter) isParked() bool { return w.parking.home != nil }

// parkingAt returns the state that a parked waiter should have in the List.
func (w *Waiter) parkingAt(now time.Time) waitlist.Parking {
	if now.Before(w.parking.softFrom) {
		return waitlist.HardParked
	}
	return waitlist.SoftParked
}

// isBehind reports whether one of the parked waiters keeps a waiter of that class and priority off their engine.
func isBehind(parked []*Waiter, class int, p room.Priority) bool {
	return slices.ContainsFunc(parked, func(w *Waiter) bool { return w.Class <= class && rivalOf(w.Demand.Need.Priority) <= rivalOf(p) })
}

// park parks w on a home where it would start sooner by saves. The caller must update the List.
func (s *Scheduler) park(w *Waiter, home *Engine, saves time.Duration, now time.Time) {
	w.passUp(now)
	w.parking = parking{home: home, softFrom: w.endOfWait(saves), until: w.endOfWait(homeWaitFactor * saves)}
	if home.secondsUntilRoom() >= saves.Seconds() {
		w.parking.softFrom = now
	}
	home.parked = append(home.parked, w)
	s.readings.rate(home)
}

// leaveHome unparks a waiter that has left the List. It does nothing if the waiter was not parked.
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

// reviewParked checks the waiters that are parked on engines with new readings.
func (s *Scheduler) reviewParked(now time.Time) {
	r := &s.readings
	for i := 0; i < len(r.toReview); i++ { // a review may read a pool, and so add engines
		s.reviewHome(r.toReview[i], now)
		r.toReview[i].needsReview = false
	}
	r.toReview = r.toReview[:0]
}

// reviewHome unparks the waiters that no longer have to wait for e.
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

// hasRoomForParked reports whether a waiter that is parked on e fits there, and is not behind another parked waiter.
func (s *Scheduler) hasRoomForParked(e *Engine) bool {
	for i, w := range e.parked {
		if !w.IsUrgent() && isBehind(e.parked[:i], w.Class, w.Demand.Need.Priority) {
			continue
		}
		s.Work.WaitersVisited++
		if r := s.requestOf(w); r.hasRoomAtHome(e) {
			return true
		}
	}
	return false
}
