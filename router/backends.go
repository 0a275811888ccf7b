package router

import (
	"kvca/internal/room"
	"kvca/router/internal/fleet"
	"kvca/state"
)

// Add makes a backend known. It starts without load or locations, with the
// standing Starting. It fails only when state.MaxBackends backends are known.
func (r *Router) Add(id string) (*Backend, error) { return r.fleet.Add(id) }

// Remove forgets a backend: its locations are void and its number is free. Tickets
// that are still open on it may be used and closed as before.
func (r *Router) Remove(b *Backend) { r.fleet.Remove(b) }

// Void begins a new generation of b: its engine restarted or dropped its cache,
// so nothing that was learned about it holds any more. Its load stays, since
// the requests on it end by themselves.
func (r *Router) Void(b *Backend) { r.fleet.Void(b) }

// Active is the number of requests reserved on b and not over.
func (r *Router) Active(b *Backend) int64 { return r.fleet.Active(b) }

// Sequences is how many requests b's engine counts for the Active ones: one for each of their inputs and choices.
func (r *Router) Sequences(b *Backend) int64 { return r.fleet.Sequences(b) }

// SetMaxActive tells how many slots a backend of speed 1 has for requests with Request.NeedsSlot; 0 is no
// limit. It also stands for the slots of engines that tell none. See also AutoMaxActive.
func (r *Router) SetMaxActive(requests int) { r.fleet.SetMaxActive(requests) }

// Capacity returns the description of b that decisions go by, with the estimates for one of its models.
func (r *Router) Capacity(b *Backend, model string) Capacity {
	return r.fleet.Capacity(b, r.fleet.Model(model))
}

// SetCache tells how many tokens b's KV cache holds; 0 means unknown. The engine's answers correct
// an unknown size, and one that Backend.Describe has attributed to the engine. Without a size, only
// the time that locations stay unused bounds the mirror.
func (r *Router) SetCache(b *Backend, tokens, blockTokens int) {
	r.fleet.Mirrors.SetCache(b, tokens)
}

// SetLearnedCache takes over the size in tokens that a peer has learned of the cache of backend s. See
// Config.OnCacheLearned.
func (r *Router) SetLearnedCache(s state.BackendNumber, tokens int64) {
	r.fleet.SetLearnedCache(s, tokens)
}

// Overload returns the state of a model.
func (r *Router) Overload(model string) Overload {
	return r.fleet.Model(model).Overload(r.tables.NodeCount(), r.tables.Now())
}

// LearnRoom compares what is booked on b with its engine's metrics. Call it after SetUsage and SetBypass. It does nothing
// without AutoMaxActive. Backend.ApplyScrape does all that in one call.
func (r *Router) LearnRoom(b *Backend, m EngineMetrics) { r.fleet.LearnRoom(b, m) }

// CorrectRoom is LearnRoom for an engine in which so many requests wait, and those of the last SetQueue run.
//
// Deprecated: use LearnRoom.
func (r *Router) CorrectRoom(b *Backend, waiting int64) {
	r.LearnRoom(b, EngineMetrics{Known: true, Running: fleet.LastRunning(b), Waiting: waiting})
}

// RoomStatus returns the room on b for a request of that rank that is like the running ones. It is nil without AutoMaxActive.
func (r *Router) RoomStatus(b *Backend, rank room.Priority) *RoomStatus {
	return r.fleet.RoomStatus(b, rank)
}

// EndDuePrefills gives back the load of the prefills that should be over. Run does that by itself.
func (r *Router) EndDuePrefills() { r.fleet.Prefills.EndDue() }
