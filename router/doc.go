// Package router makes one decision per request: which backend, reserved in the
// same step, and what is learned from the answer.
//
// A request's way through it:
//
//	Route   eligible backends -> walk the chain -> a policy turns both into an
//	        order -> Loads chooses and books -> the chain is expected there
//	Begin   the backend began a successful response: its locations are learned,
//	        the expectation and the novel-block load are given back
//	        (that of an unstreamed answer may end sooner: see unseen_prefills.go)
//	Close   the request is over, however it ended: what is left is given back
//
// The Ticket that Route returns carries these steps and takes each at most once,
// so a handler that defers Close can't leak load, whatever happens to it.
//
// The router sees the rest of the system through three main interfaces: Loads, Locations
// and Sessions. On one node they are the ledger, the block map and the session table; in a
// cluster the same interfaces ask owners and tell peers. Facts about backends
// (standing, speed, traffic that bypasses us) are written into Backend by the
// pool that watches the engines; the router only reads them.
//
// A backend's Capacity says what kind of cache it has; the router knows no engine by name.
// Answers correct the description: the size in mirror_learn.go, what survives in a slot in slot_cache.go, and
// speeds and lengths in package estimate. timing.go says which requests measure what.
//
// The default policy reads what is known into one cost.Input (cost_input.go). Package cost has the rules that
// price it.
//
// A slot is one of the requests that an engine runs at once, and a place is a session's room in a cache. A backend's
// number has the released name state.Slot. prefix.go defines the shared prefix.
//
// On a backend with data-parallel ranks, Ticket.ChooseRank is a second, smaller decision: see rank.go.
//
// There is one file per policy. A policy does not choose: it writes an order
// (candidates with their costs, and how load counts), and the choice is made
// where the load is known exactly.
//
// Goroutines: none but Run, which vacuums the block map until its context ends.
// Every method of Router may be called from any goroutine.
package router
