// Package waitlist decides which waiting request is next. The gateway's queues and the simulator both
// run it, for slots and for sessions' places. It has no clock and no lock.
//
// Requests wait in pools. Pools that have backends in common form a group, whose slots they share. The
// caller asks for a group's Candidates, admits the first that has room, and reports with AddHeld when a
// slot is given back.
//
// # Order
//
//   - Lower classes go first.
//   - A request is old after half of the longest wait. A class that has an old request, and was passed
//     over nine times, gets an old turn: one out of order. In a group such turns are at most one in ten,
//     and take about a tenth of the slots' time at most (old_turns.go).
//   - The tenants of a class share the time of the slots by their weights (fair_queue.go). Between the
//     pools of a group, the tenant that holds the fewest slots for its weight goes first.
//   - A tenant's old requests go before its others. Apart from that they go by arrival, less their
//     HeadStart.
//   - A tenant is passed over while the only free slots are reserved for others. One whose reserve
//     others have overrun is admitted without a free slot (reserves.go).
//
// # Eviction
//
// A full list evicts from the last class first, and there the last request of the tenant with the most
// waiters, so a flood evicts its own requests. An arrival evicts at most maxEvictions others, and only
// if that makes room for it.
//
// # Cost
//
// An arrival and an admission each look at the tenants that wait in the pool. The shares of at most
// maxIdle tenants without waiters are kept for each class of a pool.
package waitlist
