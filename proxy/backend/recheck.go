package backend

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/router/fleet"
	"kvca/router/query"
)

// entryChecks tracks the backends that are about to enter service: they were added or undrained,
// and their health check has not ended. Requests that have no other backend wait for those checks.
type entryChecks struct {
	count atomic.Int32 // of pending; written under mu

	mu      sync.Mutex
	pending map[*Backend]time.Time // since when
	ended   chan struct{}          // closed and dropped when a check ends; nil if no request waits
}

func (e *entryChecks) begin(b *Backend) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.pending == nil {
		e.pending = make(map[*Backend]time.Time)
	}
	e.pending[b] = time.Now()
	e.count.Store(int32(len(e.pending)))
}

// end records a check of b that began at the given time. One that began too early does not count.
func (e *entryChecks) end(b *Backend, began time.Time) {
	if e.count.Load() == 0 {
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if since, pending := e.pending[b]; !pending || began.Before(since) {
		return
	}
	delete(e.pending, b)
	e.count.Store(int32(len(e.pending)))
	if e.ended != nil {
		close(e.ended)
		e.ended = nil
	}
}

// next returns a channel that is closed when a check ends, or nil if none is pending for a backend
// that matters.
func (e *entryChecks) next(matters func(*Backend) bool) <-chan struct{} {
	e.mu.Lock()
	defer e.mu.Unlock()
	for b := range e.pending {
		if !matters(b) {
			continue
		}
		if e.ended == nil {
			e.ended = make(chan struct{})
		}
		return e.ended
	}
	return nil
}

// awaitChecks waits while a backend that matters has a check pending, for
// PoolConfig.DiscoveryTimeout at most.
func (p *Pool) awaitChecks(ctx context.Context, matters func(*Backend) bool) {
	ctx, cancel := context.WithTimeout(ctx, p.config.DiscoveryTimeout)
	defer cancel()
	for ended := p.entering.next(matters); ended != nil; ended = p.entering.next(matters) {
		select {
		case <-ended:
		case <-ctx.Done():
			return
		}
	}
}

// AwaitReplacement returns at once if a backend of the model is eligible. Otherwise it waits for
// the health checks of those that have just been added or undrained and may serve it, until one is
// eligible, ctx ends or PoolConfig.DiscoveryTimeout is over.
func (p *Pool) AwaitReplacement(ctx context.Context, model string) {
	isServed := func() bool {
		members, _ := p.Model(model)
		return new(query.Request).BestEligibility(members) == fleet.Eligible
	}
	if p.entering.count.Load() == 0 || model == "" || isServed() {
		return
	}
	p.awaitChecks(ctx, func(b *Backend) bool {
		names := b.Reported().Models.Names()
		standing := b.facts.Standing()
		return standing != fleet.Draining && standing != fleet.PodNotReady && (len(names) == 0 || slices.Contains(names, model)) && !isServed()
	})
}

// AwaitCheck waits for the health check that follows the backend's addition or the end of its
// drain, until ctx ends or PoolConfig.DiscoveryTimeout is over.
func (b *Backend) AwaitCheck(ctx context.Context) {
	b.pool.awaitChecks(ctx, func(other *Backend) bool { return other == b })
}

// recheck asks for the health check of a backend that enters service again.
func (p *Pool) recheck(b *Backend) {
	p.mu.Lock() // so that a backend which is removed leaves no entry
	defer p.mu.Unlock()
	if p.backends[b.config.ID] == b && !p.closed {
		p.entering.begin(b)
		b.inbox.relistNow()
	}
}
