package router

import (
	"math"
	"slices"
	"time"
)

// pressureLevels is how finely p(b) is told apart: the cost of a chain's tail is worked
// out once per level that occurs, not once per backend.
const pressureLevels = 64

// pressureCacheTime is how long a pressure is taken from what it was: it moves on a scale
// of minutes, and working it out for thousands of backends takes longer than all else.
const pressureCacheTime = 250 * time.Millisecond

// pressure is p(b) in levels, for the eligible backend i.
func (q *selection) pressure(i int, scale time.Duration) int {
	f, now := &q.states[i], uint64(q.now/time.Millisecond)+1 // 0 stands for never
	if was := f.pressure >> 8; was != 0 && now-was < uint64(pressureCacheTime/time.Millisecond) {
		return int(f.pressure & 0xff)
	}
	level := 0
	if age, full := q.router.locations.Age(f.slot, q.now); full {
		level = pressureLevel(age, scale)
	}
	q.eligible[i].pressure.Store(now<<8 | uint64(level))
	return level
}

func pressureLevel(age, scale time.Duration) int {
	return int(math.Round(pressureLevels * math.Exp(-float64(age)/float64(scale))))
}

// discount knows, for every level of pressure, what the tail of the chain from block m
// on costs. Only blocks whose fan-out is above one are discounted, and since
// fan(i) never grows along a chain they are its first ones: shared of them.
type discount struct {
	fan        []uint32
	shared     int
	perByte    float64 // cost of a byte that is not discounted
	bytes      int64   // of the whole request
	blockBytes int64
	// sharedBytes are those of the shared blocks.
	sharedBytes int64
	c           CostConfig
	tails       [pressureLevels + 1][]float64 // tails[p][m]: cost of the shared blocks from m on
	known       [pressureLevels + 1]bool
}

func (d *discount) prepare(q *selection, c CostConfig) {
	d.c, d.fan = c, q.walk.Fan
	d.blockBytes, d.bytes, d.perByte = int64(q.router.cfg.BlockSize), q.req.Bytes, c.NovelFactor
	d.perByte += c.Busy * q.meanRunning
	d.shared = 0
	for d.shared < len(d.fan) && d.fan[d.shared] > 1 {
		d.shared++
	}
	d.sharedBytes = int64(d.shared) * d.blockBytes
	d.known = [pressureLevels + 1]bool{}
}

// unsharedCost is what the novel bytes that are not shared cost, with held bytes there.
func (d *discount) unsharedCost(held int64) float64 {
	return float64(max(d.bytes-max(held, d.sharedBytes), 0)) * d.perByte
}

// sharedCost is what the shared blocks beyond held bytes cost at a level of pressure;
// held is less than what is shared.
func (d *discount) sharedCost(level int, held int64) float64 {
	if !d.known[level] {
		d.fill(level)
	}
	return d.tails[level][held/d.blockBytes]
}

func (d *discount) fill(level int) {
	d.known[level] = true
	tail := slices.Grow(d.tails[level][:0], d.shared)[:d.shared]
	sum, room := 0.0, 1-float64(level)/pressureLevels
	half := max(d.c.FanHalf*float64(d.sharedBytes)/1024, 1)
	for i := d.shared - 1; i >= 0; i-- {
		sum += d.perByte * float64(d.blockBytes) / (1 + room*float64(d.fan[i]-1)/half)
		tail[i] = sum
	}
	d.tails[level] = tail
}
