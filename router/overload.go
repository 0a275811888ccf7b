package router

import (
	"math/bits"
	"sync"
	"sync/atomic"
	"time"

	"kvca/router/internal/holding"
	"kvca/state/session"
)

// A fleet is overloaded when it is busy computing prompts that it has just had. A node tells that from
// its own requests, whether or not sessions may wait.

const (
	// recentPromptCount is the size of the table of recent prompts, at 8 bytes each. A prompt counts as
	// recent for recentFor.
	recentPromptCount = 1 << 14
	recentFor         = 10 * time.Minute
	stampBits         = 24
	stampUnit         = 10 * time.Millisecond
	// minRepeatBlocks is the length of the shortest chain that is remembered.
	minRepeatBlocks = 4

	// repeatMemory is over about how many requests the sums go. They need minRepeats prompts that were
	// recent, the last of them within repeatsValidFor.
	repeatMemory    = 64
	minRepeats      = 12
	repeatsValidFor = 3 * time.Minute
	// A fleet is overloaded if it computes overloadedLoss of the recent bytes again, that is as large a share of
	// all that it computes, and overloadedQueue of the requests wait behind another prompt.
	overloadedLoss  = 0.3
	overloadedQueue = 0.5
)

// recentPrompts remembers one block of each prompt, with the time of its last use in the low stampBits.
// A collision forgets the older one.
type recentPrompts [recentPromptCount]atomic.Uint64

func stampOf(now time.Duration) uint64 { return uint64(now/stampUnit) % (1 << stampBits) }

func (r *recentPrompts) add(hash uint64, now time.Duration) {
	r[hash%recentPromptCount].Store(hash>>stampBits<<stampBits | stampOf(now))
}

// age returns the time since a block's last use, and whether that is recent.
func (r *recentPrompts) age(hash uint64, now time.Duration) (time.Duration, bool) {
	entry := r[hash%recentPromptCount].Load()
	age := time.Duration((stampOf(now)-entry)%(1<<stampBits)) * stampUnit
	return age, entry>>stampBits == hash>>stampBits && age <= recentFor
}

// repeat says what a request repeats of a prompt that this node has routed a short while ago.
type repeat struct {
	bytes int64         // of CBR, 0 for nothing
	pause time.Duration // since that prompt's answer
	hash  uint64        // by which the request's own prompt is remembered, 0 if it is not
}

// roundBlocks rounds n down to three significant bits, so that a prompt and its next turns agree on a block.
func roundBlocks(n int) int {
	shift := max(bits.Len(uint(n))-3, 0)
	return n >> shift << shift
}

// findRepeat looks for a recent prompt that the request begins with, and remembers the request's own.
func (q *selection) findRepeat() repeat {
	chain, recent := q.req.Chain, &q.router.recent
	if len(chain) < minRepeatBlocks || q.req.SkipsCache || q.req.prefillLeg {
		return repeat{}
	}
	last := roundBlocks(len(chain))
	hash := chain[last-1]
	defer recent.add(hash, q.now)
	for blocks := last; 2*blocks > last; blocks = roundBlocks(blocks - 1) {
		if pause, ok := recent.age(chain[blocks-1], q.now); ok {
			return repeat{bytes: int64(blocks * q.router.cfg.BlockSize), pause: pause, hash: hash}
		}
	}
	return repeat{hash: hash}
}

// wasEvictedWaiting reports whether the prompts ahead in the engine's queue have pushed this one out. It stands
// in for the cached tokens of an engine that has reported no hit, as under total overload. Call it before the
// chain is learned. An unstreamed answer tells nothing, since it begins long after its prefill.
func (t *Ticket) wasEvictedWaiting() bool {
	b := t.Backend
	if t.repeat.bytes == 0 || t.matched == 0 || t.timing.ahead == 0 || t.timing.beginsLate || b.capacity.countsCached.Load() || b.slotted.Load() {
		return false
	}
	return !t.router.holds(b.Slot, t.chain[min(t.matched, len(t.chain))/2])
}

// repeats sums up a model's latest requests, in bytes of CBR. The zero value has none.
type repeats struct {
	mu                       sync.Mutex
	repeated, lost, computed float64
	// requests are those that had repeated bytes, and queued those of them that waited behind another prompt.
	requests, queued float64
	last             time.Duration  // when the latest of them ended
	pauses           session.Pauses // before each of them
	// refill is the time in which the latest one's backend computes as much as its cache holds, 0 if that is unknown.
	refill time.Duration
}

// countRepeat adds a request that ends to its model's sums. The caller holds the ticket's lock.
func (t *Ticket) countRepeat() {
	if !t.begun || !t.cacheable || t.Prefill != nil {
		return
	}
	now := t.router.now()
	if t.repeat.hash != 0 {
		t.router.recent.add(t.repeat.hash, now)
	}
	const fade = 1 - 1.0/repeatMemory
	s, cached := &t.model.repeats, t.cached.Load()
	evicted := t.evictedWaiting && t.promptTokens.Load() == 0
	if evicted {
		cached = 0
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.computed = s.computed*fade + float64(max(t.bytes-cached, 0))
	s.lost *= fade
	if evicted || t.repeat.bytes > cached && t.judgeHit(t.repeat.bytes) == HitEvicted {
		s.lost += float64(t.repeat.bytes - cached)
	}
	s.repeated = s.repeated*fade + float64(t.repeat.bytes)
	if t.repeat.bytes == 0 {
		return
	}
	s.requests = s.requests*fade + 1
	s.queued *= fade
	if t.timing.ahead > 0 {
		s.queued++
	}
	s.last = now
	s.pauses.Add(t.repeat.pause)
	s.refill = holding.Refill(t.router.cacheSize(t.Backend, t.model), t.model.prefillSpeed().Value)
}

// Overload is what a node's latest requests show of one model's caches.
type Overload struct {
	// Recomputed is the share of recently sent prompts that engines computed again, 0 to 1. It is 0 while there
	// are too few of them to tell.
	Recomputed float64
	// Overloaded says that this takes much of the fleet's time.
	Overloaded bool
	// HoldingPays says that the sessions' pauses are short enough for --session-wait to raise throughput. It is true
	// as well while the size of the caches is unknown.
	HoldingPays bool
}

// Overload returns the state of a model.
func (r *Router) Overload(model string) Overload {
	s := &r.models.get(model).repeats
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.requests < minRepeats || s.repeated == 0 || r.now()-s.last > repeatsValidFor {
		return Overload{}
	}
	// Where the turn before went through another node, its whole time is part of what this node took for a pause.
	pauses := s.pauses.Shortest(1 / float64(r.nodeCount()))
	return Overload{
		Recomputed:  s.lost / s.repeated,
		Overloaded:  s.lost >= overloadedLoss*max(s.repeated, s.computed) && s.queued >= overloadedQueue*s.requests,
		HoldingPays: s.refill == 0 || pauses.BestKeep(s.refill) > 0,
	}
}

// nodeCount is how many nodes route requests, as far as the Loads say.
func (r *Router) nodeCount() int {
	if cluster, ok := r.loads.(interface{ NodeCount() int }); ok {
		return cluster.NodeCount()
	}
	return 1
}

// PlaceCounts sums up the places of one pool, over all nodes.
type PlaceCounts struct {
	// Residents run or have paused for a moment. Waiters are held.
	Residents, Waiters int
	LongestWait        time.Duration
}

// PlaceCounts returns the sums of a pool. They are 0 unless AskPlace is called.
func (r *Router) PlaceCounts(pool string) PlaceCounts {
	key, now := session.NameKey(pool), r.now()
	s := r.cfg.Places.Model(key, 0, now)
	counts := PlaceCounts{Residents: s.Residents.Sessions, Waiters: s.Waiters.Sessions}
	if counts.Waiters > 0 {
		counts.LongestWait = r.cfg.Places.LongestWait(key, now)
	}
	return counts
}
