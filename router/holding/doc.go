// Package holding has the rules of session admission: which requests --session-wait queues, and for how long. It has no
// clock, lock or goroutine, and the caller does the waiting. Package session stores the state and learns from it.
//
// When sessions need more KV cache than the fleet has, they evict each other, and the engines recompute nearly every
// prompt. To prevent that, each turn (one request of a session) first asks for a place, which is a reservation of space
// in one cache. A session that has a place is a resident, and it keeps the place while it pauses between two turns. A
// turn that is queued for a place is a waiter. A question is a single request that is not expected to have a next turn.
//
// Sizes are in bytes of CBR, the canonical byte representation of a prompt. Times are durations since the node's epoch.
//
// # Capacity
//
// A new session is admitted if its prompt fits into a cache beside the residents, with shared prefixes counted once and
// with space left for growth (Fleet.entryFill). It must then be routed to such a cache (Turn.EvictionCost). A resident
// stays admitted for as long as it would hit the cache (Turn.yields). If a cache's size is uncertain, the residents'
// hits and misses correct it (session.Capacity). A cache that may be larger than reported has no limit until the first
// miss.
//
// Under --max-active auto, the queue also tracks the memory that responses and short requests use, and that memory is
// subtracted from the limit.
//
// # Deadlines
//
// Under --session-wait auto, a waiter has a deadline for its first token. Schedule releases the waiter as late as
// possible, even if no cache has space, and Turn.Lateness steers it away from engines with a backlog. Before it comes
// to that, residents take turns giving up their places (Turn.rotates).
//
// # Benefit
//
// The refill time is the time that an engine needs to prefill as much as its cache holds. Suppose that a session uses
// 10 % of a cache. Keeping its place during a pause saves 10 % of the refill time, but also leaves 10 % of the engine's
// batch empty for the length of the pause. The size cancels out, so queueing has a benefit if pauses are short compared
// with the refill time (Fleet.Pays, session.Pauses).
//
// A request is not queued for space if its own session cannot benefit (Turn.mayRun). This applies after a long pause,
// such as a person's, and to a prompt that fits into no cache or needs almost no space. Questions do not benefit
// either, but they could fill the caches, so they bypass the queue only until they use questionShare of the caches. A
// first turn with tools or a session ID counts as a question if its tenant's first turns are rarely followed by a
// second turn.
//
// # Fairness
//
// Tenants share the places by their priority classes and weights (session.Places.OwesPlace). Package place handles
// clients that time out.
package holding
