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
}

// Admission lets a waiter go.
type Admission struct {
	*Waiter
	// Grant is nil if the waiter has no Demand, or its pool no limit.
	Grant Grant
	// UsesHeadroom says that it was urgent; see waitlist.Entry.IsUrgent.
	UsesHeadroom bool
}

// Scheduler has the waiters of any number of groups. A group is the pools that have engines in common. It is not safe for
// concurrent use.
type Scheduler struct {
	Fleet Fleet
	// List has the waiters, without a bound, and what their tenants hold. Add waiters only through the Scheduler.
	List    *waitlist.List
	Pending Pending

	// The rest is of one call of Schedule, and is kept for its memory.
	pools    map[string]*pool
	engines  map[slotsID]*Engine
	readings []Engine
	options  options
}

// NewScheduler returns a scheduler for requests that wait for maxWait at most.
func NewScheduler(fleet Fleet, maxWait time.Duration) *Scheduler {
	return &Scheduler{
		Fleet: fleet, List: waitlist.New(math.MaxInt, math.MaxInt64, maxWait), pools: make(map[string]*pool), engines: make(map[slotsID]*Engine),
	}
}

// Add lets w wait.
func (s *Scheduler) Add(w *Waiter, now time.Time) {
	w.Owner = w
	s.List.Add(&w.Entry, now)
}

// Schedule removes and returns the waiters of a group that may go, in their order. Each is pending until it is settled. The pools for
// which isPaused is true are left out; it may be nil.
func (s *Scheduler) Schedule(group string, now time.Time, isPaused func(pool string) bool) (admitted []Admission) {
	s.Pending.expire(now)
	for s.List.HasWaiters(group) {
		p := newPass(s, group, now, isPaused)
		w, room := p.findNext()
		if w == nil {
			break
		}
		claims := room.claims()
		admitted = append(admitted, Admission{Waiter: w, Grant: room.grant(claims...), UsesHeadroom: w.IsUrgent()})
		for _, c := range claims {
			s.engines[c.slotsID].addClaim(c)
		}
		s.Pending.add(w, group, claims, now)
		s.List.Admit(&w.Entry, now)
	}
	clear(s.pools)
	clear(s.engines)
	clear(s.readings)
	s.readings = s.readings[:0]
	return admitted
}

// poolNamed reads a pool's engines once in a call of Schedule. Pools share the reading of the slots that they have in common.
func (s *Scheduler) poolNamed(name string) *pool {
	if p := s.pools[name]; p != nil {
		return p
	}
	known := len(s.readings)
	readings, isLimited := s.Fleet.AppendEngines(s.readings, name)
	s.readings = readings
	p := poolOf(readings[known:])
	p.isUnlimited = !isLimited
	s.pools[name] = p
	for i := range s.Pending.grants {
		for _, c := range s.Pending.grants[i].claims {
			if e := p.find(c.key); e != nil && e.Model == c.model {
				e.addClaim(c)
			}
		}
	}
	p.byKey = nil
	for i, e := range p.engines {
		if earlier := s.engines[e.slotsID()]; earlier != nil {
			p.engines[i] = earlier
		} else {
			s.engines[e.slotsID()] = e
		}
	}
	return p
}
