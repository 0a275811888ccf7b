package pace

import (
	"time"
)

// Pauses learns for how long the cache has to keep a model's long conversations. The zero value has seen none.
type Pauses struct{ longest, learnedAt time.Duration }

const (
	// After a follow-up that has lost its cache, pauses are taken to last firstPause at least. maxPause bounds them.
	firstPause = time.Minute
	maxPause   = 3 * time.Minute
)

// AddHit counts a follow-up that has found its cache after a pause.
func (p *Pauses) AddHit(pause, now time.Duration) {
	p.longest = min(max(p.longest-p.longest/32, pause+pause/2), maxPause)
	p.learnedAt = now
}

// AddMiss counts a follow-up that has lost its cache. Nothing tells its pause.
func (p *Pauses) AddMiss(now time.Duration) {
	p.longest = min(max(p.longest+p.longest/16, firstPause), maxPause)
	p.learnedAt = now
}

// Longest is 0 if no long conversation has gone on of late.
func (p *Pauses) Longest(now time.Duration) time.Duration {
	if now-p.learnedAt > maxPause {
		return 0
	}
	return p.longest
}
