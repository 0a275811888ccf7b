package session

import (
	"math"
	"time"
)

// Pauses is how long sessions stay away between their turns. Older pauses count less. The zero value has none.
type Pauses struct {
	// counted is the weight of the pauses that have ended, or have outlasted their place. samples is their number, up to
	// minPauses.
	counted float64
	samples int
	// ended[i] lasted up to pauseLimit(i). The others go on, or their sessions are over.
	ended [pauseBuckets]float64
}

const (
	// Pauses are counted in buckets from minPause to maxPause, two for each doubling.
	minPause     = time.Millisecond
	pauseBuckets = 40
	maxPause     = minPause << (pauseBuckets / 2)
	// bucketMiddle is the usual pause of a bucket, as a share of its limit.
	bucketMiddle = 0.84
	// pauseFade is what each pause leaves of the counts, so they are of about the last 512.
	pauseFade = 1 - 1.0/512
	// minPauses is how many pauses it takes to judge a model's sessions.
	minPauses = 32
	// minReturning is the share of sessions that must be back in time. The others run at once, and would evict the few.
	minReturning = 0.5
)

// SavingMargin is how many times its cost a kept place must save. The cost leaves out the room that stays free for
// growth and the ragged end of a batch, and without holding not every prompt would be lost.
const SavingMargin = 2.5

// marginWithWaiters replaces SavingMargin while sessions wait. They would all enter at once if holding ended, and then nearly every prompt
// is lost. Three times as many agents as fit break even at this margin.
const marginWithWaiters = 1.25

func pauseLimit(bucket int) time.Duration {
	return time.Duration(float64(minPause) * math.Exp2(float64(bucket+1)/2))
}

// Add counts a pause that has ended, with the weight 1.
func (p *Pauses) Add(pause time.Duration) { p.add(pause, 1) }

func (p *Pauses) add(pause time.Duration, weight float64) {
	p.count(weight)
	p.end(pause, weight)
}

func (p *Pauses) isKnown() bool { return p.samples == minPauses }

// count adds a pause as one that goes on.
func (p *Pauses) count(weight float64) {
	p.samples = min(p.samples+1, minPauses)
	p.counted = p.counted*pauseFade + weight
	for i := range p.ended {
		p.ended[i] *= pauseFade
	}
}

// end records the length of a pause that was counted.
func (p *Pauses) end(pause time.Duration, weight float64) {
	if pause < maxPause {
		p.ended[int(2*math.Log2(float64(max(pause, minPause))/float64(minPause)))] += weight
	}
}

// Shortest returns the shortest pauses, which are that share of all, from 0 to 1.
func (p *Pauses) Shortest(share float64) *Pauses {
	shortest := &Pauses{counted: share * p.counted}
	left := shortest.counted
	for i, sessions := range p.ended {
		shortest.ended[i] = min(sessions, left)
		left -= shortest.ended[i]
	}
	return shortest
}

// BestKeep returns for how long it pays to keep the place of a paused session, or 0 if it never does. refill is
// the time in which a backend computes as much as its cache holds.
//
// While sessions wait, a place of a tenth of a cache keeps a tenth of the engine's batch empty for as long as its
// session is away. It saves a tenth of refill if the session comes back in time.
func (p *Pauses) BestKeep(refill time.Duration) time.Duration {
	return p.bestKeep(refill, SavingMargin)
}

func (p *Pauses) bestKeep(refill time.Duration, margin float64) (keep time.Duration) {
	var back, away, best float64 // sessions that are back, and the sum of their pauses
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
