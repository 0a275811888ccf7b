package control

import (
	"sync"
	"sync/atomic"
	"time"

	"kvca/proxy/backend"
)

const (
	// PollGap is the time between two calls of Enforcer.Poll for one command. Calls within that time share a result.
	PollGap = 50 * time.Millisecond
	// engineGrace is how long engines may end none of the aborted requests before the gateway does. A request that
	// its engine ends keeps the text that it has so far.
	engineGrace = 2 * time.Second
	// activeTime is how long an abort counts as under way without a sign of its command.
	activeTime = time.Second
)

// Enforcer ends the aborted requests that engines leave running. An engine's 200 is no proof of an abort: each of
// vLLM's API server processes knows only its own requests. The zero value is ready, and safe for concurrent use.
type Enforcer struct {
	mu        sync.Mutex
	polledAt  time.Time
	running   int          // at that time
	changedAt time.Time    // when running last changed
	activeAt  atomic.Int64 // of the last Begin or Poll, in Unix nanoseconds
}

// Begin says that engines are about to get an abort.
func (e *Enforcer) Begin() { e.activeAt.Store(time.Now().UnixNano()) }

// IsActive reports whether an abort is under way, so that it may be why an engine ends a request.
func (e *Enforcer) IsActive() bool { return time.Since(time.Unix(0, e.activeAt.Load())) < activeTime }

// Poll reports whether none of the requests that isAborted accepts runs at an engine any longer. It ends them once
// their number has stood still for engineGrace. Call it only after the engines have had the command.
func (e *Enforcer) Poll(pool *backend.Pool, isAborted func(*backend.AbortTarget) bool) (ended bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	now := time.Now()
	e.activeAt.Store(now.UnixNano())
	if now.Sub(e.polledAt) < PollGap {
		return e.running == 0
	}
	running, backends := 0, pool.Backends()
	for _, b := range backends {
		running += b.CountRunning(isAborted)
	}
	if running != e.running || now.Sub(e.polledAt) > engineGrace {
		e.changedAt = now
	}
	e.polledAt, e.running = now, running
	if running > 0 && now.Sub(e.changedAt) >= engineGrace {
		for _, b := range backends {
			b.Abort(isAborted)
		}
	}
	return running == 0
}
