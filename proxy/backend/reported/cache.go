package reported

import (
	"cmp"

	"kvca/proxy/backend/dialect"
	"kvca/router/fleet"
)

// Cache is what an engine's metrics report about its KV cache. Unlike the load, it is kept when
// scrapes fail.
type Cache struct {
	GPUTokens, HostTokens, BlockTokens int // 0 if unknown
	MaxAdapters                        int // 0 if unknown
	// Offloads is true if a KV connector keeps prompts outside the engine's own cache.
	Offloads         bool
	HasFurtherTier   bool
	PrefixCachingOff bool
	Layout           fleet.Layout
	ranks            RankRange // the ranks that the metrics cover
}

// CacheOf extracts the description of the cache from a scrape.
func CacheOf(load *dialect.Load) Cache {
	return Cache{
		GPUTokens: load.CacheTokens, HostTokens: load.HostTokens, BlockTokens: load.BlockTokens, MaxAdapters: load.MaxAdapters,
		Offloads: load.Offloads, HasFurtherTier: load.HasFurtherTier, PrefixCachingOff: load.PrefixCachingOff,
		Layout: load.Layout, ranks: ranksInMetrics(load),
	}
}

// Capacity merges the configuration, the engine's properties and its metrics, in that order of
// precedence. slots and cacheTokens are the configured values, or 0.
//
// Most figures of a fleet.Capacity are a Value with its origin, From: the configuration, the
// engine, or a default that is assumed for such an engine. fleet.Count makes such a pair, or the
// zero value for a figure of 0, which is unknown.
func (e *Engine) Capacity(slots, cacheTokens int) fleet.Capacity {
	c := e.Properties.Capacity
	cache := e.Cache
	cache.GPUTokens = e.OverAllRanks(cache.GPUTokens)
	cache.HostTokens = e.OverAllRanks(cache.HostTokens)
	c.MaxAdapters = cache.MaxAdapters
	c.PrefixCachingOff = cache.PrefixCachingOff
	c.Layout = cache.Layout
	c.Layout.BlockTokens = cache.BlockTokens
	c.Layout.PoolTokens = e.OverAllRanks(c.Layout.PoolTokens)
	c.Layout.MaxCheckpoints = e.Properties.CheckpointPool.MaxCheckpoints(e.OverAllRanks(c.Layout.MaxCheckpoints), e.Properties.Ranks)
	if cache.GPUTokens > 0 {
		c.Kind = dialect.FromEngine(fleet.CacheBlocks)
		if c.Layout.Checkpoints {
			c.Kind.Value = fleet.CacheCheckpoints
		}
		c.GPUTokens = cache.GPUTokens
		// The host has copies of the GPU's blocks.
		c.Tokens = dialect.FromEngine(max(cache.GPUTokens, cache.HostTokens))
	}
	// An offloaded cache that is known to be no larger than the GPU's cache adds nothing, and must
	// not be mistaken for one of unknown size.
	if cache.HostTokens > cache.GPUTokens || cache.Offloads && cache.HostTokens == 0 || cache.HasFurtherTier {
		c.Kind = dialect.FromEngine(fleet.CacheTiers)
		c.HasFurtherTier = cache.HasFurtherTier
	}
	if slots > 0 {
		if c.Slots.From == fleet.FromDefault {
			c.Tokens.Value *= slots // the engine has reported the size of one slot
		}
		c.Slots = fleet.Count(slots, fleet.FromConfig)
	}
	configured := fleet.Count(cacheTokens, fleet.FromConfig)
	c.Tokens = cmp.Or(configured, c.Tokens)
	if c.SavesSlots { // llama.cpp, which does not report whether its slots share their context
		c.SharedContext = cmp.Or(configured, c.SharedContext)
	}
	return c
}
