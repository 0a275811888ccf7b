package sim

import (
	"kvca/bench/engine"
	"kvca/bench/trace"
	"kvca/router"
)

// Bounds of Config.CPUTier and Config.Slots.
const (
	MaxCPUTier = 64
	MaxSlots   = 256
)

// tierBytesPerSecond is the speed at which an engine loads from CPU memory: one PCIe 5 link.
const tierBytesPerSecond = 50e9

// newEngine returns the engine of that number with an empty cache of the configured kind.
// A shared tier outlasts the restart of an engine.
func (s *simulation) newEngine(number int) *engine.Engine {
	c := &s.cfg
	e := engine.New(c.profileOf(number))
	e.ReportTokens(c.pacesStreams())
	e.UseCheckpoints(c.layout().Checkpoints)
	tierBlocks := int(c.CPUTier * float64(c.Profile.KVTokens/trace.UnitTokens))
	switch {
	case c.Slots > 0:
		e.UseSlots(c.Slots, tierBlocks)
	case c.SharedTierRate > 0:
		if s.tierOwner == nil {
			s.tierOwner = e
			e.Offload(tierBlocks * c.Backends)
		}
		e.ShareOffload(s.tierOwner)
		e.SetLoadRate(c.SharedTierRate)
	case tierBlocks > 0:
		e.Offload(tierBlocks)
		e.SetLoadRate(tierBytesPerSecond)
	}
	return e
}

// capacity is what real engines tell of such a cache. vLLM tells that it has a CPU tier, but not
// how many tokens that holds.
func (c *Config) capacity() router.Capacity {
	var told router.Capacity
	if c.Slots > 0 {
		told.Kind = router.Sourced[router.CacheKind]{Value: router.CacheSlots, From: router.FromEngine}
		told.Slots = router.Count(c.Slots, router.FromEngine)
		told.SavesSlots = c.CPUTier > 0
		return told
	}
	if c.Mirror == Unknown {
		return told
	}
	told.GPUTokens = c.Profile.KVTokens
	told.Tokens = router.Count(told.GPUTokens, router.FromEngine)
	c.layout().describe(&told)
	if c.CPUTier > 0 && c.Mirror == Known {
		told.Kind = router.Sourced[router.CacheKind]{Value: router.CacheTiers, From: router.FromEngine}
	}
	return told
}
