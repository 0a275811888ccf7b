package health

import "time"

// slowStartFrom is the share of its weight with which a backend returns.
const slowStartFrom = 0.1

// SlowStart is the share of its weight at which a backend may be loaded that
// returned from an outage some time ago.
func SlowStart(passed, whole time.Duration) float64 {
	if passed >= whole {
		return 1
	}
	return slowStartFrom + (1-slowStartFrom)*float64(passed)/float64(whole)
}

// Speed is the share of its weight at which the backend may be loaded now.
func (c *Condition) Speed(weight float64, slowStart time.Duration, now time.Time) float64 {
	if c.slowStartAt.IsZero() {
		return weight
	}
	return weight * SlowStart(now.Sub(c.slowStartAt), slowStart)
}

// AdvanceSpeed is Speed, and ends a slow start that is over.
func (c *Condition) AdvanceSpeed(weight float64, slowStart time.Duration, now time.Time) float64 {
	speed := c.Speed(weight, slowStart, now)
	if speed == weight {
		c.slowStartAt = time.Time{}
	}
	return speed
}

// IsStartingSlowly reports whether its speed still grows.
func (c *Condition) IsStartingSlowly() bool { return !c.slowStartAt.IsZero() }
