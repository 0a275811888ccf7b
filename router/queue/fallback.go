package queue

import (
	"maps"
	"time"
)

const (
	// lastingFallback is how long a node must keep falling back before Queue.Fallback reports it.
	lastingFallback = 10 * time.Second
	// fallbackMemory is how long after the last fallback Queue.Fallback stops reporting it. A node that can't share the
	// queue falls back every five or six seconds.
	fallbackMemory = 2 * fallbackFor
)

// Fallback says why a node schedules its own waiters. The zero value means that the node shares the cluster's queue.
//
// A node in fallback tries the proper scheduler again after fallbackFor, which bridges a reload or a pause. If the
// fallback lasts, the node's clients get only the capacity that the scheduler's waiters leave unused.
type Fallback struct {
	// Scheduler is the node that should admit the waiters.
	Scheduler string
	// IsSilent says that the scheduler does not respond. Otherwise the scheduler has another kind of limit, or none of
	// the engines.
	IsSilent bool
}

// fallbacks has the recent fallbacks of at most maxContended pools.
type fallbacks map[string]fallbackSeries

// fallbackSeries describes consecutive fallbacks of one pool, with the cause of the latest.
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

// Fallback returns why this node has been in fallback for ten seconds or more, for the pool where that began first. It
// returns the zero value once the node has shared the queue, or has had no waiters, for ten seconds.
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
