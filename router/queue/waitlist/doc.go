// Package waitlist decides which queued request runs next. The gateway and the simulator both use it, for engine
// capacity (--max-active) and for session admission (--session-wait). It has no clock and no lock.
//
// A queued request is a waiter, and waits in a pool: the set of backends that can serve it. Pools that have backends in
// common form a group, and compete for the group's slots. A slot is the unit of capacity. With a fixed --max-active,
// each request takes one slot. With --max-active auto, an engine has 10,000 slots, and a request takes Entry.Units of
// them.
//
// The caller starts a Walk through a group, and calls Admit for the first waiter that fits on an engine. One admission
// is called a turn. When the request ends, the caller returns its slots with AddHeld.
//
// # Order
//
//   - Priority classes are served in strict order, class 0 first.
//   - Aging prevents starvation. A waiter is old after half of the queue timeout. If a class has an old waiter and was
//     passed over nine times, that waiter goes out of order. Such old turns are at most 10 % of a group's turns, and
//     use about 10 % of its slot time at most (old_turns.go).
//   - Tenants of one class share the slot time by weighted fair queuing (account.go). The accounts belong to the group,
//     so the order is the same within a pool and between pools.
//   - A slot counts toward a tenant's share only if another tenant of the class was waiting when the slot was taken.
//   - Within a tenant, persons are served round-robin. A person is an API key, or a name from a trusted proxy. The end
//     users of one person, whom the client names, share that person's turns in the same way (users.go).
//   - Among one user's waiters, old ones go first, in order of arrival. The others are ordered by arrival time minus
//     Entry.HeadStart. Overdue waiters go after all other waiters of their tenant.
//   - A waiter that the caller has parked goes after the rest of its class, or is skipped. See Parking.
//   - A tenant is passed over while all free slots are reserved for other tenants (reserves.go). A tenant below its
//     reserve may take any free slot, so it gets the next ones if other tenants occupy its reserve.
//
// # Data structure
//
// A pool keeps its waiters in nested heaps. A line has the waiters of one class, a flow has one tenant's part of a
// line, a personLane has one person's part of a flow, and a lane has one end user's part of a personLane.
//
// Choosing a waiter looks at each pool of the group once, and is logarithmic in the number of waiters, users, persons
// and tenants. That requires Reserves from a ReserveTable. A new table, or a new number of slots, costs one pass over
// the tenants.
//
// # Eviction
//
// A full list evicts from the lowest priority class. There it picks the tenant with the most waiters, then the person,
// then the user and model, and evicts the last waiter. So a client that floods the queue evicts only its own requests.
// An arrival evicts at most maxEvictions waiters, and none if it would still not fit.
package waitlist
