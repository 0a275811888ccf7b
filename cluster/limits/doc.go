// Package limits enforces tenants' limits, and the order of waiting requests, over all nodes. It
// has two services of the cluster: [Quotas] and [QueueTransport].
//
// # Quotas
//
// Each key (a tenant, or one of its models or persons) has one owner, chosen by rendezvous hashing.
// The owner hands the limit out in slices (see state/quota), and a node admits requests from its
// slice, or share. The nodes that have one are the key's holders. A debt is tokens that were used
// and not yet reported to the owner. When its slice runs low, the node asks the owner, with one
// call in flight for each key. If the owner does not answer in time, the node decides alone and
// marks the decision as degraded. A key that the owner has reported as overdrawn stays rejected,
// and a debt from degraded decisions goes to the owner once it answers again.
//
// A key within its limit must not be refused because its count is out of reach. So a new owner
// starts with full buckets and free permits, and a node that decides alone has the whole limit, for
// 30 s. Only for a key that the node has lately refused does a new owner start empty, and does the
// node use the limit divided by the number of live members.
//
// A node returns unused quota at the next tick, and scarce permits for concurrent requests at once.
// It reports everything it holds on each new link, after each change of members and every two
// seconds. The report replaces the owner's record; a claim that is not renewed expires after six
// seconds.
//
// While nodes are configured with different limits, the owner uses its own if it has served the
// key within the last minute, and the requester's otherwise.
//
// # The queue
//
// A request waits at the node that received it. For each pool of backends one node, the scheduler,
// decides which waiter is next. This package only carries the messages; router/queue has the logic.
// A message that a request started or finished is sent after the load update that shows it, so the
// scheduler never acts on loads older than the message.
//
// # Bounds
//
//   - 65,536 keys, of which peers can create three quarters. A key beyond that is not limited, and
//     is counted as degraded. A key that is idle for 30 s is forgotten.
//   - 1,024 requests wait for the owner of one key. Reports go in frames of 12 KiB.
//   - 4,096 queue messages for each peer wait for the next flush.
package limits
