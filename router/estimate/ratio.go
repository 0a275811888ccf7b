package estimate

import (
	"cmp"
	"math"
	"sync/atomic"
)

// ratioMemory is over about how many samples a Ratio goes.
const ratioMemory = 64

// Ratio is the ratio of two fading sums. Unlike a Mean it takes no lock, and a race loses one sample. The zero value has no samples.
type Ratio struct {
	sums atomic.Uint64 // the amount and what it is per, as float32 bits
}

// Add counts an amount per something else. It drops a sample with a negative amount, or per nothing.
func (r *Ratio) Add(amount, per float64) {
	if !(amount >= 0 && per > 0) {
		return
	}
	const keep = 1 - 1.0/ratioMemory
	amounts, pers := r.load()
	r.sums.Store(uint64(math.Float32bits(keep*amounts+float32(amount)))<<32 | uint64(math.Float32bits(keep*pers+float32(per))))
}

// AddChance counts whether something has happened, so that the ratio is its chance.
func (r *Ratio) AddChance(hasHappened bool) {
	if hasHappened {
		r.Add(1, 1)
	} else {
		r.Add(0, 1)
	}
}

// Or returns the ratio, or guess while there are no samples.
func (r *Ratio) Or(guess float64) float64 {
	if amounts, pers := r.load(); pers > 0 {
		return float64(amounts / pers)
	}
	return guess
}

func (r *Ratio) load() (amounts, pers float32) {
	sums := r.sums.Load()
	return math.Float32frombits(uint32(sums >> 32)), math.Float32frombits(uint32(sums))
}

// peakMemory is over about how many samples a Peak falls.
const peakMemory = 10

// Peak is about the largest of the latest samples. It takes no lock, and a race loses one sample. The zero value has no samples.
type Peak struct {
	value atomic.Uint64 // as float64 bits
}

// Add counts a sample above 0. The peak begins at guess.
func (p *Peak) Add(sample, guess float64) {
	peak := p.Or(guess)
	p.value.Store(math.Float64bits(max(sample, peak+(sample-peak)/peakMemory)))
}

// Or returns the peak, or guess while there are no samples.
func (p *Peak) Or(guess float64) float64 { return cmp.Or(math.Float64frombits(p.value.Load()), guess) }
