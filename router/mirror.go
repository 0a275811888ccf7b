package router

import (
	"cmp"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"kvca/router/internal/estimate"
	"kvca/state"
)

// cacheSize is what is known of the size of one backend's cache.
type cacheSize struct {
	told    atomic.Int64 // tokens, by SetCache; 0 unknown
	learned atomic.Int64 // tokens, from the answers at all nodes; 0 while none has corrected told

	mu            sync.Mutex // orders the changes of the mirror, and guards what follows
	bytesPerToken float64    // of the last answer's model, 0 before the first
	nextEvidence  time.Duration
}

// SetCache tells how many tokens b's KV cache holds; 0 means unknown. The engine's answers correct
// an unknown size, and one that Backend.Describe has attributed to the engine. Without a size, only
// the time that locations stay unused bounds the mirror.
func (r *Router) SetCache(b *Backend, tokens, _ int) {
	size := &b.capacity.size
	was := size.told.Swap(int64(tokens))
	if was != 0 && was != int64(tokens) { // the engine was set up anew
		size.learned.Store(0)
	}
	r.resize(b, 0)
}

// SetLearnedCache takes over the size in tokens that a peer has learned of the cache in a slot. See
// Config.OnCacheLearned.
func (r *Router) SetLearnedCache(s state.Slot, tokens int64) {
	if b := r.registry.backend(s); b != nil {
		b.capacity.size.adopt(min(tokens, maxLearnedTokens), r.now())
		r.resize(b, 0)
	}
}

// learnsSize reports whether answers may correct the size. A miss in a slot says nothing of it.
func (b *Backend) learnsSize() bool {
	return !b.slotted.Load() && (b.capacity.size.told.Load() == 0 || b.described().Tokens.From == FromEngine)
}

// cacheTokens returns the best knowledge of the cache's size.
func (b *Backend) cacheTokens() Sourced[int] {
	c := b.described()
	told := Count(int(b.capacity.size.told.Load()), cmp.Or(c.Tokens.From, FromConfig))
	learned := int(b.capacity.size.learned.Load())
	gpu := b.gpuTokens()
	switch {
	case !b.learnsSize():
		return told
	case float64(learned) > minTierFactor*float64(gpu), learned > gpu && c.Kind.Value == CacheTiers,
		learned > 0 && c.Kind.Value == CacheCheckpoints:
		return Count(learned, FromTraffic)
	case learned > 0:
		return Count(gpu, FromEngine)
	case told.Value != c.GPUTokens:
		return told
	case c.Kind.Value == CacheTiers:
		return Count(assumedTierFactor*gpu, FromDefault)
	}
	return Count(gpu, told.From)
}

// hasTiers reports whether the cache is believed to be larger than the GPU's.
func (b *Backend) hasTiers() bool {
	gpu := b.gpuTokens()
	if c := b.described(); c.Kind.Value == CacheCheckpoints {
		gpu = int(minTierFactor * float64(c.poolTokens()))
	}
	return gpu > 0 && b.cacheTokens().Value > gpu
}

// mayHaveTiers is hasTiers, or that an answer has given a first sign of a tier.
func (b *Backend) mayHaveTiers() bool {
	return b.hasTiers() || b.capacity.size.learned.Load() > int64(b.described().poolTokens())
}

// resize sets b's mirror to what its cache holds, at a ratio of CBR to tokens; 0 is the last ratio.
func (r *Router) resize(b *Backend, bytesPerToken float64) {
	size := &b.capacity.size
	size.mu.Lock()
	defer size.mu.Unlock()
	size.bytesPerToken = cmp.Or(bytesPerToken, size.bytesPerToken, estimate.DefaultBytesPerToken)
	blocks := int64(0)
	// How many prompts an engine saves beside its slots is unknown.
	if tokens := b.cacheTokens(); tokens.Value > 0 && (!b.described().SavesSlots || tokens.From == FromConfig) {
		blocks = int64(min(max(float64(tokens.Value)*r.blocksPerToken(size.bytesPerToken), 1), math.MaxInt32))
	}
	was := int64(b.mirror.Load())
	if blocks == was || max(blocks-was, was-blocks)*50 < was {
		return // within 2 %: not worth an eviction
	}
	b.mirror.Store(int32(blocks))
	r.locations.SetMirror(b.Slot, int(blocks))
}

// blocksPerToken is how much of the mirror stands for one token of the cache.
func (r *Router) blocksPerToken(bytesPerToken float64) float64 {
	return r.cfg.MirrorShare * bytesPerToken / float64(r.cfg.BlockSize)
}
