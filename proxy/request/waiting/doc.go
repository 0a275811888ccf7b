// Package waiting lets a request wait until it may run. A request calls Service.Take for each attempt and model, and passes three
// things in it:
//
//  1. Its side. In a trial, only the backends of its conversation's side may take it (pool.go, and package group).
//  2. Its place. Under --session-wait, a session's turn waits until a cache of that side has room for it (places.go). The
//     router decides that, and under auto also whether and for how long the turn may be held, by its client's timeout (client_timeout.go).
//     The place lasts for all attempts.
//  3. Its room. Under --max-active, it waits until an engine has room that is not reserved for others (take.go, reserves.go).
//
// # Room
//
// Under a number, room is a slot. A backend has as many as its key "slots" says, or else --max-active times its weight, and then no
// more than the engine reports. All requests on it count: those of all models, of all nodes, and those that bypass the gateway. What
// a backend has in excess takes no slot of another. A split request takes none for its prefill leg. For --max-active auto, see
// package kvca/router/queue/room.
//
// Without --max-active, a request waits only if it would overflow the shared context of each llama.cpp that could take it. Such waiters go
// by arrival, and the queue refuses none for an hour.
//
// A request's priority says where its tenant's class stands among its rivals: Alone without any, Equal if all have its class, and else
// First, Middle or Last. The last two leave headroom, a part of each engine that stays free for higher priorities. A reserve is the part
// of a model's slots that is kept for one tenant, and a lease is a tenant's hold on room, from the admission to the end of the answer.
//
// A request waits in the Pool of the backends that can take it. For most requests those are the backends of a model on
// one side of a trial. A retry has fewer, and a stored conversation has one. Pools that have backends in common form a group, which
// one node of the cluster schedules (packages kvca/router/queue and kvca/router/queue/admission).
//
// The scheduler's grant is binding. The backend's owner still counts the requests in the step that books one, so two schedulers
// can't overfill its slots. A request that an owner refuses waits again, and keeps its age. If it was granted an engine that
// is down for its node alone, it then waits in a pool without such engines.
//
// # What wakes whom
//
//   - The end of a request wakes the scheduler of its group, which admits the next waiter that has room.
//   - A change of the fleet or the settings, or an abort, calls Service.Wake. Each waiter then finds its pool and its priority
//     anew, and moves if either has changed. It also does so when it is admitted. An engine that goes down changes no pool.
//     One that stays up and is avoided for some requests, such as one client's, is left out of their pool. Their waiters move when that
//     begins and when it ends, and keep their age. The scheduler knows only pools, so it would else grant them that engine.
//   - A waiter's own timer reviews its demand (take.go). Another moves it behind its tenant's others when its client
//     is about to leave, by the timeout that the client has named or that others have shown (timeouts.go).
//   - A session that enters a cache wakes the held turns whose prompt it brings. Under auto, a held turn reads its limit each second.
//
// Otherwise a waiter does nothing. The queue has one timer for all waiters, by which it keeps their deadlines and
// notices room and places that peers, foreign requests or the end of a pause have freed.
package waiting
