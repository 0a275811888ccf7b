package router

import (
	"math"
	"sync"
	"sync/atomic"
)

// movingMean is the mean of all samples at first, and of the latest ones once there are many. Reading it
// takes no lock. The zero value has no samples.
type movingMean struct {
	mu      sync.Mutex
	samples float64
	mean    atomic.Uint64 // float64 bits
	known   atomic.Bool
}

// add counts a sample. The mean is over about memory samples.
func (m *movingMean) add(sample, memory float64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.samples = min(m.samples+1, memory)
	mean := m.or(0)
	m.mean.Store(math.Float64bits(mean + (sample-mean)/m.samples))
	m.known.Store(true)
}

// or returns the mean, or guess while there are no samples.
func (m *movingMean) or(guess float64) float64 {
	if !m.known.Load() {
		return guess
	}
	return math.Float64frombits(m.mean.Load())
}
