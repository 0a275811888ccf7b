package quota

import (
	"math"
	"time"
)

// NodeShare is the part of one key's quota that the owner has granted to this node. It is not safe
// for concurrent use.
//
// For each request the caller uses RecordDemand, and then Take. If that fails and there is no
// CachedRefusal, it sends the owner an Ask, passes the Grant to Apply, and tries again. Settle
// corrects the tokens of an admitted request, and Release ends it. Return gives back what is not
// needed, in a Report for the owner.
type NodeShare struct {
	configured Limit // as configured here
	limit      Limit // as the owner has it

	requests, tokens int64 // available; tokens may be negative
	permits, inUse   int   // permits includes those in use
	grantedAt        time.Duration
	atOwner          Levels // as of the last grant
	fromOldOwner     bool   // the last grant came from a previous owner

	demand, demandTokens meter // all requests, including refused ones
	spent, spentTokens   meter // what was admitted

	seq     uint64 // of the last Ask
	applied uint64 // of the last Grant applied
	asking  bool

	// The last refusal is cached until refusedUntil. retryAt is when the owner expects to have
	// quota again.
	refusedUntil, retryAt time.Duration
	why                   Why
	scarceUntil           time.Duration // until then free permits are given back at once
}

const (
	// sliceDuration is how long a grant should last at the node's recent rate. Longer means fewer
	// calls to the owner, and more unused quota.
	sliceDuration = 100 * time.Millisecond
	// sparePermitsFor is the same for free permits, while they are not scarce.
	sparePermitsFor = 50 * time.Millisecond
	// scarceFor is how long a node returns free permits at once after a recall.
	scarceFor = time.Second
	// maxRefusalAge caps how long a refusal is cached, since limits may be raised.
	maxRefusalAge = time.Second
	// minPrefetch is the smallest slice that is worth prefetching.
	minPrefetch = 4
)

// RecordDemand records the arrival of a request, and the locally configured limit.
func (h *NodeShare) RecordDemand(now time.Duration, l Limit, tokens int64) {
	if l != h.configured {
		h.configured, h.limit = l, l.Clamp()
	}
	h.demand.add(now, 1)
	if h.limit.Tokens > 0 {
		h.demandTokens.add(now, float64(tokens))
	}
}

// Take admits a request if the share covers it.
func (h *NodeShare) Take(now time.Duration, tokens int64) bool {
	return h.take(now, tokens, h.shortfall(tokens))
}

// TakeGranted is Take for the request whose ask g answers, after Apply. If the owner gave tokens,
// it has let that request start, even though others have used the share since the ask. What they
// used becomes a debt.
func (h *NodeShare) TakeGranted(now time.Duration, tokens int64, g *Grant) bool {
	lacking := h.shortfall(tokens)
	if g.Given.Tokens > 0 {
		lacking.Tokens = 0
	}
	return h.take(now, tokens, lacking)
}

func (h *NodeShare) take(now time.Duration, tokens int64, lacking Amount) bool {
	if lacking != (Amount{}) {
		return false
	}
	if h.limit.Requests > 0 {
		h.requests--
	}
	if h.limit.Tokens > 0 {
		h.tokens -= tokens
	}
	h.Begin(now, tokens)
	return true
}

// Begin counts a request as admitted. Take calls it; so does a caller that decided without the
// owner.
func (h *NodeShare) Begin(now time.Duration, tokens int64) {
	h.inUse++
	h.permits = max(h.permits, h.inUse)
	h.spent.add(now, 1)
	if h.limit.Tokens > 0 {
		h.spentTokens.add(now, float64(tokens))
	}
}

// shortfall returns the part of a request that the share does not cover.
func (h *NodeShare) shortfall(tokens int64) (a Amount) {
	if h.limit.Requests > 0 && h.requests < 1 {
		a.Requests = 1
	}
	if h.limit.Tokens > 0 && h.tokens < tokens {
		a.Tokens = min(tokens-h.tokens, maxTokens)
	}
	if h.limit.Concurrent > 0 && h.inUse >= h.permits {
		a.Slots = 1
	}
	return a
}

// CachedRefusal returns the cached refusal, if it is still valid and applies to this request.
func (h *NodeShare) CachedRefusal(now time.Duration, tokens int64) (v Verdict, ok bool) {
	if now >= h.refusedUntil || !h.shortfall(tokens).has(h.why) {
		return v, false
	}
	return Verdict{Why: h.why, RetryAfter: h.retryAt - now}, true
}

// Asking reports whether an answer is awaited.
func (h *NodeShare) Asking() bool { return h.asking }

// NeedsPrefetch reports whether the share is about to run out.
func (h *NodeShare) NeedsPrefetch(now time.Duration) bool {
	if h.asking || now < h.refusedUntil {
		return false
	}
	low := func(limit, rate float64, have int64) bool {
		worth := rate * sliceDuration.Seconds()
		return limit > 0 && worth >= minPrefetch && float64(2*have) < worth
	}
	return low(h.limit.Requests, h.demand.rate, h.requests) || low(h.limit.Tokens, h.demandTokens.rate, h.tokens)
}

// Ask builds the next request to the owner. tokens is the cost of the waiting request, or 0 for a
// prefetch; behind is the sum of other waiting requests. From now on, grants for earlier asks carry
// no permits.
func (h *NodeShare) Ask(now time.Duration, tokens int64, behind Amount) Ask {
	h.seq++
	h.asking = true
	a := Ask{Seq: h.seq, Limit: h.configured, Held: h.permits}
	if tokens > 0 {
		a.Need = h.shortfall(tokens)
	}
	a.Want = a.Need
	h.demand.roll(now)
	h.demandTokens.roll(now)
	if h.limit.Requests > 0 {
		a.Want.Requests = max(a.Need.Requests+behind.Requests, prefetchAmount(h.demand.rate)-max(h.requests, 0))
	}
	if h.limit.Tokens > 0 {
		a.Want.Tokens = max(a.Need.Tokens+behind.Tokens, prefetchAmount(h.demandTokens.rate)-max(h.tokens, 0))
	}
	if h.limit.Concurrent > 0 && a.Need.Slots > 0 {
		a.Want.Slots += behind.Slots + h.sparePermits(now)
	}
	return a
}

// prefetchAmount returns one slice of a rate, or 0 if the rate is too low to prefetch.
func prefetchAmount(rate float64) int64 {
	if worth := rate * sliceDuration.Seconds(); worth >= minPrefetch/2 {
		return int64(min(math.Ceil(worth), float64(maxTokens)))
	}
	return 0
}

// sparePermits returns how many free permits may be kept.
func (h *NodeShare) sparePermits(now time.Duration) int {
	if now < h.scarceUntil {
		return 0
	}
	return int(min(h.demand.rate*sparePermitsFor.Seconds(), MaxSlots))
}

// Apply adds a grant. A grant for an earlier ask adds no permits, because the owner no longer
// counts them.
func (h *NodeShare) Apply(now time.Duration, g *Grant) {
	if g.Seq > h.seq || g.Seq <= h.applied {
		return
	}
	given := g.Given.clamp()
	h.requests = min(h.requests+given.Requests, maxTokens)
	h.tokens = min(h.tokens+given.Tokens, maxTokens)
	h.grantedAt = now
	h.fromOldOwner, h.atOwner = false, g.Left
	if g.Scarce {
		h.scarceUntil = now + scarceFor
	}
	if g.Seq < h.seq {
		return
	}
	h.applied, h.asking = g.Seq, false
	h.permits = min(h.permits+given.Slots, MaxSlots)
	if !g.Limit.None() {
		h.limit = g.Limit.Clamp()
	}
	h.refusedUntil, h.why = 0, Nothing
	if g.Retry > 0 && g.Why != Nothing {
		h.retryAt, h.refusedUntil, h.why = now+g.Retry, now+min(g.Retry, maxRefusalAge), g.Why
	}
}

// MarkScarce records that the owner is short of permits.
func (h *NodeShare) MarkScarce(now time.Duration) { h.scarceUntil = now + scarceFor }

// GiveUp ends the wait for an answer, which may come yet.
func (h *NodeShare) GiveUp() { h.asking = false }

// OwnerChanged records a new owner. The remaining quota stays usable for one slice and is not
// returned.
func (h *NodeShare) OwnerChanged(now time.Duration) {
	h.asking, h.fromOldOwner, h.grantedAt = false, true, now
	h.applied = h.seq // answers of the old owner are void
	h.refusedUntil, h.scarceUntil = 0, 0
}

// Settle charges additional tokens, or refunds them if tokens is negative.
func (h *NodeShare) Settle(now time.Duration, tokens int64) {
	if h.limit.Tokens <= 0 {
		return
	}
	tokens = min(max(tokens, -maxTokens), maxTokens)
	h.AddDebt(tokens)
	h.spentTokens.add(now, float64(tokens))
}

// AddDebt adds tokens that are not yet reported to the owner, or subtracts some. It counts no use.
func (h *NodeShare) AddDebt(tokens int64) {
	h.tokens = min(max(h.tokens-min(max(tokens, -maxTokens), maxTokens), -maxTokens), maxTokens)
}

// ReturnTokens gives up the whole balance of tokens, if it is more than a slice of the limit in
// either direction. Until the owner knows about such a balance, it would reject too much or admit
// too much.
func (h *NodeShare) ReturnTokens() (r Report, ok bool) {
	if h.fromOldOwner || math.Abs(float64(h.tokens)) <= h.limit.Tokens*sliceDuration.Seconds() {
		return r, false
	}
	back := Amount{Tokens: h.tokens}
	if h.why == Tokens { // the cached refusal no longer tells the right time
		h.refusedUntil, h.retryAt = 0, 0
	}
	h.tokens = 0
	return h.Report(back), true
}

// Overdrawn returns the refusal of a key that has a debt at its owner, as far as the last answer
// shows. It is for a node that can't ask the owner.
func (h *NodeShare) Overdrawn(now time.Duration) (v Verdict, ok bool) {
	if h.why != Tokens || h.retryAt-now <= maxRefusalAge {
		return v, false
	}
	return Verdict{Why: Tokens, RetryAfter: h.retryAt - now, Degraded: true}, true
}

// Release ends a request, and says whether permits are to be given back at once.
func (h *NodeShare) Release(now time.Duration) (urgent bool) {
	h.inUse = max(h.inUse-1, 0)
	return h.limit.Concurrent > 0 && h.permits > h.inUse && now < h.scarceUntil
}

// Cancel takes a request back that has not begun.
func (h *NodeShare) Cancel(now time.Duration, tokens int64) {
	if h.limit.Requests > 0 {
		h.requests++
	}
	h.Settle(now, -tokens)
	h.Release(now)
}

// HasBalance reports whether Return may have something to return, now or later.
func (h *NodeShare) HasBalance() bool {
	return h.requests != 0 || h.tokens != 0 || h.permits > h.inUse
}

// Return gives up unused permits and any quota beyond the recent rate. ok is false if there is
// nothing to report. Quota from a previous owner is dropped.
func (h *NodeShare) Return(now time.Duration) (r Report, ok bool) {
	h.demand.roll(now)
	h.demandTokens.roll(now)
	if kept := h.inUse + h.sparePermits(now); h.permits > kept {
		h.permits, ok = kept, h.limit.Concurrent > 0
	}
	if now-h.grantedAt >= sliceDuration {
		r.Back.Requests = max(h.requests-prefetchAmount(h.demand.rate), 0)
		r.Back.Tokens = max(h.tokens-prefetchAmount(h.demandTokens.rate), 0)
		if h.fromOldOwner {
			r.Back = Amount{}
			h.requests, h.tokens, h.fromOldOwner = 0, min(h.tokens, 0), false
		}
	}
	if h.tokens < 0 {
		r.Back.Tokens = h.tokens
	}
	h.requests -= r.Back.Requests
	h.tokens -= r.Back.Tokens
	return h.Report(r.Back), ok || r.Back != Amount{}
}

// ReturnSlots returns all free permits. The owner's node uses it, since asking again is free there.
func (h *NodeShare) ReturnSlots() Report {
	h.permits = h.inUse
	return h.Report(Amount{})
}

// Report builds a report that returns back.
func (h *NodeShare) Report(back Amount) Report {
	return Report{Seq: h.seq, Applied: h.applied == h.seq, Held: h.permits, Back: back}
}

// HoldsSlots reports whether the node has permits, or may be about to get some.
func (h *NodeShare) HoldsSlots() bool { return h.limit.Concurrent > 0 && (h.permits > 0 || h.asking) }

// Idle reports whether the key is not in use here, nor owes anything.
func (h *NodeShare) Idle() bool { return h.inUse == 0 && !h.asking && !h.HasBalance() }

// Limit returns the owner's limit or, before the first grant, the local one.
func (h *NodeShare) Limit() Limit { return h.limit }

// Left returns what the key has here, and had at its owner when that last answered.
func (h *NodeShare) Left() Levels {
	return Levels{h.atOwner.Requests + h.requests, h.atOwner.Tokens + h.tokens, h.atOwner.IsKnown}
}

// InUse returns how many requests are in flight here.
func (h *NodeShare) InUse() int { return h.inUse }

// Used returns how much is used by this node.
func (h *NodeShare) Used(now time.Duration) Rates {
	h.spent.roll(now)
	h.spentTokens.roll(now)
	return Rates{Requests: h.spent.rate, Tokens: max(h.spentTokens.rate, 0), Concurrent: h.inUse}
}
