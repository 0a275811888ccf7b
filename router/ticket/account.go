package ticket

import (
	"kvca/router/estimate"
	"kvca/router/fleet"
)

// Account says what became of a prompt's tokens. Cached, New, Evicted, Elsewhere and Lost add up to the prompt.
//
// The engine counts the cached ones. The rest is divided by how far the prompt was known in each place at the decision: see
// match.Reach. Say a prompt has 10,000 tokens. Its engine reports 2,000 as cached, another engine holds 5,000, and the previous
// turn with its answer had 8,000. So 2,000 are cached, 3,000 elsewhere, 3,000 evicted and 2,000 new.
//
// A miss on the chosen backend counts as evicted, lost or changed according to the response's verdict: see cacheHit.
//
// A node finds a changed prompt only if it has seen an earlier one, and takes what was evicted before its start for new. A node
// knows only the prompts that it has put into slots itself. In a cluster, whether a shared prefix was in another backend's idle
// slot is therefore an estimate, which is right in the sum and not for each request.
type Account struct {
	// Cached is the engine's count, and New were in no earlier request.
	Cached, New int64
	// Evicted were sent before, and no backend held them any more.
	Evicted int64
	// Elsewhere were on another backend that could have taken the request.
	Elsewhere int64
	// Busy is the part of Elsewhere that the router has knowingly left, because its backends were at work. Forgotten is the part that the
	// block map had dropped, mostly for its TTL. The rest was left for another reason, such as a policy or a zone.
	Busy, Forgotten int64
	// Lost were on a backend that has restarted, was flushed, could not take the request, or lacked them although its cache had room.
	Lost int64
	// Changed is the part of New that repeats an earlier prompt behind a changed beginning. An endless cache misses it too.
	Changed int64
	// Counted says that the engine has reported the cached tokens. Without that, all numbers are 0.
	Counted bool
	// FollowUp says that the conversation's previous turn is known, and Kept that both went to the same backend.
	FollowUp, Kept bool
}

// MissCause says why tokens that were sent before were computed again.
type MissCause string

// The causes, a closed set. Each is named for a member of Account.
const (
	MissEvicted   MissCause = "evicted"
	MissElsewhere MissCause = "elsewhere"
	MissLost      MissCause = "lost"
	MissChanged   MissCause = "changed"
)

// minMissTokens is the least miss that has a cause. Partial blocks explain a smaller one.
const minMissTokens = 256

// Missed returns the tokens that an endless cache would have held, and the engine has computed.
func (a *Account) Missed() int64 { return a.Evicted + a.Elsewhere + a.Lost }

// Tokens returns the tokens of one cause, and 0 for an unknown one.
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

// Cause returns the cause with the most tokens, or "" if all causes together have fewer than 256.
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

// Account divides the tokens of the request's prompt. cached is the engine's count, or -1 where it gave none. changed is what a
// change of the conversation's beginning is known to have cost, or 0. Call it once, after Observe if that is called.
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
	case r.OnSlots: // Here is only a guess
	case hit.miss == fleet.HitEvicted:
		a.Evicted = rest.takeUpTo(known.here)
	case r.IsArriving: // an endless cache lacks it too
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
		a.Changed = min(max(a.Changed, changed, rest.takeUpTo(known.history)), a.New) // the node may not have seen the latest turns
	}
	return a
}

// addOtherBackends adds the missed tokens that the chosen backend was not believed to hold. The block map had some of them on another
// backend, some had expired there, and some it had evicted. A mirror errs where text is unusually dense, so each part is divided as the
// answers of chosen backends have shown.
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

// learnLacked learns from a prompt that has returned to its backend, which had evicted so many of the tested tokens.
func (t *Ticket) learnLacked(evicted, tested int64) {
	share := &t.model.Lacked.Held
	switch r := &t.reach; {
	case tested < minMissTokens, r.OnSlots, r.IsEdge: // a prompt at the edge returns more often than others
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

// computedPart hands out the tokens that a backend has computed, from the end of its hit on.
type computedPart struct {
	at, end int64
	backend *fleet.Backend
}

// takeUpTo returns the tokens that a hit on a prefix of that length would have saved, and no earlier call has taken.
func (p *computedPart) takeUpTo(tokens int64) int64 {
	from := p.at
	p.at = min(max(from, p.backend.LongestHit(tokens)), p.end)
	return p.at - from
}
