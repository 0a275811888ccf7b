package session

import (
	"math"
	"time"
)

const (
	// Pauses are counted in buckets from minPause to maxPause, two for each doubling.
	minPause     = time.Millisecond
	pauseBuckets = 40
	maxPause     = minPause << (pauseBuckets / 2)
	// pauseFade is what each pause leaves of the counts, so they are of about the last 512.
	pauseFade = 1 - 1.0/512
	// minReturning is the share of sessions that must be back in time for holding any to pay.
	minReturning = 0.5
)

// pauses is how long a model's sessions stay away between their turns. Older pauses count less.
type pauses struct {
	begun float64
	// ended[i] lasted up to pauseLimit(i). The others go on, or their sessions are over.
	ended [pauseBuckets]float64
}

func pauseLimit(bucket int) time.Duration {
	return time.Duration(float64(minPause) * math.Exp2(float64(bucket+1)/2))
}

func (p *pauses) begin() {
	p.begun = p.begun*pauseFade + 1
	for i := range p.ended {
		p.ended[i] *= pauseFade
	}
}

func (p *pauses) end(pause time.Duration) {
	if pause < maxPause {
		p.ended[int(2*math.Log2(float64(max(pause, minPause))/float64(minPause)))]++
	}
}

// bestKeep returns for how long it pays to keep the place of a paused session, or 0 if it never does.
//
// Sessions that fill a cache keep its engine busy. So a place of a tenth of the cache costs a tenth of
// the engine's time while it is kept, and saves a tenth of refill if the session comes back in time.
func (p *pauses) bestKeep(refill time.Duration) (keep time.Duration) {
	var back, away, best float64 // sessions that are back, and the sum of their pauses
	for i, sessions := range p.ended {
		limit := pauseLimit(i)
		back += sessions
		away += sessions * float64(limit)
		gain := back*float64(refill) - away - max(p.begun-back, 0)*float64(limit)
		if gain > best && back >= minReturning*p.begun {
			best, keep = gain, limit
		}
	}
	return keep
}
