package ticket

import (
	"kvca/router/fleet"
	"kvca/router/match"
)

// minHitShare is how much of a prefix a hit must cover for the prefix to count as kept. Bytes give tokens only roughly.
const minHitShare = 0.9

// cacheHit is the verdict on one response's cached tokens. The learned cache sizes, the thrashing figures, session admission and the
// request's Account all read it, and none of them compares token counts on its own.
//
// Say a chat's previous turn had 40,000 bytes and 10,000 tokens, and the engine now reports 2,000 cached tokens. It has then kept 8,000
// bytes. So the verdict on a system prompt of 6,000 bytes is HitKept, and the verdict on the whole turn is the reason in miss.
type cacheHit struct {
	// prompt is the engine's count of the prompt's tokens, or 0 if the response has not been judged.
	prompt int64
	// keptBytes is how many leading bytes of CBR the hit covers.
	keptBytes int64
	// miss is why the engine lacked the rest. After a hit on everything that the block map knew, it is HitEvicted: the map
	// forgets only old prompts.
	miss  fleet.Verdict
	known knownTokens
}

// on returns the verdict on a prefix of so many bytes of CBR that was sent before.
func (h *cacheHit) on(bytes int64) fleet.Verdict {
	if float64(h.keptBytes) >= minHitShare*float64(bytes) {
		return fleet.HitKept
	}
	return h.miss
}

// missFacts are the inputs of explainMiss that the routing decision did not know.
type missFacts struct {
	keptBytes      int64 // as in cacheHit
	hadRoom        bool  // the cache can't have filled since the prompt's last use
	isRewritten    bool  // the engine probably renders the prompt differently than last time
	isFollowUp     bool
	hasCheckpoints bool // the model resumes a prompt only at a checkpoint
}

// explainMiss decides why a hit ends before the end of what was sent before.
func explainMiss(r *match.Reach, f missFacts) fleet.Verdict {
	// The engine saves a checkpoint where two prompts part only after it has seen both.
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

// mayEndAtCheckpoint reports whether a cache with checkpoints can keep just so many bytes without an eviction. A first turn has no
// checkpoint beyond the shared prefix. An edited conversation goes back to an earlier checkpoint, whereas an eviction removes the
// earliest ones first, and so leaves less than half of the conversation.
func mayEndAtCheckpoint(r *match.Reach, keptBytes int64, isFollowUp bool) bool {
	return r.Seen > r.Shared && (!isFollowUp || 2*keptBytes > r.Shared+r.Seen)
}

// judgeOnce returns the verdict on the engine's counts, and learns from it the first time. A batch is observed by its mean prompt and
// accounted by its sum, so other counts get a verdict of their own.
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

// verdictOn returns the verdict on a prefix of so many bytes of CBR that was sent before. Without a reliable count from the engine,
// the hit is taken to be what the routing decision believed. The caller holds the ticket's lock.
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

// hadRoom reports whether the backend has received so little since the prompt's last use that it can't have evicted the prompt.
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
	default: // the last use on this backend is unknown
		depth = blocks.Held(t.Backend.Number)
	}
	return t.Backend.HasRoomFor(int64(depth*t.issuer.tables.BlockSize), t.model)
}
