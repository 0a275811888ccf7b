// Package plan holds the values of one decision, from the request to the offer. It explains them to people as a Decision,
// and to a scheduler as a demand.
//
// A demand's homes are the backends on which the request would start sooner than elsewhere, because they have its prompt cached
// or its model loaded. In this package, i is an index among the eligible backends.
package plan

import (
	"slices"
	"sync"

	"kvca/router/cost"
	"kvca/router/eligible"
	"kvca/router/fleet"
	"kvca/router/limit"
	"kvca/router/match"
	"kvca/router/policy"
	"kvca/router/query"
	"kvca/router/queue/admission"
	"kvca/router/tables"
	"kvca/state/ledger"
)

// Plan is one decision in the making. Each stage owns one of its values, and reads those before it: which backends can take the request,
// what they hold of its prompt, which have room, and what each would cost.
//
// Those are Eligible, Match, Limits and Offer. The offer has the order, which is the candidates with their costs. A candidate's Ref is its
// index among the eligible. Planner.Open makes a plan, Begin must come before it is priced, and Close ends it.
type Plan struct {
	Query    *query.Query
	Eligible eligible.Set
	Match    match.Match
	Limits   limit.Limits
	Offer    policy.Offer

	// Policy is that of the request's model.
	Policy     policy.Policy
	policyName string

	Tables  *tables.Tables
	Fleet   *fleet.Fleet
	planner *Planner
	engines []admission.Engine // scratch
}

// Price runs the stages match, limit and policy outside a plain decision: for an explanation, for a prefill leg (the half of a split
// request that only computes the prompt), or again after a wait. sharers are prefixes of the prompt that requests at other nodes are being
// routed with, and may be nil. It returns false if no backend is eligible.
func (p *Plan) Price(by policy.Policy, sharers []match.ClaimedPrefix) bool {
	if len(p.Eligible.Backends) == 0 {
		return false
	}
	p.Match.Find(p.Query, &p.Eligible, sharers)
	p.Limits.Read(p.Query, &p.Eligible, &p.Match)
	p.Offer.Fill(by, &p.Eligible, &p.Match, &p.Limits)
	return true
}

// LookUp runs the stages eligible and match, for callers that choose no backend.
func (p *Plan) LookUp(members []*fleet.Backend) {
	p.Eligible.List(p.Query, members)
	p.Match.Find(p.Query, &p.Eligible, nil)
}

// CostTerms returns the terms of the cost policy, whichever policy has written the order.
func (p *Plan) CostTerms() []cost.Terms {
	if !policy.IsByCost(p.Policy) {
		p.Offer.PriceOnly(&p.Eligible, &p.Match)
	}
	return p.Offer.Prices.Terms()
}

// ReadEngines returns the room of the eligible backends, which is valid until Close.
func (p *Plan) ReadEngines() []admission.Engine { return p.readEngines(p.Eligible.Backends) }

// ReadFavorites is ReadEngines for a large pool, where reading all would take too long. It reads only the Favorites and the demand's homes,
// on which the request starts sooner than elsewhere. Without favorites it reads all.
func (p *Plan) ReadFavorites(d *admission.Demand) []admission.Engine {
	const favorites = 32
	var backends []*fleet.Backend
	for _, i := range p.Favorites(favorites) {
		backends = append(backends, p.Eligible.Backends[i])
	}
	if len(backends) == 0 {
		return p.ReadEngines()
	}
	for _, h := range d.Homes {
		if b := p.Fleet.ByKey(h.Key); b != nil && p.Eligible.IndexOf(b.Number) >= 0 && !slices.Contains(backends, b) {
			backends = append(backends, b)
		}
	}
	return p.readEngines(backends)
}

func (p *Plan) readEngines(backends []*fleet.Backend) []admission.Engine {
	p.engines = p.Eligible.AppendEngines(p.engines[:0], backends)
	return p.engines
}

// Favorites returns the indexes of up to n eligible backends that would cost least if all had room. There are none in a small
// pool, for a pinned request, or under a policy other than cost, whose choice may differ with each call.
func (p *Plan) Favorites(n int) (indexes []int) {
	if len(p.Eligible.Backends) <= admission.MaxSmallPool || p.Query.Pin != nil || !policy.IsByCost(p.Policy) {
		return nil
	}
	p.Match.Find(p.Query, &p.Eligible, nil)
	p.Limits.ReadGathering(p.Query, &p.Eligible, &p.Match)
	p.Offer.Fill(p.Policy, &p.Eligible, &p.Match, &p.Limits)
	order := &p.Offer.Order
	order.Candidates = slices.DeleteFunc(order.Candidates, func(c ledger.Candidate) bool { return p.Limits.BoundOf(int(c.Ref)).Full })
	if len(order.Candidates) == 0 {
		return nil
	}
	for _, k := range p.Tables.Loads.Shortlist(order, n, int(order.Tie%uint64(len(order.Candidates))), nil) {
		indexes = append(indexes, int(order.Candidates[k].Ref))
	}
	return indexes
}

// PricePrefillLeg returns the plan for having one of backends compute only the request's prompt, and the result of its Price. The caller
// must close that plan.
func (p *Plan) PricePrefillLeg(backends []*fleet.Backend) (leg *Plan, ok bool) {
	leg = p.planner.plans.Get().(*Plan)
	*leg.Query = *p.Query
	leg.Query.BecomePrefillLeg()
	leg.Eligible.List(leg.Query, backends)
	leg.Begin(p.Query.Estimates, p.Policy, p.policyName)
	return leg, leg.Price(p.planner.byCost, nil)
}

// Begin sets the time of the decision, and what the router keeps for its model.
func (p *Plan) Begin(m *fleet.Model, by policy.Policy, name string) {
	p.Query.Now = p.Tables.Now()
	p.Query.Estimates = m
	p.Policy = by
	p.policyName = name
	p.Offer.Reset(p.Query)
}

// Close gives the plan's memory back.
func (p *Plan) Close() {
	p.Eligible.Empty()
	clear(p.engines)
	p.engines = p.engines[:0]
	*p.Query = query.Query{}
	p.planner.plans.Put(p)
}

// Planner keeps the memory of plans, so that a decision allocates only its ticket.
type Planner struct {
	plans  sync.Pool
	byCost policy.Policy
}

// Config has the fields of router.Config that the stages read.
type Config struct {
	Policies policy.Config
	Tiers    match.TierWeights
}

// NewPlanner returns a planner for the backends of f.
func NewPlanner(cfg Config, t *tables.Tables, f *fleet.Fleet) *Planner {
	planner := &Planner{byCost: policy.New("cost", &cfg.Policies)}
	planner.plans.New = func() any {
		return &Plan{
			Query: new(query.Query), Eligible: eligible.NewSet(t, f), Match: match.New(t, &cfg.Tiers), Limits: limit.New(t, f),
			Offer: policy.NewOffer(&cfg.Policies, t, f), Tables: t, Fleet: f, planner: planner,
		}
	}
	return planner
}

// Open returns a plan on which no stage has run. The caller must close it.
func (pl *Planner) Open(req *query.Request) *Plan {
	p := pl.plans.Get().(*Plan)
	p.Query.Request = *req
	return p
}
