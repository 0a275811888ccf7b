package fleet

import (
	"sync"
	"time"

	"kvca/internal/heuristic"
	"kvca/state/blockmap"
)

// minOldMisses is how many such prompts must miss, without a hit that contradicts them.
const minOldMisses = 3

// oldMisses are the misses of long idle prompts on one backend, as this node has seen them. They show that an engine has lost its
// older prompts: by a restart that its metrics don't show, or to clients that bypass the gateway.
//
// Say three prompts miss that were last used 5, 3 and 2 hours ago. An engine drops the least recently used first, so all that has
// been idle for 2 hours is gone, and the block map forgets it. What was used later stays.
//
// Only prompts that have been idle for blockmap.RecentIdle count. A younger one can miss for many reasons, such as its chat
// template.
type oldMisses struct {
	mu    sync.Mutex
	count int
	// latestUse is the last use of the youngest of them.
	latestUse time.Duration
}

// add takes a prompt that was last used at a time. It reports whether everything is lost that was not used after the time that it returns.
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

// LearnLoss takes the answer to a request that was routed at a time, when its prompt had been idle for so long on b.
func (m *Mirrors) LearnLoss(b *Backend, e Evidence, routedAt, idle time.Duration) {
	// Ranks and slots have caches of their own, which don't drop prompts in one order.
	if idle < blockmap.RecentIdle || b.Ranks() > 1 || b.IsSlotted() || !heuristic.Uses("old-misses") {
		return
	}
	// An error of the estimate explains the loss of a small part.
	missed := e.Verdict.IsMiss() && e.Believed-e.Cached >= e.Believed/3
	if e.Believed < MinEvidenceTokens || !missed && e.Verdict != HitKept {
		return
	}
	if until, isLost := b.capacity.oldMisses.add(routedAt-idle, missed); isLost {
		m.tables.Locations.ForgetUnusedSince(b.Number, until)
	}
}
