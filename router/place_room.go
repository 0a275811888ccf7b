package router

import (
	"math"
	"time"

	"kvca/state/session"
)

const (
	// entryFill is how far a newcomer may fill the residents' share of a cache. The rest is for their growth.
	entryFill = 0.85
	// A prompt is short below MinSessionBytes, if a cache also holds shortPrompts of its like.
	shortPrompts = 32
	// slotBytes is the length of a prompt that is assumed where only the number of slots is known.
	slotBytes = 64 << 10
	// maxEvictionCost bounds what a session pays for the residents that it evicts, as a multiple of its own
	// prefill. Beyond it a cache is lost anyway.
	maxEvictionCost = 2
	// minIdle is the shortest time for which a backend counts as staying idle. Sessions of one batch pause together.
	minIdle = time.Second
)

// backendCache is the cache of one backend, or of one of its ranks, and the sessions in it.
type backendCache struct {
	// limit is what the residents may take, as either sessions or bytes. Both are 0 if that is unknown.
	limit session.Usage
	usage session.CacheUsage
}

// fill returns how much of the limit a usage takes. It is above 1 for one that does not fit.
func (c *backendCache) fill(u session.Usage) float64 {
	switch {
	case c.limit.Sessions > 0:
		return float64(u.Sessions) / float64(c.limit.Sessions)
	case c.limit.Bytes > 0:
		return float64(u.Bytes) / float64(c.limit.Bytes)
	}
	return 0
}

// excess returns how far a newcomer of so many bytes would overfill the cache beside others, as a multiple
// of its own size. Slots may all be filled, since sessions do not outgrow them.
func (c *backendCache) excess(others session.Usage, bytes int64) float64 {
	most := entryFill
	if c.limit.Sessions > 0 {
		most = 1
	}
	if over := c.fill(others.With(bytes)) - most; over > 0 {
		return over / c.fill(session.Usage{}.With(bytes))
	}
	return 0
}

// fleetCaches is a reading of the caches of one pool's backends. Router.placing guards it.
type fleetCaches struct {
	now    time.Duration
	rate   float64 // of prefill, in bytes of CBR a second
	caches []backendCache
	// meanBytes is their mean size in bytes of CBR, 0 if the size of any is unknown.
	meanBytes float64
	state     session.ModelState

	names  []session.Cache      // of caches
	usages []session.CacheUsage // scratch
}

// readCaches reads the members that can take a session. The caller holds r.placing for as long as it
// uses the result.
func (r *Router) readCaches(pool string, members []*Backend) *fleetCaches {
	f, m := &r.caches, r.models.get(pool)
	f.now = r.now()
	f.rate = m.prefillSpeed().Value
	f.caches = f.caches[:0]
	f.names = f.names[:0]
	usable := Eligible
	if new(Request).BestEligibility(members) == LastResortHolding { // a pause of all engines frees no room
		usable = LastResortHolding
	}
	for _, b := range members {
		if role, _ := b.Role(); b.Eligibility() != usable || role == RolePrefill {
			continue
		}
		limit, ranks := r.cacheSize(b, m), b.Ranks()
		limit.Bytes /= int64(ranks)
		for rank := range ranks {
			f.caches = append(f.caches, backendCache{limit: limit})
			f.names = append(f.names, session.Cache{Slot: b.Slot, Rank: rank})
		}
	}
	f.meanBytes = meanSize(f.caches)
	f.state = r.cfg.Places.Model(session.NameKey(pool), f.prefillTime(f.meanBytes), f.now)
	f.usages = r.cfg.Places.Usages(f.usages[:0], f.names, f.now)
	for i := range f.caches {
		c := &f.caches[i]
		c.usage = f.usages[i]
		c.limit.Sessions = int(math.Round(f.state.Share * float64(c.limit.Sessions)))
		c.limit.Bytes = int64(f.state.Share * float64(c.limit.Bytes))
	}
	return f
}

// cacheSize returns what a backend's ranks hold together, as backendCache.limit has it.
func (r *Router) cacheSize(b *Backend, m *model) session.Usage {
	bytes := int64(b.mirror.Load()) * int64(r.cfg.BlockSize)
	// The mirror errs towards a large tier. Sessions that fill a small one keep the GPU busy already.
	if tokens := b.cacheTokens(); b.hasTiers() && tokens.From != FromConfig {
		bytes = int64(float64(bytes) * min(minTierFactor*float64(b.gpuTokens())/float64(tokens.Value), 1))
	}
	saves := b.slotted.Load() && b.described().SavesSlots && m.survival[byLackOfSlots].With(1) >= 0.5
	if b.slotted.Load() && !saves {
		return session.Usage{Sessions: int(b.slots.Load())}
	}
	return session.Usage{Bytes: bytes}
}

func meanSize(caches []backendCache) (bytes float64) {
	for i := range caches {
		size := caches[i].limit
		if size == (session.Usage{}) {
			return 0
		}
		bytes += float64(size.Bytes+int64(size.Sessions)*slotBytes) / float64(len(caches))
	}
	return bytes
}

func (f *fleetCaches) prefillTime(bytes float64) time.Duration {
	return time.Duration(bytes / f.rate * float64(time.Second))
}

// holds reports whether holding any session can pay. It never does while the size of a cache is unknown.
func (f *fleetCaches) holds() bool { return f.state.Keep > 0 }

func (f *fleetCaches) isShort(bytes int64) bool {
	return bytes < MinSessionBytes && (f.meanBytes == 0 || float64(bytes)*shortPrompts < f.meanBytes)
}

// find returns the cache of that name, or nil if it can take no session.
func (f *fleetCaches) find(name session.Cache) *backendCache {
	for i := range f.caches {
		if f.names[i] == name {
			return &f.caches[i]
		}
	}
	return nil
}

// roomiest returns the cache that a newcomer of so many bytes leaves least filled.
func (f *fleetCaches) roomiest(bytes int64) (name session.Cache) {
	least := math.Inf(1)
	for i := range f.caches {
		c := &f.caches[i]
		if fill := c.fill(c.usage.With(bytes)); fill < least {
			name, least = f.names[i], fill
		}
	}
	return name
}

// hasRoom reports whether a newcomer of so many bytes may enter. It also may once a backend has idled for
// minIdle, and for as long as it would take to compute what the newcomer evicts.
func (f *fleetCaches) hasRoom(bytes int64) bool {
	longIdle := f.now - max(f.prefillTime(float64(bytes)), minIdle)
	for i := range f.caches {
		c := &f.caches[i]
		if c.usage.Sessions == 0 || c.usage.Running == 0 && c.usage.IdleSince <= longIdle || c.excess(c.usage.Usage, bytes) == 0 {
			return true
		}
	}
	return false
}

// HasPlace reports whether one of members, the backends of a pool, has room for a waiting session of so
// many bytes of CBR.
func (r *Router) HasPlace(pool string, members []*Backend, bytes int64) bool {
	r.placing.Lock()
	defer r.placing.Unlock()
	caches := r.readCaches(pool, members)
	return !caches.holds() || caches.hasRoom(bytes)
}

// CanHold reports whether a pool's sessions wait when its caches are full. They don't while the size of a cache is
// unknown, or most of them stay away for long.
func (r *Router) CanHold(pool string, members []*Backend) bool {
	r.placing.Lock()
	defer r.placing.Unlock()
	return r.readCaches(pool, members).holds()
}

// evictedPlaces returns cost.Input.Evicted in the memory of dst, which is empty: how much of the residents' prompts
// the session's novel work would evict.
func (q *selection) evictedPlaces(dst []float64) []float64 {
	p, r := q.req.Place, q.router
	if p == nil || p.keep == 0 || q.req.prefillLeg {
		return dst
	}
	dst = append(dst, make([]float64, len(q.eligible))...)
	r.placing.Lock()
	defer r.placing.Unlock()
	caches := r.readCaches(p.pool, q.eligible)
	for k := 0; k < len(caches.names); {
		slot, evicted := caches.names[k].Slot, math.Inf(1)
		for ; k < len(caches.names) && caches.names[k].Slot == slot; k++ {
			evicted = min(evicted, p.evicted(caches, k))
		}
		i := q.indexOf(slot)
		dst[i] = evicted * float64(min(q.novel(q.held[i]), p.record.Bytes))
	}
	return dst
}

// evicted returns how much of other sessions the turn would evict from cache k, as a multiple of its novel work.
func (p *Place) evicted(caches *fleetCaches, k int) float64 {
	c, rec := &caches.caches[k], &p.record
	others := c.usage.Usage
	if caches.names[k] == rec.Cache {
		others = session.Usage{Sessions: others.Sessions - 1, Bytes: others.Bytes - rec.Bytes}
	}
	return min(c.excess(others, rec.Bytes), maxEvictionCost)
}

// evictedOnRanks returns evicted for each of count ranks of the place's backend. It returns nil if no session is
// held, or the backend has no such ranks.
func (p *Place) evictedOnRanks(count int) (evicted []float64) {
	r := p.router
	r.placing.Lock()
	defer r.placing.Unlock()
	caches := r.readCaches(p.pool, []*Backend{p.ticket.Backend})
	if p.keep == 0 || len(caches.caches) != count {
		return nil
	}
	for k := range count {
		evicted = append(evicted, p.evicted(caches, k))
	}
	return evicted
}
