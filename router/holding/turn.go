package holding

import (
	"math"
	"slices"
	"time"

	"kvca/state/session"
)

// Turn is one turn's part of a cache, from Fleet.Ask until Pause or End. It belongs to one goroutine.
//
// A turn that Waits goes on with Enter. Settle moves its place to one of the caches that it is given. Pause keeps the place for
// the next turn, and End frees it.
type Turn struct {
	table Table
	place session.Place
	// cacheBytes is the fleet's meanBytes when the turn asked.
	cacheBytes float64
	pays       bool
	// deadline and schedule are those of its Request.
	deadline time.Duration
	schedule Schedule
	// home is the cache in which the session has kept its place since its last turn, or nil. expectedBytes is how much of the prompt that
	// cache should still have.
	home          *Cache
	expectedBytes int64
	// isCached says that the block map still has its last prompt at home. hadRoom says that that cache was not tight.
	isCached, hadRoom bool
	// wasQueued says that it has entered after a wait, and hasYielded that it has given up its place before that.
	wasQueued, hasYielded bool
	// rooms are the caches that had room for it when it left the queue.
	rooms []session.Cache
	// neededNoRoom says that residents had nearly all of its prompt when it entered.
	neededNoRoom bool
}

const (
	// maxEvicted bounds what a turn is charged for the residents that it evicts, as a multiple of its own prefill. Beyond it a cache is lost anyway.
	maxEvicted = 2
	// wrongCacheCost, in bytes of prefill, outweighs a backend's slow start or zone, but not a certain failure.
	wrongCacheCost = 1 << 26
)

// Waits reports whether the turn has to wait.
func (t *Turn) Waits() bool { return t.place.Stage == session.Waiting }

// Bytes is the room that the turn needed when it asked, in bytes of CBR.
func (t *Turn) Bytes() int64 { return t.place.Bytes }

// Cache is where the turn's place is.
func (t *Turn) Cache() session.Cache { return t.place.Cache }

// Lag is how long the session has been queued, beyond what its responses have made up for.
func (t *Turn) Lag() time.Duration { return t.place.Lag }

// HadRoom reports whether the session was resident in a cache with room to spare when the request arrived.
func (t *Turn) HadRoom() bool { return t.hadRoom }

// Pays reports whether the model had sessions, and they were worth holding, when the turn asked.
func (t *Turn) Pays() bool { return t.pays }

// SavedPrefill estimates how much time the turn has saved each engine of f by keeping its place. If the waiters ran too, and evicted
// prompts at random, it would have lost as large a share of its prompt as they have of all prompts.
func (t *Turn) SavedPrefill(f *Fleet) time.Duration {
	if t.home == nil || t.Waits() {
		return 0
	}
	lost := float64(f.state.Waiters.Bytes) / float64(max(f.state.Waiters.Bytes+f.state.Residents.Bytes, 1))
	return prefillTime(lost*float64(t.place.Bytes)/float64(len(f.Caches)), f.PrefillRate)
}

// NeedsNoRoom reports whether residents have come to hold nearly all of a waiter's prompt, as when another sample
// of its group has entered. It may then enter out of order.
func (t *Turn) NeedsNoRoom(now time.Duration) bool {
	shared := t.table.SharedBytes(&t.place, nil, now)
	return isShort(t.place.PromptBytes-shared, t.cacheBytes)
}

// Watch signals changed when NeedsNoRoom may have become true, until stop.
func (t *Turn) Watch(changed chan struct{}) (stop func()) {
	return t.table.Watch(&t.place, t.place.PromptBytes-shortBelow(t.cacheBytes)+1, changed)
}

// Enter ends the wait, whether or not a cache has room.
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

// Settle moves the place to the cache of f that it leaves least filled.
func (t *Turn) Settle(f *Fleet) {
	t.moveTo(t.roomiest(f))
	t.table.Record(t.place)
}

// SettleRank moves the place to another rank of its backend.
func (t *Turn) SettleRank(rank int) {
	t.place.Rank = rank
	t.table.Record(t.place)
}

// moveTo does nothing for nil.
func (t *Turn) moveTo(c *Cache) {
	if c != nil {
		t.place.Cache = c.Name
		t.place.Generation = c.Generation
	}
}

// needIn returns the bytes of CBR that the turn takes in a cache beside the other residents.
func (t *Turn) needIn(f *Fleet, c *Cache) int64 {
	return t.place.PromptBytes - t.table.SharedBytes(&t.place, &c.Name, f.Now)
}

// roomiest returns the cache that a newcomer leaves least filled, or nil if there is none.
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

// Evicted returns how much of other sessions a running turn would evict from one of f's caches, as a multiple of
// what it adds there.
func (t *Turn) Evicted(f *Fleet, c *Cache) float64 {
	need, others := t.needIn(f, c), c.usage.Usage
	if c.Name == t.place.Cache {
		others = session.Usage{Sessions: others.Sessions - 1, Bytes: others.Bytes - need}
	}
	return min(c.excess(others, need), maxEvicted)
}

// EvictionCost is the routing cost of a cache where the request has to compute novel bytes, in bytes of prefill. It is what other sessions
// have to compute again. A session that has yielded adds all that it needs, also where the engine still has some of it.
//
// A request that has left the queue because some cache had room must go there, unless another backend still has most of its prompt.
// Otherwise that room would stay free, and would admit one request after the other into the full caches.
func (t *Turn) EvictionCost(f *Fleet, c *Cache, novel int64) float64 {
	if len(t.rooms) > 0 && !slices.Contains(t.rooms, c.Name) && 2*novel > t.place.Bytes {
		return wrongCacheCost
	}
	if t.hasYielded {
		novel = max(novel, t.needIn(f, c))
	}
	return t.Evicted(f, c) * float64(novel)
}

// ExpectedBytes is how many bytes of CBR the turn should have found in its cache, which has that generation by now. It
// is 0 unless the session has kept its place there.
func (t *Turn) ExpectedBytes(generation uint64) int64 {
	if t.home == nil || t.home.Name != t.place.Cache || t.home.Generation != generation {
		return 0
	}
	return t.expectedBytes
}

// Pause ends a turn that was answered at a time. The session keeps its place for as long as that pays.
// prefillRate is as in Fleet: a new gateway knows it only from the first answers on.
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

// isSurplusOpening reports whether this is an agent's first turn that has entered without needing room, while its tenant has many residents
// and its first turns are not known to be followed up. Any number of those may come, so they keep their place only through a short pause.
func (t *Turn) isSurplusOpening(refill time.Duration) bool {
	return t.place.Opens && t.neededNoRoom && t.table.HasSurplusOpenings(t.place.Model, t.place.Owner.Tenant, refill)
}

// End frees the place of a turn that was not answered.
func (t *Turn) End(now time.Duration) {
	t.place.Stage = session.Ended
	t.place.At = now
	t.table.Record(t.place)
}
