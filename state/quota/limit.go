package quota

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"time"
)

// Limit is what one key may use over the whole cluster. A field that is zero
// bounds nothing.
type Limit struct {
	// Requests and Tokens are per second.
	Requests, Tokens float64
	// Concurrent is how many requests may be in flight at the same time.
	Concurrent int
	// Burst is for how long an idle key accumulates quota. Default: one second. The minimum is 100
	// ms, so that no quota is lost between two asks.
	Burst time.Duration
}

// Caps on limits and amounts, which keep the sums over all holders exact in an int64 and a float64.
const (
	maxRate   = 1e12
	maxTokens = int64(1) << 40
	// MaxSlots bounds the requests of one node that are in flight for one key.
	MaxSlots = 1 << 20

	defaultBurst = time.Second
	minBurst     = 100 * time.Millisecond
	maxBurst     = time.Hour
)

// Clamp returns the limit clamped to valid ranges. A negative rate means unlimited.
func (l Limit) Clamp() Limit {
	rate := func(r float64) float64 {
		if !(r > 0) { // NaN too
			return 0
		}
		return min(r, maxRate)
	}
	l.Requests, l.Tokens = rate(l.Requests), rate(l.Tokens)
	l.Concurrent = min(max(l.Concurrent, 0), MaxSlots)
	if l.Burst <= 0 {
		l.Burst = defaultBurst
	}
	l.Burst = min(max(l.Burst, minBurst), maxBurst)
	return l
}

// None reports whether nothing is bounded.
func (l Limit) None() bool { return l.Requests <= 0 && l.Tokens <= 0 && l.Concurrent <= 0 }

// Share returns one of n equal parts of the limit. Each part allows at least one concurrent
// request.
func (l Limit) Share(n int) Limit {
	n = max(n, 1)
	l.Requests /= float64(n)
	l.Tokens /= float64(n)
	if l.Concurrent > 0 {
		l.Concurrent = max(l.Concurrent/n, 1)
	}
	return l
}

// capacity returns the size of a bucket: the burst (at least 1), plus 100 ms for the time between
// asks.
func (l Limit) capacity(rate float64) float64 {
	return max(rate*l.Burst.Seconds(), 1) + rate*minBurst.Seconds()
}

// Why names the limit that refused a request.
type Why uint8

// The limits.
const (
	Nothing Why = iota
	Requests
	Tokens
	Concurrency
)

var whyNames = [...]string{"", "requests", "tokens", "concurrency"}

// String returns the reason's name in metrics and errors, "" for Nothing.
func (w Why) String() string {
	if int(w) < len(whyNames) {
		return whyNames[w]
	}
	return "unknown"
}

// Verdict is whether a request may begin.
type Verdict struct {
	// Left is what remains of the limit, as far as this node knows.
	Left Levels
	OK   bool
	// RetryAfter is the suggested wait after a refusal.
	RetryAfter time.Duration
	// Why is Nothing if the request is admitted.
	Why Why
	// Degraded means that the node has decided without the owner, which was unreachable.
	Degraded bool
}

// Amount is a quantity of quota.
type Amount struct {
	Requests, Tokens int64
	Slots            int // permits, each for one concurrent request
}

// has reports whether the amount includes any of that kind.
func (a Amount) has(w Why) bool {
	switch w {
	case Requests:
		return a.Requests > 0
	case Tokens:
		return a.Tokens > 0
	}
	return w == Concurrency && a.Slots > 0
}

// clamp cuts an amount to what one node can need.
func (a Amount) clamp() Amount {
	return Amount{
		Requests: min(max(a.Requests, 0), maxTokens),
		Tokens:   min(max(a.Tokens, 0), maxTokens),
		Slots:    min(max(a.Slots, 0), MaxSlots),
	}
}

// seconds converts to a duration, capped at maxDebt.
func seconds(d float64) time.Duration {
	return time.Duration(math.Ceil(min(max(d, 0), maxDebt) * float64(time.Second)))
}

// Status is one key's limit and use, as a node knows them. Scripts rely on its names.
type Status struct {
	Tenant string `json:"tenant"`
	Model  string `json:"model,omitempty"` // "" for the tenant as a whole
	Owner  string `json:"owner"`
	Limit  Rates  `json:"limit"`
	// Here is this node's use. Cluster is the use of all nodes, and is set only at the owner.
	Here    Rates  `json:"here"`
	Cluster *Rates `json:"cluster,omitempty"`
	// Degraded says that this node did without the owner within the last second.
	Degraded bool `json:"degraded,omitempty"`
}

// Rates is a limit (0 means unlimited) or its recent use.
type Rates struct {
	Requests   float64 `json:"requests_per_second"`
	Tokens     float64 `json:"tokens_per_second"`
	Concurrent int     `json:"concurrent"`
}

// Busiest sorts keys by their requests a second, the most first, and returns at most the given
// number.
func Busiest(list []Status, most int) []Status {
	used := func(s Status) float64 { return cmp.Or(s.Cluster, &s.Here).Requests }
	slices.SortFunc(list, func(a, b Status) int {
		return cmp.Or(cmp.Compare(used(b), used(a)), strings.Compare(a.Tenant, b.Tenant), strings.Compare(a.Model, b.Model))
	})
	return list[:min(max(most, 0), len(list))]
}

// UseMeter measures a key's requests and tokens a second, mostly over the last 250 ms. It is not
// safe for concurrent use.
type UseMeter struct{ requests, tokens meter }

// Add counts requests and tokens. Either is negative for a refund.
func (u *UseMeter) Add(now time.Duration, requests, tokens int64) {
	u.requests.add(now, float64(requests))
	u.tokens.add(now, float64(tokens))
}

// Rates returns the use, given the number of open requests.
func (u *UseMeter) Rates(now time.Duration, open int) Rates {
	u.Add(now, 0, 0)
	return Rates{Requests: max(u.requests.rate, 0), Tokens: max(u.tokens.rate, 0), Concurrent: open}
}

// bucket is a token bucket whose level can be negative.
type bucket struct {
	level float64
	at    time.Duration // the time of the last refill
}

// maxDebt caps a key's debt, in seconds of its limit: a day. That covers a million tokens at 12 a
// second, and keeps an engine's absurd count from blocking the key forever.
const maxDebt = 24 * 60 * 60.0

func (b *bucket) fill(now time.Duration, rate, room float64) {
	if now > b.at {
		b.level += rate * (now - b.at).Seconds()
		b.at = now
	}
	b.level = min(b.level, room)
}

// take takes n, which may be more than there is, or negative.
func (b *bucket) take(n, rate, room float64) {
	b.level = min(max(b.level-n, -maxDebt*rate), room)
}

// debt returns how far the level is below zero. A bucket without a rate has none.
func (b *bucket) debt(rate float64) int64 {
	if rate <= 0 {
		return 0
	}
	return int64(min(max(-b.level, 0), float64(maxTokens)))
}

// full reports whether the bucket is full, or has no rate and so limits nothing.
func (b *bucket) full(rate, room float64) bool { return rate <= 0 || b.level >= room }

// until returns how long it takes to fill up to level.
func (b *bucket) until(level, rate float64) time.Duration {
	if b.level >= level || rate <= 0 {
		return 0
	}
	return seconds((level - b.level) / rate)
}

// meter measures a rate over the last quarter of a second or so. Counting is cheap:
// the rate is renewed once a window.
type meter struct {
	rate  float64 // a second
	count float64 // since at
	at    time.Duration
}

const (
	meterWindow = 50 * time.Millisecond
	meterSpan   = 250 * time.Millisecond
)

func (m *meter) add(now time.Duration, n float64) {
	m.roll(now)
	m.count += n
}

// roll updates the moving average, weighting the window by its length.
func (m *meter) roll(now time.Duration) {
	passed := now - m.at
	if passed < meterWindow {
		return
	}
	weight := passed.Seconds() / (passed + meterSpan).Seconds()
	if passed > 4*meterSpan {
		weight = 1
	}
	m.rate += weight * (m.count/passed.Seconds() - m.rate)
	m.count, m.at = 0, now
}

// Ask requests quota from the owner of a key.
type Ask struct {
	// Seq numbers the requester's asks for the key.
	Seq uint64
	// Limit is as configured at the asker.
	Limit Limit
	// Held is how many permits the asker has.
	Held int
	// Need is what the waiting request lacks, or zero for a prefetch. Want also covers the requests
	// expected next.
	Need, Want Amount
}

// Grant answers an Ask.
type Grant struct {
	Seq uint64
	// Limit is the limit that the owner applies.
	Limit Limit
	// Given is at least all that was needed, or nothing.
	Given Amount
	// Retry is how long to wait before asking again. Why names what is exhausted.
	Retry time.Duration
	Why   Why
	// Scarce says that permits which are not used are to be given back at once.
	Scarce bool
	// Left is what the owner's buckets hold after the grant.
	Left Levels
}

// Levels are what a key's token buckets hold. Tokens is negative for a debt.
type Levels struct {
	Requests, Tokens int64
	// IsKnown is false for the zero value.
	IsKnown bool
}

func levelsOf(requests, tokens *bucket) Levels {
	return Levels{int64(requests.level), int64(max(tokens.level, -float64(maxTokens))), true}
}

// Report states the permits that a holder has, replacing the owner's record, and returns unused
// quota.
type Report struct {
	Seq     uint64
	Applied bool // Held includes the grant for Seq
	Held    int
	// Back is what is given back; Tokens may be negative: a debt.
	Back Amount
}
