package backend

import (
	"sync/atomic"
	"time"
)

// maxConcurrentProbes is how many watchers of a pool may probe their backends at the same time.
// Healthy backends and the others each have this limit. With thousands at once on a machine that is
// short of CPU, responses wait in this process until their deadlines expire, and healthy engines
// count as dead.
const maxConcurrentProbes = 256

// A probe that takes much longer than usual waits for a backend that hangs. That costs no CPU, so
// its permit goes to another probe. The time allowed follows the duration of answered probes,
// within these bounds.
const (
	minPermitTime    = 250 * time.Millisecond
	maxPermitTime    = 2 * time.Second
	permitTimeFactor = 8 // times the usual time
)

// probeLimiter bounds how many watchers probe at the same time.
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
	// An update that is lost in a race with another watcher does no harm.
	t.smoothed.Store(usual + (int64(took)-usual)/8)
}
