package tenant

import (
	"context"
	"sync"
)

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

// Pause takes a request out of its concurrency limits while session admission queues it. The queue
// is the gateway's choice, so it must not keep the tenant's other requests out. The caller must
// call Resume. A request is paused only once.
//
// A limit of N lets each node pause N requests. Further ones keep counting, so the limit still
// bounds the memory that a tenant takes. For those, Pause may be called again.
func (p Permit) Pause() {
	if p.permit == nil || p.wasPaused {
		return
	}
	for s := range scopes {
		if key := p.keys[s]; key != "" && p.l.paused.tryAdd(key, p.limits[s].Concurrent) {
			p.giveBack(s)
			p.pausedKeys[s] = key
		}
	}
}

// Resume admits a paused request again, ahead of the requests that wait for its limits. If it
// returns false, the caller must continue with Limiter.Await, or end the request. describe is
// called only for a paused request.
func (p Permit) Resume(ctx context.Context, describe func() Request) bool {
	if p.permit == nil || p.pausedKeys == [scopes]string{} {
		return true
	}
	for _, key := range p.pausedKeys {
		if key != "" {
			p.l.paused.remove(key)
		}
	}
	p.pausedKeys, p.wasPaused = [scopes]string{}, true
	_, v := p.bookMissing(ctx, new(describe()), scopes)
	return v.OK
}
