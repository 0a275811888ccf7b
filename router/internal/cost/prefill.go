package cost

import (
	"math"
	"slices"
)

const (
	// MaxPressure is the number of steps in which pressure is told apart. The cost of a shared prefix is worked out
	// once for each step that occurs, not once for each backend.
	MaxPressure = 64
	// pinnedPressure is the pressure of a cache that running requests hold entirely, for a prefix that
	// no backend has. Later requests follow that prefix, so one engine would otherwise collect more
	// prefixes than it can run at once, long before its mirror is full.
	pinnedPressure = 3
	// maxLaterRequests bounds for how many requests a difference of load is believed to last.
	maxLaterRequests = 64
)

// discount has, for each step of pressure, the cost of the shared blocks from each of them on.
type discount struct {
	tails [MaxPressure + 1][]float64
	known [MaxPressure + 1]bool
}

// pricePrefill is the request's novel work, less what a copy of the shared prefix saves later requests.
func pricePrefill(p *Prices, costs []float64) {
	sharers := p.copySharers()
	gain := p.gainPerSharer()
	for i := range costs {
		costs[i] += p.novelCost(&p.Candidates[i], sharers, gain)
	}
}

// NovelWork is the price of candidate i's novel work, without any gain of later requests. PerNovel is the price of a byte.
func (p *Prices) NovelWork(i int) (cost, perNovel float64) {
	return p.novelCost(&p.Candidates[i], 1, 0), p.perNovel
}

func (p *Prices) novelCost(c *Candidate, sharers, gain float64) float64 {
	shared := p.Prefix.sharedBytes()
	cost := float64(max(p.Request.Bytes-max(c.Held, shared), 0)) * p.perNovel
	if c.Held < shared {
		cost += max(p.sharedCost(c)/sharers-p.laterSharers(c, gain), 0)
	}
	pressure := float64(c.Pressure) / MaxPressure * c.usefulShare()
	if p.Prefix.Longest == 0 && !p.Session.Agent { // agents pay for residents
		pressure += pinnedPressure * c.Pinned
	}
	return cost * (1 + p.Weights.Evict*pressure)
}

// sharedCost is what the shared blocks cost that the candidate lacks.
func (p *Prices) sharedCost(c *Candidate) float64 {
	d, fan := &p.discount, p.Prefix.Fan
	if !d.known[c.Pressure] {
		d.known[c.Pressure] = true
		tail := slices.Grow(d.tails[c.Pressure][:0], len(fan))[:len(fan)]
		room := 1 - float64(c.Pressure)/MaxPressure
		half := max(p.Weights.FanHalf*float64(p.Prefix.sharedBytes())/1024, 1)
		sum := 0.0
		for i := len(fan) - 1; i >= 0; i-- {
			sum += p.perNovel * float64(p.Prefix.BlockBytes) / (1 + room*float64(fan[i]-1)/half)
			tail[i] = sum
		}
		d.tails[c.Pressure] = tail
	}
	return d.tails[c.Pressure][c.Held/p.Prefix.BlockBytes]
}

// usefulShare is how much of what the backend would evict could still have been hit, 0 to 1.
func (c *Candidate) usefulShare() float64 {
	if c.Room == 0 || c.Active <= int64(c.Room) {
		return 1
	}
	return max(2-float64(c.Active)/float64(c.Room), 0)
}

// copySharers is between how many requests the cost of copying the shared prefix is split, at least 1. While
// all its holders have a queue, a copy serves as many as wait for each slot, in the engine and in the gateway.
func (p *Prices) copySharers() float64 {
	shared := p.Prefix.sharedBytes()
	if shared == 0 || p.Prefix.Longest < shared {
		return 1
	}
	sharers := int64(p.Prefix.Fan[len(p.Prefix.Fan)-1]) - 1
	for i := range p.Candidates {
		if c := &p.Candidates[i]; c.Held >= shared {
			waiting := c.Ahead()
			if waiting > 0 {
				waiting += int64(p.Request.Waiting)
			}
			sharers = min(sharers, max(waiting/int64(max(c.Slots, 1)), 1))
		}
	}
	return float64(sharers)
}

// gainPerSharer is what each later request behind the shared prefix would gain on an idle backend that had
// it. It is 0 if no backend holds that prefix.
func (p *Prices) gainPerSharer() float64 {
	shared := p.Prefix.sharedBytes()
	if shared == 0 || p.Prefix.Longest < shared {
		return 0
	}
	least := math.Inf(1)
	for i := range p.Candidates {
		if c := &p.Candidates[i]; c.Held >= shared {
			least = min(least, p.sharedSteps(c))
		}
	}
	return max(least-p.ownSteps(), 0)
}

// laterSharers is what a copy of the shared prefix on the candidate saves the requests to come,
// which are taken to be as many as there were. A difference counts as lasting where it is more than
// twofold, and a cache under pressure would not keep the copy.
func (p *Prices) laterSharers(c *Candidate, gain float64) float64 {
	if gain == 0 {
		return 0
	}
	requests := min(float64(p.Prefix.Fan[len(p.Prefix.Fan)-1]-1), maxLaterRequests)
	return p.Weights.NovelFactor * requests * max(gain-2*p.sharedSteps(c), 0) * (1 - float64(c.Pressure)/MaxPressure)
}

// priceSlow is the time that a slower backend takes longer for the request's novel work.
func priceSlow(p *Prices, costs []float64) {
	for i := range costs {
		c := &p.Candidates[i]
		costs[i] += p.Weights.Slow * (c.Slowness - 1) * p.novel(c)
	}
}
