package ticket

import (
	"math/bits"
	"sync/atomic"
	"time"

	"kvca/router/fleet"
	"kvca/router/holding"
	"kvca/state/cbr"
)

const (
	// recentPromptCount is the size of the table of recent prompts, at 8 bytes each. A prompt counts as
	// recent for recentFor.
	recentPromptCount = 1 << 14
	recentFor         = 10 * time.Minute
	stampBits         = 24
	stampUnit         = 10 * time.Millisecond
	// minRepeatBlocks is the length of the shortest chain that is remembered.
	minRepeatBlocks = 4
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

// repeat says what a request repeats of a prompt that this node has routed a short while ago. How much of such prompts the
// engines compute again shows whether a model's caches are overloaded.
type repeat struct {
	bytes int64         // of CBR, 0 for nothing
	pause time.Duration // since that prompt's answer
	hash  uint64        // by which the request's own prompt is remembered, 0 if it is not
	// holdable says that --session-wait auto may hold the request, and followUp that it continues a conversation.
	holdable, followUp bool
}

// roundBlocks rounds n down to three significant bits, such as 37 to 32, so that a prompt and its next turns agree on a block.
func roundBlocks(n int) int {
	shift := max(bits.Len(uint(n))-3, 0)
	return n >> shift << shift
}

// findRepeat looks for a recent prompt that the request begins with, and remembers the request's own.
func (r *planReader) findRepeat() repeat {
	chain, recent := r.Query.Chain, &r.issuer.recent
	found := repeat{holdable: r.Query.Request.IsHoldable(), followUp: r.Query.Phase == cbr.FollowUp}
	if len(chain) < minRepeatBlocks || r.Query.SkipsCache || r.Query.PrefillLeg {
		return found
	}
	last := roundBlocks(len(chain))
	found.hash = chain[last-1]
	defer recent.add(found.hash, r.Query.Now)
	// An earlier turn was shorter, so try each rounded length down to half of this one.
	for blocks := last; 2*blocks > last; blocks = roundBlocks(blocks - 1) {
		if age, ok := recent.age(chain[blocks-1], r.Query.Now); ok {
			found.bytes = int64(blocks * r.Tables.BlockSize)
			found.pause = max(age-r.Query.Waited, 0)
			break
		}
	}
	return found
}

// wasEvictedWaiting reports whether the prompts ahead in the engine's queue have pushed this one out. It stands
// in for the cached tokens of an engine that has reported no hit, as under total overload. Call it before the
// chain is learned. An unstreamed answer tells nothing, since it begins long after its prefill.
func (t *Ticket) wasEvictedWaiting() bool {
	b := t.Backend
	if t.repeat.bytes == 0 || t.matched == 0 || t.timing.ahead == 0 || t.timing.beginsLate || b.ReportsHits() || b.IsSlotted() {
		return false
	}
	// The block in the middle of the match stands for all of it.
	return !t.issuer.tables.Holds(b.Number, t.locations.chain[min(t.matched, len(t.locations.chain))/2])
}

// countRepeat adds a request that ends to its model's sums: what it has computed, what it has repeated, and how much of that was lost to
// eviction. A miss after a flush of the cache is left out. Refill is the time in which an engine computes a whole cache. The caller holds
// the ticket's lock.
func (t *Ticket) countRepeat() {
	if !t.begun || !t.cacheable || t.Prefill != nil {
		return
	}
	now := t.issuer.tables.Now()
	if t.repeat.hash != 0 {
		t.issuer.recent.add(t.repeat.hash, now)
	}
	if t.flushed.Load() {
		return
	}
	cached := t.cached.Load()
	evicted := t.evictedWaiting && t.promptTokens.Load() == 0
	if evicted {
		cached = 0
	}
	s := fleet.RepeatSample{
		Computed: max(t.bytes-cached, 0), Repeated: t.repeat.bytes, Pause: t.repeat.pause,
		Queued: t.timing.waited, Holdable: t.repeat.holdable, FollowUp: t.repeat.followUp, Backend: t.Backend.Number,
	}
	isShortHit := t.repeat.bytes > cached && !t.missedNothing.Load()
	if evicted || isShortHit && t.judgeHit(t.repeat.bytes) == fleet.HitEvicted {
		s.Lost = t.repeat.bytes - cached
	}
	if t.repeat.bytes > 0 {
		s.Refill = holding.Refill(t.issuer.fleet.Mirrors.CacheSize(t.Backend, t.model), t.model.PrefillSpeed().Value)
	}
	t.model.AddRepeat(&s, now)
	t.Backend.CountRepeat(&s)
}
