package estimate

import (
	"math"
	"sync"
	"sync/atomic"
)

// Mean is the mechanism behind the estimates: the mean of all samples at first, and of the latest ones once there
// are many. So it has bounds, old evidence fades, and new evidence moves it either way. Reading it takes no lock.
type Mean struct {
	mu          sync.Mutex
	amount, per float64       // fading sums
	value       atomic.Uint64 // their ratio, as float64 bits
	known       atomic.Bool
}

// Kind describes one kind of estimate.
type Kind struct {
	// Memory is over about how many whole samples the mean goes, at least 1.
	Memory float64
	// A sample counts as no less than Min and no more than Max.
	Min, Max float64
}

// Add counts a whole sample.
func (m *Mean) Add(k Kind, sample float64) { m.AddRatio(k, sample, 1, 1) }

// AddRatio counts a sample of an amount per something else, such as bytes per second. The mean is the ratio of the
// two sums. A weight below 1 makes it a part of a sample, which also fades that much less of the old ones. A
// sample that is no finite number is dropped.
func (m *Mean) AddRatio(k Kind, amount, per, weight float64) {
	if !(per > 0 && weight > 0) || math.IsNaN(amount) || math.IsInf(amount+per, 0) {
		return
	}
	switch {
	case amount > k.Max*per:
		amount = k.Max * per
	case amount < k.Min*per:
		amount = k.Min * per
	}
	weight = min(weight, 1)
	keep := 1 - weight/k.Memory
	m.mu.Lock()
	defer m.mu.Unlock()
	m.amount = keep*m.amount + weight*amount
	m.per = keep*m.per + weight*per
	m.value.Store(math.Float64bits(m.amount / m.per))
	m.known.Store(true)
}

// fade makes the samples so far count less against those to come, by a factor from 0 to 1.
func (m *Mean) fade(factor float64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.amount *= factor
	m.per *= factor
}

// Known reports whether there are samples.
func (m *Mean) Known() bool { return m.known.Load() }

// Or returns the mean, or guess while there are no samples.
func (m *Mean) Or(guess float64) float64 {
	if !m.known.Load() {
		return guess
	}
	return math.Float64frombits(m.value.Load())
}

// With returns the mean with guess as so many further samples of Add. It takes a lock.
func (m *Mean) With(guess, samples float64) float64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return (m.amount + samples*guess) / (m.per + samples)
}
