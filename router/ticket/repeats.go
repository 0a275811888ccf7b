package ticket

import (
	"math/bits"
	"sync/atomic"
	"time"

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

// minTestedShare is the part of a prompt that must be tested. Errors in the ratio of bytes to tokens explain a smaller one.
const minTestedShare = 0.125

// returnedPrompt is what a request has of an earlier one on its backend. The zero value is nothing.
//
// A prompt that returns to the backend which had it puts the cache's size to a test. Its depth is how many blocks the backend has
// been sent in between. The mirror knows the depth of what it holds, and estimates that of what it has dropped. Package fleet
// learns the size from the depths at which they hit and miss.
type returnedPrompt struct {
	// The part from..to is tested. What comes before it has been used more recently, such as a system prompt.
	from, to int64
	depth    int
}

// findReturn looks at a request that goes to the eligible backend i. The ticket has its reach.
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
