package ticket

import (
	"kvca/router/fleet"
	"kvca/router/match"
)

// minHitShare is the fraction of a prefix that a hit must cover for the prefix to count as cached. It is below 1
// because the conversion between bytes and tokens is approximate.
const minHitShare = 0.9

// cacheHit is the interpretation of one response's count of cached tokens. The estimate of the cache size, the
// detection of thrashing, session admission and the request's Account all use it, so that none of them has to compare
// token counts itself.
//
// For example, a chat's previous turn had 40,000 bytes and 10,000 tokens, and the engine now reports 2,000 cached
// tokens. So the hit covers 8,000 bytes. The verdict for a system prompt of 6,000 bytes is HitKept, and the verdict for
// the whole turn is the value of miss.
type cacheHit struct {
	// prompt is the engine's count of the prompt's tokens, or 0 if the response has not been classified yet.
	prompt int64
	// keptBytes is the number of leading bytes that the hit covers.
	keptBytes int64
	// miss is the reason why the rest was not cached. If the hit covers everything that the block map knew, miss is
	// HitEvicted, because the block map forgets only old prompts.
	miss  fleet.Verdict
	known knownTokens
}

// on returns the verdict for a previously sent prefix of the given length in bytes.
func (h *cacheHit) on(bytes int64) fleet.Verdict {
	if float64(h.keptBytes) >= minHitShare*float64(bytes) {
		return fleet.HitKept
	}
	return h.miss
}

// missFacts are the inputs of explainMiss that are not part of the prompt's reach.
type missFacts struct {
	keptBytes      int64 // as in cacheHit
	hadRoom        bool  // the cache cannot have filled up since the prompt's last use
	isRewritten    bool  // the engine probably renders the prompt differently than last time
	isFollowUp     bool
	hasCheckpoints bool // the engine can resume a prompt only at a checkpoint
}

// explainMiss returns the reason why a cache hit is shorter than the previously sent prefix.
func explainMiss(r *match.Reach, f missFacts) fleet.Verdict {
	// The engine saves a checkpoint at the point where two prompts diverge only after it has seen both prompts.
	isNewBranch := f.hasCheckpoints && r.IsFresh && r.TurnHash == 0 && r.Added == 0
	switch {
	case f.isRewritten:
		return fleet.HitRewritten
	case f.hasCheckpoints && mayEndAtCheckpoint(r, f.keptBytes, f.isFollowUp):
		return fleet.HitUnclear
	case f.hadRoom, isNewBranch:
		return fleet.HitLost
	}
	return fleet.HitEvicted
}

// mayEndAtCheckpoint reports whether a hit of only keptBytes can occur without an eviction in a cache with checkpoints.
// A first turn has no checkpoint beyond the shared prefix. An edited conversation falls back to an earlier checkpoint.
// An eviction, in contrast, removes the earliest checkpoints first, and so leaves less than half of the conversation.
func mayEndAtCheckpoint(r *match.Reach, keptBytes int64, isFollowUp bool) bool {
	return r.Seen > r.Shared && (!isFollowUp || 2*keptBytes > r.Shared+r.Seen)
}

// judgeOnce classifies the engine's token counts. Only the first call updates the estimates and stores its result. A
// later call with a different prompt length gets a separate result, because for a batch Observe passes the mean length
// and Account passes the sum.
func (t *Ticket) judgeOnce(prompt, cached int64) cacheHit {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.hit.prompt == prompt {
		return t.hit
	}
	reader := t.newHitReader(prompt, cached)
	hit := reader.judge()
	if t.hit.prompt == 0 {
		reader.learn(&hit)
		t.hit = hit
	}
	return hit
}

// verdictOn returns the verdict for a previously sent prefix of the given length in bytes. Without a reliable count
// from the engine, it assumes the cache hit that the router expected. The caller holds the ticket's lock.
func (t *Ticket) verdictOn(bytes int64) fleet.Verdict {
	if t.isHitReliable {
		return t.hit.on(bytes)
	}
	hit := cacheHit{keptBytes: t.expectation.held, miss: fleet.HitEvicted}
	if t.Backend.Described().Layout.Checkpoints && mayEndAtCheckpoint(&t.reach, hit.keptBytes, t.expectation.followUp) {
		hit.miss = fleet.HitUnclear
	}
	return hit.on(bytes)
}

// hadRoom reports whether the prompt's reuse distance is too small for an eviction, that is, whether the backend has
// received too little since the prompt's last use to fill its cache.
func (t *Ticket) hadRoom() bool {
	r, e, blocks := &t.reach, &t.expectation, t.issuer.tables.Locations
	var depth int
	switch {
	case e.crowded:
		return false
	case r.IsEvictedHere, r.IsExpiredHere:
		depth = r.DroppedDepth
	case e.isOnlyHolder && r.Here >= r.Seen && !t.partial:
		depth = blocks.Depth(t.Backend.Number, e.routedAt-e.heldIdle)
	default: // the last use on this backend is unknown, so assume the whole mirror
		depth = blocks.Held(t.Backend.Number)
	}
	return t.Backend.HasRoomFor(int64(depth*t.issuer.tables.BlockSize), t.model)
}
