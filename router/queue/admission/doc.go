// Package admission decides which waiting request runs next, and on which engines it may. The gateway and the simulator both run
// it, under --max-active auto and under a number. It has no clock and no lock.
//
// A waiter's pool is the engines that it may use, and the pools that share engines are a group. One Scheduler has the waiters of
// all nodes for a group. It does not see their prompts. A Demand tells it what a request needs of an engine's KV memory, prefill
// and slots, and names its homes: the engines where it starts sooner, mostly because its prompt is cached there. The decision is
// in pass.findNext. Package kvca/router/queue/waitlist gives it the order of the waiters, and kvca/router/queue/room says what
// fits on one engine.
//
//   - A waiter that fits gets a Grant, which names all engines that have room for it. The router chooses among them by its
//     policy, and does not judge their room again. A narrower grant would send a chat behind a long prompt while another engine is
//     between two.
//   - A waiter that does not fit blocks the one engine that will have room for it first. Later waiters of any pool may use
//     the other engines, and those of a higher priority may use all.
//   - A waiter whose home is full lets others pass for as long as its cache is worth the wait (grant.go).
//   - The cached turns of a lone tenant's agents need no room, so they can keep the engines overfilled for longer than others may
//     wait. Once an old waiter has left without being admitted, those turns therefore need room too, for the length of one longest
//     wait. The engines' own queues drain meanwhile, and the rejected client's retry gets in by order of arrival.
//   - A grant is pending until its request shows in the loads, and takes room meanwhile (pending.go).
//
// While no request waits, a node asks no scheduler. It gives an arrival the grant of GrantAlone, by the same rules.
//
// # Large pools
//
// A pool of up to MaxSmallPool engines is read anew for each call of Schedule, and each waiter looks at all of them. In a larger one, the
// work follows the requests and not the engines:
//
//   - Readings are kept, and renewed as loads change (readings.go).
//   - A waiter looks at its homes, and at a few engines with most room (pool.go). Its grant names only those.
//   - A waiter whose home is full is parked there, so that later passes need not visit it (scheduler.go).
//
// # Limits in a grant
//
// Two requests with the choice of several engines could both take the last room of one. So could two that different nodes have
// granted. Such a grant has a limit for each engine: the requests that it has reckoned with, and as many more as would fit if
// they were like its own. The engine's owner checks that count and books in one step.
//
// # Words
//
// A slot is an engine's room for one sequence. Units are what a tenant holds: see room.Units. A class is the number that orders
// tenants, and a priority is where that class stands among those on the same engines. Of both, the lower number goes first.
// Headroom is what a lower priority leaves free for higher ones, and reserves are the parts of the engines that are kept for
// certain tenants.
//
// A reading is the state of one engine at one moment, with the pending grants added. A split request has its prompt computed by a
// Prefill engine, and its answer by another one with the same Transfer. An engine with the role Either can do both.
package admission
