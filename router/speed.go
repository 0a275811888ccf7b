package router

import (
	"math"
	"time"
)

// slownessOf is 1 over the speed of a backend with a weight or in its slow start. For any other it is what its answers
// have shown, against those of the model's fastest backend.
func (m *model) slownessOf(b *Backend, now time.Duration) float64 {
	if set := b.slowness(); set != 1 {
		return set
	}
	return b.capacity.slowness.At(now, math.Float64frombits(m.fastest.Load()))
}

// findFastest updates fastest from the model's available members without a weight. It stops at the first one that
// takes the expected time, so it rarely looks at many.
func (m *model) findFastest(members []*Backend, now time.Duration) {
	fastest := math.Inf(1)
	for _, b := range members {
		if b.slowness() != 1 || b.Standing() != Available {
			continue
		}
		if !b.wasSlow.Load() {
			fastest = 0
			break
		}
		fastest = min(fastest, b.capacity.slowness.Excess(now))
	}
	if bits := math.Float64bits(fastest); !math.IsInf(fastest, 1) && bits != m.fastest.Load() {
		m.fastest.Store(bits)
	}
}

// learnSlowness is estimate.Slowness.Add, for a backend without a weight.
func (b *Backend) learnSlowness(seconds, ordinary, weight float64, now time.Duration) {
	if b.slowness() == 1 {
		b.capacity.slowness.Add(seconds, ordinary, weight, now)
		b.wasSlow.Store(b.capacity.slowness.At(now, 0) > 1)
	}
}
