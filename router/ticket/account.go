package ticket

import (
	"kvca/router/estimate"
	"kvca/router/fleet"
)

// Account breaks a prompt's tokens down into cache hits and the causes of cache misses. Cached, New, Evicted, Elsewhere
// and Lost add up to the length of the prompt.
//
// The engine reports the cached tokens. The other tokens are attributed by where the prompt was known at routing time:
// see match.Reach. For example, a prompt has 10,000 tokens. Its engine reports 2,000 as cached, another engine has the
// first 5,000, and the previous turn with its response had 8,000. So 2,000 tokens are cached, 3,000 are elsewhere,
// 3,000 are evicted and 2,000 are new.
//
// Tokens that the chosen backend should have had count as evicted, lost or changed, depending on the verdict: see
// cacheHit.
//
// The breakdown has limits. A node detects a changed prompt only if it has seen an earlier version, and counts tokens
// that were evicted before the node started as new. For slot caches, a node knows only the prompts that it has sent
// itself. In a cluster, it therefore estimates whether a shared prefix was in an idle slot of another backend. That
// estimate is correct in total, but not for each request.
type Account struct {
	// Cached is the engine's count of cached tokens. New counts the tokens that no earlier request contained.
	Cached, New int64
	// Evicted counts the tokens that were sent before, but that no backend had cached any more.
	Evicted int64
	// Elsewhere counts the tokens that were cached on another eligible backend.
	Elsewhere int64
	// Busy is the part of Elsewhere that the router gave up deliberately, because the backends that had it were busy.
	// Forgotten is the part that the block map had dropped, usually because its TTL had expired. The remainder has
	// other reasons, such as the routing policy or zones.
	Busy, Forgotten int64
	// Lost counts the tokens on a backend that has restarted, was flushed, was not eligible, or missed them although
	// its cache was not full.
	Lost int64
	// Changed is the part of New that repeats an earlier prompt after a changed beginning. Even an unlimited cache
	// would miss these tokens.
	Changed int64
	// Counted is true if the engine reported its cached tokens. Otherwise all counts are 0.
	Counted bool
	// FollowUp is true if the conversation's previous turn is known. Kept is true if both turns went to the same
	// backend.
	FollowUp, Kept bool
}

// MissCause is the reason why tokens that were sent before had to be recomputed.
type MissCause string

// The causes are a closed set. Each is named after a field of Account.
const (
	MissEvicted   MissCause = "evicted"
	MissElsewhere MissCause = "elsewhere"
	MissLost      MissCause = "lost"
	MissChanged   MissCause = "changed"
)

// minMissTokens is the smallest miss that is given a cause. Partial blocks explain a smaller miss.
const minMissTokens = 256

// Missed returns the number of recomputed tokens that an unlimited cache would have served.
func (a *Account) Missed() int64 { return a.Evicted + a.Elsewhere + a.Lost }

// Tokens returns the number of tokens attributed to a cause, or 0 for an unknown cause.
func (a *Account) Tokens(cause MissCause) int64 {
	switch cause {
	case MissEvicted:
		return a.Evicted
	case MissElsewhere:
		return a.Elsewhere
	case MissLost:
		return a.Lost
	case MissChanged:
		return a.Changed
	}
	return 0
}

// Cause returns the cause with the most tokens, or "" if all causes together have fewer than 256 tokens.
func (a *Account) Cause() (main MissCause) {
	if a.Missed()+a.Changed < minMissTokens {
		return ""
	}
	for _, cause := range [...]MissCause{MissEvicted, MissElsewhere, MissLost, MissChanged} {
		if a.Tokens(cause) > a.Tokens(main) {
			main = cause
		}
	}
	return main
}

// Account returns the breakdown of the request's prompt tokens. cached is the engine's count, or -1 if it reported
// none. changed is the number of tokens that the caller knows were lost to a change at the beginning of the
// conversation, or 0. Call Account once, and after any call of Observe.
func (t *Ticket) Account(prompt, cached, changed int64) Account {
	if t.Prefill != nil {
		return t.Prefill.Account(prompt, cached, changed)
	}
	a := Account{FollowUp: t.reach.FollowUp, Kept: t.reach.Kept}
	if prompt <= 0 || cached < 0 {
		return a
	}
	a.Counted = true
	a.Cached = min(cached, prompt)
	hit := t.judgeOnce(prompt, a.Cached)
	known := &hit.known
	rest := computedPart{at: a.Cached, end: prompt, backend: t.Backend}
	switch r := &t.reach; {
	case hit.miss == fleet.HitRewritten:
		a.Changed = rest.takeUpTo(known.here)
	case r.OnSlots: // any request may overwrite a slot, so Reach.Here is only a guess
	case hit.miss == fleet.HitEvicted:
		a.Evicted = rest.takeUpTo(known.here)
	case r.IsArriving: // the prefix was not computed yet, so even an unlimited cache would miss
		rest.takeUpTo(known.here)
	default:
		a.Lost = rest.takeUpTo(known.here)
	}
	mapped, expired := rest.takeUpTo(known.mapped), rest.takeUpTo(known.eligible)
	a.Lost += rest.takeUpTo(known.gone)
	t.addOtherBackends(&a, mapped, expired, rest.takeUpTo(known.seen))
	t.learnLacked(a.Evicted, known.tested)
	a.New = prompt - a.Cached - a.Missed()
	if changed > 0 && t.Rewrite.LostTokens == 0 {
		// This node may not have seen the latest turns, so the largest of the estimates counts.
		a.Changed = min(max(a.Changed, changed, rest.takeUpTo(known.history)), a.New)
	}
	return a
}

// addOtherBackends attributes the missed tokens that the chosen backend was not expected to have. According to the
// block map, mapped tokens were on another backend, expired tokens had passed their TTL there, and evicted tokens had
// been evicted.
//
// The block map can be wrong, for example if a text has unusually many tokens per byte. So each of the three counts is
// divided between Elsewhere and Evicted, in the proportion that learnLacked has measured on chosen backends.
func (t *Ticket) addOtherBackends(a *Account, mapped, expired, evicted int64) {
	lacked := &t.model.Lacked
	held := func(tokens int64, lacked float64) int64 { return int64(float64(tokens) * (1 - lacked)) }
	known := held(mapped, lacked.Held.Or(0))
	if t.leftBusy {
		a.Busy = known
	}
	a.Forgotten = held(expired, lacked.Expired.Or(0))
	a.Elsewhere = known + a.Forgotten
	if !t.reach.IsEvictedHere && !t.reach.OnSlots {
		a.Elsewhere += held(evicted, lacked.Evicted.Or(1))
	}
	a.Evicted += mapped + expired + evicted - a.Elsewhere
}

// learnLacked updates fleet.Model.Lacked from a prompt that has returned to its backend. tested is the number of tokens
// that test the block map's estimate, and evicted is the number that the engine had evicted.
func (t *Ticket) learnLacked(evicted, tested int64) {
	share := &t.model.Lacked.Held
	switch r := &t.reach; {
	// A prompt that the mirror has only partly evicted (IsEdge) returns to its backend more often than others, and
	// would bias the average.
	case tested < minMissTokens, r.OnSlots, r.IsEdge:
		return
	case r.IsEvictedHere:
		share = &t.model.Lacked.Evicted
	case r.IsExpiredHere:
		share = &t.model.Lacked.Expired
	case r.Here < r.Seen:
		return
	}
	share.AddRatio(estimate.Ratio, float64(min(evicted, tested)), float64(tested), 1)
}

// computedPart divides the tokens that a backend has computed into consecutive ranges, starting at the end of the cache
// hit.
type computedPart struct {
	at, end int64
	backend *fleet.Backend
}

// takeUpTo returns the number of tokens that a hit on a prefix of the given length would have saved, without the tokens
// that earlier calls have returned.
func (p *computedPart) takeUpTo(tokens int64) int64 {
	from := p.at
	p.at = min(max(from, p.backend.LongestHit(tokens)), p.end)
	return p.at - from
}
