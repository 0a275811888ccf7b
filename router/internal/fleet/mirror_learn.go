package fleet

import (
	"cmp"
	"time"

	"kvca/state"
)

const (
	MinHitShare      = 0.9 // share of the believed tokens that must have been there
	maxLearnedTokens = 1 << 34
	// maxCheckpointFactor is by how much a cache with checkpoints may turn out smaller than estimated.
	maxCheckpointFactor = 8
	// A miss shrinks the size by 1/shrinkBy, and an unexpected hit grows it as much.
	shrinkBy = 32
	// An expected hit in a full mirror grows the size by 1/probeBy.
	probeBy = 512
	// The size of a tier moves by about 1/tierStepBy.
	tierStepBy = 8
	// learnEvery is the time between two answers that shrink or probe: an engine that has dropped
	// its cache has less of every prompt for a while, whatever it holds.
	learnEvery = 500 * time.Millisecond
)

// Evidence compares one answer with the mirror. All figures are tokens.
type Evidence struct {
	Prompt, Believed, Cached int64
	// Forgotten are those that the mirror had evicted, and Unexpected those of them that were cached.
	Forgotten, Unexpected int64
	Verdict               Verdict
}

func (e Evidence) missed() bool { return e.Believed >= minEvidenceTokens && e.Verdict == HitEvicted }

// leastTokens is the size below which no answer takes b's cache.
func (b *Backend) leastTokens() int64 {
	if Described(b).Kind.Value == CacheCheckpoints {
		return int64(b.gpuTokens() / maxCheckpointFactor)
	}
	return int64(b.gpuTokens())
}

// LearnSize corrects the size of a backend's cache by one answer, and tells the peers.
func (m *Mirrors) LearnSize(b *Backend, e Evidence) {
	if !LearnsSize(b) || e.Verdict == HitUnclear || max(e.Believed, e.Cached, e.Forgotten) < minEvidenceTokens {
		return
	}
	size := &b.capacity.size
	size.mu.Lock()
	was := cmp.Or(size.learned.Load(), int64(CacheTokens(b).Value))
	next := min(max(m.correctedSize(b, was, e), b.leastTokens()), maxLearnedTokens)
	if next != was {
		size.learned.Store(next)
	}
	size.mu.Unlock()
	if next == was {
		return
	}
	m.Resize(b, 0)
	if m.cfg.OnCacheLearned != nil {
		m.cfg.OnCacheLearned(b.Slot, next)
	}
}

// adopt takes over a peer's correction. It counts as this node's step, so the size changes no faster
// on many nodes than on one.
func (s *cacheSize) adopt(tokens int64, now time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.learned.Store(tokens)
	s.nextEvidence = now + learnEvery
}

// correctedSize returns the size in tokens after one answer; 0 is unknown. The caller holds the
// size's lock.
func (m *Mirrors) correctedSize(b *Backend, tokens int64, e Evidence) int64 {
	size := &b.capacity.size
	now := m.tables.Now()
	_, full := m.tables.Locations.Age(b.Slot, now)
	c := Described(b)
	hasFloor := c.GPUTokens > 0 && c.Kind.Value != CacheCheckpoints
	switch enough := max(minEvidenceTokens, e.Prompt/4); {
	case !hasFloor || !full || e.Forgotten < enough:
	case !HasTiers(b):
		// Hits and misses weigh alike. Some prompts are at the edge of any cache, but a tier has most of what the mirror lacks.
		missed := e.Forgotten - e.Unexpected
		return tokens + min(2*(e.Unexpected-missed), tokens)
	case e.Unexpected >= enough:
		return tokens + max(tokens/tierStepBy, min(2*e.Unexpected, tokens))
	}
	if now < size.nextEvidence || hasFloor && !e.missed() {
		return tokens
	}
	size.nextEvidence = now + learnEvery
	switch {
	case hasFloor && !HasTiers(b):
		return b.leastTokens()
	case hasFloor:
		return tokens - min(2*(e.Believed-e.Cached), tokens/tierStepBy)
	case e.missed():
		held := float64(m.tables.Locations.Held(b.Slot)) / m.blocksPerToken(size.bytesPerToken)
		tokens = cmp.Or(tokens, int64(held))
		return max(tokens-tokens/shrinkBy, int64(float64(e.Prompt)/m.cfg.MirrorShare)) // this prompt is there
	case full && e.Cached-e.Believed >= minEvidenceTokens:
		return tokens + tokens/shrinkBy
	case full && (c.GPUTokens == 0 || tokens < int64(c.poolTokens())): // settles where about one prediction in seventeen is too high
		return tokens + tokens/probeBy + 1
	}
	return tokens
}

// SetLearnedCache takes over the size in tokens that a peer has learned. It ignores an unknown backend.
func (f *Fleet) SetLearnedCache(s state.BackendNumber, tokens int64) {
	if b := f.registry.backend(s); b != nil {
		b.capacity.size.adopt(min(tokens, maxLearnedTokens), f.tables.Now())
		f.Mirrors.Resize(b, 0)
	}
}
