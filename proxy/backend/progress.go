package backend

import (
	"context"
	"io"
	"slices"
	"sync/atomic"
	"time"

	"kvca/router"
)

// Work describes a request that makes an engine compute. Only such requests show whether an engine
// makes progress, since others are answered without its scheduler.
type Work struct {
	// Model is the model whose other backends may take the request if this one stalls or sleeps before
	// the first output. With "" it stays.
	Model string
	// Fallbacks are further models that may take it. The slice must not change.
	Fallbacks []string
}

type workKey struct{}

// WithWork marks the requests that Do, PostOnce and Delegate get with the returned context. They copy
// *w when they begin.
func WithWork(ctx context.Context, w *Work) context.Context {
	return context.WithValue(ctx, workKey{}, w)
}

// MarkOutput says that a response has had its first output, so that all its further bytes are
// progress of its engine. body is as for LimitPauses.
func MarkOutput(body io.Reader) {
	if e, ok := body.(*roundTrip); ok && e.computes {
		e.hasOutput.Store(true)
		e.watch.markProgress()
	}
}

// eviction says which requests have to leave an engine that makes no progress.
type eviction uint8

const (
	evictNone    eviction = iota
	evictMovable          // those without output, if another backend can take them
	evictBegun            // also those with output, which end with an error
)

// abandonAfterTicks is how many ticks a client must have waited for its leaving to count.
const abandonAfterTicks = 2

// drought is what has happened at a backend since its last progress.
type drought struct {
	epoch     uint64        // grows with each progress
	waited    time.Duration // for so long at least one request has waited
	abandoned int           // requests whose clients left before any output
	evict     eviction
}

// progress is the part of a stallWatch that follows its engine's progress.
type progress struct {
	made    atomic.Bool // since drought was last brought up to date
	drought drought     // guarded by stallWatch.mu
}

// markProgress records that the engine has computed something.
func (w *stallWatch) markProgress() {
	if !w.progress.made.Load() {
		w.progress.made.Store(true)
	}
}

// currentDrought returns the drought for reading and writing. w.mu is held.
func (w *stallWatch) currentDrought() *drought {
	p := &w.progress
	if p.made.Swap(false) {
		p.drought = drought{epoch: p.drought.epoch + 1}
	}
	return &p.drought
}

// updateDrought calls f with the drought, under the watch's lock.
func (w *stallWatch) updateDrought(f func(*drought)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f(w.currentDrought())
}

// tickProgress adds a tick to the drought, and evicts requests. w.mu is held.
func (w *stallWatch) tickProgress(step time.Duration) {
	d, waits := w.currentDrought(), false
	for e := range w.requests {
		if !e.computes || e.waited.Load() == notWaiting {
			continue
		}
		waits = true
		e.ticks++
		if w.mustLeave(e, d.evict) {
			e.cancel(ErrLost)
		}
	}
	if waits {
		d.waited += step
	}
}

// mustLeave reports whether an eviction ends e. A request that no other backend can take stays, since
// the engine may be at work on a very long step.
func (w *stallWatch) mustLeave(e *roundTrip, evict eviction) bool {
	switch {
	case evict == evictNone:
		return false
	case e.hasOutput.Load():
		return evict == evictBegun
	}
	return e.work.Model != "" && (w.hasOtherBackend(e.work.Model) || slices.ContainsFunc(e.work.Fallbacks, w.hasOtherBackend))
}

// hasOtherBackend reports whether the model has an eligible backend other than the watched one.
func (w *stallWatch) hasOtherBackend(model string) bool {
	members, _ := w.backend.pool.Model(model)
	others := router.Request{Tried: []*router.Backend{w.backend.facts}}
	return others.BestEligibility(members) == router.Eligible
}

// countAbandoned counts a request that ends, if its client has given up on it. w.mu is held.
func (w *stallWatch) countAbandoned(e *roundTrip) {
	if e.ticks < abandonAfterTicks || e.hasOutput.Load() {
		return
	}
	if cause := context.Cause(e.ctx); cause != nil && cause != ErrLost {
		w.currentDrought().abandoned++
	}
}
