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

// prefillSpeed measures the bytes of CBR that a backend of ordinary speed computes of one model.
type prefillSpeed struct {
	reported    rate // by the engine's own clock
	long, short rate // by the time to the first output
}

// speed returns the most exact of the rates that have samples, in bytes of CBR a second.
func (p *prefillSpeed) speed() Sourced[float64] {
	for _, r := range [...]*rate{&p.reported, &p.long, &p.short} {
		if speed := r.perSecond(0); speed > 0 {
			return Sourced[float64]{speed, FromTraffic}
		}
	}
	return Sourced[float64]{defaultPrefillRate, FromDefault}
}

// timing is what a ticket needs to measure its engine.
type timing struct {
	routed, began time.Duration
	// prefill is the backend's novel-block load with this request's, in bytes of CBR; 0
	// if the time to the first output is no sample of the prefill rate.
	prefill int64
	short   bool // the request's own share of it is below minPrefillSample
	// departures is how many requests a full engine ends in the time that this one takes;
	// 0 if its slots are unknown.
	departures int64
	// outputTokens is the length of the whole answer; 0 if it is unknown.
	outputTokens int64
}

// startTiming begins to measure a request that was booked on the eligible backend i.
func (q *selection) startTiming(i int) timing {
	f := &q.states[i]
	novel := q.novel(q.held[i])
	t := timing{routed: q.now, short: novel < minPrefillSample}
	sample := novel >= minShortSample && q.hint.expired == 0
	if !sample && f.slots == 0 {
		return t
	}
	load := q.router.loads.Load(f.slot)
	if f.slots > 0 {
		t.departures = max(load.Active+f.bypass, int64(f.slots))
	}
	if queued := t.departures > int64(f.slots); sample && !queued {
		t.prefill = int64(float64(load.Novel) * f.slowness)
	}
	return t
}

// measureBegin learns from the time to the first output. The caller holds the ticket's lock.
func (t *Ticket) measureBegin(now time.Duration) {
	t.timing.began = now
	switch took := now - t.timing.routed; {
	case t.expectation.loads:
		t.model.loading.loads.add(1, took)
	case t.timing.prefill > 0 && !t.timing.short:
		t.model.prefill.long.add(t.timing.prefill, took)
	}
}

// measureEnd learns from the time of a whole answer. The caller holds the ticket's lock.
func (t *Ticket) measureEnd() {
	now := t.router.now()
	t.leaveSlot(now)
	if !t.begun || t.expectation.loads {
		return
	}
	if t.timing.departures > 0 {
		t.Backend.queue.departures.add(t.timing.departures, now-t.timing.routed)
	}
	// An answer that ends as it begins was not streamed: most of its time was no prefill.
	took := t.timing.began - t.timing.routed
	streamed := now-t.timing.began > took/4
	if t.timing.prefill > 0 && t.timing.short && streamed {
		t.model.prefill.short.add(t.timing.prefill, took)
	}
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
