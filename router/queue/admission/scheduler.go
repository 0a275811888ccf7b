package admission

import (
	"maps"
	"math"
	"slices"
	"time"

	"kvca/router/queue/room"
	"kvca/router/queue/waitlist"
)

// Fleet is what a Scheduler reads of the engines. A pool is the name of the engines that a request may use.
type Fleet interface {
	// AppendEngines appends a reading of each of a pool's engines. isLimited is false if there is nothing to wait for.
	AppendEngines(to []Engine, pool string) (engines []Engine, isLimited bool)
	// Reserves returns, in a new slice, the reserves that a pool's requests must leave free.
	Reserves(pool string) []waitlist.Reserves
	// ReserveScope returns the same name for pools with the same reserves.
	ReserveScope(pool string) string
}

// ChangeLog is implemented by a Fleet that knows which engines change. Without it, each call of Schedule reads large pools whole.
type ChangeLog interface {
	// AppendChanged appends the keys of the engines whose load has changed since the last call, some perhaps twice. isComplete is false
	// if it has lost track, or if pools may have other engines.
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

// WaiterID names a waiter in the cluster. Node is "" for the scheduler's own.
type WaiterID struct {
	Node   string
	Number uint64
}

// Waiter is a request that waits. Its fields must not change meanwhile.
type Waiter struct {
	// Entry is its place in the order. Scheduler.Add sets its Owner.
	waitlist.Entry
	ID WaiterID
	// Demand is nil for a waiter that asks for no engine, such as for a place in a cache. Room then returns how many like it
	// may go, and it gets no Grant.
	Demand *Demand
	Room   func() int
	// GivesUp is when it is refused, or zero for never.
	GivesUp time.Time
	// AlwaysSettles says that the call of Pending.Settle can't get lost, so that its grant needs no GrantTimeout.
	AlwaysSettles bool
	// Request leads the caller from a waiter to its own record of the request. The scheduler never reads it.
	Request any

	// passedUp is when it first left room to others for the sake of its home.
	passedUp time.Time
	parking  parking
}

// Admission lets a waiter go.
type Admission struct {
	*Waiter
	// Grant is nil if the waiter has no Demand, or its pool no limit.
	Grant Grant
	// UsesHeadroom says that it was urgent, and so may use the headroom; see waitlist.Entry.IsUrgent.
	UsesHeadroom bool
}

// Work counts what a Scheduler has done. Divided by the admissions, no count grows with the fleet.
type Work struct {
	// EnginesRead counts readings, and WaitersVisited the waiters at which a pass has looked.
	EnginesRead, WaitersVisited uint64
}

// Scheduler has the waiters of any number of groups. A group is the pools that have engines in common. It is not safe for
// concurrent use.
type Scheduler struct {
	Fleet Fleet
	// List has the waiters, without a bound, and what their tenants hold. Add and remove waiters only through the Scheduler.
	List    *waitlist.List
	Pending Pending
	// MaxAdmissions bounds the admissions of one call of Schedule, and so its time. 0 is no bound.
	MaxAdmissions int
	// Work only grows, unless the caller resets it.
	Work Work

	// now is the time of the last call of Schedule.
	now time.Time
	// starvedAt has the groups that an old waiter has left without being admitted, within the longest wait before now.
	starvedAt map[string]time.Time

	readings readings
	options  options // kept for its memory
}

// NewScheduler returns a scheduler for requests that wait for maxWait at most.
func NewScheduler(fleet Fleet, maxWait time.Duration) *Scheduler {
	s := &Scheduler{Fleet: fleet, List: waitlist.New(math.MaxInt, math.MaxInt64, maxWait), starvedAt: make(map[string]time.Time)}
	s.readings = newReadings(&s.Pending, &s.Work)
	return s
}

// Add lets w wait.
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

// leaveUnserved is for a waiter that has left the List without being admitted.
func (s *Scheduler) leaveUnserved(w *Waiter) {
	s.leaveHome(w)
	if w.IsOld() && w.Demand != nil {
		s.starvedAt[w.Group] = s.now
	}
}

// Schedule removes and returns the waiters of a group that may go, in their order. Each is pending until it is settled. The pools for
// which isPaused is true are left out; it may be nil. If the result has MaxAdmissions, more may be able to go.
func (s *Scheduler) Schedule(group string, now time.Time, isPaused func(pool string) bool) (admitted []Admission) {
	s.now = now
	maps.DeleteFunc(s.starvedAt, func(_ string, at time.Time) bool { return now.Sub(at) > s.List.MaxWait() })
	s.Pending.expire(now)
	s.readings.update(s.Fleet, now, func(pool string) bool { return s.List.CountInPool(pool) > 0 })
	s.reviewParked(now)
	for s.List.HasWaiters(group) && (s.MaxAdmissions == 0 || len(admitted) < s.MaxAdmissions) {
		// A pass finds one waiter at most. owesWalk says that it has parked one that would take another engine, so another pass must
		// follow.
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
	if _, isStarved := s.starvedAt[w.Group]; isStarved && r.Need.IsAgent {
		r.Demand = r.waitingForRoom()
	}
	return r
}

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
	return slices.ContainsFunc(parked, func(w *Waiter) bool { return w.Class <= class && rivalOf(w.Demand.Need.Priority) <= rivalOf(p) })
}

// park lets w wait for a home on which it starts sooner by saves. The caller tells the List. After each change of an engine's parked
// waiters, readings.rate sorts it anew among the engines that large pools offer as having room.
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
