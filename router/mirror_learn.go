package router

import (
	"cmp"
	"time"
)

const (
	minEvidenceTokens = 256 // below this, partial blocks explain a difference
	minHitShare       = 0.9 // share of the believed tokens that must have been there
	maxLearnedTokens  = 1 << 34
	// minTierFactor is by how much a learned size must exceed the GPU's to reveal a tier. Engine
	// and mirror evict in slightly different orders, which looks like a small tier.
	minTierFactor = 1.5
	// maxCheckpointFactor is by how much a cache with checkpoints may turn out smaller than estimated.
	maxCheckpointFactor = 8
	// Steps, as parts of the size.
	shrinkBy   = 32
	probeBy    = 512
	tierStepBy = 8
	// learnEvery is the time between two answers that shrink or probe: an engine that has dropped
	// its cache has less of every prompt for a while, whatever it holds.
	learnEvery = 500 * time.Millisecond
)

// evidence compares one answer with the mirror. All figures are tokens.
type evidence struct {
	prompt, believed, cached int64
	// forgotten are those that the mirror had evicted, and unexpected those of them that were cached.
	forgotten, unexpected int64
	verdict               Verdict
}

func (e evidence) missed() bool { return e.believed >= minEvidenceTokens && e.verdict == HitEvicted }

// leastTokens is the size below which no answer takes b's cache.
func (b *Backend) leastTokens() int64 {
	if b.described().Kind.Value == CacheCheckpoints {
		return int64(b.gpuTokens() / maxCheckpointFactor)
	}
	return int64(b.gpuTokens())
}

// learnSize corrects the size of a backend's cache by one answer, and tells the peers.
func (r *Router) learnSize(b *Backend, e evidence) {
	if !b.learnsSize() || e.verdict == HitUnclear || max(e.believed, e.cached, e.forgotten) < minEvidenceTokens {
		return
	}
	size := &b.capacity.size
	size.mu.Lock()
	was := cmp.Or(size.learned.Load(), int64(b.cacheTokens().Value))
	next := min(max(r.correctedSize(b, was, e), b.leastTokens()), maxLearnedTokens)
	if next != was {
		size.learned.Store(next)
	}
	size.mu.Unlock()
	if next == was {
		return
	}
	r.resize(b, 0)
	if r.cfg.OnCacheLearned != nil {
		r.cfg.OnCacheLearned(b.Slot, next)
	}
}

// adopt takes over a peer's correction. It counts as this node's step, so the size changes no faster
// on many nodes than on one.
func (size *cacheSize) adopt(tokens int64, now time.Duration) {
	size.mu.Lock()
	defer size.mu.Unlock()
	size.learned.Store(tokens)
	size.nextEvidence = now + learnEvery
}

// correctedSize returns the size in tokens after one answer; 0 is unknown. The caller holds the
// size's lock.
func (r *Router) correctedSize(b *Backend, tokens int64, e evidence) int64 {
	size := &b.capacity.size
	now := r.now()
	_, full := r.locations.Age(b.Slot, now)
	c := b.described()
	hasFloor := c.GPUTokens > 0 && c.Kind.Value != CacheCheckpoints
	switch enough := max(minEvidenceTokens, e.prompt/4); {
	case !hasFloor || !full || e.forgotten < enough:
	case !b.hasTiers():
		// Hits and misses weigh alike. Some prompts are at the edge of any cache, but a tier has most of what the mirror lacks.
		missed := e.forgotten - e.unexpected
		return tokens + min(2*(e.unexpected-missed), tokens)
	case e.unexpected >= enough:
		return tokens + max(tokens/tierStepBy, min(2*e.unexpected, tokens))
	}
	if now < size.nextEvidence || hasFloor && !e.missed() {
		return tokens
	}
	size.nextEvidence = now + learnEvery
	switch {
	case hasFloor && !b.hasTiers():
		return b.leastTokens()
	case hasFloor:
		return tokens - min(2*(e.believed-e.cached), tokens/tierStepBy)
	case e.missed():
		held := float64(r.locations.Held(b.Slot)) / r.blocksPerToken(size.bytesPerToken)
		tokens = cmp.Or(tokens, int64(held))
		return max(tokens-tokens/shrinkBy, int64(float64(e.prompt)/r.cfg.MirrorShare)) // this prompt is there
	case full && e.cached-e.believed >= minEvidenceTokens:
		return tokens + tokens/shrinkBy
	case full && (c.GPUTokens == 0 || tokens < int64(c.poolTokens())): // settles where about one prediction in seventeen is too high
		return tokens + tokens/probeBy + 1
	}
	return tokens
}
