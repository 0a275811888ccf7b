// Package reserve is the fifth stage of a routing decision. It asks the backends' owner, which is the node that tracks
// their loads, to choose the cheapest candidate and reserve the request's load on it.
//
// That is all that most requests need. Two cases need more:
//
//   - Copies, which are concurrent requests that share a large uncached prefix. If ten copies arrive together, each
//     would go to a different idle backend, and the prefix would be computed ten times. So the first copy claims the
//     prefix, and the other nine are routed again once its backend is known, similar to singleflight. See claim.go.
//   - Disaggregated prefill, which identifiers call a split. If a prefill engine can compute the prompt more cheaply,
//     the request also reserves a prefill leg there, and the decode engine fetches the KV cache from it. See split.go.
//
// A chain is the list of a prompt's block hashes, and a walk is the block map's result for a chain. Bytes are novel on
// a backend that has not cached them. A block is expected on a backend once a request that contains it has been routed
// there, and a holder is a backend that has or expects a block. An order lists the priced candidates, and a grant
// identifies the chosen one. Sizes and costs are in bytes of CBR, the canonical byte representation of a prompt.
package reserve

import (
	"context"
	"errors"
	"math"
	"sync/atomic"
	"time"

	"kvca/router/match"
	"kvca/router/plan"
	"kvca/state/ledger"
)

// These are the errors of Book. After any of them, nothing is reserved.
var (
	// ErrFull means that the request must wait for capacity.
	ErrFull = errors.New("no eligible backend has capacity")
	// ErrCopyPlaced means that the caller must decide again. The new decision will see the copy's backend.
	ErrCopyPlaced = errors.New("another request with the same prefix has just been routed")
	// ErrSplitRefused means that the caller must decide again without Request.MaySplit.
	ErrSplitRefused = errors.New("the prefill engines have become too busy")
)

// Service makes the reservations of one router. It is safe for concurrent use.
type Service struct {
	split      atomic.Pointer[SplitConfig]
	placements placements
}

// NewService returns a service for a configuration that has passed SplitConfig.Validate.
func NewService(split SplitConfig) *Service {
	s := new(Service)
	s.split.Store(&split)
	return s
}

// SetMaxPrefill replaces SplitConfig.MaxPrefill. Calls must not overlap.
func (s *Service) SetMaxPrefill(limit time.Duration) {
	split := *s.split.Load()
	split.MaxPrefill = limit
	s.split.Store(&split)
}

// Open returns an empty reservation for a request that arrives now.
func (s *Service) Open(now time.Duration) Reservation { return Reservation{service: s, Began: now} }

// Peek returns the choice that Book would make, and the ID of the prefill engine or "". It reserves nothing. If
// needsRoom is true, it skips full backends.
func (s *Service) Peek(p *plan.Plan, needsRoom bool) (grant ledger.Grant, prefill string) {
	pairs := findPairs(p, s.split.Load())
	defer pairs.closeLegs()
	if needsRoom {
		p.Offer.LimitOrder()
	}
	grant = p.Tables.Loads.Peek(&p.Offer.Order)
	return grant, pairs.pairOf(grant).expectedPrefill()
}

// Reservation is the load that one request has reserved. A request may need several decisions, and uses the same
// Reservation for all of them.
//
// Call Service.Open once per request, and then BeginDecision, Book and EndDecision for each decision.
type Reservation struct {
	// Began is when the request arrived, on the router's clock.
	Began time.Duration
	// Sharers describes the copies that claimed before this request. A single node would find them in its block map,
	// but in a cluster their announcements may not have arrived yet.
	Sharers []match.ClaimedPrefix

	// Grant is the owner's choice after Book has succeeded: the index of a candidate, and its Score, which is its load
	// plus its cost.
	Grant ledger.Grant
	// PrefillPlan is the plan of the prefill leg, or nil if there is none. It is valid until EndDecision.
	PrefillPlan *plan.Plan
	// PrefillGrant is the owner's choice for PrefillPlan.
	PrefillGrant ledger.Grant

	service   *Service
	decisions int

	// The remaining fields belong to the current decision.
	plan         *plan.Plan
	pairs        *pairs
	placedBefore uint64     // placements.count when the decision began
	locked       *placement // the stripe whose lock is held, or nil
}

// BeginDecision starts a decision. Call it before the prompt is looked up, so that Book can detect every copy that the
// lookup missed.
func (r *Reservation) BeginDecision() {
	r.decisions++
	r.placedBefore = r.service.placements.count.Load()
}

// Book reserves the cheapest candidate of the plan's offer. Copies on this node may then block until EndDecision. The
// errors are ErrFull, ErrCopyPlaced and ErrSplitRefused.
func (r *Reservation) Book(ctx context.Context, p *plan.Plan) error {
	r.plan = p
	r.pairs = findPairs(p, r.service.split.Load())
	if !p.Offer.LimitOrder() {
		return ErrFull
	}
	claims := r.mayClaim()
	if err := r.bookAnswer(ctx, claims); err != nil {
		return err
	}
	chosen := r.pairs.pairOf(r.Grant)
	if claims && !r.lockPlacement(chosen.isSplit()) {
		p.Offer.Cancel()
		return ErrCopyPlaced
	}
	if err := r.bookPrefillLeg(ctx, chosen); err != nil {
		p.Offer.Cancel()
		return err
	}
	return nil
}

// bookAnswer reserves the backend that generates the response, and sets Grant.
func (r *Reservation) bookAnswer(ctx context.Context, claims bool) error {
	booked := true
	if claims {
		r.Grant, booked = r.reserveAmongCopies(ctx)
	} else {
		r.Grant = r.plan.Offer.Reserve(ctx)
	}
	switch {
	case !booked:
		return ErrCopyPlaced
	case r.Grant.Full:
		return ErrFull
	}
	return nil
}

// bookPrefillLeg reserves the prefill engine, if the request has a prefill leg. It fails if that engine has become
// full, or so busy that disaggregated prefill is no longer cheaper.
func (r *Reservation) bookPrefillLeg(ctx context.Context, chosen pair) error {
	if !chosen.isSplit() {
		return nil
	}
	leg := chosen.leg.plan
	grant := leg.Offer.Reserve(ctx)
	if !grant.Full && grant.Score <= chosen.maxScore {
		r.PrefillPlan = leg
		r.PrefillGrant = grant
		return nil
	}
	leg.Offer.Cancel()
	if math.IsInf(chosen.maxScore, 1) { // the request must be disaggregated
		return ErrFull
	}
	r.decisions = maxDecisions // stop claiming, or the next decision would wait for this one's claim
	return ErrSplitRefused
}

// EndDecision unblocks the waiting copies. Call it on every return path, after the ticket has added the prompt to the
// block map.
func (r *Reservation) EndDecision() {
	r.unlockPlacement()
	r.pairs.closeLegs()
	r.pairs = nil
}
