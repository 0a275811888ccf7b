package router

import (
	"math"
	"slices"
	"time"

	"kvca/router/internal/holding"
	"kvca/state/session"
)

// splitsAll reports whether prefill engines compute all prompts of a model with these backends. Only their caches
// can then save any work.
func (r *Router) splitsAll(members []*Backend) bool {
	return slices.ContainsFunc(members, isPrefillEngine) &&
		(r.cfg.Split.Mode == SplitAlways || !slices.ContainsFunc(members, (*Backend).answersAlone))
}

func isPrefillEngine(b *Backend) bool {
	role, _ := b.Role()
	return role == RolePrefill
}

// readFleet reads the caches of those members that can take a session. The caller holds r.placing for as long as it
// uses the result.
func (r *Router) readFleet(pool string, members []*Backend) *holding.Fleet {
	usable := Eligible
	if new(Request).BestEligibility(members) == LastResortHolding { // a pause of all engines frees no room
		usable = LastResortHolding
	}
	atPrefill := r.splitsAll(members)
	return r.readCaches(pool, slices.DeleteFunc(slices.Clone(members), func(b *Backend) bool {
		return b.Eligibility() != usable || isPrefillEngine(b) != atPrefill
	})...)
}

// readCaches is readFleet for exactly these backends.
func (r *Router) readCaches(pool string, backends ...*Backend) *holding.Fleet {
	f, m := &r.caches, sessionModel(backends...)
	f.Table = holdingTable(r.cfg.Places)
	f.Model = session.NameKey(pool)
	f.Now = r.now()
	f.PrefillRate = m.prefillSpeed().Value
	f.Caches = f.Caches[:0]
	for _, b := range backends {
		c := holding.Cache{Size: r.cacheSize(b, m), Generation: r.locations.Generation(b.Slot), InUse: r.memoryInUse(b) / int64(b.Ranks())}
		for rank := range b.Ranks() {
			c.Name = session.Cache{Slot: b.Slot, Rank: rank}
			f.Caches = append(f.Caches, c)
		}
	}
	f.Read()
	return f
}

// noteSessionModel records that a session of m has its place on b.
func (b *Backend) noteSessionModel(m *model) {
	if _, learned := m.PrefillRate(); learned || b.capacity.sessionModel.Load() == nil {
		b.capacity.sessionModel.Store(m)
	}
}

// unknownModel has the defaults of all estimates, and learns nothing.
var unknownModel model

// sessionModel returns the model whose estimates hold for the sessions on backends. A pool's name can't tell it: that may
// be of a side of a trial, or of a model that no request names.
func sessionModel(backends ...*Backend) *model {
	for _, b := range backends {
		if m := b.capacity.sessionModel.Load(); m != nil {
			return m
		}
	}
	return &unknownModel
}

// cacheSize returns what one of a backend's ranks holds, as holding.Cache has it.
func (r *Router) cacheSize(b *Backend, m *model) session.Usage {
	told := b.described()
	saves := told.SavesSlots && m.survival[byLackOfSlots].With(1, 1) >= 0.5
	if b.slotted.Load() && !saves {
		return session.Usage{Sessions: int(b.slots.Load())}
	}
	bytes := int64(b.mirror.Load()) * int64(r.cfg.BlockSize) / int64(b.Ranks())
	// The mirror errs towards a large tier where none is reported. Sessions that fill a small one keep the GPU busy
	// already.
	isReported := told.Tokens.Value > told.GPUTokens
	if tokens := b.cacheTokens(); b.hasTiers() && tokens.From != FromConfig && !isReported {
		bytes = int64(float64(bytes) * min(minTierFactor*float64(b.gpuTokens())/float64(tokens.Value), 1))
	}
	return session.Usage{Bytes: bytes}
}

// HasPlace reports whether one of members, the backends of a pool, has room for a waiting session of so
// many bytes of CBR.
func (r *Router) HasPlace(pool string, members []*Backend, bytes int64) bool {
	r.placing.Lock()
	defer r.placing.Unlock()
	return r.readFleet(pool, members).Admits(bytes)
}

// CanHold reports whether a pool's sessions wait when its caches are full. They don't while the size of a cache is
// unknown, or holding them would not pay.
func (r *Router) CanHold(pool string, members []*Backend) bool {
	r.placing.Lock()
	defer r.placing.Unlock()
	return r.readFleet(pool, members).Pays()
}

// WaitersPrefill returns the time in which members, the backends of a pool, compute the prompts of all its waiting
// sessions once. If turns wait for less than that, the fleet does nothing else.
func (r *Router) WaitersPrefill(pool string, members []*Backend) time.Duration {
	r.placing.Lock()
	defer r.placing.Unlock()
	return r.readFleet(pool, members).WaitersPrefill()
}

// evictedPlaces returns cost.Input.Evicted in the memory of dst, which is empty: how much of the residents' prompts
// the session would evict.
func (q *selection) evictedPlaces(dst []float64) []float64 {
	p, r := q.req.Place, q.router
	if p == nil || !p.turn.Pays() || q.req.prefillLeg != p.atPrefill {
		return dst
	}
	r.placing.Lock()
	defer r.placing.Unlock()
	f := r.readCaches(p.pool, q.eligible...)
	k := 0
	for i, b := range q.eligible {
		least := math.Inf(1)
		for ; k < len(f.Caches) && f.Caches[k].Name.Slot == b.Slot; k++ {
			c := &f.Caches[k]
			least = min(least, p.turn.Evicted(f, c)*float64(p.turn.Added(f, c, q.novel(q.held[i]))))
		}
		dst = append(dst, least)
	}
	return dst
}

// evictedOnRanks returns holding.Turn.Evicted for each of count ranks of the place's backend. It returns nil if no
// session is held, or the backend has no such ranks.
func (p *Place) evictedOnRanks(count int) (evicted []float64) {
	r := p.router
	r.placing.Lock()
	defer r.placing.Unlock()
	f := r.readCaches(p.pool, p.ticket.Backend)
	if !p.turn.Pays() || len(f.Caches) != count {
		return nil
	}
	for k := range f.Caches {
		evicted = append(evicted, p.turn.Evicted(f, &f.Caches[k]))
	}
	return evicted
}
