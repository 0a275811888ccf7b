package fleet

import (
	"math"
	"slices"
	"time"

	"kvca/state"
	"kvca/state/ledger"
)

// Facts is a snapshot of a backend for one decision. The decision copies the atomic fields once, so that later reads
// are fast.
type Facts struct {
	Slowness float64             // 1/Backend.Speed
	pressure uint64              // PressureStamp << 8, with the pressure level in the low byte
	Bypass   int64               // requests that reach the engine without the gateway
	Room     int64               // concurrent requests that fit into the cache, or 0 for no limit
	Slots    int32               // concurrent requests that the engine runs, or 0 if unknown
	Number   state.BackendNumber // the backend's number in the block map and the ledger
	Mirrored bool                // the mirror has a size limit, and so may be full
	Precise  bool                // the KV index covers the backend
	Remote   bool                // the backend is in a different zone than this node
	Slotted  bool                // the cache kind is CacheSlots
}

// Requests returns the total number of requests on the engine: the gateway's load plus bypass traffic.
func (f *Facts) Requests(load ledger.Load) int64 { return min(load.Active+f.Bypass, MaxRunning) }

// ReadFacts returns a snapshot of each backend, reusing the memory of scratch. slotted is true if any of them has a
// slot cache.
func ReadFacts(scratch []Facts, backends []*Backend) (facts []Facts, slotted bool) {
	facts = slices.Grow(scratch[:0], len(backends))[:len(backends)]
	for i, b := range backends {
		f := &facts[i]
		f.Slowness = b.Slowness()
		f.pressure = b.pressure.Load()
		f.Bypass = b.Bypass()
		f.Number = b.Number
		f.Room = int64(b.room.Load())
		f.Mirrored = b.mirror.Load() != 0
		f.Precise = b.precise.Load()
		f.Remote = b.remote.Load()
		f.Slots = b.slots.Load()
		f.Slotted = b.slotted.Load()
		slotted = slotted || f.Slotted
	}
	return facts, slotted
}

const (
	// pressureCacheTime is how long a computed cache pressure is reused, unless ExpirePressure discards it. Computing
	// the pressure of thousands of backends would take longer than the rest of a decision.
	pressureCacheTime = 250 * time.Millisecond
	// maxPressure is the level that represents a pressure of 1. A level is stored in one byte.
	maxPressure = math.MaxUint8
)

// PressureStamp converts a time to milliseconds plus 1, so that 0 can mean never.
func PressureStamp(now time.Duration) uint64 { return uint64(now/time.Millisecond) + 1 }

// HasFreshPressure reports whether CachePressure is still valid at the given PressureStamp.
func (f *Facts) HasFreshPressure(stamp uint64) bool {
	was := f.pressure >> 8
	return was != 0 && stamp-was < uint64(pressureCacheTime/time.Millisecond)
}

// CachePressure ranges from 0, for an empty or idle cache, to 1, for a full cache that evicts blocks right after their
// use.
func (f *Facts) CachePressure() float64 { return float64(uint8(f.pressure)) / maxPressure }

// pressureLevel returns the pressure of a cache, from 0 to maxPressure. filled is the fraction of the cache in use, and
// age is how long its oldest block has been idle. The pressure decays exponentially with the age, to 37 % at an age of
// scale.
//
// A cache that is still filling has pressure too, because a prompt that is added now will still take space once the
// cache is full. For example, half of a cache has filled in one minute. When full, it will evict blocks that are two
// minutes old. So it gets half the pressure of a full cache that evicts at this age.
func pressureLevel(filled float64, age, scale time.Duration) uint8 {
	if filled == 0 {
		return 0
	}
	ageWhenFull := float64(age) / filled
	return uint8(math.Round(maxPressure * filled * math.Exp(-ageWhenFull/float64(scale))))
}

// RenewPressure computes b's cache pressure, stores it for later decisions, and returns it.
func (m *Mirrors) RenewPressure(b *Backend, scale, now time.Duration) float64 {
	filled, age := m.tables.Locations.Fill(b.Number, now)
	level := pressureLevel(filled, age, scale)
	b.pressure.Store(PressureStamp(now)<<8 | uint64(level))
	return float64(level) / maxPressure
}

// ExpirePressure makes the next decision recompute b's cache pressure, if newBlocks are enough to change its level.
// Idle backends differ only in their pressure, so with a stale value all prompts of a single client would go to the
// same backend.
func (b *Backend) ExpirePressure(newBlocks int) {
	if int64(newBlocks)*maxPressure >= b.MirrorBlocks() {
		b.pressure.Store(0)
	}
}
