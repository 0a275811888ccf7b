package backend

import (
	"cmp"

	"kvca/proxy/backend/dialect"
	"kvca/router/fleet"
)

// reportedCache is what metrics say of a cache. Unlike the load, it outlasts failed scrapes.
type reportedCache struct {
	gpuTokens, hostTokens, blockTokens int // 0 unknown
	maxAdapters                        int // 0 unknown
	offloads, hasFurtherTier           bool
	prefixCachingOff                   bool
	ranks                              rankRange
	layout                             fleet.Layout
}

// publishCache passes on what a scrape says of the cache, if that is new.
func (w *watcher) publishCache(load dialect.Load) {
	w.saltGaps.store.Store(uint32(load.SaltlessStore))
	cache := reportedCache{load.CacheTokens, load.HostTokens, load.BlockTokens, load.MaxAdapters, load.Offloads, load.HasFurtherTier, load.PrefixCachingOff, ranksInMetrics(&load), load.Layout}
	w.mu.Lock()
	changed := cache != w.engine.cache
	w.engine.cache = cache
	w.mu.Unlock()
	if changed {
		w.publishCapacity()
	}
}

// capacityOf merges what configuration, an engine's properties and its metrics say, in that order of precedence. Most figures of a
// fleet.Capacity are a Value with its origin, From: the configuration, the engine, or a default that is assumed for such an engine.
// fleet.Count makes such a pair, or the zero value for a figure of 0, which is unknown.
func capacityOf(config *Config, engine *engineState) fleet.Capacity {
	c := engine.properties
	cache := engine.cache
	cache.gpuTokens = engine.overAllRanks(cache.gpuTokens)
	cache.hostTokens = engine.overAllRanks(cache.hostTokens)
	c.MaxAdapters = cache.maxAdapters
	c.PrefixCachingOff = cache.prefixCachingOff
	c.Layout = cache.layout
	c.Layout.BlockTokens = cache.blockTokens
	c.Layout.PoolTokens = engine.overAllRanks(c.Layout.PoolTokens)
	c.Layout.MaxCheckpoints = engine.checkpointPool.MaxCheckpoints(engine.overAllRanks(c.Layout.MaxCheckpoints), engine.toldRanks)
	if cache.gpuTokens > 0 {
		c.Kind = dialect.FromEngine(fleet.CacheBlocks)
		if c.Layout.Checkpoints {
			c.Kind.Value = fleet.CacheCheckpoints
		}
		c.GPUTokens = cache.gpuTokens
		c.Tokens = dialect.FromEngine(max(cache.gpuTokens, cache.hostTokens)) // the host has copies of the GPU's blocks
	}
	// A tier that is known to be no larger than the GPU's cache adds nothing, and must not pass for one of unknown size.
	if cache.hostTokens > cache.gpuTokens || cache.offloads && cache.hostTokens == 0 || cache.hasFurtherTier {
		c.Kind = dialect.FromEngine(fleet.CacheTiers)
		c.HasFurtherTier = cache.hasFurtherTier
	}
	if config.Slots > 0 {
		if c.Slots.From == fleet.FromDefault {
			c.Tokens.Value *= config.Slots // the engine has told the size of one
		}
		c.Slots = fleet.Count(config.Slots, fleet.FromConfig)
	}
	configured := fleet.Count(config.CacheTokens, fleet.FromConfig)
	c.Tokens = cmp.Or(configured, c.Tokens)
	if c.SavesSlots { // llama.cpp, which does not tell whether its slots share their context
		c.SharedContext = cmp.Or(configured, c.SharedContext)
	}
	return c
}

// MayFailWhenFull is false until the slots of some backend have shared a context.
func (p *Pool) MayFailWhenFull() bool { return p.hadSharedContext.Load() }

// publishCapacity passes the backend's description to the router.
func (b *Backend) publishCapacity() {
	b.publishing.Lock()
	defer b.publishing.Unlock()
	b.mu.Lock()
	c := capacityOf(&b.config, &b.engine)
	blockTokens := b.engine.cache.blockTokens
	b.mu.Unlock()
	if c.SharedContext.Value > 0 {
		b.pool.hadSharedContext.Store(true)
	}
	b.facts.Describe(c)
	b.publishRanks()
	b.pool.registry.SetCache(b.facts, c.Tokens.Value, blockTokens)
}

// capacityReader is implemented by a Registry that adds what it learns from traffic, as the router does.
type capacityReader interface {
	Capacity(b *fleet.Backend, model string) fleet.Capacity
}

// learnedCapacity returns the description for status. The caller holds b.mu.
func (b *Backend) learnedCapacity() fleet.Capacity {
	if reader, ok := b.pool.registry.(capacityReader); ok && len(b.engine.models.Names()) > 0 {
		return reader.Capacity(b.facts, b.engine.models.Names()[0])
	}
	return capacityOf(&b.config, &b.engine)
}

// CacheLayout reports what the engine's metrics say of its cache: whether several ranks have one
// each, and the number of tokens that every hit is a multiple of (0 if unknown).
func (b *Backend) CacheLayout() (severalRanks bool, hitAlignment int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.engine.ranks().count > 1, b.engine.load.HitAlignment
}
