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

// Requests that arrive together and share a large unknown prefix must see each other, or each is
// computed on another backend. So a request that is about to put such a prefix on a backend claims
// one block of it. The first claim goes ahead. The others decide again once they know its backend.
//
// A chain is the hashes of a prompt's blocks. Text is novel on a backend that has not cached it, and a block is expected there once a
// request with it is on its way. A holder has or expects a block, and a replica is one more holder. The walk is what the block map says
// of the chain, and its Divergence is the number of leading blocks that answers have confirmed.
//
// A copy is another request with the same novel text. Booking calls reserveAmongCopies, which finds copies at other nodes by a claim, and
// then lockPlacement, which finds those at this node. If either returns false, the request is decided anew. The order is the priced
// candidates, of which the cheapest is booked, and the Grant names that one.
const (
	// claimBytes is the novel text from which a request claims: about a thousand tokens, whose
	// prefill takes far longer than a round trip.
	claimBytes = 4 << 10
	// The prefill that a request queues behind on every backend counts towards claimBytes, down to
	// minClaimBytes of its own. Such a fleet has no time to compute a prompt twice.
	minClaimBytes = 1 << 10
	// maxDecisions is after how many decisions a request stops claiming.
	maxDecisions = 16
	// maxClaimTime is after how long it stops claiming.
	maxClaimTime = 250 * time.Millisecond
	// claimSamples is the number of blocks by which copies are counted.
	claimSamples = 8
	// placementStripes is the number of claims that one node can check at a time.
	placementStripes = 256
)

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

// lockPlacement keeps this node's copies of the same novel text waiting until unlockPlacement. It returns false, and holds
// no lock, if one of them has been placed during this decision.
func (r *Reservation) lockPlacement(isSplit bool) bool {
	p := r.plan
	chosen := p.Offer.Order.Candidates[r.Grant.Index].Backend
	index, large := r.blockToClaim(p.Match.Walk.Expected(chosen))
	// In a cluster a prefill leg may wait for its owner, which must not happen under the lock.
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

// unlockPlacement does nothing unless lockPlacement holds a lock.
func (r *Reservation) unlockPlacement() {
	if r.locked != nil {
		r.locked.number = r.service.placements.count.Add(1)
		r.locked.mu.Unlock()
		r.locked = nil
	}
}

// mayClaim reports whether knowing of a copy could change the decision.
func (r *Reservation) mayClaim() bool {
	if !policy.SeesTentative(r.plan.Policy) || r.plan.Query.SkipsCache || r.plan.Query.LoadOnly {
		return false
	}
	return r.plan.Query.Bytes >= r.leastToClaim() && len(r.plan.Offer.Order.Candidates) > 1 && r.plan.Limits.WithRoom > 0 && r.decisions < maxDecisions
}

// leastToClaim is the novel text in bytes of CBR from which this request claims.
func (r *Reservation) leastToClaim() int64 {
	return max(claimBytes-r.plan.Offer.LeastQueued, minClaimBytes)
}

// blockToClaim returns the index of the block that stands for the text after the known blocks, or
// false if that text is short. The index is rounded, so nodes that know slightly more or less agree.
func (r *Reservation) blockToClaim(known int) (index int, ok bool) {
	blockSize := r.plan.Tables.BlockSize
	stride := max(claimBytes/2/blockSize, 1)
	index = min((known/stride+2)*stride, r.plan.Match.ChainBlocks()) - 1
	return index, int64((r.plan.Match.ChainBlocks()-known)*blockSize) >= r.leastToClaim()
}

// reserveAmongCopies books the order with a claim in the cluster. It returns false, with nothing booked,
// if another request has claimed first.
func (r *Reservation) reserveAmongCopies(ctx context.Context) (ledger.Grant, bool) {
	// A retry would wait for its own first attempt.
	if !r.plan.Tables.HasPeers() || len(r.plan.Query.Tried) > 0 || r.plan.Query.Now-r.Began > maxClaimTime {
		return r.plan.Offer.Reserve(ctx), true
	}
	known := r.deepestExpected(&r.plan.Match.Walk)
	r.plan.Offer.SetContested(known > r.plan.Match.Walk.Divergence && r.plan.Match.Mark.Bytes == 0) // it shares an unanswered prefix
	index, large := r.blockToClaim(known)
	// Copies of a conversation's turn meet at its backend without a claim.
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

// reserveUpTo calls Coordinator.ReserveUpTo. Costs follow what peers announce meanwhile, except in a
// plan with prefill engines.
func (r *Reservation) reserveUpTo(ctx context.Context, maxNovel int64) (ledger.Grant, bool) {
	p, sharers := r.plan, r.Sharers
	return r.plan.Tables.Coordinator.ReserveUpTo(ctx, r.plan.Offer.NumberOrder(), maxNovel, func() {
		if len(p.Eligible.Groups) == 0 {
			p.Price(p.Policy, sharers)
			p.Offer.LimitOrder()
		}
	})
}

// reserveReplica is reserveAmongCopies where the holders of a prefix are so busy that target is to
// compute it again.
func (r *Reservation) reserveReplica(ctx context.Context, target ledger.Candidate) (ledger.Grant, bool) {
	index, large := r.blockToClaim(r.plan.Match.Walk.Expected(target.Backend))
	if !large {
		return r.plan.Offer.Reserve(ctx), true
	}
	if !r.claim(ctx, index) {
		return ledger.Grant{}, false
	}
	// Copies wait for the replica, so a small change of the loads must not cancel it.
	for i := range r.plan.Offer.Order.Candidates {
		if holder := &r.plan.Offer.Order.Candidates[i]; r.plan.Match.Walk.Expected(holder.Backend) > index {
			r.plan.Offer.AddCost(i, r.plan.Offer.Order.LoadScale*float64(max(target.Novel-holder.Novel, 0))/2)
		}
	}
	return r.plan.Offer.Reserve(ctx), true
}

// claim reports whether this request is the first to give a block one more holder. If not, it
// returns when that holder is known, the claim has ended, or maxClaimTime is over.
func (r *Reservation) claim(ctx context.Context, index int) (first bool) {
	chain := r.plan.Query.Chain
	holders := countHolders(&r.plan.Match.Walk, index)
	sampleIndex := func(i int) int { return index + (1<<i-1)*max(claimBytes/r.plan.Tables.BlockSize, 1) }
	// The first sample is the key of the claim. It includes the number of holders, so that each further replica is claimed anew. The other
	// samples lie ever deeper in the prompt, and show how much of it the earlier claims share.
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
