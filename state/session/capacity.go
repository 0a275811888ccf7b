package session

import (
	"cmp"
	"math"
)

const (
	// With these factors, a Capacity settles where about one request in fifty misses.
	missFactor = 0.9
	hitFactor  = 1.002
	// Hits raise a Capacity only to maxUnproven times what the residents take, since they prove nothing in an empty cache. The first miss
	// starts from there too, so a single eviction queues no request.
	maxUnproven = 1.35
)

// Capacity is how much the residents of one cache can take before they evict each other. It is learned like TCP's congestion window: each miss
// cuts it, and each hit raises it a little. The zero value means that no resident has missed.
type Capacity struct{ Sessions, Bytes float64 }

// learn takes the evidence of one response. misses are those that count now: see FlushFilter.Add.
func (c *Capacity) learn(usage Usage, e Evidence, misses int) {
	factor := math.Pow(missFactor, float64(misses))
	if e == Hit {
		factor *= hitFactor
	}
	c.Sessions = corrected(c.Sessions, float64(usage.Sessions), factor)
	c.Bytes = corrected(c.Bytes, float64(usage.Bytes), factor)
}

// corrected returns a capacity after a change by a factor. The result is 0 only if it is still unknown.
func corrected(capacity, used, factor float64) float64 {
	most := used * maxUnproven
	if factor < 1 {
		return max(min(cmp.Or(capacity, most), most)*factor, 1)
	}
	return min(capacity*factor, max(capacity, most))
}
