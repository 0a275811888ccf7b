package backendstats

import (
	"slices"
	"sync"
	"time"
)

// TimeLimits finds the time limit of a proxy in front of the engines, from the fact that this
// node's attempts keep failing after the same time. The zero value is ready, and safe for
// concurrent use.
type TimeLimits struct {
	mu   sync.Mutex
	cuts []cut // the oldest first
}

const (
	// maxCuts bounds the disconnects that are kept, each for cutMemory. The oldest goes first.
	maxCuts   = 128
	cutMemory = 10 * time.Minute
	// minTimeLimit is shorter than the limit of any proxy in front of an engine.
	minTimeLimit = 2 * time.Second
	// A limit shows in minCuts attempts, twice as many as one request has. Their times differ by
	// less than 1/limitPrecision, and most other disconnects have not come at about that time too.
	minCuts        = 4
	limitPrecision = 50
	// minCutSpread is the least time between the first and the last of them. One crash ends a whole
	// batch at once.
	minCutSpread = 3 * time.Second
)

type cut struct {
	backend string
	after   time.Duration
	at      time.Time
}

// TimeLimit is a time after which attempts fail. The zero value is none.
type TimeLimit struct {
	After time.Duration
	// Attempts have failed at Backends in the last ten minutes. The count stops at 128.
	Attempts int
	Backends []string
}

// Add notes an attempt that a time limit may have ended after the given time.
func (l *TimeLimits) Add(backend string, after time.Duration, now time.Time) {
	if after < minTimeLimit {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cuts = append(l.cuts[max(len(l.cuts)+1-maxCuts, 0):], cut{backend, after, now})
}

// Find returns the time after which at least half of the recent disconnects have come.
func (l *TimeLimits) Find(now time.Time) (found TimeLimit) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cuts = slices.DeleteFunc(l.cuts, func(c cut) bool { return now.Sub(c.at) > cutMemory })
	for _, c := range l.cuts {
		alike := slices.DeleteFunc(slices.Clone(l.cuts), func(other cut) bool {
			return other.after < c.after || other.after > c.after+c.after/limitPrecision
		})
		if len(alike) < max(minCuts, (len(l.cuts)+1)/2, found.Attempts+1) || alike[len(alike)-1].at.Sub(alike[0].at) < minCutSpread {
			continue
		}
		found = TimeLimit{After: c.after, Attempts: len(alike)}
		for _, other := range alike {
			found.Backends = append(found.Backends, other.backend)
		}
	}
	slices.Sort(found.Backends)
	found.Backends = slices.Compact(found.Backends)
	return found
}
