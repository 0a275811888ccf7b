package backend

import (
	"context"
	"net/http"
	"sync"
	"time"

	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/reported"
	"kvca/router/fleet"
)

const (
	// contextCheckTimeout bounds one check, and so the time for which it keeps requests away from
	// the engine.
	contextCheckTimeout = 10 * time.Minute
	// firstContextCheckGap is the pause after a check without a result. Each further pause is
	// contextCheckBackoff times as long.
	firstContextCheckGap = time.Minute
	contextCheckBackoff  = 8
	// drainTimeout is how long a check waits for the running requests. A node that no longer
	// assumes a shared context keeps sending more.
	drainTimeout = 2 * time.Minute
	// drainPoll is how often a check checks whether the engine's requests have ended. It is longer
	// than a peer needs to learn of a lock.
	drainPoll = 100 * time.Millisecond
)

// contextCheck finds out whether llama.cpp's slots share one context, which the server does not
// report. With a context of 8,192 tokens, four slots have 8,192 together by default, and 8,192 each
// with --parallel 4.
//
// KVCA assumes a shared context, since an overflow fails all running requests. When that assumption
// makes a request wait, the watcher takes the engine out of use for a moment, and runs
// dialect.TestSlotContexts on it.
type contextCheck struct {
	result dialect.SlotContexts
	// next is the earliest start of a check, and gap the pause before it.
	next time.Time
	gap  time.Duration

	// running gets the result of the check that has been started, and is nil if there is none.
	running chan dialect.SlotContexts
	cancel  context.CancelFunc
}

// stop ends a running check, and waits for its goroutine.
func (c *contextCheck) stop() {
	if c.running != nil {
		c.cancel()
		<-c.running
		c.running = nil
	}
}

// checkContexts starts a check if a request has waited for space in an assumed context.
func (w *watcher) checkContexts(ctx context.Context, now time.Time) {
	c := &w.contextCheck
	shared := w.facts.Described().SharedContext
	isNeeded := w.facts.TakeContextWait() && shared.From == fleet.FromDefault && c.result == dialect.UnknownContexts
	// KVCA cannot keep away requests that bypass it, and the test could make them fail.
	if c.running != nil || !isNeeded || now.Before(c.next) || w.facts.Bypass() > 0 {
		return
	}
	ctx, c.cancel = context.WithTimeout(ctx, contextCheckTimeout)
	result := make(chan dialect.SlotContexts, 1)
	c.running = result
	go func() { result <- w.testContexts(ctx, shared.Value) }()
}

// finishContextCheck applies the result that contextCheck.running has delivered.
func (w *watcher) finishContextCheck(result dialect.SlotContexts, now time.Time) {
	c := &w.contextCheck
	c.cancel()
	c.running = nil
	c.result = result
	c.gap = max(firstContextCheckGap, contextCheckBackoff*c.gap)
	c.next = now.Add(c.gap)
	w.pool.log.Info("tested whether the backend's slots share a context", "backend", w.config.ID, "context", result.String())
	w.engine.Update(func(e *reported.Engine) { e.Properties.Capacity = c.apply(e.Properties.Capacity) })
	w.publishCapacity()
}

// apply drops the assumption of a shared context, if a check has disproved it.
func (c *contextCheck) apply(capacity fleet.Capacity) fleet.Capacity {
	if c.result == dialect.OwnContexts && capacity.SharedContext.From == fleet.FromDefault {
		capacity.Tokens = dialect.FromEngine(capacity.Slots.Value * capacity.SharedContext.Value)
		capacity.SharedContext = fleet.Sourced[int]{}
	}
	return capacity
}

// testContexts runs the test once the engine's requests have ended. All nodes keep new ones away
// meanwhile.
func (b *Backend) testContexts(ctx context.Context, contextTokens int) dialect.SlotContexts {
	lock := b.pool.registry.LockContext(ctx, b.facts)
	defer lock.Unlock()
	draining, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()
	for isIdle := false; !isIdle; isIdle = lock.IsIdle() {
		select {
		case <-draining.Done():
			return dialect.UnknownContexts
		case <-time.After(drainPoll):
		}
	}
	get := func(path string, into any) error {
		_, err := b.GetJSON(ctx, path, into)
		return err
	}
	return dialect.TestSlotContexts(b.Reported().Models.Base(), contextTokens, get, func(path string, bodies ...[]byte) []dialect.Reply {
		replies := make([]dialect.Reply, len(bodies))
		var requests sync.WaitGroup
		for i, body := range bodies {
			requests.Go(func() {
				// An error leaves the status at 0.
				replies[i].Status, replies[i].Body, _ = b.askAsideWith(ctx, http.MethodPost, path, b.probeHeader, body)
			})
		}
		requests.Wait()
		return replies
	})
}
