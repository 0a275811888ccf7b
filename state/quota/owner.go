package quota

import (
	"slices"
	"time"
)

// Owner is the state of one key on the node that owns it. It is not safe for concurrent use.
type Owner struct {
	limit Limit
	owned time.Duration // the last ask of the owner's own node
	isOwn bool          // limit is of its own node

	requests, tokens bucket
	claims           []claim
	startsFull       bool // see Fill
	// owed is a debt that was reported at owedAt, before any QuotaAsk had reported the limit.
	owed   int64
	owedAt time.Duration

	// learning means that some holders have not reported their permits yet. leeway is how many
	// permits may be granted meanwhile.
	learning bool
	leeway   int

	clock float64 // virtual time

	given, givenTokens meter
}

const (
	// askInterval is how long a holder waits after a partial grant. Shorter, and a flood of refused
	// requests becomes a flood of asks.
	askInterval = 20 * time.Millisecond
	// permitRetry is the same where all permits are taken: one may come free at any time.
	permitRetry = 5 * time.Millisecond
	// ownLimitTTL is how long the owner prefers its own node's limit after that node's last ask.
	ownLimitTTL = time.Minute
	// claimTTL expires a claim that is not renewed, in case its release was lost.
	claimTTL = 6 * time.Second
	// activeFor is how long after its last ask or report a holder gets an equal part.
	activeFor = 5 * askInterval
)

// Self is this node among the holders.
const Self = 0

// claim is what one holder has.
type claim struct {
	holder    uint8
	scarce    bool // it was notified that permits are scarce
	permits   int
	seq       uint64 // of its last ask
	last      int    // how many permits the answer gave
	renewedAt time.Duration
	fairness
}

// NewOwner returns the state of a key that this node has owned since the given time. The buckets
// were empty then, because the previous owner may have granted everything.
func NewOwner(since time.Duration) *Owner {
	return &Owner{requests: bucket{at: since}, tokens: bucket{at: since}, learning: true, leeway: -1}
}

// Fill makes the buckets full, as for an idle key, when the next QuotaAsk reports their size.
func (o *Owner) Fill() { o.startsFull = true }

// claim returns the holder's claim, creating it if needed. The pointer is valid until the next
// call.
func (o *Owner) claim(holder uint8) *claim {
	if i := o.find(holder); i >= 0 {
		return &o.claims[i]
	}
	o.claims = append(o.claims, claim{holder: holder})
	return &o.claims[len(o.claims)-1]
}

func (o *Owner) find(holder uint8) int {
	return slices.IndexFunc(o.claims, func(c claim) bool { return c.holder == holder })
}

// FinishLearning records that all holders have reported their permits.
func (o *Owner) FinishLearning() { o.learning = false }

// Learning reports whether reports are still missing.
func (o *Owner) Learning() bool { return o.learning }

// adoptLimit takes over the requester's limit, unless the own node's limit is still valid.
func (o *Owner) adoptLimit(now time.Duration, holder uint8, l Limit) {
	if holder == Self {
		o.owned, o.isOwn = now, true
	} else if o.isOwn = o.isOwn && now-o.owned < ownLimitTTL; o.isOwn {
		l = o.limit
	}
	if l = l.Clamp(); l != o.limit {
		o.limit = l
		if o.learning {
			o.leeway = max(l.Concurrent/16, 1)
		}
	}
	if o.startsFull {
		o.startsFull = false
		o.requests.level = l.capacity(l.Requests)
		o.tokens.level = l.capacity(l.Tokens)
	}
	if o.owed > 0 {
		o.fill(o.owedAt)
		o.tokens.take(float64(o.owed), l.Tokens, l.capacity(l.Tokens))
		o.owed = 0
	}
	o.fill(now)
}

func (o *Owner) fill(now time.Duration) {
	l := &o.limit
	o.requests.fill(now, l.Requests, l.capacity(l.Requests))
	o.tokens.fill(now, l.Tokens, l.capacity(l.Tokens))
}

// Grant answers an ask. It grants nothing, or all of Need and a fair part of Want.
func (o *Owner) Grant(now time.Duration, holder uint8, a *Ask) Grant {
	o.adoptLimit(now, holder, a.Limit)
	need, want := o.limited(a.Need), o.limited(a.Want)
	c := o.claim(holder)
	c.permits, c.seq, c.last, c.renewedAt = min(max(a.Held, 0), MaxSlots), a.Seq, 0, now
	g := Grant{Seq: a.Seq, Limit: o.limit}
	there := o.available()
	waiting, before := o.waitingHolders(now, c)
	if why, retry := o.shortage(there, need); why != Nothing {
		g.Why, g.Retry = why, max(retry, askInterval)
		if why == Concurrency {
			g.Retry = permitRetry
		}
	} else if before && o.contended(there, need, want, waiting) {
		g.Why, g.Retry = o.yieldReason(need), permitRetry
	}
	if g.Why != Nothing {
		if need != (Amount{}) {
			c.retryAt = now + g.Retry
		}
		return o.markScarce(g, c)
	}
	o.bookGrant(now, c, &g, need, o.fairPart(now, c, there, want, waiting))
	switch overdrawnFor := o.tokens.until(1, o.limit.Tokens); {
	case overdrawnFor > askInterval:
		g.Why, g.Retry = Tokens, overdrawnFor
	case want.Requests > g.Given.Requests:
		g.Why, g.Retry = Requests, max(o.requests.until(1, o.limit.Requests), askInterval)
	case want.Tokens > g.Given.Tokens:
		g.Why, g.Retry = Tokens, askInterval
	case want.Slots > g.Given.Slots:
		g.Why, g.Retry = Concurrency, permitRetry
	}
	return o.markScarce(g, c)
}

// limited zeroes the kinds that the owner does not limit; the requester's limits may differ.
func (o *Owner) limited(a Amount) Amount {
	a = a.clamp()
	if o.limit.Requests <= 0 {
		a.Requests = 0
	}
	if o.limit.Tokens <= 0 {
		a.Tokens = 0
	}
	if o.limit.Concurrent <= 0 {
		a.Slots = 0
	}
	return a
}

// available returns the quota that can be granted now.
func (o *Owner) available() Amount {
	return Amount{Requests: int64(o.requests.level), Tokens: int64(o.tokens.level), Slots: o.freePermits()}
}

// freePermits returns the number of unclaimed permits.
func (o *Owner) freePermits() int {
	free := o.limit.Concurrent
	for i := range o.claims {
		free -= o.claims[i].permits
	}
	if o.learning {
		free = min(free, o.leeway)
	}
	return max(free, 0)
}

// shortage returns which kind can't cover the need, and for how long. Any positive number of tokens
// suffices; see the package documentation.
func (o *Owner) shortage(there, need Amount) (why Why, retry time.Duration) {
	if need.Slots > there.Slots {
		why = Concurrency
	}
	if need.Tokens > 0 && there.Tokens < 1 {
		why, retry = Tokens, o.tokens.until(1, o.limit.Tokens)
	}
	if need.Requests > there.Requests {
		if wait := o.requests.until(float64(need.Requests), o.limit.Requests); wait >= retry {
			why, retry = Requests, wait
		}
	}
	return why, retry
}

// fairPart returns how much of want the holder may have. Under contention that is an equal part.
func (o *Owner) fairPart(now time.Duration, c *claim, there, want Amount, waiting int) Amount {
	sharers := int64(o.activeHolders(now, c))
	l := &o.limit
	a := Amount{Requests: there.Requests, Tokens: max(there.Tokens, 0), Slots: there.Slots / (waiting + 1)}
	if waiting > 0 || a.Requests < int64(l.capacity(l.Requests)/2) {
		a.Requests /= sharers
	}
	if waiting > 0 || a.Tokens < int64(l.capacity(l.Tokens)/2) {
		a.Tokens /= sharers
	}
	return Amount{Requests: min(want.Requests, a.Requests), Tokens: min(want.Tokens, a.Tokens), Slots: min(want.Slots, a.Slots)}
}

// bookGrant books a grant of part, but at least need.
func (o *Owner) bookGrant(now time.Duration, c *claim, g *Grant, need, part Amount) {
	l := &o.limit
	g.Given = Amount{Requests: max(need.Requests, part.Requests), Tokens: max(need.Tokens, part.Tokens), Slots: max(need.Slots, part.Slots)}
	o.requests.take(float64(g.Given.Requests), l.Requests, l.capacity(l.Requests))
	o.tokens.take(float64(g.Given.Tokens), l.Tokens, l.capacity(l.Tokens))
	c.permits, c.last = c.permits+g.Given.Slots, g.Given.Slots
	if o.learning {
		o.leeway = max(o.leeway-g.Given.Slots, 0)
	}
	o.given.add(now, float64(g.Given.Requests))
	o.givenTokens.add(now, float64(g.Given.Tokens))
	o.advanceTag(c, g.Given)
}

// scarcePermits reports whether so few permits are free that unused ones should be recalled.
func (o *Owner) scarcePermits(free int) bool {
	return o.limit.Concurrent > 0 && free < max(o.limit.Concurrent/4, 2)
}

func (o *Owner) markScarce(g Grant, c *claim) Grant {
	g.Scarce = o.scarcePermits(o.freePermits())
	c.scarce = g.Scarce
	g.Left = levelsOf(&o.requests, &o.tokens)
	return g
}

// Recall appends the holders that have permits and do not yet know that permits are scarce.
func (o *Owner) Recall(dst []uint8) []uint8 {
	if !o.scarcePermits(o.freePermits()) {
		return dst
	}
	for i := range o.claims {
		if c := &o.claims[i]; !c.scarce && c.permits > 0 && c.holder != Self {
			c.scarce = true
			dst = append(dst, c.holder)
		}
	}
	return dst
}

// ApplyReport applies a holder's report.
func (o *Owner) ApplyReport(now time.Duration, holder uint8, r *Report) {
	i := o.find(holder)
	if i < 0 && r.Held <= 0 && r.Back == (Amount{}) {
		return
	}
	c := o.claim(holder)
	if r.Seq < c.seq { // the report predates the holder's last ask, so only its tokens are news
		o.refund(now, Amount{Tokens: r.Back.Tokens})
		return
	}
	c.permits, c.renewedAt = min(max(r.Held, 0), MaxSlots), now
	if r.Seq == c.seq && !r.Applied {
		c.permits = min(c.permits+c.last, MaxSlots)
	}
	o.refund(now, r.Back)
}

// refund puts returned quota back into the buckets, up to their size.
func (o *Owner) refund(now time.Duration, a Amount) {
	tokens := min(max(a.Tokens, -maxTokens), maxTokens)
	if o.limit.None() && tokens < 0 {
		o.owed = min(o.owed-tokens, maxTokens)
		o.owedAt = now
	}
	if a == (Amount{}) || o.limit.None() {
		return
	}
	o.fill(now)
	l := &o.limit
	requests := min(max(a.Requests, 0), maxTokens)
	o.requests.take(-float64(requests), l.Requests, l.capacity(l.Requests))
	o.tokens.take(-float64(tokens), l.Tokens, l.capacity(l.Tokens))
	o.given.add(now, -float64(requests))
	o.givenTokens.add(now, -float64(tokens))
}

// Drop forgets what a holder has: its lease is over.
func (o *Owner) Drop(holder uint8) {
	if i := o.find(holder); i >= 0 {
		o.claims = slices.Delete(o.claims, i, i+1)
	}
}

// ExpireClaims drops the claims of other nodes that were not renewed.
func (o *Owner) ExpireClaims(now time.Duration) {
	o.claims = slices.DeleteFunc(o.claims, func(c claim) bool { return c.holder != Self && now-c.renewedAt > claimTTL })
}

// Debt returns the tokens that the key owes, for the next owner.
func (o *Owner) Debt(now time.Duration) int64 {
	o.fill(now)
	return o.owed + o.tokens.debt(o.limit.Tokens)
}

// Idle reports whether the buckets are full, and no permits are claimed and no tokens owed.
func (o *Owner) Idle(now time.Duration) bool {
	if o.owed > 0 && now-o.owedAt < seconds(maxDebt) {
		return false
	}
	o.fill(now)
	l := &o.limit
	for i := range o.claims {
		if o.claims[i].permits > 0 {
			return false
		}
	}
	return o.requests.full(l.Requests, l.capacity(l.Requests)) && o.tokens.full(l.Tokens, l.capacity(l.Tokens))
}

// Used returns how much all nodes use, as far as the owner knows.
func (o *Owner) Used(now time.Duration) Rates {
	o.given.roll(now)
	o.givenTokens.roll(now)
	u := Rates{Requests: max(o.given.rate, 0), Tokens: max(o.givenTokens.rate, 0)}
	for i := range o.claims {
		u.Concurrent += o.claims[i].permits
	}
	return u
}

// Limit returns the limit that the owner applies.
func (o *Owner) Limit() Limit { return o.limit }

// Under contention, first come, first served would give everything to the owner's own node. So each
// holder has a tag that advances with its grants, as in start-time fair queueing, and yields to a
// refused holder with a lower tag. It yields only briefly, because that holder may not ask again.

// yieldFor is how long others yield to a refused holder, from when it may retry.
const yieldFor = 20 * time.Millisecond

// fairness is a holder's position in the fair order.
type fairness struct {
	tag     float64       // in seconds of the limit
	retryAt time.Duration // when it may retry; 0 if it was not refused
}

func (t *fairness) waits(now time.Duration) bool {
	return t.retryAt > 0 && now > t.retryAt-yieldFor/4 && now < t.retryAt+yieldFor
}

// waitingHolders counts the refused holders that are about to retry, and reports whether one
// precedes c.
func (o *Owner) waitingHolders(now time.Duration, c *claim) (waiting int, before bool) {
	mine := max(c.tag, o.clock)
	for i := range o.claims {
		d := &o.claims[i]
		if d.holder == c.holder || !d.waits(now) {
			continue
		}
		waiting++
		before = before || max(d.tag, o.clock) < mine
	}
	return waiting, before
}

// contended reports whether granting want could leave too little for the waiting holders.
func (o *Owner) contended(there, need, want Amount, waiting int) bool {
	l := &o.limit
	return l.Requests > 0 && there.Requests < need.Requests+int64(waiting) ||
		l.Tokens > 0 && there.Tokens < want.Tokens ||
		l.Concurrent > 0 && need.Slots > 0 && there.Slots < need.Slots+waiting
}

// yieldReason picks the reason to report when a holder has to yield.
func (o *Owner) yieldReason(need Amount) Why {
	switch {
	case need.Slots > 0:
		return Concurrency
	case need.Tokens > 0:
		return Tokens
	}
	return Requests
}

// activeHolders returns how many holders asked lately, c included.
func (o *Owner) activeHolders(now time.Duration, c *claim) (n int) {
	for i := range o.claims {
		if d := &o.claims[i]; d.holder == c.holder || now-d.renewedAt < activeFor {
			n++
		}
	}
	return n
}

// advanceTag moves the holder's tag by what it got.
func (o *Owner) advanceTag(c *claim, given Amount) {
	cost := 0.0
	add := func(n, limit float64) {
		if limit > 0 {
			cost = max(cost, n/limit)
		}
	}
	add(float64(given.Requests), o.limit.Requests)
	add(float64(given.Tokens), o.limit.Tokens)
	add(float64(given.Slots), float64(o.limit.Concurrent))
	o.clock = max(c.tag, o.clock)
	c.tag, c.retryAt = o.clock+cost, 0
}
