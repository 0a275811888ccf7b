package fleet

import (
	"cmp"
	"math"

	"kvca/router/estimate"
	"kvca/router/tables"
	"kvca/state/session"
)

// Mirrors keeps the locations of each backend within what its cache holds, so that evicted blocks are not believed in.
type Mirrors struct {
	cfg    Config
	tables *tables.Tables
}

// Resize sets b's mirror to what its cache holds, at a ratio of CBR to tokens; 0 is the last ratio. It also renews HasTiers.
func (m *Mirrors) Resize(b *Backend, bytesPerToken float64) {
	size := &b.capacity.size
	size.mu.Lock()
	defer size.mu.Unlock()
	size.bytesPerToken = cmp.Or(bytesPerToken, size.bytesPerToken, estimate.DefaultBytesPerToken)
	tokens := b.CacheTokens()
	if hasTiers := b.exceedsGPU(tokens.Value); hasTiers != b.HasTiers() { // a store would take the line from the other cores' caches
		b.hasTiers.Store(hasTiers)
	}
	blocks := int64(0)
	// How many prompts an engine saves beside its slots is unknown.
	if tokens.Value > 0 && (!b.Described().SavesSlots || tokens.From == FromConfig) {
		blocks = int64(min(max(float64(tokens.Value)*m.blocksPerToken(size.bytesPerToken), 1), math.MaxInt32))
	}
	was := b.MirrorBlocks()
	if blocks == was || max(blocks-was, was-blocks)*50 < was {
		return // within 2 %: not worth an eviction
	}
	b.mirror.Store(int32(blocks))
	m.tables.Locations.SetMirror(b.Number, int(blocks))
}

// blocksPerToken is how much of the mirror stands for one token of the cache.
func (m *Mirrors) blocksPerToken(bytesPerToken float64) float64 {
	return m.cfg.MirrorShare * bytesPerToken / float64(m.tables.BlockSize)
}

// CacheSize returns what one of a backend's ranks holds, as holding.Cache has it.
func (m *Mirrors) CacheSize(b *Backend, model *Model) session.Usage {
	told := b.Described()
	if told.PrefixCachingOff && told.Kind.Value != CacheTiers {
		return session.Usage{}
	}
	// An engine that may save overwritten prompts is taken to do so while at least half of such conversations were still cached.
	saves := told.SavesSlots && model.Survival[ByLackOfSlots].With(1, 1) >= 0.5
	if b.IsSlotted() && !saves {
		return session.Usage{Sessions: int(b.slots.Load())}
	}
	bytes := b.MirrorBlocks() * int64(m.tables.BlockSize) / int64(b.Ranks())
	return session.Usage{Bytes: int64(float64(bytes) * b.sureShare())}
}

// sureShare is the part of CacheTokens that CacheSize counts. The mirror errs towards a large tier where its size is not told. Sessions that
// fill a small one keep the GPU busy already.
func (b *Backend) sureShare() float64 {
	if !b.HasTiers() || !b.LearnsSize() {
		return 1
	}
	sure := max(minTierFactor*float64(b.gpuTokens()), float64(b.toldTokens()))
	return min(sure/float64(b.CacheTokens().Value), 1)
}

// MayHoldMore reports whether CacheSize is only a lower bound. That is so for offloaded memory of an unreported size, and for slots whose
// number is assumed: Ollama has one by default, and is often given four.
func (b *Backend) MayHoldMore() bool {
	return b.IsSlotted() && b.Described().Slots.From == FromDefault || b.sureShare() < 1
}
