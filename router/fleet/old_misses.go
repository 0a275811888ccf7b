package fleet

import (
	"sync"
	"time"

	"kvca/state/blockmap"
)

// minOldMisses is the number of long-idle prompts that must miss, without a contradicting hit, before the block map
// forgets anything.
const minOldMisses = 3

// oldMisses counts the cache misses of long-idle prompts that this node has seen on one backend. They show that the
// engine has lost its older prompts, either in a restart that its metrics do not reveal, or to clients that bypass the
// gateway.
//
// For example, three prompts miss that were last used 5, 3 and 2 hours ago. Engines evict in LRU order, so everything
// that has been idle for at least 2 hours is gone, and the block map forgets it. Prompts that were used more recently
// stay.
//
// Only prompts that have been idle for at least blockmap.RecentIdle count. A more recent prompt can miss for many other
// reasons, such as the chat template.
type oldMisses struct {
	mu    sync.Mutex
	count int
	// latestUse is the most recent last use among the counted prompts.
	latestUse time.Duration
}

// add records the hit or miss of a prompt that was last used at usedAt. A hit on a prompt that is at least as old as
// latestUse resets the count. If isLost is true, the engine has lost everything that was not used after until.
func (o *oldMisses) add(usedAt time.Duration, missed bool) (until time.Duration, isLost bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !missed {
		if usedAt <= o.latestUse {
			o.count = 0
		}
		return 0, false
	}
	if o.count == 0 || usedAt > o.latestUse {
		o.latestUse = usedAt
	}
	o.count++
	if o.count < minOldMisses {
		return 0, false
	}
	o.count = 0
	return o.latestUse, true
}

// LearnLoss records the cache hit or miss of a request that was routed at routedAt, when its prompt had been unused on
// b for idle. If b has lost its older prompts (see oldMisses), they are removed from the block map.
func (m *Mirrors) LearnLoss(b *Backend, e Evidence, routedAt, idle time.Duration) {
	// Each rank and each slot has its own cache, so there is no common LRU order.
	if idle < blockmap.RecentIdle || b.Ranks() > 1 || b.IsSlotted() {
		return
	}
	// An estimation error can explain the loss of less than a third.
	missed := e.Verdict.IsMiss() && e.Believed-e.Cached >= e.Believed/3
	if e.Believed < MinEvidenceTokens || !missed && e.Verdict != HitKept {
		return
	}
	if until, isLost := b.capacity.oldMisses.add(routedAt-idle, missed); isLost {
		m.tables.Locations.ForgetUnusedSince(b.Number, until)
	}
}
