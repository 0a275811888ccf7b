package queue

import (
	"maps"
	"time"
)

const (
	// lastingFallback is for how long a node must keep falling back before it counts as outside the queue.
	lastingFallback = 10 * time.Second
	// fallbackMemory is after how long without a new fallback a node counts as inside again. A node that stays outside falls back
	// every five or six seconds.
	fallbackMemory = 2 * fallbackFor
)

// Fallback says why a node admits its own waiters. The zero value is a node that shares the queue.
//
// In fallback a node admits its own waiters, and tries the scheduler again after fallbackFor. That bridges a reload or a pause.
// If it lasts, the node's clients get only the room that the scheduler's leave.
type Fallback struct {
	// Scheduler is the node that should admit them.
	Scheduler string
	// IsSilent says that it does not answer. Otherwise it has another limit, or none of the engines.
	IsSilent bool
}

// fallbacks has the recent fallbacks by pool, for maxContended pools at most.
type fallbacks map[string]fallbackSeries

// fallbackSeries is the fallbacks of one pool in a row, with the cause of the last.
type fallbackSeries struct {
	Fallback
	first, last time.Time
}

func (s fallbackSeries) isOver(now time.Time) bool { return now.Sub(s.last) > fallbackMemory }

func (all fallbacks) note(pool string, f Fallback, now time.Time) {
	if s := all[pool]; !s.isOver(now) {
		all[pool] = fallbackSeries{f, s.first, now}
		return
	}
	maps.DeleteFunc(all, func(_ string, s fallbackSeries) bool { return s.isOver(now) })
	if len(all) < maxContended {
		all[pool] = fallbackSeries{f, now, now}
	}
}

// Fallback returns why this node has been outside the shared queue for ten seconds or more, in the pool where that began first. It
// returns the zero value once the node has shared the queue for ten seconds, or has had no waiters.
func (q *Queue) Fallback() Fallback {
	now := time.Now()
	q.mu.Lock()
	defer q.mu.Unlock()
	longest := fallbackSeries{first: now}
	for _, s := range q.cluster.fallbacks {
		if !s.isOver(now) && s.last.Sub(s.first) >= lastingFallback && s.first.Before(longest.first) {
			longest = s
		}
	}
	return longest.Fallback
}
