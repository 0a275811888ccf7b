package backend

import (
	"sync/atomic"
	"time"
)

// maxConcurrentProbes is how many watchers of a pool may ask their backends at the same time, of
// those that are healthy and of the others each. With thousands at once on a machine that
// is short of CPU, answers wait in this process until their deadlines are over, and
// engines that are well are taken for dead.
const maxConcurrentProbes = 256

// A probe that takes much longer than usual waits for a backend that hangs. That costs no CPU, so
// its permit goes to another probe. The time allowed follows the duration of answered probes,
// within these bounds.
const (
	minPermitTime    = 250 * time.Millisecond
	maxPermitTime    = 2 * time.Second
	permitTimeFactor = 8 // times the usual time
)

// probeLimiter bounds how many watchers are at work.
type probeLimiter struct {
	// Backends that hang do not delay the checks of healthy ones, which have permits of their own.
	healthy, others chan struct{}
	smoothed        atomic.Int64 // time of an answered probe, in nanoseconds
}

func newProbeLimiter() *probeLimiter {
	return &probeLimiter{healthy: make(chan struct{}, maxConcurrentProbes), others: make(chan struct{}, maxConcurrentProbes)}
}

// limit is how long a probe may hold its permit.
func (t *probeLimiter) limit() time.Duration {
	return min(max(permitTimeFactor*time.Duration(t.smoothed.Load()), minPermitTime), maxPermitTime)
}

// observe records how long an answered probe took.
func (t *probeLimiter) observe(took time.Duration) {
	usual := t.smoothed.Load()
	t.smoothed.Store(usual + (int64(took)-usual)/8) // one that is lost to another watcher's does no harm
}
