package pace

import (
	"time"
)

// Pauses learns how long the cache has to keep a model's long conversations between two turns. It is a decaying maximum
// of the pauses, with a margin of 50 %. The zero value has seen no conversation.
type Pauses struct{ longest, learnedAt time.Duration }

const (
	// After a follow-up has missed the cache, pauses are assumed to last at least firstPause. They are never assumed to
	// exceed maxPause.
	firstPause = time.Minute
	maxPause   = 3 * time.Minute
)

// AddHit counts a follow-up that hit the cache after a pause.
func (p *Pauses) AddHit(pause, now time.Duration) {
	p.longest = min(max(p.longest-p.longest/32, pause+pause/2), maxPause)
	p.learnedAt = now
}

// AddMiss counts a follow-up that missed the cache. Its pause is unknown, so the estimate grows by 6 %.
func (p *Pauses) AddMiss(now time.Duration) {
	p.longest = min(max(p.longest+p.longest/16, firstPause), maxPause)
	p.learnedAt = now
}

// Longest returns the estimate, or 0 if no long conversation has continued recently.
func (p *Pauses) Longest(now time.Duration) time.Duration {
	if now-p.learnedAt > maxPause {
		return 0
	}
	return p.longest
}
