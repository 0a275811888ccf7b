// Package average has the moving averages from which the router's estimates are made. All types are
// safe for concurrent use, and ready as zero values.
package average

import (
	"math"
	"sync"
	"sync/atomic"
)

// Mean is an exponential moving average. It starts as the plain mean of its samples, so the first
// sample gets no extra weight. Old samples then decay, and new ones can move it either way. Reading
// it takes no lock.
type Mean struct {
	mu          sync.Mutex
	amount, per float64       // the decaying sums
	value       atomic.Uint64 // their ratio, as float64 bits
	known       atomic.Bool
}

// Kind describes one kind of Mean.
type Kind struct {
	// Memory is about how many samples the average spans, at least 1.
	Memory float64
	// Each sample is clamped to the range from Min to Max.
	Min, Max float64
}

// Add adds a sample with the weight 1.
func (m *Mean) Add(k Kind, sample float64) { m.AddRatio(k, sample, 1, 1) }

// AddChance adds whether something has happened, so that the average is its probability.
func (m *Mean) AddChance(k Kind, hasHappened bool) {
	if hasHappened {
		m.Add(k, 1)
	} else {
		m.Add(k, 0)
	}
}

// AddRatio adds a sample of an amount per something else, such as bytes per second. The average is
// the ratio of the two sums. A sample with a weight below 1 counts less, and also makes the old
// samples decay less. A sample that is not a finite number is dropped.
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

// Decay multiplies the weight of all samples so far by a factor from 0 to 1.
func (m *Mean) Decay(factor float64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.amount *= factor
	m.per *= factor
}

// Known reports whether there are samples.
func (m *Mean) Known() bool { return m.known.Load() }

// Or returns the average, or guess while there are no samples.
func (m *Mean) Or(guess float64) float64 {
	if !m.known.Load() {
		return guess
	}
	return math.Float64frombits(m.value.Load())
}

// With returns the average with a prior: guess counts as the given number of further samples of
// Add. It takes a lock.
func (m *Mean) With(guess, samples float64) float64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return (m.amount + samples*guess) / (m.per + samples)
}

// Weight returns the decayed number of samples of Add. It takes a lock.
func (m *Mean) Weight() float64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.per
}
