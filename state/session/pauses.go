package session

import (
	"math"
	"time"
)

// Pauses is a histogram of the time between a session's turns, in which older samples decay exponentially. The zero
// value is empty.
type Pauses struct {
	// counted is the total weight of the pauses that have ended or have lasted until their place expired. samples is
	// the number of these pauses, capped at minPauses.
	counted float64
	samples int
	// ended[i] is the weight of the ended pauses in bucket i, whose upper bound is pauseLimit(i). The rest of counted
	// belongs to sessions that are still paused or will never return.
	ended [pauseBuckets]float64
}

const (
	// The buckets are logarithmic, with two for each doubling from minPause to maxPause.
	minPause     = time.Millisecond
	pauseBuckets = 40
	maxPause     = minPause << (pauseBuckets / 2)
	// bucketMiddle is the typical pause in a bucket, as a fraction of the bucket's upper bound.
	bucketMiddle = 0.84
	// pauseFade is the decay that each new sample applies, so the histogram reflects about the last 512 pauses.
	pauseFade = 1 - 1.0/512
	// minPauses is the number of samples that are needed before the histogram is trusted.
	minPauses = 32
	// minReturning is the fraction of sessions that must return before their place expires. Sessions that return later
	// run without queueing, so a majority of them would evict the few residents.
	minReturning = 0.5
)

// SavingMargin is the ratio of saving to cost that is required to keep places. The margin is needed because the cost
// ignores the space that stays free for growth and the stragglers at the end of a batch, and because not every prompt
// would be evicted without session admission.
const SavingMargin = 2.5

// marginWithWaiters replaces SavingMargin while sessions are queued. If session admission stopped, they would all start
// at once, and nearly every prompt would be evicted. This margin is the break-even point for three times as many agents
// as the caches can hold.
const marginWithWaiters = 1.25

func pauseLimit(bucket int) time.Duration {
	return time.Duration(float64(minPause) * math.Exp2(float64(bucket+1)/2))
}

// Add records a pause that has ended, with a weight of 1.
func (p *Pauses) Add(pause time.Duration) { p.add(pause, 1) }

func (p *Pauses) add(pause time.Duration, weight float64) {
	p.count(weight)
	p.end(pause, weight)
}

func (p *Pauses) isKnown() bool { return p != nil && p.samples == minPauses }

// count records a pause whose length is not known yet.
func (p *Pauses) count(weight float64) {
	p.samples = min(p.samples+1, minPauses)
	p.counted = p.counted*pauseFade + weight
	for i := range p.ended {
		p.ended[i] *= pauseFade
	}
}

// end records the length of a pause that was passed to count before.
func (p *Pauses) end(pause time.Duration, weight float64) {
	if pause < maxPause {
		p.ended[int(2*math.Log2(float64(max(pause, minPause))/float64(minPause)))] += weight
	}
}

// Shortest returns a histogram of only the shortest pauses. share is their fraction of all pauses, from 0 to 1.
func (p *Pauses) Shortest(share float64) *Pauses {
	shortest := &Pauses{counted: share * p.counted}
	left := shortest.counted
	for i, sessions := range p.ended {
		shortest.ended[i] = min(sessions, left)
		left -= shortest.ended[i]
	}
	return shortest
}

// BestKeep returns how long a paused session should keep its place, or 0 if keeping it is never worthwhile. It chooses
// the bucket bound with the highest saving minus cost. refill is the refill time.
//
// For example, while other sessions are queued, a place that takes 10 % of a cache leaves 10 % of the engine's batch
// empty for the whole pause. That is the cost. If the session returns in time, the place saves 10 % of the refill time.
// The size of the place cancels out.
func (p *Pauses) BestKeep(refill time.Duration) time.Duration {
	return p.bestKeep(refill, SavingMargin)
}

func (p *Pauses) bestKeep(refill time.Duration, margin float64) (keep time.Duration) {
	var back, away, best float64 // back: the sessions that return within limit; away: the sum of their pauses
	for i, sessions := range p.ended {
		limit := pauseLimit(i)
		back += sessions
		away += sessions * float64(limit) * bucketMiddle
		saving := back * float64(refill)
		cost := away + max(p.counted-back, 0)*float64(limit)
		if saving-cost > best && saving >= margin*cost && back >= minReturning*p.counted {
			best = saving - cost
			keep = limit
		}
	}
	return keep
}
