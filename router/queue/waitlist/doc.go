// Package waitlist decides which waiting request is next. The gateway's queues and the simulator both
// run it, for slots and for sessions' places. It has no clock and no lock.
//
// Requests wait in pools. Pools that have backends in common form a group, whose slots they share. The
// caller goes on a Walk through a group, admits the first that has room, and reports with AddHeld when a
// slot is given back.
//
// A pool keeps its waiters in heaps: by class (a line), by tenant (a flow), by person, and by end user (a lane). A person is an API key,
// or a name from a trusted proxy. An end user is a name from the client. A turn is one admission.
//
// # Order
//
//   - Lower classes go first.
//   - A request is old after half of the longest wait. A class that has an old request, and was passed
//     over nine times, gets an old turn: one out of order. In a group such turns are at most one in ten,
//     and take about a tenth of the slots' time at most (old_turns.go).
//   - The tenants of a class share the time of the slots by their weights (account.go). Their accounts belong
//     to the group, so the order is the same within a pool and between pools.
//   - A slot is charged only if another tenant of the class waited when it was taken. A tenant that waits for
//     full backends saves up one usual answer on each slot of the group at most.
//   - A tenant's persons take turns, one request each in a round. A person's end users share its turns in the same way (users.go).
//   - Within a round, and among a user's requests, old ones go first, in order of arrival. The others go by arrival, less
//     their HeadStart. Those that are Overdue go after all others of their tenant.
//   - A waiter that the caller has parked goes after the rest of its class, or not at all. See Parking.
//   - A tenant is passed over while the only free slots are reserved for others (reserves.go). The unused
//     reserves are added up, and then rounded up. A tenant below its reserve may take any free slot, so it
//     gets the next ones if others have overrun the reserve.
//
// # Sizes
//
// Under --max-active auto a slot is a small part of an engine, and each waiter takes its Units of them. All rules above
// hold in that unit. For the order of tenants, a usual answer then lasts minSizedHorizon at least.
//
// # Eviction
//
// A full list evicts from the last class first, and there from the tenant and then the person with the most waiters. It takes the last
// request of that person's user and model that have the most of them, so a flood evicts its own requests. An arrival evicts at
// most maxEvictions others, and only if that makes room for it.
//
// # Cost
//
// A step looks at each pool of its group once. Waiters, users, persons and tenants are in heaps, and add only their logarithm.
// That needs Reserves from a ReserveTable; a new table or number of slots costs one pass over the tenants. At
// most maxIdle accounts without waiters are kept for each class of a group.
package waitlist
