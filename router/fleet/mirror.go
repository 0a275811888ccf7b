package fleet

import (
	"cmp"
	"math"

	"kvca/router/estimate"
	"kvca/router/tables"
	"kvca/state/session"
)

// Mirrors limits each backend's blocks in the block map to the size of its cache, so that the router does not expect
// hits on blocks that the engine has evicted.
type Mirrors struct {
	cfg    Config
	tables *tables.Tables
}

// Resize sets the size limit of b's mirror from the size of b's cache, and updates HasTiers. If bytesPerToken is 0, the
// previous ratio is used.
func (m *Mirrors) Resize(b *Backend, bytesPerToken float64) {
	size := &b.capacity.size
	size.mu.Lock()
	defer size.mu.Unlock()
	size.bytesPerToken = cmp.Or(bytesPerToken, size.bytesPerToken, estimate.DefaultBytesPerToken)
	tokens := b.CacheTokens()
	// Store only a change, because a store invalidates the CPU cache line on the other cores.
	if hasTiers := b.exceedsGPU(tokens.Value); hasTiers != b.HasTiers() {
		b.hasTiers.Store(hasTiers)
	}
	blocks := int64(0)
	// It is unknown how many prompts an engine saves outside its slots, so its mirror has a limit only if one is
	// configured.
	if tokens.Value > 0 && (!b.Described().SavesSlots || tokens.From == FromConfig) {
		blocks = int64(min(max(float64(tokens.Value)*m.blocksPerToken(size.bytesPerToken), 1), math.MaxInt32))
	}
	was := b.MirrorBlocks()
	if blocks == was || max(blocks-was, was-blocks)*50 < was {
		return // a change of less than 2 % is not worth evicting blocks
	}
	b.mirror.Store(int32(blocks))
	m.tables.Locations.SetMirror(b.Number, int(blocks))
}

// blocksPerToken returns the number of mirror blocks that represent one token of the cache.
func (m *Mirrors) blocksPerToken(bytesPerToken float64) float64 {
	return m.cfg.MirrorShare * bytesPerToken / float64(m.tables.BlockSize)
}

// CacheSize returns the cache size of one of b's ranks for session admission (see holding.Cache). The size is a number
// of sessions for a slot cache, and a number of bytes otherwise.
func (m *Mirrors) CacheSize(b *Backend, model *Model) session.Usage {
	told := b.Described()
	if told.PrefixCachingOff && told.Kind.Value != CacheTiers {
		return session.Usage{}
	}
	// An engine that may save overwritten prompts is assumed to do so as long as at least half of the overwritten
	// conversations are still cached.
	saves := told.SavesSlots && model.Survival[ByLackOfSlots].With(1, 1) >= 0.5
	if b.IsSlotted() && !saves {
		return session.Usage{Sessions: int(b.slots.Load())}
	}
	bytes := b.MirrorBlocks() * int64(m.tables.BlockSize) / int64(b.Ranks())
	return session.Usage{Bytes: int64(float64(bytes) * b.sureShare())}
}

// sureShare returns the fraction of CacheTokens that CacheSize counts. If the size of an offloaded cache is not
// reported, the mirror's estimate tends to be too large. A cautious value costs little, because the sessions that fill
// a small offloaded cache already keep the GPU busy.
func (b *Backend) sureShare() float64 {
	if !b.HasTiers() || !b.LearnsSize() {
		return 1
	}
	sure := max(minTierFactor*float64(b.gpuTokens()), float64(b.toldTokens()))
	return min(sure/float64(b.CacheTokens().Value), 1)
}

// MayHoldMore reports whether CacheSize is only a lower bound. That is the case for an offloaded cache of unreported
// size, and for an assumed number of slots. For example, Ollama has one slot by default, but is often configured with
// four.
func (b *Backend) MayHoldMore() bool {
	return b.IsSlotted() && b.Described().Slots.From == FromDefault || b.sureShare() < 1
}
