package holding

import (
	"cmp"
	"math"
	"time"

	"kvca/state"
	"kvca/state/session"
)

const (
	// New sessions are admitted only up to a fraction of a cache that leaves the residents space to grow for
	// growthTurns turns. minEntryFill and maxEntryFill bound that fraction. See Fleet.entryFill.
	growthTurns                = 4
	minEntryFill, maxEntryFill = 0.5, 0.85
	// maxEntryFill applies in any case after a wait of growthRefills times the refill time, or of maxGrowthWait if that
	// is shorter. A longer wait only delays first tokens.
	growthRefills, maxGrowthWait = 2, 30 * time.Second
	// tightFill is the fill above which one more prefill evicts other sessions. It is also the lowest fraction to which
	// misses can reduce the limit of a model with state checkpoints, which needs extra memory during prefill.
	tightFill = 0.75
	// maxUnheld is the largest fraction of the caches that requests which cannot be queued may use. Above it, queueing
	// stops, because the other sessions would spend most of their time in the queue.
	maxUnheld = 0.75
	// maxNeed caps the free space that a waiter needs, as a fraction of the cache. Residents yield the rest once the
	// waiter runs. Without the cap, a large waiter would block the queue until a cache is empty.
	maxNeed = 0.5
	// A prompt is too short to need a place if it is below session.FullBytes and a cache could hold more than
	// shortPrompts prompts of its length.
	shortPrompts = 32
	// slotBytes is the assumed prompt length for a cache of which only the number of slots is known.
	slotBytes = 64 << 10
	// minIdle is the shortest time after which an engine counts as idle. A shorter gap means little, because the
	// sessions of one batch often pause at the same time.
	minIdle = time.Second
)

// Table stores the places. It is a session.Places, or a wrapper that also sends each record to the peers.
type Table interface {
	Record(p session.Place)
	Previous(conversation session.Key, chain []uint64, promptBytes int64) (session.Place, bool)
	Waiting(conversation, key session.Key, chain []uint64, promptBytes int64) (session.Place, bool)
	Resident(key session.Key, now time.Duration) (session.Place, bool)
	SharedBytes(p *session.Place, cache *session.Cache, now time.Duration) int64
	Usages(dst []session.CacheUsage, caches []session.Cache, now time.Duration) []session.CacheUsage
	Waiters(model session.Key) []session.Waiter
	OwesPlace(p *session.Place) bool
	Model(model session.Key, refill, now time.Duration) session.ModelState
	Watch(p *session.Place, bytes int64, changed chan struct{}) (stop func())
	OpeningsGoOn(model, tenant session.Key, refill time.Duration) bool
	HasSurplusOpenings(model, tenant session.Key, refill time.Duration) bool
}

// Cache is the KV cache of one backend, or of one of its data-parallel ranks.
type Cache struct {
	Name session.Cache
	// Size is the capacity, in either sessions or bytes. Both are 0 if the capacity is unknown.
	Size session.Usage
	// MayHoldMore is true if Size is only a lower bound. MayHoldLess is true if Size may be too high, because the model
	// also stores state checkpoints in the cache. A running request does not pin its checkpoints, so in a nearly full
	// cache each prefill evicts the other residents' prompts, and all of them keep missing.
	MayHoldMore, MayHoldLess bool
	// Generation changes when the cache is emptied.
	Generation uint64
	// RunningLength is the total length of all running requests in bytes, as package kvca/router/queue/room tracks it.
	// It is 0 if that package is not in use.
	RunningLength int64

	limit session.Usage // what the residents may use, or 0 for no limit
	usage session.CacheUsage
	// entryFill is the fraction of limit up to which new sessions are admitted.
	entryFill float64
}

// fill returns a usage as a fraction of the limit. It is above 1 if the usage does not fit, and 0 without a limit.
func (c *Cache) fill(u session.Usage) float64 {
	switch {
	case c.limit.Sessions > 0:
		return float64(u.Sessions) / float64(c.limit.Sessions)
	case c.limit.Bytes > 0:
		return float64(u.Bytes) / float64(c.limit.Bytes)
	}
	return 0
}

// excess returns how far a new session of the given size would overfill the cache beside others, as a multiple of the
// session's own size.
func (c *Cache) excess(others session.Usage, bytes int64) float64 {
	most := c.entryFill
	if c.limit.Sessions > 0 { // a growing session still takes one slot, so no headroom is needed
		most = 1
	}
	if over := c.fill(others.With(bytes)) - most; over > 0 {
		return over / c.fill(session.Usage{}.With(max(bytes, 1)))
	}
	return 0
}

// Fleet is a snapshot of the caches of one model. Set the exported fields, and then call Read. A Fleet can be reused
// for the next snapshot.
type Fleet struct {
	Table Table
	// Holds reports whether the block map has a block on a backend.
	Holds func(backend state.BackendNumber, hash uint64) bool
	Model session.Key
	// Caches lists the caches that can accept a session. The ranks of one backend must be adjacent.
	Caches []Cache
	// PrefillRate is one engine's prefill speed in bytes per second. It must be positive.
	PrefillRate float64
	Now         time.Duration

	// meanBytes is the mean size of the caches, or 0 if any size is unknown.
	meanBytes float64
	// room is the sum of the caches' limits in bytes. A cache without a limit contributes its size.
	room  float64
	state session.ModelState

	names  []session.Cache      // reused buffer
	usages []session.CacheUsage // reused buffer
}

// Read loads the residents' usage from the table, and computes the limit of each cache.
func (f *Fleet) Read() {
	f.meanBytes = meanBytes(f.Caches)
	f.state = f.Table.Model(f.Model, f.Refill(), f.Now)
	f.names = f.names[:0]
	for i := range f.Caches {
		f.names = append(f.names, f.Caches[i].Name)
	}
	f.usages = f.Table.Usages(f.usages[:0], f.names, f.Now)
	shares, learned := 0.0, 0
	for i := range f.Caches {
		c := &f.Caches[i]
		c.usage = f.usages[i]
		if share := c.learnedShare(); share > 0 {
			shares += share
			learned++
		}
	}
	f.room = 0
	for i := range f.Caches {
		c := &f.Caches[i]
		// A cache that has had no miss gets the mean correction of the other caches. Without a limit, it would attract
		// all of their sessions.
		c.setLimit(cmp.Or(c.learnedShare(), shares/float64(max(learned, 1))))
		f.room += bytesOf(cmp.Or(c.limit, c.Size))
	}
	for i := range f.Caches {
		f.Caches[i].entryFill = f.entryFill()
	}
}

// entryFill returns the fraction of a cache up to which new sessions are admitted. The space for growth shrinks while
// requests wait. At the start of a burst the engines are busy with first prompts, so a short wait costs little.
//
// For example, sessions grow by 10 % per turn, and the refill time is 10 s. The result is 0.6 while no request is
// queued, and 0.85 once one has waited for 20 s. If all sessions together fit into the caches, it rises to 1 instead.
func (f *Fleet) entryFill() float64 {
	most := maxEntryFill
	if f.allFit() {
		most = 1
	}
	least := min(max(1-growthTurns*f.state.Growth, minEntryFill), most)
	lasts := min(max(growthRefills*f.Refill(), 1), maxGrowthWait)
	return least + (most-least)*min(float64(f.state.LongestWait)/float64(lasts), 1)
}

// learnedShare returns the cache's session.Capacity as a multiple of its Size, or 0 if either is unknown.
func (c *Cache) learnedShare() float64 {
	switch {
	case c.Size.Sessions > 0:
		return c.usage.Capacity.Sessions / float64(c.Size.Sessions)
	case c.Size.Bytes > 0:
		return c.usage.Capacity.Bytes / float64(c.Size.Bytes)
	}
	return 0
}

// setLimit sets the limit to the cache's size times learned, a result of learnedShare. The limit differs from the size
// only in a direction in which the size is uncertain.
func (c *Cache) setLimit(learned float64) {
	least, share := 1.0, min(cmp.Or(learned, 1), 1)
	if c.MayHoldLess {
		least = tightFill
	}
	if c.MayHoldMore {
		share = learned
	}
	if share > 0 { // otherwise the cache has no limit until its first miss
		share = max(share, least)
	}
	c.limit.Sessions = int(math.Round(share * float64(c.Size.Sessions)))
	c.limit.Bytes = int64(share * float64(c.Size.Bytes))
	c.limit.Bytes -= min(c.unplacedBytes(), int64(questionShare*float64(c.limit.Bytes)))
}

// unplacedBytes returns the running bytes that no place accounts for: generated output, short prompts, and requests
// that bypass the gateway.
func (c *Cache) unplacedBytes() int64 { return max(c.RunningLength-c.usage.RunningBytes, 0) }

func meanBytes(caches []Cache) (bytes float64) {
	for i := range caches {
		size := caches[i].Size
		if size == (session.Usage{}) {
			return 0
		}
		bytes += bytesOf(size) / float64(len(caches))
	}
	return bytes
}

func bytesOf(size session.Usage) float64 { return float64(size.Bytes + int64(size.Sessions)*slotBytes) }

func prefillTime(bytes, rate float64) time.Duration {
	return time.Duration(bytes / rate * float64(time.Second))
}

// Refill returns the refill time of a cache of the given size. prefillRate is in bytes per second.
func Refill(size session.Usage, prefillRate float64) time.Duration {
	return prefillTime(bytesOf(size), prefillRate)
}

// Refill returns the refill time of a cache of the mean size.
func (f *Fleet) Refill() time.Duration { return prefillTime(f.meanBytes, f.PrefillRate) }

// Pays reports whether queueing has a benefit. The model's sessions must return soon enough to keep places for them,
// and requests that cannot be queued must leave them enough space. Pays is false while the size of any cache is
// unknown.
func (f *Fleet) Pays() bool {
	return f.state.Keep > 0 && float64(f.state.Unheld.Bytes) <= maxUnheld*f.room
}

// WaitersPrefill returns the time that the engines together need to prefill the prompts of all waiters once.
func (f *Fleet) WaitersPrefill() time.Duration {
	return prefillTime(float64(f.state.Waiters.Bytes)/float64(max(len(f.Caches), 1)), f.PrefillRate)
}

// HasWaiters reports whether a turn is queued on any node.
func (f *Fleet) HasWaiters() bool { return f.state.Waiters.Sessions > 0 }

// EqualWaiter returns the longest-queued turn, on any node, that has the same session and prompt as req.
func (f *Fleet) EqualWaiter(req *Request) (first session.Place, found bool) {
	if !f.HasWaiters() {
		return first, false
	}
	return f.Table.Waiting(req.Conversation, req.Session, req.Chain, req.Bytes)
}

// Bytes returns the total size of the caches, or 0 if any size is unknown.
func (f *Fleet) Bytes() float64 { return f.meanBytes * float64(len(f.Caches)) }

// Fill returns the fraction of the caches' total size that the residents use.
func (f *Fleet) Fill() float64 {
	return f.FillBy(func(c *Cache) session.Usage { return c.usage.Usage })
}

// FillBy is like Fill, but gets the usage of each cache from a function.
func (f *Fleet) FillBy(usage func(*Cache) session.Usage) float64 {
	taken := 0.0
	for i := range f.Caches {
		if c := &f.Caches[i]; c.Size.Sessions > 0 {
			taken += float64(usage(c).Sessions) * slotBytes
		} else {
			taken += float64(usage(c).Bytes)
		}
	}
	return taken / max(f.Bytes(), 1)
}

// isShort reports whether the given number of bytes is too small to be worth queueing for. cacheBytes is the size of a
// cache, or 0 if it is unknown.
func isShort(bytes int64, cacheBytes float64) bool { return bytes < shortBelow(cacheBytes) }

func shortBelow(cacheBytes float64) int64 {
	if cacheBytes == 0 {
		return session.FullBytes
	}
	return min(session.FullBytes, int64(math.Ceil(cacheBytes/shortPrompts)))
}

// canEverHold reports whether any cache is large enough for a prompt of the given length.
func (f *Fleet) canEverHold(bytes int64) bool {
	for i := range f.Caches {
		if c := &f.Caches[i]; c.limit.Bytes == 0 || bytes <= max(c.Size.Bytes, c.limit.Bytes) {
			return true
		}
	}
	return false
}

// find returns the cache with the given name, or nil if it is not among the caches that can accept a session.
func (f *Fleet) find(name session.Cache) *Cache {
	for i := range f.Caches {
		if f.Caches[i].Name == name {
			return &f.Caches[i]
		}
	}
	return nil
}

// Admits reports whether the next waiter, which needs the given number of bytes, can be admitted.
func (f *Fleet) Admits(bytes int64) bool {
	onlyQuestionsWait := !f.state.HasSessions && f.state.Waiters.Sessions > 0
	return !f.Pays() || onlyQuestionsWait || f.hasRoom(bytes) || f.questionsKeepSessionsOut()
}

// questionsKeepSessionsOut reports whether there are fewer resident sessions than caches, not counting questions, while
// all waiters are sessions. This guards against starvation: questions that need almost no space of their own are never
// queued, and their shared prefix can fill a small cache for as long as they keep arriving.
func (f *Fleet) questionsKeepSessionsOut() bool {
	s := &f.state
	return s.Waiters.Sessions > 0 && s.WaitingQuestions.Sessions == 0 && s.Residents.Sessions-s.Questions.Sessions < len(f.Caches)
}

// hasRoom reports whether any cache can accept a new session of the given size.
func (f *Fleet) hasRoom(bytes int64) bool {
	for i := range f.Caches {
		if f.takes(&f.Caches[i], bytes) {
			return true
		}
	}
	return false
}

// takes reports whether a cache can accept a new session of the given size. A full cache accepts it too if its engine
// has been idle for at least minIdle, and for as long as it would take to recompute what the new session evicts.
func (f *Fleet) takes(c *Cache, bytes int64) bool {
	longIdle := f.Now - max(prefillTime(float64(bytes), f.PrefillRate), minIdle)
	bytes = min(bytes, int64(maxNeed*float64(c.limit.Bytes)))
	isIdle := c.usage.Running == 0 && c.usage.IdleSince <= longIdle
	return isIdle || c.excess(c.usage.Usage, bytes) == 0
}

// allFit reports whether the residents and all waiters together fit into the caches. The result is false for the first
// minIdle of a wait, in which the rest of a burst may still arrive.
func (f *Fleet) allFit() bool {
	s := &f.state
	return s.LongestWait >= minIdle && float64(s.Residents.Bytes+s.Waiters.Bytes) <= f.room
}
