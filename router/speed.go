package router

import (
	"sync"
	"time"
)

const (
	// minPrefillSample is the least novel work, in bytes of CBR, whose time says more of
	// the engine's speed than of overheads.
	minPrefillSample = 8 << 10
	// minShortSample is the least that counts while a model has had no such sample.
	minShortSample = 512
	// defaultPrefillRate, in bytes of CBR a second, holds until a model's is measured:
	// 10,000 tokens, a large model on four GPUs.
	defaultPrefillRate = 40_000
	// rateMemory is over about how many samples a rate is averaged.
	rateMemory = 16
)

// prefillRates measure the bytes of CBR that a backend of ordinary speed computes of one model.
type prefillRates struct {
	reported    rate // by the engine's own clock
	long, short rate // by the time to the first output
}

// prefillSpeed returns the most exact of the measures that have samples, in bytes of CBR a second.
func (m *model) prefillSpeed() Sourced[float64] {
	p := &m.prefill
	for _, r := range [...]*rate{&p.reported, &p.long, &p.short} {
		if speed := r.perSecond(0); speed > 0 {
			return Sourced[float64]{speed, FromTraffic}
		}
	}
	if fit := m.step.fit.Load(); fit != nil && fit.prefillRate > 0 {
		return Sourced[float64]{fit.prefillRate, FromTraffic}
	}
	return Sourced[float64]{defaultPrefillRate, FromDefault}
}

// rate is a moving average of an amount a second. The zero value has no samples.
type rate struct {
	mu              sync.Mutex
	amount, seconds float64
}

func (r *rate) add(amount int64, took time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.amount += float64(amount) - r.amount/rateMemory
	r.seconds += took.Seconds() - r.seconds/rateMemory
}

// perSecond returns the rate, or guess while there are no samples.
func (r *rate) perSecond(guess float64) float64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.seconds <= 0 {
		return guess
	}
	return r.amount / r.seconds
}
