package fleet

import (
	"sync"
	"sync/atomic"
	"time"

	"kvca/state/session"
)

// MinEvidenceTokens is the smallest difference in tokens that counts as evidence about a cache. Partial blocks explain
// a smaller difference.
const MinEvidenceTokens = 256

// Evidence compares one response with the block map. Believed is the expected cache hit, and Cached is the reported
// hit. Both are in tokens.
type Evidence struct {
	Believed, Cached int64
	Verdict          Verdict
}

// Verdict classifies the cache lookup of a prefix that was sent to an engine before. Package ticket determines it for
// each response.
type Verdict uint8

// The verdicts.
const (
	// HitKept means that the prefix was cached, as far as the engine's Layout allows.
	HitKept Verdict = iota
	// HitUnclear means that the hit was shorter than the prefix, but may have ended at a checkpoint without any
	// eviction.
	HitUnclear
	// HitRewritten means that the engine renders the prefix differently than last time, for example because of its chat
	// template.
	HitRewritten
	// HitEvicted means that the prefix was not cached, and that the cache may have been full.
	HitEvicted
	// HitLost means that the prefix was not cached, although the cache had space for it.
	HitLost
)

// IsMiss reports whether the prefix was clearly gone from the cache, whether by eviction or not.
func (v Verdict) IsMiss() bool { return v == HitEvicted || v == HitLost }

// flushWatch uses this node's responses to detect cache flushes that were sent directly to the engine.
type flushWatch struct {
	mu     sync.Mutex
	filter session.FlushFilter
}

// AddLookup records whether a conversation's previous prompt was still cached. It reports whether the lookup is a miss
// that a cache flush may explain. Such a miss is no evidence of the cache's size.
func (b *Backend) AddLookup(l session.Lookup) (mayBeFlushed bool) {
	w := &b.capacity.flushes
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.filter.Add(l) == 0 && l.Missed
}

// maxBlockTokens is an upper bound on any engine's block size. If hits have a larger common divisor, they are repeated
// hits on one prefix.
const maxBlockTokens = 4096

// HitStep returns the granularity of b's cache hits in tokens, which is at least 1. It is the block size that b
// reports, or else the greatest common divisor of the observed hits. The divisor is used only once hits have had
// different lengths.
func (b *Backend) HitStep() int64 {
	if told := b.Described().Layout.BlockTokens; told > 0 {
		return int64(told)
	}
	if step := b.capacity.hitStep.Load(); b.capacity.hitsDiffer.Load() && step > 0 && step <= maxBlockTokens {
		return step
	}
	return 1
}

// LongestHit returns how many tokens b can reuse of a cached prefix of that length.
func (b *Backend) LongestHit(tokens int64) int64 {
	step := b.HitStep()
	if b.Described().Layout.Drafts {
		tokens -= step
	}
	return tokens / step * step
}

// CountHit records a cache hit of cached tokens, which must be more than 0. A hit on almost the whole prompt does not
// count toward HitStep, because all prompts may have the same length. Concurrent calls may lose one hit.
func (b *Backend) CountHit(prompt, cached int64) {
	b.capacity.countsCached.Store(true)
	if prompt-cached < MinEvidenceTokens {
		return
	}
	step := b.capacity.hitStep.Load()
	if step != 0 && step != cached {
		b.capacity.hitsDiffer.Store(true)
	}
	for rest := cached; rest > 0; {
		step, rest = rest, step%rest
	}
	b.capacity.hitStep.Store(step)
}

// hitWatch detects an engine that never hits its cache. A response with 0 cached tokens does not prove that, because
// some engines always report 0. The engine's own counters prove it, if they were scraped after a hit should have
// occurred. Both fields hold a time.Duration, or 0.
type hitWatch struct {
	// scrapedAt is the time of the last scrape, if that scrape showed cache lookups but no hit. dueAt is the first time
	// at which a hit should have occurred since scrapes began to show this.
	scrapedAt, dueAt atomic.Int64
}

func (b *Backend) noteNeverHits(neverHits bool) {
	w := &b.capacity.hits
	if neverHits && b.Fleet() != nil {
		w.scrapedAt.Store(int64(b.Fleet().tables.Now()))
		return
	}
	w.scrapedAt.Store(0)
	w.dueAt.Store(0)
}

// NeverHits reports whether the engine's counters prove that it has missed every prompt that should have been cached.
// Call it only for such a prompt. began is the time at which its response began.
func (b *Backend) NeverHits(began time.Duration) bool {
	w := &b.capacity.hits
	scrapedAt := w.scrapedAt.Load()
	if scrapedAt == 0 {
		return false
	}
	w.dueAt.CompareAndSwap(0, int64(began))
	return scrapedAt > w.dueAt.Load()
}
