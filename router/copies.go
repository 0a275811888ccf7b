package router

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/ledger"
)

// Requests that arrive together and share a large unknown prefix must see each other, or each is
// computed on another backend. So a request that is about to put such a prefix on a backend claims
// one block of it. The first claim goes ahead. The others decide again once they know its backend.
const (
	// claimBytes is the novel text from which a request claims: about a thousand tokens, whose
	// prefill takes far longer than a round trip.
	claimBytes = 4 << 10
	// The prefill that a request queues behind on every backend counts towards claimBytes, down to
	// minClaimBytes of its own. Such a fleet has no time to compute a prompt twice.
	minClaimBytes = 1 << 10
	// A request stops claiming after maxDecisions decisions or after maxClaimTime.
	maxDecisions = 16
	maxClaimTime = 250 * time.Millisecond
	// claimSamples is the number of blocks by which copies are counted.
	claimSamples = 8
	// placementStripes is the number of claims that one node can check at a time.
	placementStripes = 256
)

// copyState is what a request keeps from one decision to the next.
type copyState struct {
	began     time.Duration
	decisions int
	// sharers are the requests that claimed before this one. A lone node would see them as
	// continuations, but their announcements may not have arrived yet.
	sharers []claimedPrefix
}

type claimedPrefix struct {
	blocks   int
	requests uint32
}

func (c *copyState) raiseFan(q *selection) {
	for _, s := range c.sharers {
		q.walk.RaiseFan(s.blocks, s.requests)
		q.findSharedPrefix()
	}
}

// placements detects copies that this node routes at the same moment.
type placements struct {
	count   atomic.Uint64
	stripes [placementStripes]placement
}

// placement is the latest block of its stripe that a request put on a backend.
type placement struct {
	mu     sync.Mutex
	block  uint64
	number uint64 // placements.count after the request's chain was expected
}

// issueOnce is issueTickets, unless this node has placed the same novel text since placements.count
// was seen. It then gives the grant back and returns errCopyPlaced.
func (q *selection) issueOnce(ctx context.Context, m *model, grant ledger.Grant, seen uint64) (*Ticket, error) {
	r := q.router
	index, large := q.blockToClaim(q.walk.Expected(q.numberOf(grant)))
	// In a cluster a prefill leg may wait for its owner, which must not happen under the lock.
	if !large || grant.Full || q.splitOf(grant).group != nil && r.hasPeers() {
		return q.issueTickets(ctx, m, grant)
	}
	block := q.req.Chain[index]
	last := &r.placements.stripes[block%placementStripes]
	last.mu.Lock()
	defer last.mu.Unlock()
	if last.block == block && last.number > seen {
		r.loads.Release(q.order.ID)
		return nil, errCopyPlaced
	}
	t, err := q.issueTickets(ctx, m, grant)
	last.block = block
	last.number = r.placements.count.Add(1)
	return t, err
}

func (r *Router) hasPeers() bool { return r.coordinator != nil && r.coordinator.HasPeers() }

// mayClaim reports whether knowing of a copy could change the decision.
func (q *selection) mayClaim(p policy, c *copyState) bool {
	_, ignoresTentative := p.(twoPhase)
	if ignoresTentative || !p.usesPrompt() || q.req.SkipsCache || q.req.LoadOnly {
		return false
	}
	return q.req.Bytes >= q.leastToClaim() && len(q.order.Candidates) > 1 && q.withFreeSlot > 0 && c.decisions < maxDecisions
}

// leastToClaim is the novel text in bytes of CBR from which this request claims.
func (q *selection) leastToClaim() int64 { return max(claimBytes-q.leastQueued, minClaimBytes) }

// blockToClaim returns the index of the block that stands for the text after the known blocks, or
// false if that text is short. The index is rounded, so nodes that know slightly more or less agree.
func (q *selection) blockToClaim(known int) (index int, ok bool) {
	blockSize := q.router.cfg.BlockSize
	stride := max(claimBytes/2/blockSize, 1)
	index = min((known/stride+2)*stride, q.chainBlocks()) - 1
	return index, int64((q.chainBlocks()-known)*blockSize) >= q.leastToClaim()
}

// reserveAmongCopies is reserve with a claim in the cluster. It returns false, with nothing booked,
// if another request has claimed first.
func (q *selection) reserveAmongCopies(ctx context.Context, c *copyState) (ledger.Grant, bool) {
	// A retry would wait for its own first attempt.
	if !q.router.hasPeers() || len(q.req.Tried) > 0 || q.now-c.began > maxClaimTime {
		return q.reserve(ctx), true
	}
	known := q.deepestExpected(&q.walk)
	q.order.Contested = known > q.walk.Divergence && q.mark.bytes == 0 // it shares an unanswered prefix
	index, large := q.blockToClaim(known)
	// Copies of a conversation's turn meet at its backend without a claim.
	continues := 3*known >= 2*q.chainBlocks() && countHolders(&q.walk, known-1) == 1
	if large && !continues {
		if !q.claim(ctx, index, c) {
			return ledger.Grant{}, false
		}
		return q.reserveUpTo(ctx, math.MaxInt64, *c)
	}
	grant, booked := q.reserveUpTo(ctx, q.leastNovel()+claimBytes, *c)
	if booked {
		return grant, true
	}
	return q.reserveReplica(ctx, q.order.Candidates[grant.Index], c)
}

// reserveUpTo calls Coordinator.ReserveUpTo. Costs follow what peers announce meanwhile, except in a
// plan with prefill engines.
func (q *selection) reserveUpTo(ctx context.Context, maxNovel int64, c copyState) (ledger.Grant, bool) {
	q.order.ID = q.router.newID()
	return q.router.coordinator.ReserveUpTo(ctx, &q.order, maxNovel, func() {
		if len(q.groups) == 0 {
			q.lookUpPrompt()
			c.raiseFan(q)
			q.clearCandidates()
			q.writeOrder(q.router.models.get(q.req.Model).currentPolicy())
			q.limitOrder()
		}
	})
}

// reserveReplica is reserveAmongCopies where the holders of a prefix are so busy that target is to
// compute it again.
func (q *selection) reserveReplica(ctx context.Context, target ledger.Candidate, c *copyState) (ledger.Grant, bool) {
	index, large := q.blockToClaim(q.walk.Expected(target.Slot))
	if !large {
		return q.reserve(ctx), true
	}
	if !q.claim(ctx, index, c) {
		return ledger.Grant{}, false
	}
	// Copies wait for the replica, so a small change of the loads must not cancel it.
	for i := range q.order.Candidates {
		if holder := &q.order.Candidates[i]; q.walk.Expected(holder.Slot) > index {
			holder.Cost += q.order.LoadScale * float64(max(target.Novel-holder.Novel, 0)) / 2
		}
	}
	return q.reserve(ctx), true
}

// claim reports whether this request is the first to give a block one more holder. If not, it
// returns when that holder is known, the claim has ended, or maxClaimTime is over.
func (q *selection) claim(ctx context.Context, index int, c *copyState) (first bool) {
	chain := q.req.Chain
	holders := countHolders(&q.walk, index)
	sampleIndex := func(i int) int { return index + (1<<i-1)*max(claimBytes/q.router.cfg.BlockSize, 1) }
	samples := []uint64{chain[index] + uint64(holders)}
	for i := 1; i < claimSamples && sampleIndex(i) < len(chain); i++ {
		samples = append(samples, chain[sampleIndex(i)])
	}
	var w blockmap.Walk
	earlier := q.router.coordinator.Claim(ctx, samples, func() bool {
		now := q.router.now()
		q.router.locations.Walk(chain, now, &w)
		return countHolders(&w, index) > holders || now-c.began > maxClaimTime
	})
	shared := q.deepestExpected(&w)
	for i, requests := range earlier {
		c.sharers = append(c.sharers, claimedPrefix{min(sampleIndex(i+1), shared), requests})
	}
	return len(earlier) == 0
}

// countHolders returns how many backends hold or will hold the block at index.
func countHolders(w *blockmap.Walk, index int) (n int) {
	for _, s := range w.Holders() {
		if w.Expected(s) > index {
			n++
		}
	}
	return n
}

// deepestExpected returns the most leading blocks that an eligible backend holds or will hold.
func (q *selection) deepestExpected(w *blockmap.Walk) (blocks int) {
	for _, s := range w.Holders() {
		if q.indexOf(s) >= 0 {
			blocks = max(blocks, w.Expected(s))
		}
	}
	return blocks
}

func (q *selection) leastNovel() int64 {
	least := int64(math.MaxInt64)
	for i := range q.order.Candidates {
		least = min(least, q.order.Candidates[i].Novel)
	}
	return least
}

func (q *selection) numberOf(g ledger.Grant) state.Slot { return q.order.Candidates[g.Index].Slot }
