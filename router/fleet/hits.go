package fleet

import (
	"sync"
	"sync/atomic"
	"time"

	"kvca/state/session"
)

// MinEvidenceTokens is the least difference that says anything of a cache. Partial blocks explain a smaller one.
const MinEvidenceTokens = 256

// Evidence compares one answer with the block map. All figures are tokens.
type Evidence struct {
	Believed, Cached int64
	Verdict          Verdict
}

// Verdict says what became of a prefix that an engine was sent before. Package ticket judges each response.
type Verdict uint8

// The verdicts.
const (
	// HitKept means that the hit is as long as the engine's layout lets it be.
	HitKept Verdict = iota
	// HitUnclear means that the hit is shorter, but may end at a checkpoint without an eviction.
	HitUnclear
	// HitRewritten means that the engine renders the prefix differently than last time, for example because of its chat template.
	HitRewritten
	// HitEvicted means that the engine lacked the prefix, and its cache may have been full.
	HitEvicted
	// HitLost means that the engine lacked the prefix although its cache had room for it.
	HitLost
)

// IsMiss reports whether the engine clearly lacked the prefix, for whatever reason.
func (v Verdict) IsMiss() bool { return v == HitEvicted || v == HitLost }

// flushWatch has what this node's answers show of flushes that were sent to the engine itself.
type flushWatch struct {
	mu     sync.Mutex
	filter session.FlushFilter
}

// AddLookup notes whether a conversation has found its previous prompt. It reports whether that is a miss which a flush may
// explain, and which so says nothing of the cache's size.
func (b *Backend) AddLookup(l session.Lookup) (mayBeFlushed bool) {
	w := &b.capacity.flushes
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.filter.Add(l) == 0 && l.Missed
}

// maxBlockTokens is more than the block of any engine. Hits with a greater common divisor are those of one prefix.
const maxBlockTokens = 4096

// HitStep is the step in which b's hits grow, in tokens, as b reports it or else as its hits show. It is at least 1. Hits that all
// have the same length show no step.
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

// CountHit notes that so many tokens of a prompt were cached, above 0. A hit of the whole prompt shows no step, since
// all prompts may have the same length. A race loses one hit.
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

// hitWatch finds an engine that never hits its cache. Zero cached tokens in a response don't show that, since some engines always report
// zero. The engine's own counters do, once they were read after a hit was due. Both fields are a time.Duration, or 0.
type hitWatch struct {
	// scrapedAt is the time of the last scrape, if that showed lookups but no hit. dueAt is when the first hit was due since.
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

// NeverHits is for a response that began at a time, and whose prompt should have been cached. It reports whether the engine's counters
// show that it has missed every such prompt.
func (b *Backend) NeverHits(began time.Duration) bool {
	w := &b.capacity.hits
	scrapedAt := w.scrapedAt.Load()
	if scrapedAt == 0 {
		return false
	}
	w.dueAt.CompareAndSwap(0, int64(began))
	return scrapedAt > w.dueAt.Load()
}
