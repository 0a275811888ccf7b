package fleet

import (
	"cmp"
	"sync"
	"sync/atomic"

	"kvca/internal/heuristic"
	"kvca/router/estimate"
	"kvca/state/average"
)

const (
	// minTierFactor is by how much a learned size must exceed the GPU's pool to reveal a tier. Engine
	// and mirror evict in slightly different orders, which looks like a small tier.
	minTierFactor = 1.5
	// maxCheckpointFactor is by how much a cache with checkpoints may turn out smaller than estimated.
	maxCheckpointFactor = 8
	// maxLearnedTokens is more than any cache holds.
	maxLearnedTokens = 1 << 34
	// fullShare is the share of its blocks from which a mirror counts as full. Its bound may be 2 % off.
	fullShare = 0.97
	// shallowShare is the part of a cache in which a lack of room hardly explains a miss.
	shallowShare = 0.25
)

// cacheSize is what is known of the size of one backend's cache.
type cacheSize struct {
	told    atomic.Int64 // tokens, by SetCache; 0 unknown
	learned atomic.Int64 // tokens, from the answers at all nodes; 0 while none has corrected told
	// written is the tokens that the backend adds to its cache, per byte of CBR that its mirror gains. It includes media and responses.
	written average.Mean

	mu            sync.Mutex // orders the changes of the mirror, and guards what follows
	bytesPerToken float64    // of the last answer's model, 0 before the first
	votes         *sizeVotes // nil before the first
}

// SetCache records the size of b's cache in tokens, 0 for unknown. A changed size drops what answers have taught.
func (m *Mirrors) SetCache(b *Backend, tokens int) {
	size := &b.capacity.size
	if was := size.told.Swap(int64(tokens)); was != 0 && was != int64(tokens) { // the engine was set up anew
		size.mu.Lock()
		size.learned.Store(0)
		size.votes = nil
		size.mu.Unlock()
	}
	m.Resize(b, 0)
}

// LearnsSize reports whether answers may correct the size. A miss in a slot says nothing of it.
func (b *Backend) LearnsSize() bool {
	return !b.IsSlotted() && (b.capacity.size.told.Load() == 0 || b.Described().Tokens.From == FromEngine)
}

// CacheTokens returns the best knowledge of the cache's size.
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

// HasTiers reports whether the cache is believed to be larger than the GPU's.
func (b *Backend) HasTiers() bool { return b.hasTiers.Load() }

// exceedsGPU reports whether a cache of so many tokens is larger than that of b's GPU, which must be known.
func (b *Backend) exceedsGPU(tokens int) bool {
	c := b.Described()
	gpu := c.poolTokens()
	if c.Kind.Value == CacheTiers {
		gpu = b.gpuTokens()
	}
	return gpu > 0 && tokens > gpu
}

// CountCheckpoints learns how many tokens come with each checkpoint in b's cache, from a prompt with so many tokens beyond its shared
// prefix. A conversation keeps those at the ends of its last two turns. vLLM also keeps that at a prompt's end, which is another one if the
// answer fills a block.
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

// gpuTokens is how many tokens b's GPU holds of prompts like the latest; 0 is unknown. Engines tell it for their longest prompts, where
// checkpoints hardly count. Say a pool has 100,000 tokens, and a checkpoint takes 1,500. With one for each 1,000 tokens, it holds 40,000.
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

// toldTokens is gpuTokens for the largest tier that has told its size. Checkpoints take the same share of it as of the GPU.
func (b *Backend) toldTokens() int {
	c, told := b.Described(), int(b.capacity.size.told.Load())
	if !c.Layout.Checkpoints || c.GPUTokens == 0 || c.Tokens.From != FromEngine {
		return told
	}
	return int(float64(told) / float64(c.GPUTokens) * float64(b.gpuTokens()))
}

// fillTokens is the fewest tokens of prompts that can fill the cache which b has told of; 0 is unknown.
func (b *Backend) fillTokens() int {
	if layout := &b.Described().Layout; layout.Checkpoints && layout.CheckpointTokens == 0 && layout.MaxCheckpoints == 0 {
		return b.toldTokens() / maxCheckpointFactor // what its checkpoints take is not told
	}
	return b.toldTokens()
}

// leastTokens is the size below which no answer takes b's cache.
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

// plausible returns the size nearest to a learned one that b's cache can have. 0 stays unknown.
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

// MayShrink reports whether a miss could make b's cache smaller. It can't where full attention has only the GPU.
func (b *Backend) MayShrink() bool {
	tokens := b.CacheTokens().Value
	return b.LearnsSize() && (tokens == 0 || tokens > b.leastTokens())
}

// Return is a prompt that has come back to the backend that had it.
type Return struct {
	// Depth is how many blocks of CBR the backend had been sent since, the prompt's own included.
	Depth int
	// Hit says that the engine still had the prompt.
	Hit bool
	// FollowUp says that the prompt is a conversation's last turn, and not a prefix that first turns share.
	FollowUp bool
}

// LearnSize corrects the size of a backend's cache by a prompt that has returned, and tells the peers. The caller leaves out the misses
// that something else explains.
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

// correctSize is the part of LearnSize that holds the size's lock.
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

// CountWritten notes that a request has added so many tokens to b's cache, and so many bytes of CBR to its mirror.
func (b *Backend) CountWritten(tokens, bytes int64) {
	b.capacity.size.written.AddRatio(estimate.Ratio, float64(tokens), float64(max(bytes, 1)), 1)
}

// HasRoomFor reports whether b's cache surely holds distinct prompts with so many bytes of CBR, beside its running requests. The reported
// size may be far too large, so the prompts may take only half of it, or an eighth with checkpoints. It is false for slots, and if the size is unknown.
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

// OutgrowsMirrors reports whether the model's engines mostly keep what their mirrors have evicted, as with a tier that none reports. Only
// a prompt that returns to its engine can show how much that one keeps.
func (m *Model) OutgrowsMirrors() bool {
	const assumedMisses = 2 // so that a single hit decides nothing
	return m.DroppedHits.Or(0) > 0.5 && m.DroppedHits.With(0, assumedMisses) > 0.5 && heuristic.Uses("unreported-tier")
}
