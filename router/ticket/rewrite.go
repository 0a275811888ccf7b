package ticket

import (
	"time"

	"kvca/internal/heuristic"
	"kvca/router/estimate"
	"kvca/router/fleet"
	"kvca/router/query"
)

// RewriteCause says why an engine's prompt changes where the client's does not.
type RewriteCause string

// The causes. Status shows them.
const (
	// MovedSystemText is a late system or developer message that the engine moves to the top.
	MovedSystemText RewriteCause = "moved_system_text"
	// DroppedReasoning is the reasoning of a tool loop, which the template drops once the user speaks again.
	DroppedReasoning RewriteCause = "dropped_reasoning"
	// DroppedTools are those that the engine leaves out of the prompt, because tool_choice is "none" or names another. The next
	// turn has them again, and so misses too.
	DroppedTools RewriteCause = "dropped_tools"
)

// Rewrite is a miss that a chat template explains. The zero value is none.
//
// An engine may compute a conversation again although it has evicted nothing, because its chat template renders earlier turns
// differently than last time. Such a miss must not shrink what is known of the cache, and the operator needs its cause.
type Rewrite struct {
	Cause RewriteCause
	// LostTokens were sent before, and computed again.
	LostTokens int64
}

const (
	// harmlessFor is for how long one hit proves that late system messages stay in their place, or that a choice of tools costs nothing.
	harmlessFor = 10 * time.Minute
	// minSystemHitFactor is how many times as long as the system text that hit must be. Bytes tell tokens only roughly.
	minSystemHitFactor = 1.5
	// minSystemHitBytes is by how much more it must exceed that text, since moved messages add to it.
	minSystemHitBytes = 4 << 10
	// maxEvictions is the share of other follow-ups that may miss. With more, no miss is put down to the template.
	maxEvictions = 0.25
	// assumedHits is how many hits that share begins with, so that a single miss decides nothing.
	assumedHits = 4
)

// possibleRewrite is what a template may do to one request.
type possibleRewrite struct {
	cause         RewriteCause // "" for nothing
	systemTextEnd int64        // where a late system message may be moved to; 0 without one, or for a request that is sent again
	narrowsTools  bool         // as in the request; false for one that is sent again
}

// findPossibleRewrite takes a request of which the backend is believed to hold so many bytes of CBR, the canonical byte representation of
// its prompt. wasNarrowed says that the conversation's last turn has narrowed the tools.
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

// narrowedSalt turns the mark of a turn into the name under which tokenCounts remember that it has narrowed the tools.
const narrowedSalt = 0x6e6172726f776564

// learn takes the verdict on a follow-up that had so many bytes of CBR cached. It counts how often follow-ups miss that no template can
// have changed. A long hit shows that a late system message or a choice of tools leaves the prompt alone.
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

// explainsMiss reports whether the template is the likely cause of a miss. It is if the model's other follow-ups hit.
func (r possibleRewrite) explainsMiss(m *fleet.Model, isFollowUp bool) bool {
	applies := r.cause == DroppedTools || r.cause != "" && isFollowUp // without its tools, a first turn misses the shared prefix
	return applies && m.Evictions.With(0, assumedHits) <= maxEvictions && heuristic.Uses("template-rewrites")
}
