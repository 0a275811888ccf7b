package recording

import (
	"slices"

	"kvca/bench/sim/trace"
)

const (
	// engineBlockTokens is how much shorter a cached prefix may be than the request that left it.
	engineBlockTokens = 64
	// maxOpenTurns is how many of the latest requests of one length a follow-up may continue.
	maxOpenTurns = 8
	// maxSharedRuns limits the memory of a request, which shares at most this many earlier turns.
	maxSharedRuns = 256
)

// nameWithoutPrompts assigns unit IDs to the entries that are not hashed, and warns of its
// assumptions. It uses their sessions. For a request without a session, only the cached tokens give
// any hint.
func (r *Recording) nameWithoutPrompts(entries []*entry) {
	alone := joinSessions(entries, r.HasCachedTokens)
	if slices.ContainsFunc(entries, func(e *entry) bool { return e.FollowUp && !e.hashed }) {
		r.warn(!r.HasCachedTokens, "each turn of a session is assumed to begin with the turn before it, and sessions to share nothing")
		r.warn(r.HasCachedTokens, "each turn of a session is assumed to begin with the turn before it, and sessions to share what their first turns found cached")
	}
	if r.HasCachedTokens && len(alone) > 0 {
		r.nameByCachedTokens(alone)
		return
	}
	for _, e := range alone {
		e.shareNothing()
	}
	r.warnOfNoPrefixes(len(alone))
}

// nameByCachedTokens is guessFromCachedTokens with its warning, for the entries that lack a prompt.
func (r *Recording) nameByCachedTokens(entries []*entry) {
	guessFromCachedTokens(entries)
	r.warn(len(entries) == len(r.Lines), "the log has no prompts or only truncated ones, so shared prefixes are guessed from their cached tokens, %s", upperBound)
	r.warn(len(entries) < len(r.Lines), "the prompts of %d of %d requests are truncated or missing, so shared prefixes are guessed from their cached tokens, %s",
		len(entries), len(r.Lines), upperBound)
	r.caveat(float64(len(entries)) > minUnknownShare*float64(len(r.Lines)), CaveatUpperBound)
}

// guessFromCachedTokens is guessPrefixes for a log that identifies neither follow-ups nor backends.
func guessFromCachedTokens(entries []*entry) {
	for _, e := range entries {
		e.group = ""
		e.After = 0
		e.FollowUp = true // any request may be a follow-up
	}
	guessPrefixes(entries)
	for _, e := range entries {
		e.FollowUp = e.After != 0
	}
}

// guessPrefixes assigns unit IDs to requests whose prompts are known only by their cached tokens. A
// follow-up continues a finished request on the same backend whose prompt or response ends where
// the follow-up's cached tokens do. Other requests with the same number of cached tokens share
// them, like a system prompt.
func guessPrefixes(entries []*entry) {
	type end struct {
		backend string
		units   int
	}
	open, continued := make(map[end][]*entry), make(map[*entry]bool)
	hitEnds := hitEndsOf(entries)
	for _, e := range entries {
		cached := e.Cached / trace.UnitTokens
		turns := open[end{e.group, cached}]
		i := slices.IndexFunc(turns, func(turn *entry) bool { return !continued[turn] && turn.millis+turn.Duration <= e.millis })
		if e.FollowUp && cached > 0 && i >= 0 {
			continued[turns[i]] = true
			e.After = turns[i].ID
			e.nameAfter(turns[i].Units, e.Cached)
		} else {
			e.nameAfterSystemPrompt(e.Cached)
		}
		for _, tokens := range []int{e.Input, e.Input + e.Output} {
			for _, units := range hitEnds(tokens) {
				at := end{e.group, units}
				open[at] = append([]*entry{e}, open[at][:min(len(open[at]), maxOpenTurns-1)]...)
			}
		}
	}
}

// hitEndsOf returns a function that lists the units at which the engines of these entries may end a
// hit on a prefix of the given length.
func hitEndsOf(entries []*entry) func(tokens int) []int {
	lines := make([]*Line, len(entries))
	for i, e := range entries {
		lines[i] = &e.Line
	}
	block, isBlock := HitStep(lines)
	return func(tokens int) []int {
		if isBlock {
			return []int{tokens / block * block / trace.UnitTokens}
		}
		return slices.Compact([]int{tokens / trace.UnitTokens, (tokens - engineBlockTokens) / trace.UnitTokens})
	}
}
