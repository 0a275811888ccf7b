package session

import (
	"math"
	"testing"
)

func TestCapacityFollowsHitsAndMisses(t *testing.T) {
	usage := Usage{Sessions: 10, Bytes: 1000}
	var c Capacity
	learn := func(e Evidence, misses, times int) float64 {
		for range times {
			c.learn(usage, e, misses)
		}
		return math.Round(c.Bytes)
	}
	if got := learn(Hit, 0, 100); got != 0 {
		t.Errorf("hits alone give the capacity %v, want none", got)
	}
	if got := learn(Miss, 1, 1); got < 1000 {
		t.Errorf("one miss gives %v, want room for all residents", got)
	}
	if got := learn(Miss, 1, 3); got > 900 || c.Sessions > 9 {
		t.Errorf("four misses give %+v, want less than the residents take", c)
	}
	if got := learn(Hit, 0, 10_000); got != 1000*maxUnproven {
		t.Errorf("many hits give %v, want only a little more than the residents take", got)
	}
}
