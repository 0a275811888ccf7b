package tenant

import (
	"context"
	"sync"
	"time"

	"kvca/internal/timing"
)

// minResumeGap is the shortest time between two attempts to resume a permit.
const minResumeGap = 50 * time.Millisecond

// pausedCounts has the number of paused permits for each key in Quotas. The zero value has none.
type pausedCounts struct {
	mu    sync.Mutex
	byKey map[string]int
}

// tryAdd counts a permit, unless the key already has most of them.
func (c *pausedCounts) tryAdd(key string, most int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byKey[key] >= most {
		return false
	}
	if c.byKey == nil {
		c.byKey = make(map[string]int)
	}
	c.byKey[key]++
	return true
}

func (c *pausedCounts) remove(key string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.byKey[key]--
	if c.byKey[key] == 0 {
		delete(c.byKey, key)
	}
}

// Pause takes a request out of its concurrency limits while session admission queues it. The queue is the gateway's choice, so it must not
// get the tenant's other requests rejected. The caller must call Resume.
//
// A limit of N lets each node pause N requests. Further ones keep counting, so the limit still bounds the memory that a tenant takes.
// For those, Pause may be called again.
func (p Permit) Pause() {
	if p.permit == nil {
		return
	}
	for s := range scopes {
		if key := p.keys[s]; key != "" && p.l.paused.tryAdd(key, p.limits[s].Concurrent) {
			p.cancel(s)
			p.pausedKeys[s] = key
		}
	}
}

// Resume books a paused request again. Where a limit is reached, it waits until ctx ends, and then returns the context's error.
func (p Permit) Resume(ctx context.Context) error {
	if p.permit == nil {
		return nil
	}
	for s, key := range p.pausedKeys {
		if key == "" {
			continue
		}
		for p.keys[s] == "" && ctx.Err() == nil {
			if v := p.l.quotas.Acquire(ctx, key, p.limits[s], p.tokens[s]); v.OK {
				p.keys[s] = key
			} else {
				timing.Sleep(ctx, max(v.RetryAfter, minResumeGap))
			}
		}
		p.l.paused.remove(key)
		p.pausedKeys[s] = ""
	}
	return ctx.Err()
}
