// Package reserve is the fifth stage of a decision. It has the backends' owner choose among the offer, and book the load.
//
// Most requests need nothing more. Two kinds do:
//
//   - Ten copies of a new prompt arrive together. Each would take an idle backend, and the prompt would be computed ten times.
//     So the first claims the prompt, and the other nine decide again once they know its backend. See claim.go.
//   - A prefill engine can compute the prompt for less. The request then books a second leg there, and the engine that writes the answer fetches the cache. See split.go.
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

// The errors of Book. Nothing is booked after any of them.
var (
	// ErrFull means that the request has to wait for room.
	ErrFull = errors.New("no candidate has room")
	// ErrCopyPlaced asks for a new decision, which will see the copy.
	ErrCopyPlaced = errors.New("another request has just placed the same prefix")
	// ErrSplitRefused asks for a new decision without Request.MaySplit.
	ErrSplitRefused = errors.New("the prefill engines have become too busy")
)

// Service books the requests of one router. It is safe for concurrent use.
type Service struct {
	split      atomic.Pointer[SplitConfig]
	placements placements
}

// NewService returns a service for a configuration that SplitConfig.Validate accepts.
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

// Open returns the empty reservation of a request that arrives now.
func (s *Service) Open(now time.Duration) Reservation { return Reservation{service: s, Began: now} }

// Peek returns what Book would choose, and the ID of the prefill engine or "". It books nothing. With needsRoom, it passes
// over full backends.
func (s *Service) Peek(p *plan.Plan, needsRoom bool) (grant ledger.Grant, prefill string) {
	pairs := findPairs(p, s.split.Load())
	defer pairs.closeLegs()
	if needsRoom {
		p.Offer.LimitOrder()
	}
	grant = p.Tables.Loads.Peek(&p.Offer.Order)
	return grant, pairs.pairOf(grant).expectedPrefill()
}

// Reservation is the load that one request has booked. A request may need several decisions, and keeps this value over all of them.
//
// A request calls Open once, and then BeginDecision, Book and EndDecision for each decision.
type Reservation struct {
	// Began is when the request arrived, on the router's clock.
	Began time.Duration
	// Sharers are the requests that claimed before this one. A lone node would see them as
	// continuations, but their announcements may not have arrived yet.
	Sharers []match.ClaimedPrefix

	// Grant is the owner's choice, once Book has succeeded: the index of one candidate, and its Score, which is its load plus its cost. The
	// owner is the node that keeps the loads of these backends.
	Grant ledger.Grant
	// PrefillPlan is nil unless the request is split. It is valid until EndDecision.
	PrefillPlan *plan.Plan
	// PrefillGrant is the owner's choice for PrefillPlan.
	PrefillGrant ledger.Grant

	service   *Service
	decisions int

	// These are of the current decision.
	plan         *plan.Plan
	pairs        *pairs
	placedBefore uint64     // placements.count as it began
	locked       *placement // or nil
}

// BeginDecision must come before the prompt is looked up, so that Book notices each copy that the lookup missed.
func (r *Reservation) BeginDecision() {
	r.decisions++
	r.placedBefore = r.service.placements.count.Load()
}

// Book books the cheapest candidate of the plan's offer. Copies of the prompt at this node may then wait until EndDecision.
// The errors are ErrFull, ErrCopyPlaced and ErrSplitRefused.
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

// bookAnswer books the backend that writes the answer, and sets Grant.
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

// bookPrefillLeg does nothing for a request that is not split. It fails if the prefill engine has become full, or so busy
// that the pair is no longer the cheaper way.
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
	if math.IsInf(chosen.maxScore, 1) { // the request must be split
		return ErrFull
	}
	r.decisions = maxDecisions // the next decision would wait for this one's claim
	return ErrSplitRefused
}

// EndDecision lets the waiting copies go on. Call it on every way out, and after the ticket has put the prompt into the block map.
func (r *Reservation) EndDecision() {
	r.unlockPlacement()
	r.pairs.closeLegs()
	r.pairs = nil
}
