package ticket

import (
	"math/bits"
	"sync/atomic"
	"time"

	"kvca/state/cbr"
)

const (
	// recentPromptCount is the number of entries in recentPrompts, each of 8 bytes. A prompt counts as recent for
	// recentFor. An entry's timestamp has stampBits bits, and counts in units of stampUnit.
	recentPromptCount = 1 << 14
	recentFor         = 10 * time.Minute
	stampBits         = 24
	stampUnit         = 10 * time.Millisecond
	// minRepeatBlocks is the length of the shortest chain that is remembered.
	minRepeatBlocks = 4
)

// recentPrompts is a lock-free, direct-mapped hash table with one block hash per recent prompt. The low stampBits of an
// entry hold the time of the last use. A collision overwrites the older entry.
type recentPrompts [recentPromptCount]atomic.Uint64

func stampOf(now time.Duration) uint64 { return uint64(now/stampUnit) % (1 << stampBits) }

func (r *recentPrompts) add(hash uint64, now time.Duration) {
	r[hash%recentPromptCount].Store(hash>>stampBits<<stampBits | stampOf(now))
}

// age returns the time since a block's last use, and whether the block was found and is recent.
func (r *recentPrompts) age(hash uint64, now time.Duration) (time.Duration, bool) {
	entry := r[hash%recentPromptCount].Load()
	age := time.Duration((stampOf(now)-entry)%(1<<stampBits)) * stampUnit
	return age, entry>>stampBits == hash>>stampBits && age <= recentFor
}

// repeat describes the prefix that a request shares with a prompt that this node has routed recently. If engines
// recompute much of these prefixes, the model's caches are thrashing.
type repeat struct {
	bytes int64         // the length of the prefix, or 0
	pause time.Duration // the time since the response to the earlier prompt
	hash  uint64        // the key of this request's prompt in recentPrompts, or 0
	// holdable is true if --session-wait auto may queue the request. followUp is true if the request continues a
	// conversation.
	holdable, followUp bool
}

// roundBlocks rounds n down to three significant bits, for example 37 to 32, so that a later turn can find a prompt's
// entry with a few lookups.
func roundBlocks(n int) int {
	shift := max(bits.Len(uint(n))-3, 0)
	return n >> shift << shift
}

// findRepeat looks for a recent prompt that is a prefix of the request's prompt, and adds the request's prompt to the
// table.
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

// minTestedShare is the smallest fraction of a prompt whose miss counts as evidence of the cache size. Errors in the
// conversion between bytes and tokens can explain a smaller miss.
const minTestedShare = 0.125

// returnedPrompt is the part of a prompt that an earlier request has sent to the same backend. The zero value means
// that there is none.
//
// Such a prompt tests the size of the backend's cache. Its depth is its LRU reuse distance: the number of blocks that
// the backend has received since the prompt's last use. The mirror knows the depth of the blocks that it has, and
// estimates the depth of the blocks that it has dropped. Package fleet estimates the cache size from the depths at
// which prompts hit and miss.
type returnedPrompt struct {
	// Only the bytes between from and to are tested. The bytes before from, such as a system prompt, were used more
	// recently.
	from, to int64
	depth    int
}

// findReturn returns the returnedPrompt of a request on the eligible backend i. t.reach must be set.
func (r *planReader) findReturn(t *Ticket, i int) returnedPrompt {
	reach := &t.reach
	switch {
	case !t.cacheable || reach.IsArriving:
	case reach.IsEvictedHere || reach.IsExpiredHere:
		return returnedPrompt{from: r.Match.HeldBy(t.Backend.Number), to: reach.Seen, depth: reach.DroppedDepth}
	case r.Match.IsOnlyHolder(i) && t.Backend.ReportsHits() && t.Backend.MayShrink():
		p := returnedPrompt{to: int64(t.matched * r.Tables.BlockSize), depth: r.Tables.Locations.Depth(t.Backend.Number, r.Query.Now-r.Match.Walk.Idle)}
		if r.Match.Shared < p.to {
			p.from = r.Match.Shared
		}
		return p
	}
	return returnedPrompt{}
}
