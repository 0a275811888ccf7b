package holding

import (
	"math"
	"slices"
	"time"

	"kvca/state/session"
)

// Turn is one request's handle on its session's place, from Fleet.Ask until Pause or End. It belongs to one goroutine.
//
// If Waits is true, the caller queues the turn and later calls Enter. Settle moves the place to another cache. Pause
// keeps the place for the next turn, and End frees it.
type Turn struct {
	table Table
	place session.Place
	// cacheBytes is the mean size of the caches when the turn asked for its place.
	cacheBytes float64
	pays       bool
	prefill    time.Duration
	// deadline and schedule are copied from the Request.
	deadline time.Duration
	schedule Schedule
	// home is the cache in which the session has kept its place since its previous turn, or nil. expectedBytes is the
	// length of the prefix that this cache should still have.
	home          *Cache
	expectedBytes int64
	// isCached is true if the block map still has the previous prompt in the home cache. hadRoom is true if that cache
	// was not filled beyond tightFill.
	isCached, hadRoom bool
	// wasQueued is true if the turn was admitted from the queue. hasYielded is true if the session gave up its place
	// before it was queued.
	wasQueued, hasYielded bool
	// rooms lists the caches that had space for the turn when it left the queue.
	rooms []session.Cache
	// neededNoRoom is true if residents shared nearly all of the prompt when the turn was admitted.
	neededNoRoom bool
}

const (
	// maxEvicted caps the charge for evicting residents, as a multiple of the turn's own prefill. A cache that is
	// overfilled by more than this thrashes anyway.
	maxEvicted = 2
	// wrongCacheCost is a routing penalty in bytes of prefill. It outweighs the penalties for slow start and for
	// another zone, but not the penalty for a certain failure.
	wrongCacheCost = 1 << 26
)

// Waits reports whether the turn is queued.
func (t *Turn) Waits() bool { return t.place.Stage == session.Waiting }

// Bytes returns the cache space that the turn needed when it asked for its place.
func (t *Turn) Bytes() int64 { return t.place.Bytes }

// Prefill returns the time that an engine needs to prefill the turn's Bytes.
func (t *Turn) Prefill() time.Duration { return t.prefill }

// SeemsEvicted reports whether a queued turn has yielded its place because it would miss the cache, and not for fairness.
func (t *Turn) SeemsEvicted() bool { return t.home != nil && t.place.Stay > 1 }

// Cache returns the cache that contains the turn's place.
func (t *Turn) Cache() session.Cache { return t.place.Cache }

// Lag returns the session's queueing time that later responses have not yet compensated for.
func (t *Turn) Lag() time.Duration { return t.place.Lag }

// HadRoom reports whether the session was resident in a cache with spare space when the request arrived.
func (t *Turn) HadRoom() bool { return t.hadRoom }

// Pays reports whether, when the turn asked for its place, the model had sessions and queueing them had a benefit.
func (t *Turn) Pays() bool { return t.pays }

// SavedPrefill estimates the prefill time per engine of f that the turn saved by keeping its place. It assumes that
// without session admission the waiters would run too and evict prompts at random. If the waiters have 40 % of all
// prompt bytes, for example, the turn would have lost 40 % of its prompt.
func (t *Turn) SavedPrefill(f *Fleet) time.Duration {
	if t.home == nil || t.Waits() {
		return 0
	}
	lost := float64(f.state.Waiters.Bytes) / float64(max(f.state.Waiters.Bytes+f.state.Residents.Bytes, 1))
	return prefillTime(lost*float64(t.place.Bytes)/float64(len(f.Caches)), f.PrefillRate)
}

// NeedsNoRoom reports whether residents now share nearly all of a waiter's prompt, for example because another sample
// of the same prompt was admitted. The waiter may then skip the queue.
func (t *Turn) NeedsNoRoom(now time.Duration) bool {
	shared := t.table.SharedBytes(&t.place, nil, now)
	return isShort(t.place.PromptBytes-shared, t.cacheBytes)
}

// Watch signals changed whenever NeedsNoRoom may have become true. The caller must call stop.
func (t *Turn) Watch(changed chan struct{}) (stop func()) {
	return t.table.Watch(&t.place, t.place.PromptBytes-shortBelow(t.cacheBytes)+1, changed)
}

// Enter admits a queued turn, whether or not a cache has space for it.
func (t *Turn) Enter(f *Fleet) {
	p := &t.place
	t.neededNoRoom = t.NeedsNoRoom(f.Now)
	p.Stage = session.Running
	p.At = f.Now
	p.Since = f.Now
	t.hasYielded = t.home != nil
	t.home = nil
	p.Keep = 0
	t.wasQueued = true
	for i := range f.Caches {
		if c := &f.Caches[i]; !t.neededNoRoom && f.takes(c, p.Bytes) {
			t.rooms = append(t.rooms, c.Name)
		}
	}
	t.Settle(f)
}

// Settle moves the place to the cache of f that is least full after adding the turn.
func (t *Turn) Settle(f *Fleet) {
	t.moveTo(t.roomiest(f))
	t.table.Record(t.place)
}

// SettleRank moves the place to another rank of its backend.
func (t *Turn) SettleRank(rank int) {
	t.place.Rank = rank
	t.table.Record(t.place)
}

// moveTo assigns the place to c without recording it. It does nothing if c is nil.
func (t *Turn) moveTo(c *Cache) {
	if c != nil {
		t.place.Cache = c.Name
		t.place.Generation = c.Generation
	}
}

// needIn returns the bytes that the turn needs in a cache, excluding the prefix that it shares with residents there.
func (t *Turn) needIn(f *Fleet, c *Cache) int64 {
	return t.place.PromptBytes - t.table.SharedBytes(&t.place, &c.Name, f.Now)
}

// roomiest returns the cache that is least full after adding the turn, or nil if f has no caches.
func (t *Turn) roomiest(f *Fleet) (best *Cache) {
	least := math.Inf(1)
	for i := range f.Caches {
		c := &f.Caches[i]
		if fill := c.fill(c.usage.With(t.needIn(f, c))); fill < least {
			best = c
			least = fill
		}
	}
	return best
}

// Evicted returns how much of other sessions' prompts a running turn would evict from the cache c, as a multiple of
// what the turn adds to c.
func (t *Turn) Evicted(f *Fleet, c *Cache) float64 {
	need, others := t.needIn(f, c), c.usage.Usage
	if c.Name == t.place.Cache {
		others = session.Usage{Sessions: others.Sessions - 1, Bytes: others.Bytes - need}
	}
	return min(c.excess(others, need), maxEvicted)
}

// EvictionCost returns the routing cost, in bytes of prefill, of a cache on which the request has novel (uncached)
// bytes to prefill. The cost is what the evicted sessions would have to recompute. A session that has yielded its place
// is charged for all the space that it needs, even if the engine still has part of its prompt.
//
// A request that left the queue because certain caches had space must go to one of them, unless another backend still
// has most of its prompt. Otherwise that space would stay free, and would keep admitting requests that then go to the
// full caches.
func (t *Turn) EvictionCost(f *Fleet, c *Cache, novel int64) float64 {
	if len(t.rooms) > 0 && !slices.Contains(t.rooms, c.Name) && 2*novel > t.place.Bytes {
		return wrongCacheCost
	}
	if t.hasYielded {
		novel = max(novel, t.needIn(f, c))
	}
	return t.Evicted(f, c) * float64(novel)
}

// ExpectedBytes returns the length of the prefix that the turn should have found in its cache. generation is the
// cache's current generation. The result is 0 unless the session kept its place in that cache and the cache has not
// been emptied since.
func (t *Turn) ExpectedBytes(generation uint64) int64 {
	if t.home == nil || t.home.Name != t.place.Cache || t.home.Generation != generation {
		return 0
	}
	return t.expectedBytes
}

// Pause ends a turn whose response finished at the given time. The session keeps its place for as long as that is
// worthwhile. prefillRate is in bytes per second. It is passed again because a new gateway only learns it from the
// first responses.
func (t *Turn) Pause(at time.Duration, prefillRate float64, e session.Evidence) {
	p := &t.place
	refill := prefillTime(t.cacheBytes, prefillRate)
	state := t.table.Model(p.Model, refill, at)
	p.Stage = session.Paused
	p.At = at
	p.Evidence = e
	switch {
	case p.IsQuestion():
		p.Keep = state.QuestionKeep
	case t.isSurplusOpening(refill):
		p.Keep = min(state.Keep, shortPause(refill))
	default:
		p.Keep = state.Keep
	}
	t.table.Record(*p)
}

// isSurplusOpening reports whether this is an agent's first turn that was admitted without needing space, while its
// tenant has many residents and its first turns are not known to be followed by a second turn. Nothing limits the
// number of such turns, so they keep their place only for a short pause.
func (t *Turn) isSurplusOpening(refill time.Duration) bool {
	return t.place.Opens && t.neededNoRoom && t.table.HasSurplusOpenings(t.place.Model, t.place.Owner.Tenant, refill)
}

// End frees the place of a turn that got no response.
func (t *Turn) End(now time.Duration) {
	t.place.Stage = session.Ended
	t.place.At = now
	t.table.Record(t.place)
}
