package router

import (
	"sync"
	"time"

	"kvca/state/ledger"
)

// An engine runs a limited number of requests at once: its slots. Further ones wait in
// its own queue, however little they have to compute. This file learns the slots from the
// engine's metrics, and from answers what that wait takes.

const (
	// slotReadings is how many readings in a row must show a queue behind the most
	// requests that ever ran, for that number to be taken as the slots.
	slotReadings = 2
	// fewerSlotsReadings is the same for a lower number: the engine was set up anew. Long
	// prompts also make a queue, but the running requests then vary.
	fewerSlotsReadings = 60
	// minPrefillSample is the least novel work, in bytes of CBR, whose time says more of
	// the engine's speed than of overheads.
	minPrefillSample = 8 << 10
	// defaultPrefillRate, in bytes of CBR a second, holds until a model's is measured:
	// 10,000 tokens, a large model on four GPUs.
	defaultPrefillRate = 40_000
	// rateMemory is over about how many samples a rate is averaged.
	rateMemory = 16
)

// engineQueue is what is learned of one engine's queue.
type engineQueue struct {
	mu       sync.Mutex
	peak     int64 // most requests seen running
	running  int64 // at the last reading
	readings int   // in a row with a queue behind that many

	departures rate // requests a second, while all slots are taken
}

// SetQueue records one reading of how many requests the engine runs and how many wait in
// its queue.
func (b *Backend) SetQueue(running, waiting int64) {
	e := b.queue
	e.mu.Lock()
	defer e.mu.Unlock()
	if running != e.running || waiting <= 0 {
		e.running, e.readings = running, 0
	}
	if running > e.peak {
		e.peak = running
		b.slots.Store(0)
	}
	if waiting <= 0 || running <= 0 {
		return
	}
	if e.readings++; e.readings >= fewerSlotsReadings || e.readings >= slotReadings && running == e.peak {
		e.peak = running
		b.slots.Store(int32(min(running, maxRunning)))
	}
}

// slotWait is how long the request would wait for a slot of the eligible backend i, as
// the bytes of CBR that the model computes in that time. The backend's novel-block load
// is part of that wait and counts already, so it is taken off.
func (q *selection) slotWait(i int) float64 {
	f := &q.states[i]
	load := q.router.loads.Load(f.slot)
	ahead := f.ahead(load)
	if ahead == 0 {
		return 0
	}
	seconds := float64(ahead) / q.eligible[i].queue.departures.perSecond(float64(f.slots))
	bytes := seconds * q.router.models.get(q.req.Model).prefill.perSecond(defaultPrefillRate)
	return max(bytes-float64(load.Novel)*f.slowness, 0)
}

// ahead is how many requests must end before the backend has a slot for one more; 0 if its
// slots are unknown.
func (f *backendState) ahead(load ledger.Load) int64 {
	if f.slots == 0 {
		return 0
	}
	return max(load.Active+f.bypass+1-int64(f.slots), 0)
}

// copySharers is between how many requests the cost of copying the shared prefix is
// split, at least 1. While all its holders have a queue, a copy serves as many as wait
// for each slot.
// A prefix with two continuations is no more than an edited conversation.
func (q *selection) copySharers() float64 {
	d := &q.discount
	if d.shared == 0 || q.longest < d.sharedBytes {
		return 1
	}
	sharers := int64(d.fan[d.shared-1]) - 1
	for i := 0; i < len(q.states) && sharers > 1; i++ {
		if f := &q.states[i]; q.held[i] >= d.sharedBytes {
			sharers = min(sharers, max(f.ahead(q.router.loads.Load(f.slot))/int64(max(f.slots, 1)), 1))
		}
	}
	return float64(sharers)
}

// timing is what a ticket needs to measure its engine.
type timing struct {
	routed time.Duration
	// prefill is the backend's novel-block load with this request's, in bytes of CBR; 0
	// if the time to the first output is no sample of the prefill rate.
	prefill int64
	// departures is how many requests a full engine ends in the time that this one takes;
	// 0 if its slots are unknown.
	departures int64
}

// startTiming begins to measure a request that was booked on the eligible backend i.
func (q *selection) startTiming(i int) timing {
	f, t := &q.states[i], timing{routed: q.now}
	sample := q.novel(q.held[i]) >= minPrefillSample && q.hint.expired == 0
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
