package holding

import (
	"cmp"
	"math"
	"time"

	"kvca/state"
	"kvca/state/session"
)

const (
	// entryFill is how much of a cache newcomers may fill. The rest lets the residents grow.
	entryFill = 0.85
	// tightFill is the fill from which one more prefill evicts other sessions. A model with checkpoints needs extra memory to compute a
	// prompt, so misses may lower the size of its cache to this share.
	tightFill = 0.75
	// maxUnheld is how much of the caches may belong to requests that can't be queued. Beyond it, the others would mostly wait.
	maxUnheld = 0.75
	// maxNeed is the most that a waiter needs of a cache, as a share of it. Residents yield the rest once it runs.
	// Otherwise it would hold up the line until a cache is empty.
	maxNeed = 0.5
	// A prompt is short below session.FullBytes, if a cache also holds shortPrompts of its like.
	shortPrompts = 32
	// slotBytes is the length of a prompt that is assumed where only the number of slots is known.
	slotBytes = 64 << 10
	// minIdle is the shortest time for which a backend counts as staying idle. Sessions of one batch pause together.
	minIdle = time.Second
)

// Table is the table of places: a session.Places, or one that also tells the peers.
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

// Cache is the cache of one backend, or of one of its ranks.
type Cache struct {
	Name session.Cache
	// Size is what it holds, as either sessions or bytes of CBR. Both are 0 if that is unknown.
	Size session.Usage
	// MayHoldMore says that Size is only a lower bound. MayHoldLess says that it is an estimate, because the model has checkpoints.
	MayHoldMore, MayHoldLess bool
	// Generation changes when the cache is emptied.
	Generation uint64
	// RunningLength is that of all running requests in bytes of CBR, by the account of package kvca/router/queue/room. It is 0 without one.
	RunningLength int64

	limit session.Usage // what the residents may take; 0 for no limit
	usage session.CacheUsage
}

// fill returns how much of the limit a usage takes. It is above 1 for one that does not fit.
func (c *Cache) fill(u session.Usage) float64 {
	switch {
	case c.limit.Sessions > 0:
		return float64(u.Sessions) / float64(c.limit.Sessions)
	case c.limit.Bytes > 0:
		return float64(u.Bytes) / float64(c.limit.Bytes)
	}
	return 0
}

// excess returns how far a newcomer of so many bytes would overfill the cache beside others, as a multiple of its own size.
func (c *Cache) excess(others session.Usage, bytes int64) float64 {
	most := entryFill
	if c.limit.Sessions > 0 { // sessions do not outgrow their slots
		most = 1
	}
	if over := c.fill(others.With(bytes)) - most; over > 0 {
		return over / c.fill(session.Usage{}.With(max(bytes, 1)))
	}
	return 0
}

// Fleet is a reading of the caches of one model at one moment. Set the exported fields, and then call Read. It may be
// used again for the next reading.
type Fleet struct {
	Table Table
	// Holds reports whether the block map has a block on a backend.
	Holds func(backend state.BackendNumber, hash uint64) bool
	Model session.Key
	// Caches are those that can take a session. The ranks of one backend follow each other.
	Caches []Cache
	// PrefillRate is in bytes of CBR a second, and above 0.
	PrefillRate float64
	Now         time.Duration

	// meanBytes is the caches' mean size in bytes of CBR, 0 if the size of any is unknown.
	meanBytes float64
	// room is what the residents of all caches may take, in bytes of CBR. A cache without a limit counts with its size.
	room  float64
	state session.ModelState

	names  []session.Cache      // scratch
	usages []session.CacheUsage // scratch
}

// Read looks up what the residents take.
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
		// A cache that has had no miss is taken to be like those that have. Without a limit, it would draw all their sessions.
		c.setLimit(cmp.Or(c.learnedShare(), shares/float64(max(learned, 1))))
		f.room += bytesOf(cmp.Or(c.limit, c.Size))
	}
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

// setLimit corrects the cache's size by a learnedShare, as far as that size is in doubt.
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

// unplacedBytes is the length of what runs, and what no place stands for: answers, short prompts and requests past the gateway.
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

// Refill returns the time in which an engine computes as much as a cache of that size holds. prefillRate is as in Fleet.
func Refill(size session.Usage, prefillRate float64) time.Duration {
	return prefillTime(bytesOf(size), prefillRate)
}

// Refill is the time in which an engine computes as much as a cache of the mean size holds.
func (f *Fleet) Refill() time.Duration { return prefillTime(f.meanBytes, f.PrefillRate) }

// Pays reports whether queueing has a benefit. The model's sessions must come back soon enough to keep a place for them, and requests that
// can't be queued must leave them room. It is false while the size of a cache is unknown.
func (f *Fleet) Pays() bool {
	return f.state.Keep > 0 && float64(f.state.Unheld.Bytes) <= maxUnheld*f.room
}

// WaitersPrefill is the time in which the engines together compute the prompts of all waiters once.
func (f *Fleet) WaitersPrefill() time.Duration {
	return prefillTime(float64(f.state.Waiters.Bytes)/float64(max(len(f.Caches), 1)), f.PrefillRate)
}

// HasWaiters reports whether any node holds a turn.
func (f *Fleet) HasWaiters() bool { return f.state.Waiters.Sessions > 0 }

// EqualWaiter returns the turn of the same session and with the same prompt that any node has held longest.
func (f *Fleet) EqualWaiter(req *Request) (first session.Place, found bool) {
	if !f.HasWaiters() {
		return first, false
	}
	return f.Table.Waiting(req.Conversation, req.Session, req.Chain, req.Bytes)
}

// Bytes is the size of all caches together in bytes of CBR, 0 if that of any is unknown.
func (f *Fleet) Bytes() float64 { return f.meanBytes * float64(len(f.Caches)) }

// Fill is how much the residents take of all caches together, as a share of their Size.
func (f *Fleet) Fill() float64 {
	return f.FillBy(func(c *Cache) session.Usage { return c.usage.Usage })
}

// FillBy is Fill for another usage of each cache.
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

// isShort reports whether so many bytes of CBR take no room worth waiting for, in caches of cacheBytes or of
// an unknown size.
func isShort(bytes int64, cacheBytes float64) bool { return bytes < shortBelow(cacheBytes) }

func shortBelow(cacheBytes float64) int64 {
	if cacheBytes == 0 {
		return session.FullBytes
	}
	return min(session.FullBytes, int64(math.Ceil(cacheBytes/shortPrompts)))
}

// canEverHold reports whether some cache is large enough for a prompt of so many bytes of CBR.
func (f *Fleet) canEverHold(bytes int64) bool {
	for i := range f.Caches {
		if c := &f.Caches[i]; c.limit.Bytes == 0 || bytes <= max(c.Size.Bytes, c.limit.Bytes) {
			return true
		}
	}
	return false
}

// find returns the cache of that name, or nil if it can take no session.
func (f *Fleet) find(name session.Cache) *Cache {
	for i := range f.Caches {
		if f.Caches[i].Name == name {
			return &f.Caches[i]
		}
	}
	return nil
}

// Admits reports whether the next waiter may enter, which needs so many bytes of CBR.
func (f *Fleet) Admits(bytes int64) bool {
	onlyQuestionsWait := !f.state.HasSessions && f.state.Waiters.Sessions > 0
	return !f.Pays() || onlyQuestionsWait || f.hasRoom(bytes) || f.questionsKeepSessionsOut()
}

// questionsKeepSessionsOut reports whether a cache has no session although only sessions wait. Questions that need next to no room are
// never held, and the prefix that they share may fill a small cache for as long as they keep coming.
func (f *Fleet) questionsKeepSessionsOut() bool {
	s := &f.state
	return s.Waiters.Sessions > 0 && s.WaitingQuestions.Sessions == 0 && s.Residents.Sessions-s.Questions.Sessions < len(f.Caches)
}

// hasRoom reports whether any cache has room for a newcomer of so many bytes of CBR.
func (f *Fleet) hasRoom(bytes int64) bool {
	for i := range f.Caches {
		if f.takes(&f.Caches[i], bytes) {
			return true
		}
	}
	return false
}

// takes reports whether a cache has room for a newcomer of so many bytes. It also has room once its engine has been idle for minIdle, and
// for as long as it would take to compute what the newcomer evicts.
func (f *Fleet) takes(c *Cache, bytes int64) bool {
	longIdle := f.Now - max(prefillTime(float64(bytes), f.PrefillRate), minIdle)
	need := min(bytes, int64(maxNeed*float64(c.limit.Bytes)))
	return c.usage.Running == 0 && c.usage.IdleSince <= longIdle || c.excess(c.usage.Usage, need) == 0
}
