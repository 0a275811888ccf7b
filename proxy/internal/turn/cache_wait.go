package turn

import (
	"time"

	"kvca/router"
	"kvca/state"
)

// cacheWait is a request's wait for the full backend that has its prompt. It goes in rounds, as router.FullError
// describes. It belongs to the request's goroutine, and nil is no such wait.
type cacheWait struct {
	backend *router.Backend
	round   time.Duration
	// roundEnds is the end of this round, and zero once the wait is over. No round outlasts lastEnds.
	roundEnds, lastEnds time.Time
	timer               *time.Timer // set between begin and its stop
}

// newCacheWait leaves half of the time up to the request's deadline for a wait for any slot.
func newCacheWait(full *router.FullError, deadline time.Time) *cacheWait {
	now := time.Now()
	longest := min(router.MaxWaitRounds*full.Saves, deadline.Sub(now)/2)
	return &cacheWait{backend: full.Backend, round: full.Saves, roundEnds: now.Add(min(full.Saves, longest)), lastEnds: now.Add(longest)}
}

func (c *cacheWait) lasts() bool { return c != nil && !c.roundEnds.IsZero() }

func (c *cacheWait) end() { c.roundEnds = time.Time{} }

// begin counts the request as a waiter of the backend, and signals changed at the end of each round, until stop.
func (c *cacheWait) begin(changed chan struct{}) (stop func()) {
	c.backend.AddWaiters(1)
	c.timer = time.AfterFunc(time.Until(c.roundEnds), func() { state.Wake(changed) })
	return func() {
		c.timer.Stop()
		c.backend.AddWaiters(-1)
	}
}

// endRound does nothing before the end of a round. It then begins the next if othersWait, and else ends the wait.
func (c *cacheWait) endRound(othersWait func() bool) {
	now := time.Now()
	switch {
	case !c.lasts() || now.Before(c.roundEnds):
	case now.Before(c.lastEnds) && othersWait():
		round := min(c.round, c.lastEnds.Sub(now))
		c.roundEnds = now.Add(round)
		c.timer.Reset(round)
	default:
		c.end()
	}
}
