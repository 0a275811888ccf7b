package backend

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// maxConcurrentProbes is how many watchers of a pool may ask their backends at the same time, of
// those that are healthy and of the others each. With thousands at once on a machine that
// is short of CPU, answers wait in this process until their deadlines are over, and
// engines that are well are taken for dead.
const maxConcurrentProbes = 256

// A watcher that waits much longer than usual for its backend waits for one that hangs:
// that costs nothing, so its turn goes to another one. How long that takes follows the
// time of the turns that were answered, within these bounds.
const (
	minSlotTime    = 250 * time.Millisecond
	maxSlotTime    = 2 * time.Second
	slotTimeFactor = 8 // times the usual time
)

// probeLimiter bounds how many watchers are at work.
type probeLimiter struct {
	// Backends that hang do not delay the checks of healthy ones, which have turns of
	// their own.
	healthy, others chan struct{}
	smoothed        atomic.Int64 // smoothed time of a turn that was answered, in nanoseconds
}

func newProbeLimiter() *probeLimiter {
	return &probeLimiter{healthy: make(chan struct{}, maxConcurrentProbes), others: make(chan struct{}, maxConcurrentProbes)}
}

// limit is how long a turn counts at most.
func (t *probeLimiter) limit() time.Duration {
	return min(max(slotTimeFactor*time.Duration(t.smoothed.Load()), minSlotTime), maxSlotTime)
}

// observe takes in how long a turn took.
func (t *probeLimiter) observe(took time.Duration) {
	usual := t.smoothed.Load()
	t.smoothed.Store(usual + (int64(took)-usual)/8) // one that is lost to another watcher's does no harm
}

// withProbeSlot runs work when it is this watcher's turn, or at once when ctx has ended. The
// wait is no part of the deadlines that work sets.
func (w *watcher) withProbeSlot(ctx context.Context, work func(context.Context)) {
	t := w.pool.probeLimiter
	places := t.others
	if w.isHealthy() {
		places = t.healthy
	}
	select {
	case places <- struct{}{}:
	case <-ctx.Done():
		work(ctx)
		return
	}
	var once sync.Once
	end := func() { once.Do(func() { <-places }) }
	defer end()
	defer time.AfterFunc(t.limit(), end).Stop()
	began := time.Now()
	work(ctx)
	if w.isHealthy() {
		t.observe(time.Since(began))
	}
}
