package backend

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// maxTurns is how many watchers of a pool may ask their backends at the same time, of
// those that are healthy and of the others each. With thousands at once on a machine that
// is short of CPU, answers wait in this process until their deadlines are over, and
// engines that are well are taken for dead.
const maxTurns = 256

// A watcher that waits much longer than usual for its backend waits for one that hangs:
// that costs nothing, so its turn goes to another one. How long that takes follows the
// time of the turns that were answered, within these bounds.
const (
	minTurn    = 250 * time.Millisecond
	maxTurn    = 2 * time.Second
	usualTurns = 8 // times the usual time
)

// turns bounds how many watchers are at work.
type turns struct {
	// Backends that hang do not delay the checks of healthy ones, which have turns of
	// their own.
	healthy, others chan struct{}
	usual           atomic.Int64 // smoothed time of a turn that was answered, in nanoseconds
}

func newTurns() *turns {
	return &turns{healthy: make(chan struct{}, maxTurns), others: make(chan struct{}, maxTurns)}
}

// limit is how long a turn counts at most.
func (t *turns) limit() time.Duration {
	return min(max(usualTurns*time.Duration(t.usual.Load()), minTurn), maxTurn)
}

// answered takes in how long a turn took.
func (t *turns) answered(took time.Duration) {
	usual := t.usual.Load()
	t.usual.Store(usual + (int64(took)-usual)/8) // one that is lost to another watcher's does no harm
}

// inTurn runs work when it is this watcher's turn, or at once when ctx has ended. The
// wait is no part of the deadlines that work sets.
func (w *watcher) inTurn(ctx context.Context, work func(context.Context)) {
	t := w.pool.turns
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
		t.answered(time.Since(began))
	}
}
