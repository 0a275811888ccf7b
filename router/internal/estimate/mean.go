package estimate

import (
	"math"
	"sync"
	"sync/atomic"
)

// Mean is the mean of all samples at first, and of the latest ones once there are many. Reading it
// takes no lock.
type Mean struct {
	mu      sync.Mutex
	samples float64
	mean    atomic.Uint64 // float64 bits
	known   atomic.Bool
}

// Add counts a sample. The mean is over about memory samples.
func (m *Mean) Add(sample, memory float64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.samples = min(m.samples+1, memory)
	mean := m.Or(0)
	m.mean.Store(math.Float64bits(mean + (sample-mean)/m.samples))
	m.known.Store(true)
}

// Known reports whether there are samples.
func (m *Mean) Known() bool { return m.known.Load() }

// Or returns the mean, or guess while there are no samples.
func (m *Mean) Or(guess float64) float64 {
	if !m.known.Load() {
		return guess
	}
	return math.Float64frombits(m.mean.Load())
}

// rateMemory is over about how many samples a Rate is averaged.
const rateMemory = 16

// Rate is a moving average of one amount over another.
type Rate struct {
	mu          sync.Mutex
	amount, per float64
}

// Add counts a sample.
func (r *Rate) Add(amount, per float64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.amount += amount - r.amount/rateMemory
	r.per += per - r.per/rateMemory
}

// Or returns the rate, or guess while there are no samples.
func (r *Rate) Or(guess float64) float64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.per <= 0 {
		return guess
	}
	return r.amount / r.per
}

// With returns the rate with guess as one further sample.
func (r *Rate) With(guess float64) float64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return (r.amount + guess) / (r.per + 1)
}
