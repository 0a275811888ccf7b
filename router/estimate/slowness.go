package estimate

import (
	"math"
	"sync/atomic"
	"time"

	"kvca/internal/heuristic"
	"kvca/state/average"
)

// Slowness is how many times as long one backend takes as the ordinary ones of its models. These are the fast
// ones, so it is at least 1.
type Slowness struct {
	// measured is the logarithm of the slowness at the time last, as float64 bits.
	measured atomic.Uint64
	last     atomic.Int64
	logs     average.Mean
}

const (
	// A backend that takes up to sameSlowness times as long as its like counts as one of them, since times vary that
	// much with the requests. From the square of that on, the measured factor counts in full.
	sameSlowness = 1.25
	// ordinarySamples is how many answers at the ordinary speed a backend is taken to have had at first.
	ordinarySamples = 1
	// slownessFade is the time without an answer after which 37 % of a backend's slowness is left. A slow
	// backend gets no request while others are idle, and would otherwise never show that it has recovered.
	slownessFade = 6 * time.Minute
)

// logSlowness is the logarithm of a time over the ordinary one. One answer may be up to 20 times as slow.
var logSlowness = average.Kind{Memory: 32, Min: -1, Max: 3}

// Add counts a time that the backend took, against that of an ordinary one. weight is as for Mean.AddRatio.
func (s *Slowness) Add(seconds, ordinary, weight float64, now time.Duration) {
	if !(seconds > 0 && ordinary > 0) {
		return
	}
	s.logs.Decay(s.left(now))
	s.logs.AddRatio(logSlowness, math.Log(seconds/ordinary), 1, weight)
	measured := s.logs.With(0, ordinarySamples)
	if !heuristic.Uses("slowness-prior") {
		measured = s.logs.Or(0)
	}
	s.last.Store(int64(now))
	s.measured.Store(math.Float64bits(measured))
}

// Excess is the logarithm of the backend's times over the expected ones. It is above 0 for all of a model's backends
// while the expected times lag behind a change that slows them all.
func (s *Slowness) Excess(now time.Duration) float64 {
	return math.Float64frombits(s.measured.Load()) * s.left(now)
}

// At returns the slowness at a time, where the model's fastest backend has that Excess.
func (s *Slowness) At(now time.Duration, fastest float64) float64 {
	excess := s.Excess(now) - fastest
	beyondSame := excess
	if heuristic.Uses("slowness-tolerance") {
		beyondSame -= math.Log(sameSlowness)
	}
	if beyondSame <= 0 {
		return 1
	}
	return math.Exp(min(excess, 2*beyondSame))
}

// left is the share of the evidence that has not faded, 0 to 1. It falls slowly at first, since a slow backend
// has few answers anyway.
func (s *Slowness) left(now time.Duration) float64 {
	if !heuristic.Uses("slowness-decay") {
		return 1
	}
	idle := float64(now-time.Duration(s.last.Load())) / float64(slownessFade)
	return math.Exp(-idle * idle)
}
