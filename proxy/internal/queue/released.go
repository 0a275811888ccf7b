package queue

import (
	"kvca/internal/admission"
	"kvca/internal/room"
	"kvca/internal/waitlist"
)

// The methods of this file keep the released names of package tenant working.
//
// Package tenant exports this Queue, and programs outside the module may call these methods, so they stay although newer ones have replaced
// most. A pool is the set of backends for which a request waits, and a group is the pools that have backends in common. A reserve is the
// room that is kept for one tenant. The Fleet tells the queue all three.
//
// A waiter is a request in the queue. Its Admission is the room that it was given, which counts as taken until the request is booked: until
// it shows in a backend's load. A lease counts a running request against its tenant.

// noFleet is the Fleet of a queue whose waiters bring their own Room. Each pool is its own group.
type noFleet struct{ admission.NoEngines }

func (noFleet) Group(pool string) string    { return pool }
func (noFleet) Matches(string, uint64) bool { return false }

// funcFleet is a Fleet in which functions replace some methods.
type funcFleet struct {
	Fleet
	group, scope func(pool string) string
	reserves     func(pool string) []waitlist.Reserves
}

func (f *funcFleet) Group(pool string) string                 { return f.group(pool) }
func (f *funcFleet) ReserveScope(pool string) string          { return f.scope(pool) }
func (f *funcFleet) Reserves(pool string) []waitlist.Reserves { return f.reserves(pool) }

func replaceInFleet(q *Queue, replace func(*funcFleet)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	f := &funcFleet{Fleet: q.fleet, group: q.fleet.Group, scope: q.fleet.ReserveScope, reserves: q.fleet.Reserves}
	replace(f)
	q.fleet = f
}

// SetGroups replaces Fleet.Group. Call it before the first request.
func (q *Queue) SetGroups(group func(pool string) string) {
	replaceInFleet(q, func(f *funcFleet) { f.group = group })
}

// SetReserves replaces Fleet.Reserves. Call it before the first request.
func (q *Queue) SetReserves(reserves func(pool string) []waitlist.Reserves) {
	replaceInFleet(q, func(f *funcFleet) { f.reserves = reserves })
}

// SetReserveScopes replaces Fleet.ReserveScope. Call it before the first request.
func (q *Queue) SetReserveScopes(scope func(pool string) string) {
	replaceInFleet(q, func(f *funcFleet) { f.scope = scope })
}

// SetRoomForNeed does nothing. No program outside this module can name the type of its function.
//
// Deprecated: use SetFleet.
func (q *Queue) SetRoomForNeed(func(pool string, n room.Need) int) {}

// Share joins the queue with those of the other nodes. It is ShareSized for pools whose room does not depend on a request's Size.
func (q *Queue) Share(peers Peers, room func(pool string, backends uint64) (free int, known bool)) {
	q.ShareSized(peers, func(pool string, backends uint64, _ int64) (int, bool) { return room(pool, backends) })
}

// TryEnter admits a request without a wait, if the pool has room and no waiter could take that. It is TryLease without a lease.
func (q *Queue) TryEnter(pool string, room Room) (a Admission, ok bool) {
	return q.TryLease(pool, "", nil, room)
}

// Booked says that an admitted waiter of the pool shows in the load. It is Admission.Release for a waiter that has no Admission. Without
// the call, its room stays unused for a second.
func (q *Queue) Booked(pool string) {
	q.mu.Lock()
	if !q.cluster.bookedElsewhere(pool) {
		q.scheduler.Pending.Settle(pool, admission.WaiterID{})
	}
	q.mu.Unlock()
	q.rounds.wakeWaiters(pool)
}

// Waiting returns the number of local waiters for a pool.
func (q *Queue) Waiting(pool string) int {
	if q.waiting.Load() == 0 {
		return 0
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.local.CountInPool(pool)
}

// IsReserved reports whether all free slots of r are kept for tenants that do not use their reserves in the pool's group.
// Leases on other nodes count up to a second late.
func (q *Queue) IsReserved(pool string, r waitlist.Reserves) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return r.Free <= q.scheduler.List.Kept(q.fleet.Group(pool), r)
}
