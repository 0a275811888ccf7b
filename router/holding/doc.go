// Package holding has the rules of session admission: which requests --session-wait queues, and for how long. It has no clock, no lock
// and no goroutine, and the caller does the waiting. Package session records the places, and learns from them.
//
// Sessions that need more cache than the fleet has evict each other, and the engines compute nearly every prompt again. So each request,
// or turn, first asks for a place: its session's part of one cache. A session that has a place is admitted, or resident. It keeps the place
// while it pauses between two turns. A question is a single request that is not expected to have a next turn.
//
// # Room
//
// A newcomer is admitted if its prompt fits a cache beside the residents, where a shared prefix counts once. It must then be routed to such
// a cache (Turn.EvictionCost). A resident stays admitted for as long as it would hit the cache (Turn.yields). If a cache's size is in doubt,
// the residents' hits and misses correct it (session.Capacity), and a cache that may be larger has no limit until the first miss.
//
// Under --max-active auto, the queue's account also shows what answers and short requests take, and that counts too.
//
// # Deadline
//
// Under --session-wait auto, a queued request has a deadline for its first token. Schedule releases it as late as possible, even if no
// cache has room, and Turn.Lateness keeps it away from engines with a backlog. Before that, residents rotate to make room (Turn.rotates).
//
// # Benefit
//
// Say a session has a tenth of a cache. Keeping its place through a pause saves a tenth of the refill time, in which an engine computes as
// much as its cache holds. It also leaves a tenth of the engine's batch empty for the length of the pause. The size cancels out, so queueing
// pays if the pauses are short compared with the refill time (Fleet.Pays, session.Pauses).
//
// A request is never queued if its own session can't gain (Turn.mayRun). That is so after a long pause such as a person's, and for a prompt
// that fits no cache or needs next to no room. Questions gain nothing either, but could take all the room. So they pass the queue only
// until they have questionShare of the caches. A first turn with tools or a session's name counts as a question if its tenant's first
// turns are seldom followed up.
//
// # Locality
//
// Tenants share the places by their priority classes and weights (session.Places.OwesPlace). Package place handles clients that time out.
package holding
