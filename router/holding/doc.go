// Package holding decides which turns --session-wait holds. It has no clock, no lock and no goroutine. The
// caller does the waiting, and limits it. Package session keeps the places, and learns from them.
//
// Sessions that need more cache than the fleet has evict each other, and nearly every turn is computed anew.
// So a session asks for a place in a cache before each turn. All decisions follow from three things.
//
// # Room
//
// A cache holds the prompts of its residents: turns that run, single questions among them, and sessions that
// have paused and keep their place. A prefix that residents share counts once. A newcomer needs room for the
// rest of its prompt, and must leave some for the residents' growth, which is measured: see Fleet.entryFill.
// Their share of a cache falls when they miss it, and rises while they hit it and others wait. Misses after a flush don't count: see session.FlushFilter.
//
// A question is a single request that is not expected to go on. A stay is the turns in a row for which a session has claimed its
// place, so a Stay of 0 marks a question. A resident's home is the cache of its place. Its probe is one block of its prompt: a
// later prompt that has this block continues the session.
//
// Under --max-active auto, the queue's account says how much memory all running requests use, and paused sessions come on
// top. What has no place takes questionShare of the residents' share at most. Nothing holds such requests, so a batch of them
// would otherwise keep out the sessions of an earlier class.
//
// # Saving
//
// A session that keeps its place through a pause need not compute its prompt again. For a place of a tenth of a
// cache, that saves a tenth of the refill time, in which an engine computes as much as its cache holds.
//
// # Cost
//
// While others wait, the same place leaves a tenth of the engine's batch empty for as long as the pause lasts.
// So the size cancels out: a pause pays if it is short against the refill time. See session.Pauses.
//
// # What follows
//
//   - Nothing is held unless the pauses of a model's sessions pay. They don't where prefill is cheap, pauses are
//     long, or sessions do not come back. A model whose pauses are not known yet is held, as its operator has asked.
//     A pause counts by the room of its place, and only once its session has come back for a second turn.
//   - A first turn with a session's name or tools opens a session, unless those of its tenant do not come back. It then is
//     a single question.
//   - A turn waits only so that its session can keep a place. It saves nothing to hold a session that is back from a
//     pause that did not pay, such as a person's, or a prompt that is longer than any cache. They run at once, and
//     so does a prompt that needs next to no room. Any number of such first turns may come before their tenant is
//     judged. Beyond those that it takes to judge it, they keep their place only through a short pause.
//   - Holding a single question saves nothing for itself either, but questions could take all the room. While
//     others wait, they have questionShare of the caches, and beyond that wait too.
//   - A resident runs on until it has to yield, or give its place up: the residents of its cache have outgrown that, its tenant has more
//     than its share, or it has had its stay while others wait. A stay ends early where waiters near the end of their hold.
//     One that has missed yields before its cache is full. One that lags, because its answers have not made up for its holds, is the
//     last to yield and the first to come back.
//   - Any other turn waits until a cache has room, or its engine has idled for longer than the turn can cost. Questions
//     that are not held leave each cache at least one session.
//   - Under --session-wait auto, some turns can't be held. They take their places at once, and residents yield to them.
//     Package place decides when auto asks for places at all, and from when on turns wait for them.
package holding
