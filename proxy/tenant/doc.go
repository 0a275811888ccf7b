// Package tenant authenticates requests, enforces each tenant's limits, and queues requests while
// their backends are full.
//
// # Keys
//
// A Directory holds the tenants of the keys file and the hashes of their keys. It never holds a
// key, so the file, a memory dump or a log can't be used to send requests. A generated key has 256
// random bits, for which plain SHA-256 is enough; no hash makes a short, hand-picked key strong.
//
// The contents are an immutable snapshot behind an atomic pointer. Find maps a request's headers to
// its Tenant without a lock or an allocation.
//
// A file that is not a mapping of tenants is refused as a whole, and the previous snapshot stays.
// Otherwise only the faulty entries are refused (see merger) and the rest takes effect. In
// particular, removing a key's line revokes it even in a faulty entry. A request with two different keys, a key of another
// scheme or a key in its URL is refused, and never counts as anonymous. Likely oversights, such as a tenant without
// a valid key, are warnings.
//
// Run polls the keys file and the salt files every two seconds, and logs the names of the tenants
// and fields that changed.
//
// # Limits
//
// A Limiter holds a tenant to its Limits, across nodes (limiter.go).
//
// Tokens are estimated from the prompt's length and corrected by the engine's count, or by the events of a stream
// without usage. A request may overdraw the budget by 15 seconds' worth. One that is refused or fails before any
// output costs no tokens. One whose client leaves while an engine has it costs the estimate, and the endpoint picker
// can't tell that from a stream that Envoy cuts. The limit on concurrency counts open requests only, and so no
// background responses.
//
// # Queue
//
// A Queue holds requests while their pool of backends is full. Package kvca/internal/waitlist decides
// their order, and which of them a full queue evicts.
//
// All models and adapters of a backend share its slots. A retry that finds no slot waits again, in class 0 and for
// another MaxWait. A full queue refuses no request for which a slot is free, or whose tenant is below its reserve.
//
// A reserve is a part of the slots that its tenant may use, and follows the number of healthy backends. Unused reserves
// are added up before they are rounded up, and leave one slot to the other tenants. No request is admitted without a
// free slot: a tenant whose reserve others have overrun gets the next ones. A request uses its tenant's reserve wherever
// it runs in the group, also on a prefill engine or a draining backend. If the reserves add up to 100 %, none is added
// or changed. While the scheduler is unreachable, or the cluster has nodes of 0.4.0 or earlier, reserves and weights
// hold only in part.
//
// A request waits on its own goroutine. A timer runs while any request waits: each tick drops
// expired waiters and checks for room, which other nodes may have freed. An admitted request does
// not show in the pool's load until it is booked, so it counts as occupying a slot until Booked is
// called or bookingTimeout has passed. One that TryEnter admits counts until its Slot is released.
//
// Pools that have backends in common form a group (SetGroups), with one order and one account for each tenant. A free
// slot goes to the first waiter that can use it. An arrival passes waiters only if their pools have no room. A slot
// is given away only while some pool has more room than the group has unbooked requests. The queue does not know
// which backends two pools share, so the caller's booking decides if both have admitted a request for the same slot.
//
// An admitted request has a Lease until its answer ends. Every node knows each tenant's leases on all nodes
// (queue_usage.go), so weights and reserves hold over the cluster. Where a pool has reserves, every request
// passes its scheduler, even while slots are free.
//
// The queue has two lists. The local list holds this node's waiters and enforces the bounds and
// deadlines. The scheduled list decides who is next in the pools that this node schedules. On a
// single node both hold the same waiters.
//
// After Share, each group has one scheduler in the cluster, whose scheduled list holds the waiters
// of all nodes (state/queuemsg has the messages). A request's memory and deadline stay with its own
// node. That node schedules the waiter itself if the scheduler is unreachable, declines (for
// example because it has other backends under the pool's name), or is silent for announceTTL. Two
// nodes may then briefly schedule one pool and admit too many, but no waiter is lost. The scheduler
// drops a remote waiter when its link ends, or five seconds after its deadline. Other nodes learn
// within a tick that a pool has waiters; until then their requests can overtake.
//
// One mutex guards both lists. It is held for a whole step, with the calls of the waiters' Room, so no step is
// repeated. Messages are sent under it to keep their order; sending never blocks.
//
// # Bounds
//
//   - The keys file: 1 MiB, 5,000 tenants, 10,000 keys, 1,024 models a tenant, nesting of 32. A
//     longer file is refused; surplus tenants and keys are skipped. The first 50 faults are
//     reported.
//   - A key: 256 bytes.
//   - The queue, over all pools: MaxWaiting requests (at most 16,384), MaxBytes of bodies, MaxWait
//     each; 65,536 remote waiters; 4,096 contended pools; 65,536 counts of peers' leases. One
//     waiter for each free slot of its pool, and for each reserved slot, comes on top.
package tenant
