package ticket

import (
	"time"

	"kvca/router/estimate"
	"kvca/router/fleet"
	"kvca/router/query"
)

// RewriteCause is the reason why the prompt that an engine renders changes, although the client has only appended to
// the conversation.
type RewriteCause string

// The causes, as shown in the gateway's status.
const (
	// MovedSystemText means that the engine moves a later system or developer message to the start of the prompt.
	MovedSystemText RewriteCause = "moved_system_text"
	// DroppedReasoning means that the chat template drops the reasoning of a tool loop when the next user message
	// arrives.
	DroppedReasoning RewriteCause = "dropped_reasoning"
	// DroppedTools means that the engine omits tools from the prompt, because tool_choice is "none" or selects one
	// tool. The next turn includes the tools again, and so it misses the cache too.
	DroppedTools RewriteCause = "dropped_tools"
)

// Rewrite describes a cache miss that a chat template explains. The zero value means that there was none.
//
// An engine may recompute a conversation although it has evicted nothing, because its chat template renders earlier
// turns differently than last time. Such a miss must not reduce the estimated cache size, and the operator needs to
// know its cause.
type Rewrite struct {
	Cause RewriteCause
	// LostTokens is the number of tokens that were sent before and had to be recomputed.
	LostTokens int64
}

const (
	// harmlessFor is how long one cache hit counts as proof that later system messages are not moved, or that
	// tool_choice causes no misses.
	harmlessFor = 10 * time.Minute
	// minSystemHitFactor is the factor by which that hit must be longer than the initial system text, because the
	// conversion between bytes and tokens is approximate.
	minSystemHitFactor = 1.5
	// minSystemHitBytes is an additional margin for that hit, because moved messages would lengthen the system text. It
	// is also the shortest hit that counts as proof for tool_choice.
	minSystemHitBytes = 4 << 10
	// maxEvictions is the highest miss rate of the other follow-ups at which a miss is still attributed to the
	// template.
	maxEvictions = 0.25
	// assumedHits is the number of hits that are added to that miss rate as a prior, so that a single miss decides
	// nothing.
	assumedHits = 4
)

// possibleRewrite describes how a chat template might change one request's prompt. systemTextEnd and narrowsTools are
// zero if the backend should have the whole prompt, because the hit of a repeated request proves nothing.
type possibleRewrite struct {
	cause         RewriteCause // "" if no change is expected
	systemTextEnd int64        // the byte offset to which a later system message may be moved, or 0
	narrowsTools  bool         // the request's tool_choice restricts its tools
}

// findPossibleRewrite returns how a chat template might change the prompt of q. held is the expected cache hit in
// bytes. wasNarrowed is true if the conversation's previous turn restricted its tools.
func findPossibleRewrite(q *query.Query, held int64, wasNarrowed bool) (r possibleRewrite) {
	switch {
	case (q.NarrowsTools || wasNarrowed) && q.Now >= time.Duration(q.Estimates.KeepsToolsUntil.Load()):
		r.cause = DroppedTools
	case q.SystemTextEnd > 0 && q.Now >= time.Duration(q.Estimates.KeepsSystemUntil.Load()):
		r.cause = MovedSystemText
	case q.EndsToolLoop:
		r.cause = DroppedReasoning
	}
	if held < q.Bytes {
		r.systemTextEnd = q.SystemTextEnd
		r.narrowsTools = q.NarrowsTools
	}
	return r
}

// narrowedSalt is XORed with a turn's mark to form the key under which tokenCounts records that the turn restricted its
// tools.
const narrowedSalt = 0x6e6172726f776564

// learn updates the model's estimates from the verdict for a follow-up. cached is the length of the hit in bytes. It
// measures the miss rate of follow-ups that no template can have changed. A long hit also proves that a later system
// message or tool_choice does not change the prompt.
func (r possibleRewrite) learn(m *fleet.Model, v fleet.Verdict, cached int64, now time.Duration) {
	switch {
	case r.cause != "":
	case v.IsMiss():
		m.Evictions.Add(estimate.Share, 1)
	default:
		m.Evictions.Add(estimate.Share, 0)
	}
	if v != fleet.HitKept {
		return
	}
	if r.systemTextEnd > 0 && float64(cached) > minSystemHitFactor*float64(r.systemTextEnd)+minSystemHitBytes {
		m.KeepsSystemUntil.Store(int64(now + harmlessFor))
	}
	if r.narrowsTools && cached > minSystemHitBytes {
		m.KeepsToolsUntil.Store(int64(now + harmlessFor))
	}
}

// explainsMiss reports whether the chat template is the likely cause of a miss. That requires that the model's other
// follow-ups mostly hit the cache.
func (r possibleRewrite) explainsMiss(m *fleet.Model, isFollowUp bool) bool {
	// Without its tools, even a first turn misses the shared prefix.
	applies := r.cause == DroppedTools || r.cause != "" && isFollowUp
	return applies && m.Evictions.With(0, assumedHits) <= maxEvictions
}
