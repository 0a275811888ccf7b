package fleet

import (
	"math"
	"slices"
	"time"

	"kvca/internal/heuristic"
	"kvca/state"
	"kvca/state/ledger"
)

// Facts is what one decision has read of a backend. A decision copies the changing fields once, so that it reads them fast.
type Facts struct {
	Slowness float64             // 1 over Backend.Speed
	pressure uint64              // a PressureStamp << 8, and the level in the low byte
	Bypass   int64               // requests that reach the engine without the gateway
	Room     int64               // requests that its cache holds at once, 0 for no limit
	Slots    int32               // requests that it runs at once, 0 unknown
	Number   state.BackendNumber // in the block map and the ledger
	Mirrored bool                // its mirror has a bound, and may be full
	Precise  bool                // its KV events tell what it holds
	Remote   bool                // in another zone
	Slotted  bool                // its kind of cache is CacheSlots
}

// Requests returns how many requests the engine has in all: those of the gateway's load, and those that bypass it.
func (f *Facts) Requests(load ledger.Load) int64 { return min(load.Active+f.Bypass, MaxRunning) }

// ReadFacts reads backends into the memory of scratch. slotted says that one of them has a cache of slots.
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
	// pressureCacheTime is how long a pressure is taken from what it was, unless ExpirePressure ends that. Working it out for thousands of
	// backends takes longer than all else.
	pressureCacheTime = 250 * time.Millisecond
	// maxPressure stands for a pressure of 1 in the byte that Backend has for it.
	maxPressure = math.MaxUint8
)

// PressureStamp is a time in milliseconds, where 0 stands for never.
func PressureStamp(now time.Duration) uint64 { return uint64(now/time.Millisecond) + 1 }

// HasFreshPressure reports whether CachePressure still holds at that PressureStamp.
func (f *Facts) HasFreshPressure(stamp uint64) bool {
	was := f.pressure >> 8
	return was != 0 && stamp-was < uint64(pressureCacheTime/time.Millisecond)
}

// CachePressure goes from 0, for an empty or idle cache, to 1, for a full one that evicts blocks which were just used.
func (f *Facts) CachePressure() float64 { return float64(uint8(f.pressure)) / maxPressure }

// pressureLevel is the pressure of a cache of which a share is filled, and whose oldest block has been idle for age. It falls to 37 % at
// an age of scale.
//
// A cache that is still filling has pressure too, since a copy of a prompt stays there once it is full. Say half of a cache has filled in
// a minute. It will then evict blocks that are two minutes old, and has half the pressure of a full cache that does so.
func pressureLevel(filled float64, age, scale time.Duration) uint8 {
	if filled == 0 || filled < fullShare && !heuristic.Uses("filling-cache") {
		return 0
	}
	ageWhenFull := float64(age) / filled
	return uint8(math.Round(maxPressure * filled * math.Exp(-ageWhenFull/float64(scale))))
}

// RenewPressure works out b's pressure for later decisions, and returns it.
func (m *Mirrors) RenewPressure(b *Backend, scale, now time.Duration) float64 {
	filled, age := m.tables.Locations.Fill(b.Number, now)
	level := pressureLevel(filled, age, scale)
	b.pressure.Store(PressureStamp(now)<<8 | uint64(level))
	return float64(level) / maxPressure
}

// ExpirePressure has the next decision work b's pressure out again, if so many new blocks change it. Idle backends differ in nothing
// else, so a lone client's prompts would all go to the one that had the least.
func (b *Backend) ExpirePressure(newBlocks int) {
	if int64(newBlocks)*maxPressure >= b.MirrorBlocks() {
		b.pressure.Store(0)
	}
}
