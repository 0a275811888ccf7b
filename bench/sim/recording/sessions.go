package recording

import (
	"slices"

	"kvca/bench/sim/trace"
)

// turn is a request of a session.
type turn struct {
	*entry
	// before is the turn that it continues, nil for the first.
	before    *turn
	continued bool
}

// joinSessions assigns unit IDs to the turns that are not hashed. A turn is assumed to begin with
// the previous turn's prompt and response, as far as it is long enough. It returns the entries that
// have no session, or whose session has only one turn.
//
// Take a session whose turns have 10,000, 12,000 and 14,000 tokens, with 2,000, 0 and 12,500 of
// them cached. The first begins with a system prompt of 2,000 tokens, which other sessions share.
// The second is still assumed to begin with the first: the recorded router missed the cache, but
// another router may not.
func joinSessions(entries []*entry, hasCachedTokens bool) (alone []*entry) {
	cached := func(e *entry) int {
		if hasCachedTokens {
			return max(e.Cached, 0)
		}
		return 0
	}
	turns := linkTurns(entries, cached)
	changed := hasCachedTokens && changeTheirEndings(turns)
	for _, t := range turns {
		switch {
		case t.hashed:
		case t.before == nil && !t.continued:
			alone = append(alone, t.entry)
		case t.before == nil:
			t.FollowUp = false
			t.After = 0
			t.nameAfterSystemPrompt(cached(t.entry))
		default:
			t.FollowUp = true
			t.After = t.before.ID
			t.Repeated = max(t.repeatedTokens(), cached(t.entry))
			if changed && t.missedOnlyTheEnding() {
				t.Repeated = t.Cached
			}
			t.nameAfter(t.before.Units, t.Repeated)
		}
	}
	return alone
}

// linkTurns returns a turn for each entry.
func linkTurns(entries []*entry, cached func(*entry) int) []*turn {
	turns := make([]*turn, len(entries))
	latest := make(map[string][]*turn) // of each session, newest first
	for i, e := range entries {
		t := &turn{entry: e}
		turns[i] = t
		if e.group == "" {
			continue
		}
		earlier := latest[e.group]
		if len(earlier) > 0 {
			t.before = continuedTurn(earlier, cached(e))
			t.before.continued = true
		}
		latest[e.group] = append([]*turn{t}, earlier[:min(len(earlier), maxOpenTurns-1)]...)
	}
	return turns
}

// continuedTurn returns the turn that a request with the given cached tokens continues. latest has
// the session's latest turns, newest first. The result is the newest, unless the cached tokens
// point to another, since an agent's sub-agents may share its session.
func continuedTurn(latest []*turn, cached int) *turn {
	near := func(tokens int) bool { return cached > 0 && max(tokens-cached, cached-tokens) <= trace.UnitTokens }
	i := slices.IndexFunc(latest, func(t *turn) bool { return !t.continued && (near(t.Input) || near(t.Input+t.Output)) })
	if i < 0 {
		i = slices.IndexFunc(latest, func(t *turn) bool { return t.Input+t.Output+trace.UnitTokens >= cached })
	}
	return latest[max(i, 0)]
}

// repeatedTokens returns how many tokens a turn repeats from the previous one. It is 0 for a
// shorter turn, whose client has dropped the oldest messages.
func (t *turn) repeatedTokens() int {
	switch before := t.before; {
	case before.Unanswered == "" && t.Input >= before.Input+before.Output:
		return before.Input + before.Output
	case t.Input >= before.Input:
		return before.Input
	}
	return 0
}

// missed reports whether the engine lacked some of what a later turn seems to repeat.
func (t *turn) missed() bool { return t.Cached < t.repeatedTokens()-trace.UnitTokens }

// missedOnlyTheEnding reports whether the engine lacked something, but no more than the last
// response and the message before that.
func (t *turn) missedOnlyTheEnding() bool {
	kept := t.before
	if kept.before != nil {
		kept = kept.before
	}
	return t.missed() && t.Cached >= kept.Input-trace.UnitTokens
}

// changeTheirEndings reports whether the clients seem to send the end of a turn back in a modified
// form, as when they drop a model's reasoning. No router could then have hit that end. Misses that
// a router causes reach further back at least half of the time.
func changeTheirEndings(turns []*turn) bool {
	var endings, others int
	for _, t := range turns {
		switch {
		case t.before == nil:
		case t.missedOnlyTheEnding():
			endings++
		case t.missed():
			others++
		}
	}
	return endings > 2*others
}
