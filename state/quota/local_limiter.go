package quota

import (
	"time"
)

// LocalLimiter enforces one key's limit without an owner: on a single node, or as a node's share
// while the owner is unreachable. It is not safe for concurrent use.
//
// A request is admitted while both buckets hold at least 1, however many tokens it takes. So the
// level may fall below 0, which is the debt.
type LocalLimiter struct {
	requests, tokens bucket
	last             time.Duration
	begun            bool
}

// shareResetAfter is the idle time after which TakeShare starts over.
const shareResetAfter = time.Second

// Fill fills the buckets, as for a key that has been idle.
func (b *LocalLimiter) Fill(now time.Duration, l Limit) {
	l = l.Clamp()
	b.begun, b.last = true, now
	b.requests = bucket{level: l.capacity(l.Requests), at: now}
	b.tokens = bucket{level: l.capacity(l.Tokens), at: now}
}

// TakeShare is Take for a node's share of the limit. It starts with room for one request and no
// burst, because all nodes fall back at the same time. A debt stays.
func (b *LocalLimiter) TakeShare(now time.Duration, l Limit, inUse int, tokens int64) Verdict {
	if !b.begun || now-b.last > shareResetAfter {
		b.begun = true
		b.requests = bucket{level: 1, at: now}
		if b.debt(now, l) == 0 {
			b.tokens = bucket{level: 1, at: now}
		}
	}
	v := b.Take(now, l, inUse, tokens)
	v.Degraded = true
	return v
}

// Take admits or refuses one request, with inUse others in flight.
func (b *LocalLimiter) Take(now time.Duration, l Limit, inUse int, tokens int64) (v Verdict) {
	l = l.Clamp()
	b.last = now
	rooms := [2]float64{l.capacity(l.Requests), l.capacity(l.Tokens)}
	b.requests.fill(now, l.Requests, rooms[0])
	b.tokens.fill(now, l.Tokens, rooms[1])
	if l.Concurrent > 0 && inUse >= l.Concurrent {
		v = Verdict{Why: Concurrency, RetryAfter: permitRetry}
	}
	if wait := b.tokens.until(1, l.Tokens); wait > v.RetryAfter {
		v = Verdict{Why: Tokens, RetryAfter: wait}
	}
	if wait := b.requests.until(1, l.Requests); wait > v.RetryAfter {
		v = Verdict{Why: Requests, RetryAfter: wait}
	}
	if v.Why != Nothing {
		return v
	}
	b.requests.take(1, l.Requests, rooms[0])
	b.tokens.take(float64(min(max(tokens, 0), maxTokens)), l.Tokens, rooms[1])
	return Verdict{OK: true}
}

// Left returns what the buckets held after the last call.
func (b *LocalLimiter) Left() Levels { return levelsOf(&b.requests, &b.tokens) }

// Settle refunds requests and charges tokens, which may be negative.
func (b *LocalLimiter) Settle(now time.Duration, l Limit, requests, tokens int64) {
	l = l.Clamp()
	b.requests.fill(now, l.Requests, l.capacity(l.Requests))
	b.tokens.fill(now, l.Tokens, l.capacity(l.Tokens))
	b.requests.take(-float64(requests), l.Requests, l.capacity(l.Requests))
	b.tokens.take(float64(min(max(tokens, -maxTokens), maxTokens)), l.Tokens, l.capacity(l.Tokens))
}

// debt returns the tokens that the key still owes.
func (b *LocalLimiter) debt(now time.Duration, l Limit) int64 {
	l = l.Clamp()
	b.tokens.fill(now, l.Tokens, l.capacity(l.Tokens))
	return b.tokens.debt(l.Tokens)
}

// Owes reports whether the key has a debt of tokens.
func (b *LocalLimiter) Owes(now time.Duration, l Limit) bool { return b.debt(now, l) > 0 }

// TakeDebt returns the tokens that the key still owes, and forgets them. The caller passes them on
// to the owner.
func (b *LocalLimiter) TakeDebt(now time.Duration, l Limit) int64 {
	debt := b.debt(now, l)
	b.tokens.level = max(b.tokens.level, 0)
	return debt
}

// Idle reports whether the buckets are full.
func (b *LocalLimiter) Idle(now time.Duration, l Limit) bool {
	l = l.Clamp()
	b.requests.fill(now, l.Requests, l.capacity(l.Requests))
	b.tokens.fill(now, l.Tokens, l.capacity(l.Tokens))
	return b.requests.full(l.Requests, l.capacity(l.Requests)) && b.tokens.full(l.Tokens, l.capacity(l.Tokens))
}
