package upstream

import (
	"context"
	"io"
	"slices"
	"sync/atomic"
	"time"
)

// Work describes a request that makes an engine compute. Only such requests show whether an engine
// makes progress, since others are answered without its scheduler.
type Work struct {
	// Model is the model whose other backends may take the request if this one stalls or sleeps before
	// the first output. With "" it stays.
	Model string
	// Fallbacks are further models that may take it. The slice must not change.
	Fallbacks []string
	// Target is for Client.Abort.
	Target AbortTarget
	// Waiter may be nil. It is called on the goroutine of Do.
	Waiter Waiter
}

type workKey struct{}

// WithWork marks the requests that Do, PostOnce and Delegate get with the returned context. They copy
// *w when they begin.
func WithWork(ctx context.Context, w *Work) context.Context {
	return context.WithValue(ctx, workKey{}, w)
}

// MarkOutput says that a response has had its first output, so that all its further data is
// progress of its engine. Comments are no data. body is as for LimitPauses.
func MarkOutput(body io.Reader) {
	if e, ok := body.(*roundTrip); ok && e.computes {
		e.hasOutput.Store(true)
		e.watch.markProgress()
	}
}

// MarkError says that a response of status 2xx reports an error or an abort, so that its end is no progress. body is as
// for LimitPauses.
func MarkError(body io.Reader) {
	if e, ok := body.(*roundTrip); ok {
		e.hasError.Store(true)
	}
}

// Eviction says which requests have to leave an engine that makes no progress.
type Eviction uint8

// The evictions.
const (
	EvictNone    Eviction = iota
	EvictMovable          // those without output, if another backend can take them
	EvictBegun            // also those with output, which end with an error
)

// abandonAfterTicks is how many ticks a client must have waited for its leaving to count.
const abandonAfterTicks = 2

// Drought is what has happened at a backend since its last progress.
type Drought struct {
	Epoch     uint64        // grows with each progress
	Waited    time.Duration // for so long at least one request has waited
	Abandoned int           // requests whose clients left before any output
	Evict     Eviction
}

// progress is the part of a stallWatch that follows its engine's progress.
type progress struct {
	made    atomic.Bool // since drought was last brought up to date
	drought Drought     // guarded by stallWatch.mu
}

// markProgress records that the engine has computed something.
func (w *stallWatch) markProgress() {
	if !w.progress.made.Load() {
		w.progress.made.Store(true)
	}
}

// currentDrought returns the drought for reading and writing. w.mu is held.
func (w *stallWatch) currentDrought() *Drought {
	p := &w.progress
	if p.made.Swap(false) {
		p.drought = Drought{Epoch: p.drought.Epoch + 1}
	}
	return &p.drought
}

// MarkProgress records that the engine has computed something, which ends its drought.
func (c *Client) MarkProgress() { c.stalls.markProgress() }

// UpdateDrought calls f with the drought, under the stall watch's lock. f may change it.
func (c *Client) UpdateDrought(f func(*Drought)) {
	c.stalls.mu.Lock()
	defer c.stalls.mu.Unlock()
	f(c.stalls.currentDrought())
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
		if w.mustLeave(e, d.Evict) {
			e.cancel(ErrLost)
		}
	}
	if waits {
		d.Waited += step
	}
}

// mustLeave reports whether an eviction ends e. A request that no other backend can take stays, since
// the engine may be at work on a very long step.
func (w *stallWatch) mustLeave(e *roundTrip, evict Eviction) bool {
	switch {
	case evict == EvictNone:
		return false
	case e.hasOutput.Load():
		return evict == EvictBegun
	}
	hasOther := w.client.config.HasOtherBackend
	return e.work.Model != "" && (hasOther(e.work.Model) || slices.ContainsFunc(e.work.Fallbacks, hasOther))
}

// countAbandoned counts a request that ends, if its client has given up on it. w.mu is held.
func (w *stallWatch) countAbandoned(e *roundTrip) {
	if e.ticks < abandonAfterTicks || e.hasOutput.Load() {
		return
	}
	if cause := context.Cause(e.ctx); cause != nil && cause != ErrLost && cause != ErrAborted {
		w.currentDrought().Abandoned++
	}
}
