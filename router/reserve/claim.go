package reserve

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"kvca/router/match"
	"kvca/router/policy"
	"kvca/state/blockmap"
	"kvca/state/ledger"
)

const (
	// claimBytes is the number of novel bytes from which a request makes a claim. It is about 1,000 tokens, whose
	// prefill takes far longer than the claim's round trip.
	claimBytes = 4 << 10
	// minClaimBytes is the lowest value of that threshold. The threshold drops by the prefill that is already queued on
	// every backend, because a busy fleet has no time to compute a prompt twice.
	minClaimBytes = 1 << 10
	// maxDecisions is the number of decisions after which a request stops making claims.
	maxDecisions = 16
	// maxClaimTime is the time after which a request stops making claims.
	maxClaimTime = 250 * time.Millisecond
	// claimSamples is the number of blocks that a claim samples to measure how much of the prompt the copies share.
	claimSamples = 8
	// placementStripes is the number of lock stripes, and so of the claims that one node can check concurrently.
	placementStripes = 256
)

// placements detects copies that this node routes concurrently. It uses lock striping by block hash.
type placements struct {
	count   atomic.Uint64
	stripes [placementStripes]placement
}

// placement is one stripe, with the last of its blocks that a request was routed with.
type placement struct {
	mu     sync.Mutex
	block  uint64
	number uint64 // placements.count after that request's chain was marked as expected
}

// lockPlacement detects copies on this node, and blocks later copies until unlockPlacement. If a copy was routed during
// this decision, it returns false without holding a lock, and the request must be decided again.
func (r *Reservation) lockPlacement(isSplit bool) bool {
	p := r.plan
	chosen := p.Offer.Order.Candidates[r.Grant.Index].Backend
	index, large := r.blockToClaim(p.Match.Walk.Expected(chosen))
	// In a cluster, reserving a prefill leg may wait for another node, which must not happen under the lock.
	if !large || isSplit && p.Tables.HasPeers() {
		return true
	}
	block := p.Query.Chain[index]
	last := &r.service.placements.stripes[block%placementStripes]
	last.mu.Lock()
	if last.block == block && last.number > r.placedBefore {
		last.mu.Unlock()
		return false
	}
	last.block = block
	r.locked = last
	return true
}

// unlockPlacement releases the lock of lockPlacement, if it is held.
func (r *Reservation) unlockPlacement() {
	if r.locked != nil {
		r.locked.number = r.service.placements.count.Add(1)
		r.locked.mu.Unlock()
		r.locked = nil
	}
}

// mayClaim reports whether knowing about a copy could change the decision.
func (r *Reservation) mayClaim() bool {
	if !policy.SeesTentative(r.plan.Policy) || r.plan.Query.SkipsCache || r.plan.Query.LoadOnly {
		return false
	}
	return r.plan.Query.Bytes >= r.leastToClaim() && len(r.plan.Offer.Order.Candidates) > 1 && r.plan.Limits.WithRoom > 0 && r.decisions < maxDecisions
}

// leastToClaim returns the number of novel bytes from which this request makes a claim.
func (r *Reservation) leastToClaim() int64 {
	return max(claimBytes-r.plan.Offer.LeastQueued, minClaimBytes)
}

// blockToClaim returns the index of the block that represents the text after the first known blocks. ok is false if
// that text is too short to claim. The index is rounded, so that nodes with slightly different block maps choose the
// same block.
func (r *Reservation) blockToClaim(known int) (index int, ok bool) {
	blockSize := r.plan.Tables.BlockSize
	stride := max(claimBytes/2/blockSize, 1)
	index = min((known/stride+2)*stride, r.plan.Match.ChainBlocks()) - 1
	return index, int64((r.plan.Match.ChainBlocks()-known)*blockSize) >= r.leastToClaim()
}

// reserveAmongCopies reserves the order, and detects copies on other nodes. A request that is about to put a large
// uncached prefix on a backend first claims one block of that prefix in the cluster, and only the first claim proceeds.
// If another request claimed first, the result is false, nothing is reserved, and the request must be decided again.
func (r *Reservation) reserveAmongCopies(ctx context.Context) (ledger.Grant, bool) {
	// A retry makes no claim, because it would wait for its own first attempt.
	if !r.plan.Tables.HasPeers() || len(r.plan.Query.Tried) > 0 || r.plan.Query.Now-r.Began > maxClaimTime {
		return r.plan.Offer.Reserve(ctx), true
	}
	known := r.deepestExpected(&r.plan.Match.Walk)
	// Divergence counts only the blocks that responses have confirmed. A prompt that matches further shares a prefix
	// with a request that is still in flight.
	r.plan.Offer.SetContested(known > r.plan.Match.Walk.Divergence && r.plan.Match.Mark.Bytes == 0)
	index, large := r.blockToClaim(known)
	// Copies of a conversation's next turn all go to the conversation's backend, so they need no claim.
	continues := 3*known >= 2*r.plan.Match.ChainBlocks() && countHolders(&r.plan.Match.Walk, known-1) == 1
	if large && !continues {
		if !r.claim(ctx, index) {
			return ledger.Grant{}, false
		}
		return r.reserveUpTo(ctx, math.MaxInt64)
	}
	grant, booked := r.reserveUpTo(ctx, r.leastNovel()+claimBytes)
	if booked {
		return grant, true
	}
	return r.reserveReplica(ctx, r.plan.Offer.Order.Candidates[grant.Index])
}

// reserveUpTo calls Coordinator.ReserveUpTo. If that call waits, the candidates are priced again with what peers have
// announced in the meantime, unless the plan has prefill engines.
func (r *Reservation) reserveUpTo(ctx context.Context, maxNovel int64) (ledger.Grant, bool) {
	p, sharers := r.plan, r.Sharers
	return r.plan.Tables.Coordinator.ReserveUpTo(ctx, r.plan.Offer.NumberOrder(), maxNovel, func() {
		if len(p.Eligible.Groups) == 0 {
			p.Price(p.Policy, sharers)
			p.Offer.LimitOrder()
		}
	})
}

// reserveReplica continues reserveAmongCopies when the holders of a prefix are so busy that target should compute the
// prefix again and become one more holder.
func (r *Reservation) reserveReplica(ctx context.Context, target ledger.Candidate) (ledger.Grant, bool) {
	index, large := r.blockToClaim(r.plan.Match.Walk.Expected(target.Backend))
	if !large {
		return r.plan.Offer.Reserve(ctx), true
	}
	if !r.claim(ctx, index) {
		return ledger.Grant{}, false
	}
	// Copies are waiting for the new holder. Penalize the existing holders, so that a small change in load does not
	// reverse the choice.
	for i := range r.plan.Offer.Order.Candidates {
		if holder := &r.plan.Offer.Order.Candidates[i]; r.plan.Match.Walk.Expected(holder.Backend) > index {
			r.plan.Offer.AddCost(i, r.plan.Offer.Order.LoadScale*float64(max(target.Novel-holder.Novel, 0))/2)
		}
	}
	return r.plan.Offer.Reserve(ctx), true
}

// claim reports whether this request is the first to add one more holder for the block at index. If it is not, claim
// blocks until that holder is known, the earlier claim has ended, or maxClaimTime has passed.
func (r *Reservation) claim(ctx context.Context, index int) (first bool) {
	chain := r.plan.Query.Chain
	holders := countHolders(&r.plan.Match.Walk, index)
	sampleIndex := func(i int) int { return index + (1<<i-1)*max(claimBytes/r.plan.Tables.BlockSize, 1) }
	// The first sample is the claim's key. It includes the number of holders, so that each additional holder needs a
	// new claim. The other samples lie at exponentially growing offsets, and show how much of the prompt the earlier
	// claims share.
	samples := []uint64{chain[index] + uint64(holders)}
	for i := 1; i < claimSamples && sampleIndex(i) < len(chain); i++ {
		samples = append(samples, chain[sampleIndex(i)])
	}
	var w blockmap.Walk
	t, began := r.plan.Tables, r.Began
	earlier := r.plan.Tables.Coordinator.Claim(ctx, samples, func() bool {
		now := t.Now()
		t.Locations.Walk(chain, now, &w)
		return countHolders(&w, index) > holders || now-began > maxClaimTime
	})
	shared := r.deepestExpected(&w)
	for i, requests := range earlier {
		r.Sharers = append(r.Sharers, match.ClaimedPrefix{Blocks: min(sampleIndex(i+1), shared), Requests: requests})
	}
	return len(earlier) == 0
}

// countHolders returns the number of backends that have or expect the block at index.
func countHolders(w *blockmap.Walk, index int) (n int) {
	for _, s := range w.Holders() {
		if w.Expected(s) > index {
			n++
		}
	}
	return n
}

// deepestExpected returns the length in blocks of the longest prefix that an eligible backend has or expects.
func (r *Reservation) deepestExpected(w *blockmap.Walk) (blocks int) {
	for _, s := range w.Holders() {
		if r.plan.Eligible.IndexOf(s) >= 0 {
			blocks = max(blocks, w.Expected(s))
		}
	}
	return blocks
}

func (r *Reservation) leastNovel() int64 {
	least := int64(math.MaxInt64)
	for i := range r.plan.Offer.Order.Candidates {
		least = min(least, r.plan.Offer.Order.Candidates[i].Novel)
	}
	return least
}
