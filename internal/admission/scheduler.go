package admission

import (
	"math"
	"time"

	"kvca/internal/waitlist"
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
	// Request is the caller's.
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
	// UsesHeadroom says that it was urgent; see waitlist.Entry.IsUrgent.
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
	// Work is the caller's to read and to reset.
	Work Work

	readings readings
	options  options // kept for its memory
}

// NewScheduler returns a scheduler for requests that wait for maxWait at most.
func NewScheduler(fleet Fleet, maxWait time.Duration) *Scheduler {
	s := &Scheduler{Fleet: fleet, List: waitlist.New(math.MaxInt, math.MaxInt64, maxWait)}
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
	s.List.Drop(&w.Entry)
	s.leaveHome(w)
}

// Expire removes and returns the waiters whose deadline has passed.
func (s *Scheduler) Expire(now time.Time) []*waitlist.Entry {
	late := s.List.Expire(now)
	for _, e := range late {
		s.leaveHome(e.Owner.(*Waiter))
	}
	return late
}

// Schedule removes and returns the waiters of a group that may go, in their order. Each is pending until it is settled. The pools for
// which isPaused is true are left out; it may be nil. If the result has MaxAdmissions, more may be able to go.
func (s *Scheduler) Schedule(group string, now time.Time, isPaused func(pool string) bool) (admitted []Admission) {
	s.Pending.expire(now)
	s.readings.update(s.Fleet, now, func(pool string) bool { return s.List.CountInPool(pool) > 0 })
	s.reviewParked(now)
	for s.List.HasWaiters(group) && (s.MaxAdmissions == 0 || len(admitted) < s.MaxAdmissions) {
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
	return r
}
