// Package turn lets a request wait until it may run. A request calls Service.Take for each attempt and model, and passes three
// things in it:
//
//  1. Its side. In a trial, only the backends of its conversation's side may take it (sides.go, and package group).
//  2. Its place. Under --session-wait, a session's turn waits until a cache of that side has room for it (places.go). The
//     router decides that. The place lasts for all attempts.
//  3. Its slot. Under --max-active, it waits for a free slot that is not reserved for others (slots.go, reserves.go).
//
// # What a slot is
//
// A slot is the room for one request on one backend. A backend has as many as its key "slots" says, or else --max-active
// times its weight, and then no more than the engine reports. All requests on it count: those of all models, of all
// nodes, and those that bypass the gateway. What a backend has in excess takes no slot of another.
//
// A slot is taken in one place only: the backend's owner books it in its ledger, in the step that chooses the backend.
// The queue's admission is no more than the right to try that next. So nodes whose views differ can't overfill an engine
// while its owner answers. A request that finds no slot after all waits again, and keeps its age.
//
// A split request takes a slot of its decode engine, and none for its prefill leg.
//
// # Slots under --max-active auto
//
// A pool then has as many free slots for a request as requests like it would fit (auto.go, and package kvca/internal/room).
// The waiter tells the scheduler its need, and its tenant's lease holds its share of an engine. All else is the same.
//
// # Who may take it
//
// A request waits in the Pool of the backends that can take it. For most requests those are the backends of a model on
// one side of a trial. A retry has fewer, and a stored conversation has one. Each pool has its own first waiter, so a
// request that can't go blocks no other.
//
// Pools that have backends in common form a group. One node of the cluster schedules the group (queue.Queue), by
// classes, weights and reserves (kvca/internal/waitlist).
//
// When a request's turn has come, the backend that has its prompt may be full. If the next slot there is sooner than
// computing the prompt elsewhere, the router says so, and the request moves to the pool of that one backend. It holds no
// slot meanwhile. It waits there once, for the time that the cache saves it, and then takes any slot. While requests of its
// class or an earlier one wait, the slots that it leaves don't idle, so it may wait longer: see router.MaxWaitRounds.
//
// The order and that choice have no clock and no goroutine, and the simulator runs both.
//
// # What wakes whom
//
//   - The end of a request wakes the scheduler of its group, which admits the next waiter that has room.
//   - A change of the fleet or the settings, or an abort, calls Service.Wake. Each waiter then finds its pool anew, and moves
//     if that is another.
//   - A waiter's own timer ends its wait for a cached prompt. Another moves it behind its tenant's others when its client
//     is about to leave (overdue.go), by the timeout that the client has named or that others have shown (timeouts.go).
//   - A session that enters a cache wakes the held turns whose prompt it brings.
//
// Otherwise a waiter does nothing. The queue has one timer for all waiters, by which it keeps their deadlines and
// notices slots and places that peers, foreign requests or the end of a pause have freed.
package turn
