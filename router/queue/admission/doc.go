// Package admission decides which queued request runs next, and on which engines it may run. The gateway and the
// simulator both use it, with --max-active auto and with a fixed number. It has no clock and no lock.
//
// A queued request is a Waiter. Its pool is the set of engines that it may use, and pools that share engines form a
// group. One Scheduler has a group's waiters from all nodes. It never sees their prompts. Instead, a Demand states how
// much KV memory, prefill and slots a request needs, and lists its homes. A home is an engine on which the request
// would start sooner, usually because its prompt is cached there.
//
// Package kvca/router/queue/waitlist orders the waiters, package kvca/router/queue/room says what fits on one engine,
// and pass.findNext combines the two:
//
//   - A waiter that fits gets a Grant, which lists all engines with capacity for it. The router chooses among them by
//     its policy, and does not check their capacity again.
//   - A waiter that does not fit blocks the one engine that is likely to have capacity for it first. Later waiters may
//     use the other engines, and waiters of a higher priority may use all engines. This resembles backfilling in batch
//     schedulers.
//   - A waiter whose home is full lets other waiters overtake it, for as long as its cached prompt is worth the wait.
//     This is known as delay scheduling (grant.go).
//   - If there is only one tenant, an agent's request with a cached prompt needs no free capacity. Such requests can
//     keep the engines overfull until other waiters time out. So once an old waiter leaves without being admitted,
//     agents need free capacity too, for the length of one queue timeout.
//   - A grant is pending until its request is booked, which means that it shows in an engine's load. A pending grant
//     already takes capacity (pending.go).
//
// While no request is queued, a node does not ask a scheduler. It calls GrantAlone, which follows the same rules.
//
// # Priorities
//
// A priority class is the number that the operator gives a tenant. A room.Priority says where that class stands among
// the classes that use the same engines. In both, a lower value is served first. Headroom is the capacity that a low
// priority leaves free for higher priorities. A reserve is capacity that is kept free for one tenant.
//
// # Large pools
//
// A reading (type Engine) is a snapshot of one engine's state, including the pending grants. A pool of up to
// MaxSmallPool engines is read again for each call of Schedule, and each waiter looks at all of its engines. In a
// larger pool, the work depends on the number of requests instead:
//
//   - Readings are cached, and renewed when an engine's load changes (readings.go).
//   - A waiter looks only at its homes, and at a few engines with the most free capacity (pool.go).
//   - A waiter whose home is full is parked on that engine, so that later passes can skip it (scheduler.go).
//
// # Limits in a grant
//
// Two requests that may choose among several engines could both take the last capacity of the same engine. So could two
// requests with grants from different nodes. Such a grant therefore has a limit for each engine: the engine's current
// number of requests, plus the number of requests of this size that still fit. The node that owns the engine's load
// checks the limit and books the request in one atomic step.
//
// # Disaggregated prefill
//
// With disaggregated prefill, one engine computes a request's prompt and another one generates the response. The code
// calls such a request split. Its grant lists engines of both roles, which must have the same Engine.Transfer.
//
// # Limits
//
//   - A request may lose its cache hit by going to another engine that has capacity. That slows
//     down some fleets with a single tenant.
//   - If KV memory and prefill capacity are both scarce, the shares alternate between dividing one
//     and the other. A tenant with long prompts then gets less memory than its weight implies.
//   - On a sliding-window model, a prompt that needs over 15 % of an engine's memory for its
//     prefill may wait inside the engine. That wait counts toward its tenant's share.
//   - A request with more inputs than an engine has slots occupies that whole engine.
//   - If flex requests come from a tenant of the same class as a chat, the chat may wait for a
//     running prefill.
//   - Behind the endpoint picker, a tenant's share counts the expected length of a response, even
//     if the stream runs much longer.
package admission
