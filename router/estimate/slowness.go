package estimate

import (
	"math"
	"sync/atomic"
	"time"

	"kvca/state/average"
)

// Slowness estimates how many times as long one backend takes as the ordinary backends of its models. The fastest
// backends define what is ordinary, so the estimate is at least 1.
type Slowness struct {
	// measured is the value of Excess at the time last, as float64 bits.
	measured atomic.Uint64
	last     atomic.Int64
	logs     average.Mean
}

const (
	// sameSlowness is the measured factor up to which a backend still counts as ordinary, because timings vary that
	// much with the mix of requests. Above it, the slowness rises continuously, and equals the measured factor from the
	// square of sameSlowness on.
	sameSlowness = 1.25
	// ordinarySamples is the weight, in samples, of the prior that a backend is ordinary. Without it,
	// equal backends would seem to differ after an uneven start.
	ordinarySamples = 1
	// slownessFade is the time without a sample after which Excess has decayed to 37 %. Without this decay, a slow
	// backend could never show that it has recovered, because it gets no requests while other backends are idle.
	slownessFade = 6 * time.Minute
)

// logSlowness configures the moving average of log(measured time / ordinary time). One sample counts as at most 20
// times as slow.
var logSlowness = average.Kind{Memory: 32, Min: -1, Max: 3}

// Add records that the backend took seconds for work that an ordinary backend does in ordinary seconds. weight is the
// weight of the sample, as in average.Mean.AddRatio.
func (s *Slowness) Add(seconds, ordinary, weight float64, now time.Duration) {
	if !(seconds > 0 && ordinary > 0) {
		return
	}
	s.logs.Decay(s.left(now))
	s.logs.AddRatio(logSlowness, math.Log(seconds/ordinary), 1, weight)
	measured := s.logs.With(0, ordinarySamples)
	s.last.Store(int64(now))
	s.measured.Store(math.Float64bits(measured))
}

// Excess returns the mean logarithm of the backend's measured times over the expected times. After a change that slows
// down all of a model's backends, it is above 0 for all of them until the expected times have caught up.
func (s *Slowness) Excess(now time.Duration) float64 {
	return math.Float64frombits(s.measured.Load()) * s.left(now)
}

// At returns the slowness at the time now. fastest is the Excess of the model's fastest backend.
func (s *Slowness) At(now time.Duration, fastest float64) float64 {
	excess := s.Excess(now) - fastest
	beyondSame := excess - math.Log(sameSlowness)
	if beyondSame <= 0 {
		return 1
	}
	return math.Exp(min(excess, 2*beyondSame))
}

// left returns the fraction of the samples' weight that has not decayed, from 0 to 1. The decay is Gaussian, and so
// slow at first, because a slow backend gets few samples anyway.
func (s *Slowness) left(now time.Duration) float64 {
	idle := float64(now-time.Duration(s.last.Load())) / float64(slownessFade)
	return math.Exp(-idle * idle)
}
