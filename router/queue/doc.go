// Package queue holds requests while their pool of backends is full. It is the lock, the timers and the peers' messages around
// package kvca/router/queue/admission, which decides who is next and on which engines.
//
// A pool is the set of backends for which a request waits. An Admission is the room that a request was given, until it is booked: until it
// shows in a backend's load. Room counts in units. Under --max-active auto an engine has 10,000, and under a fixed limit each request holds
// one. A tenant's weight is its share of the room that tenants compete for.
//
// All models and adapters of a backend share its slots. A retry that finds no slot waits again, in class 0 and for
// another MaxWait. A full queue refuses no request for which a slot is free, or whose tenant is below its reserve.
//
// A reserve is a part of the slots that its tenant may use, and follows the number of healthy backends. Unused reserves
// are added up before they are rounded up, and leave one slot to the other tenants. No request is admitted without a
// free slot: a tenant whose reserve others have overrun gets the next ones. A request uses its tenant's reserve wherever
// it runs in the group, also on a prefill engine or a draining backend. If the reserves add up to 100 %, none is added
// or changed. While the scheduler is unreachable, reserves and weights
// hold only in part.
//
// A request waits on its own goroutine. A timer runs while any request waits: each tick drops
// expired waiters and checks for room, which other nodes may have freed. An admitted request does not show in the
// pool's load until it is booked, so it takes room until its Admission is released.
//
// Pools that have backends in common form a group, with one order and one account for each tenant. An arrival passes the scheduler
// if a waiter of its group could use its room.
//
// An admitted request has a Lease until its answer ends. Every node knows each tenant's leases on all nodes
// (leases.go), so weights and reserves hold over the cluster. Where a pool has reserves, every request
// passes its scheduler, even while slots are free.
//
// The queue has two lists. The local list holds this node's waiters and enforces the bounds and
// deadlines. The scheduler has the waiters of the pools that this node schedules. On a
// single node both hold the same waiters.
//
// After Share, each group has one scheduler in the cluster, which has the waiters of all nodes (package queuemsg has the messages). A
// request's memory and deadline stay with its own node. That node schedules the waiter itself if the scheduler is unreachable, is
// silent for announceTTL, or declines, for example because it has no engine of the pool. Two nodes may then briefly schedule one pool
// and admit too many, but no waiter is lost. Queue.Fallback tells if that lasts. The scheduler drops a remote waiter when its link
// ends, or five seconds after its deadline. Other nodes learn within a tick that a pool has waiters; until then their requests can
// overtake.
//
// Nodes need not list or reach the same engines. The scheduler admits a waiter only onto engines that its node can use, and that node
// fills the engines which the scheduler lacks (engine_lists.go). A passing difference in an engine's health moves no waiter. Nodes that
// know different models of a group agree on one name for it, and so on one scheduler (group_names.go).
//
// # Rounds
//
// Arrivals, ends, polls and the peers' messages go into an inbox (rounds.go). A round takes all that is there, and lets the scheduler
// admit what it can (admitter.go). One round runs at a time, so a busy node handles more events with each. A request that finds no round
// running runs one itself, and any further ones get a goroutine that ends with the last event. A link's reader never runs one.
//
// One mutex guards both lists. It is held for a whole round, with the calls of the Fleet, so no step is
// repeated. Messages are sent under it to keep their order; sending never blocks.
//
// # Bounds
//
// Over all pools: MaxWaiting requests (at most 16,384), MaxBytes of bodies, MaxWait each; 65,536 remote waiters; 4,096 contended
// pools; 65,536 counts of peers' leases; 131,072 messages in the inbox. One waiter for each free slot of its pool, and for each reserved slot, comes on top.
package queue
