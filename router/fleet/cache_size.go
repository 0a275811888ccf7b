package fleet

import (
	"cmp"
	"sync"
	"sync/atomic"

	"kvca/router/estimate"
	"kvca/state/average"
)

const (
	// minTierFactor is the factor by which an estimated size must exceed the GPU's cache to count as evidence of CPU
	// offloading. The engine and the mirror evict in slightly different orders, which looks like a small offloaded
	// cache.
	minTierFactor = 1.5
	// maxCheckpointFactor is the largest factor by which a cache with checkpoints may be smaller than first estimated.
	maxCheckpointFactor = 8
	// maxLearnedTokens is an upper bound on the size of any cache.
	maxLearnedTokens = 1 << 34
	// fullShare is the fill level from which a mirror counts as full. It is below 1 because Resize leaves the limit up
	// to 2 % off.
	fullShare = 0.97
	// shallowShare is the fraction of the cache size below which a prompt's depth is too small for eviction to explain
	// a miss.
	shallowShare = 0.25
)

// cacheSize has the reported and the estimated size of one backend's cache.
type cacheSize struct {
	told    atomic.Int64 // in tokens, from SetCache; 0 if unknown
	learned atomic.Int64 // in tokens, estimated by any node; 0 until responses have corrected told
	// written is the number of tokens that the backend adds to its cache for each byte that is added to its mirror. The
	// tokens include media and responses.
	written average.Mean

	mu            sync.Mutex // serializes changes of the mirror's size, and guards the fields below
	bytesPerToken float64    // of the model of the latest response; 0 before the first Resize
	votes         *sizeVotes // nil until a prompt has returned
}

// SetCache records the configured or reported size of b's cache in tokens, or 0 if it is unknown. A change of the size
// discards the estimate from responses.
func (m *Mirrors) SetCache(b *Backend, tokens int) {
	size := &b.capacity.size
	if was := size.told.Swap(int64(tokens)); was != 0 && was != int64(tokens) { // the engine was reconfigured
		size.mu.Lock()
		size.learned.Store(0)
		size.votes = nil
		size.mu.Unlock()
	}
	m.Resize(b, 0)
}

// LearnsSize reports whether responses may correct the cache size. They never correct a configured size. Nor do they
// for a slot cache, where a miss does not depend on the size.
func (b *Backend) LearnsSize() bool {
	return !b.IsSlotted() && (b.capacity.size.told.Load() == 0 || b.Described().Tokens.From == FromEngine)
}

// CacheTokens returns the best available value for the size of b's cache in tokens, including offloaded KV cache.
func (b *Backend) CacheTokens() Sourced[int] {
	c, size := b.Described(), &b.capacity.size
	if !b.LearnsSize() {
		return Count(int(size.told.Load()), cmp.Or(c.Tokens.From, FromConfig))
	}
	told := b.toldTokens()
	switch learned := b.plausible(int(size.learned.Load())); {
	case learned > 0 && learned != told:
		return Count(learned, FromTraffic)
	case learned == 0 && c.hasUnsizedTier():
		return Count(AssumedTierFactor*told, FromDefault)
	}
	return Count(told, FromEngine)
}

// HasTiers reports whether b appears to offload KV cache, because CacheTokens exceeds the GPU's cache.
func (b *Backend) HasTiers() bool { return b.hasTiers.Load() }

// exceedsGPU reports whether a size in tokens exceeds the cache on b's GPU. It is false if the GPU's cache size is
// unknown.
func (b *Backend) exceedsGPU(tokens int) bool {
	c := b.Described()
	gpu := c.poolTokens()
	if c.Kind.Value == CacheTiers {
		gpu = b.gpuTokens()
	}
	return gpu > 0 && tokens > gpu
}

// CountCheckpoints updates the average number of tokens per checkpoint in b's cache. ownTokens is the length of a
// prompt without its shared prefix.
//
// A conversation keeps the checkpoints at the ends of its last two turns. vLLM also keeps a checkpoint at the end of
// the prompt, which is an additional one if the response fills a block.
func (b *Backend) CountCheckpoints(m *Model, ownTokens int64, isFollowUp bool) {
	checkpoints := 1.0
	if isFollowUp {
		checkpoints++
	}
	layout := &b.Described().Layout
	if answerTokens, isKnown := m.Answers.Mean(); isKnown && layout.CheckpointTokens > 0 {
		checkpoints += min(answerTokens/float64(max(layout.BlockTokens, 1)), 1)
	}
	b.capacity.tokensPerCheckpoint.AddRatio(estimate.Tokens, float64(ownTokens), checkpoints, 1)
}

// gpuTokens returns how many tokens of prompts like the recent ones fit into b's GPU cache, or 0 if unknown. Engines
// report this size for their longest prompts, where checkpoints are negligible.
//
// For example, a pool has 100,000 tokens, and a checkpoint takes as much memory as 1,500 tokens. With one checkpoint
// per 1,000 tokens, the pool holds only 40,000 tokens.
func (b *Backend) gpuTokens() int {
	c := b.Described()
	layout := &c.Layout
	if !layout.Checkpoints || !b.capacity.tokensPerCheckpoint.Known() {
		return c.GPUTokens
	}
	tokens := max(b.capacity.tokensPerCheckpoint.Or(0), float64(layout.BlockTokens), MinEvidenceTokens)
	switch {
	case layout.CheckpointTokens > 0:
		return int(float64(c.poolTokens()) * tokens / (tokens + float64(layout.CheckpointTokens)))
	case layout.MaxCheckpoints > 0:
		return min(c.GPUTokens, int(tokens*float64(layout.MaxCheckpoints)))
	}
	return c.GPUTokens
}

// toldTokens is like gpuTokens, but for the largest tier whose size is reported or configured. For a reported size, it
// assumes that checkpoints take the same fraction of that tier as of the GPU's cache.
func (b *Backend) toldTokens() int {
	c, told := b.Described(), int(b.capacity.size.told.Load())
	if !c.Layout.Checkpoints || c.GPUTokens == 0 || c.Tokens.From != FromEngine {
		return told
	}
	return int(float64(told) / float64(c.GPUTokens) * float64(b.gpuTokens()))
}

// fillTokens returns the smallest number of prompt tokens that could fill b's reported cache, or 0 if unknown.
func (b *Backend) fillTokens() int {
	if layout := &b.Described().Layout; layout.Checkpoints && layout.CheckpointTokens == 0 && layout.MaxCheckpoints == 0 {
		return b.toldTokens() / maxCheckpointFactor // the size of a checkpoint is unknown
	}
	return b.toldTokens()
}

// leastTokens returns the lower bound for the estimate of b's cache size.
func (b *Backend) leastTokens() int {
	c, tokens := b.Described(), b.gpuTokens()
	if c.hasUnsizedTier() {
		tokens = b.toldTokens()
	}
	if c.Layout.Checkpoints {
		return tokens / maxCheckpointFactor
	}
	return tokens
}

// plausible clamps an estimated size to the sizes that b's cache can have. It returns 0 (unknown) for 0.
func (b *Backend) plausible(learned int) int {
	if learned == 0 {
		return 0
	}
	c := b.Described()
	if pool := c.poolTokens(); c.Kind.Value != CacheTiers && float64(learned) <= minTierFactor*float64(pool) {
		learned = min(learned, pool)
	}
	return min(max(learned, b.leastTokens()), maxLearnedTokens)
}

// MayShrink reports whether a miss could reduce the estimate of b's cache size. It cannot for a model with full
// attention and no offloading, whose reported size is exact.
func (b *Backend) MayShrink() bool {
	tokens := b.CacheTokens().Value
	return b.LearnsSize() && (tokens == 0 || tokens > b.leastTokens())
}

// Return describes a prompt that was sent again to the backend that had computed it.
type Return struct {
	// Depth is the prompt's reuse distance: the number of blocks that the backend has received since the prompt's last
	// use, including the prompt's own blocks.
	Depth int
	// Hit is true if the engine still had the prompt cached.
	Hit bool
	// FollowUp is true if the prompt is a conversation's previous turn, and false if it is a prefix that first turns
	// share.
	FollowUp bool
}

// LearnSize corrects the estimate of b's cache size with a prompt that has returned, and notifies the peers of a
// change. The caller must omit misses that have an explanation other than eviction.
func (m *Mirrors) LearnSize(b *Backend, r Return) {
	if !b.LearnsSize() {
		return
	}
	tokens, hasChanged := m.correctSize(b, r)
	if !hasChanged {
		return
	}
	m.Resize(b, 0)
	if m.cfg.OnCacheLearned != nil {
		m.cfg.OnCacheLearned(b.Number, int64(tokens))
	}
}

// correctSize is the part of LearnSize that holds the size's lock. A hit beyond the current size can raise the
// estimate. A miss within the current size can lower it, provided that the cache may be full.
func (m *Mirrors) correctSize(b *Backend, r Return) (tokens int, hasChanged bool) {
	size := &b.capacity.size
	size.mu.Lock()
	defer size.mu.Unlock()
	if size.votes == nil {
		size.votes = new(sizeVotes)
	}
	perBlock := m.cfg.MirrorShare / m.blocksPerToken(size.bytesPerToken)
	depth := float64(r.Depth) * perBlock
	sent := float64(m.tables.Locations.Held(b.Number)) * perBlock
	was := cmp.Or(float64(b.CacheTokens().Value), max(sent, depth))
	mayBeFull := sent >= fullShare*m.cfg.MirrorShare*min(was, float64(b.fillTokens()))
	size.votes.add(r, depth, !mayBeFull || depth < shallowShare*was)

	next := was
	switch {
	case r.Hit && depth > was:
		next = size.votes.larger(was)
	case !r.Hit && depth <= was && mayBeFull:
		next = size.votes.smaller(was, float64(b.leastTokens()))
	}
	tokens = b.plausible(int(next))
	if next == was || tokens == int(was) {
		return 0, false
	}
	size.learned.Store(int64(tokens))
	return tokens, true
}

// CountWritten records how many tokens a request has added to b's cache, and how many bytes to b's mirror.
func (b *Backend) CountWritten(tokens, bytes int64) {
	b.capacity.size.written.AddRatio(estimate.Ratio, float64(tokens), float64(max(bytes, 1)), 1)
}

// HasRoomFor reports whether distinct prompts with the given total length in bytes certainly fit into b's cache, in
// addition to its running requests. The reported size may be far too large, so only half of it counts, or an eighth for
// a cache with checkpoints. The result is false for a slot cache, and if the size is unknown.
func (b *Backend) HasRoomFor(bytes int64, m *Model) bool {
	c, size := b.Described(), b.toldTokens()
	if c.GPUTokens > 0 && c.Tokens.From == FromConfig {
		size = b.gpuTokens()
	}
	room := min(size, b.CacheTokens().Value) / 2
	if c.Layout.Checkpoints {
		room = min(room, size/maxCheckpointFactor)
	}
	tokens := float64(bytes) * b.capacity.size.written.Or(1/m.BytesPerToken())
	return !b.IsSlotted() && tokens < float64(room)*(1-b.CacheUsage())
}

// OutgrowsMirrors reports whether the model's engines usually still have the prompts that their mirrors have evicted,
// as happens with unreported CPU offloading. Only a prompt that is routed back to its engine can then reveal the real
// size of that engine's cache.
func (m *Model) OutgrowsMirrors() bool {
	const assumedMisses = 2 // a prior, so that a single hit decides nothing
	return m.DroppedHits.Or(0) > 0.5 && m.DroppedHits.With(0, assumedMisses) > 0.5
}
