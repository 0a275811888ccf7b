package session

import (
	"cmp"
	"math"
)

const (
	// missFactor is the decrease for each miss, and hitFactor the increase for each hit. With these factors, a Capacity
	// settles where about 2 % of requests miss.
	missFactor = 0.9
	hitFactor  = 1.002
	// maxUnproven limits a Capacity to this multiple of the residents' current usage, because hits in a nearly empty
	// cache do not show how much more would fit. The first miss also decreases from this limit, so a single eviction
	// does not cause any request to be queued.
	maxUnproven = 1.35
)

// Capacity is an estimate of how much the residents of one cache can use before they evict each other. It is learned by
// feedback, much like TCP's congestion window: each miss lowers it by 10 %, and each hit raises it by 0.2 %. The zero
// value means unknown, because no resident has missed yet.
type Capacity struct{ Sessions, Bytes float64 }

// learn updates the estimate with one response. misses is the result of FlushFilter.Add for that response.
func (c *Capacity) learn(usage Usage, e Evidence, misses int) {
	factor := math.Pow(missFactor, float64(misses))
	if e == Hit {
		factor *= hitFactor
	}
	c.Sessions = corrected(c.Sessions, float64(usage.Sessions), factor)
	c.Bytes = corrected(c.Bytes, float64(usage.Bytes), factor)
}

// corrected returns capacity multiplied by factor, subject to maxUnproven. The result is 0 only while the capacity is
// still unknown.
func corrected(capacity, used, factor float64) float64 {
	most := used * maxUnproven
	if factor < 1 {
		return max(min(cmp.Or(capacity, most), most)*factor, 1)
	}
	return min(capacity*factor, max(capacity, most))
}
