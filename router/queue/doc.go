// Package queue makes requests wait while their backends are full. Package kvca/router/queue/admission decides which
// request runs next, and on which engines. This package adds the lock, the timers and the messages between nodes.
//
// # A request's path
//
// A pool is the set of backends that can serve a request. Pools that have backends in common form a group. A group has
// one order of requests, and one fair-share account for each tenant.
//
//  1. A request calls TryLease. That admits it at once if its pool has capacity and no queued request could use that
//     capacity.
//  2. Otherwise the request calls Wait, and becomes a waiter. It blocks on its own goroutine until the scheduler admits
//     it.
//  3. The admitted request holds an Admission until it is booked, which means that it shows in a backend's load. The
//     Admission keeps the capacity from being given out twice.
//  4. The request holds a Lease until its response ends. Every node knows each tenant's leases on all nodes
//     (leases.go), so weights and reserves apply across the cluster.
//
// Capacity is counted in units. With --max-active auto an engine has 10,000 units, and with a fixed limit each request
// takes one. All models and adapters of a backend share its capacity. A retry that finds no capacity waits again, in
// priority class 0 and with a new MaxWait.
//
// # Reserves
//
// A reserve is a percentage of the healthy backends' capacity that is kept free for one tenant. Where a pool has
// reserves, every request passes through the scheduler, even while capacity is free. No request is preempted: if other
// tenants occupy a reserve, its tenant gets the next capacity that becomes free. A request counts against its tenant's
// reserve wherever it runs in the group, including on a prefill engine or a draining backend. A full queue never
// rejects a request for which capacity is free, or whose tenant is below its reserve.
//
// # Two lists
//
// Queue.local has this node's waiters, and enforces their bounds and deadlines. Queue.scheduler has the waiters of the
// pools that this node schedules. On a single node, both lists have the same waiters.
//
// # In a cluster
//
// After Share, one node is the scheduler of each group, and orders the waiters of all nodes. Package queuemsg defines
// the messages. A request's body and deadline stay on the node that received it.
//
// A node falls back to scheduling its own waiters if the scheduler is unreachable, is silent for announceTTL, or
// declines them, for example because it has no engine of the pool. Two nodes may then briefly admit too many requests,
// and reserves and weights apply only in part, but no waiter is lost. Queue.Fallback reports a fallback that lasts. The
// scheduler drops a remote waiter when the link to its node closes, or five seconds after its deadline. Other nodes
// learn within one poll interval that a pool has waiters, and until then their requests can overtake.
//
// Nodes may list or reach different engines. The scheduler admits a waiter only onto engines that the waiter's node can
// use, and that node itself fills the engines that the scheduler lacks (engine_lists.go). Nodes that know different
// models of a group agree on one name for the group, and so on one scheduler (group_names.go).
//
// # Rounds
//
// Arrivals, ended requests, polls and peers' messages are collected in an inbox (rounds.go). A round takes all
// collected events, and lets the scheduler admit as many waiters as it can (admitter.go). Only one round runs at a
// time, so a busy node handles events in larger batches. A request that finds no round running runs one itself. Any
// further rounds run on a new goroutine, and never on the goroutine that reads a link.
//
// While any request waits, a timer polls: it drops expired waiters, and checks for capacity that other nodes have
// freed.
//
// One mutex guards both lists. It is held for a whole round, including the calls of Fleet. Messages are sent under the
// mutex to keep them in order, and sending never blocks.
//
// # Bounds
//
// Over all pools, the queue has at most MaxWaiting requests (16,384 at most) with MaxBytes of bodies. In addition, it
// accepts one waiter for each free or reserved slot of a pool. It tracks at most 65,536 remote waiters, 4,096 pools
// with waiters on other nodes, and 65,536 counts of peers' leases. The inbox has at most 131,072 messages.
package queue
