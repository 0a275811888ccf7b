package split

import (
	"context"
	"fmt"
	"time"

	"kvca/proxy/timing"

	"kvca/proxy/internal/panics"
)

// pusherInterval is how often a request that waits for a push looks at its prefill engine's health.
const pusherInterval = 500 * time.Millisecond

// errPusherGone wraps context.Canceled, so that the decode engine is not blamed for it.
var errPusherGone = fmt.Errorf("the prefill engine is gone, and may not have pushed its blocks: %w", context.Canceled)

// watchPusher returns the decode leg's context. For a push it ends with errPusherGone if the prefill
// engine fails, restarts or is removed: the decode engine does not notice that, and waits without end.
// Call stop, once or more, when the first output has come.
func (s *Splitter) watchPusher(parent context.Context, t *transfer) (ctx context.Context, stop func()) {
	if !t.push {
		return parent, func() {}
	}
	ctx, cancel := context.WithCancelCause(parent)
	watching, endWatch := context.WithCancel(parent)
	pool := s.service.pool
	var watcher panics.Group
	watcher.Go(func() {
		for timing.Sleep(watching, pusherInterval) {
			if restarts, down := t.prefill.Liveness(); down || restarts != t.restarts || pool.Of(t.prefill.Facts()) != t.prefill {
				cancel(errPusherGone)
				return
			}
		}
	})
	return ctx, func() { endWatch(); watcher.Wait() }
}

// confirmLoss blames the suspect if the plain request has succeeded. Otherwise the fault may be the
// request's, and one client could have a prefill engine paused for all.
func (s *Splitter) confirmLoss() {
	if s.fallback.Began() {
		s.suspect.ReportTransfer(false)
	}
	s.fallback = nil
}
