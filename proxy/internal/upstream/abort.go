package upstream

import (
	"context"
	"fmt"
)

// ErrAborted is the error of Do, and of reading its response, for a request that Abort has ended. It is no failure of
// the backend.
var ErrAborted = fmt.Errorf("a command has aborted the request: %w", context.Canceled)

// AbortTarget is what a command that aborts requests knows one by.
type AbortTarget struct {
	// Arrival is the number of the last abort before the request came.
	Arrival uint64
	Model   string
	// IDs are its X-Request-Id and those in its body; "" for none.
	IDs [3]string
}

// CountRunning returns how many requests with a Work the engine has not ended, of those that match accepts. match runs
// under the stall watch's lock.
func (c *Client) CountRunning(match func(*AbortTarget) bool) (n int) {
	c.stalls.eachRunning(match, func(*roundTrip) { n++ })
	return n
}

// Abort ends those requests with ErrAborted, and closes their connections, at which engines stop working on them.
func (c *Client) Abort(match func(*AbortTarget) bool) {
	c.stalls.eachRunning(match, func(e *roundTrip) { e.cancel(ErrAborted) })
}

func (w *stallWatch) eachRunning(match func(*AbortTarget) bool, visit func(*roundTrip)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for e := range w.requests {
		if e.computes && !e.hasLength.Load() && !e.hasError.Load() && !e.whole.Load() && e.ctx.Err() == nil && match(&e.work.Target) {
			visit(e)
		}
	}
}
