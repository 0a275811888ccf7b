package backend

import (
	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/reported"
	"kvca/router/fleet"
)

// publishCache passes a scrape's description of the cache to the router, if it has changed.
func (w *watcher) publishCache(load dialect.Load) {
	before, cache := w.Reported(), reported.CacheOf(&load)
	if load.SaltlessStore != before.SaltlessStore {
		w.engine.Update(func(e *reported.Engine) { e.SaltlessStore = load.SaltlessStore })
	}
	if cache != before.Cache {
		w.engine.Update(func(e *reported.Engine) { e.Cache = cache })
		w.publishCapacity()
	}
}

// MayFailWhenFull is false until the slots of some backend have shared a context.
func (p *Pool) MayFailWhenFull() bool { return p.hadSharedContext.Load() }

// publishCapacity passes the backend's description to the router.
func (b *Backend) publishCapacity() {
	b.publishing.Lock()
	defer b.publishing.Unlock()
	b.mu.Lock()
	e := b.Reported()
	c := e.Capacity(b.config.Slots, b.config.CacheTokens)
	b.mu.Unlock()
	if c.SharedContext.Value > 0 {
		b.pool.hadSharedContext.Store(true)
	}
	b.facts.Describe(c)
	b.publishRanks()
	b.pool.registry.SetCache(b.facts, c.Tokens.Value, e.Cache.BlockTokens)
}

// capacityReader is implemented by a Registry that adds what it learns from traffic, as the router
// does.
type capacityReader interface {
	Capacity(b *fleet.Backend, model string) fleet.Capacity
}

// learnedCapacity returns the description for status. The caller holds b.mu.
func (b *Backend) learnedCapacity(e *reported.Engine) fleet.Capacity {
	if reader, ok := b.pool.registry.(capacityReader); ok && len(e.Models.Names()) > 0 {
		return reader.Capacity(b.facts, e.Models.Names()[0])
	}
	return e.Capacity(b.config.Slots, b.config.CacheTokens)
}
