// Package plan holds the values of one routing decision, from the request to the priced candidates. It also converts
// them to a Decision, which explains the result to people, and to a demand, which describes the request to the queue's
// scheduler.
//
// A demand's homes are the backends on which the request would start sooner than elsewhere, because they have its
// prompt cached or its model loaded. Novel bytes are the part of the prompt that a backend must prefill. Sizes are in
// bytes of CBR, the canonical byte representation of a prompt. The variable i is always an index into the eligible
// backends.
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

// Plan is one routing decision in progress. Each stage fills one of its fields and reads the earlier fields: Eligible
// has the backends that can take the request, Match has their cached prefixes, Limits has their free capacity, and
// Offer has their costs. Offer.Order lists the candidates, and a candidate's Ref is its index in Eligible.
//
// Get a Plan from Planner.Open, call Begin before pricing it, and call Close at the end.
type Plan struct {
	Query    *query.Query
	Eligible eligible.Set
	Match    match.Match
	Limits   limit.Limits
	Offer    policy.Offer

	// Policy is the routing policy of the request's model.
	Policy     policy.Policy
	policyName string

	Tables  *tables.Tables
	Fleet   *fleet.Fleet
	planner *Planner
	engines []admission.Engine // reused buffer
}

// Price runs the stages match, limit and policy outside an ordinary decision: for an explanation, for the prefill leg
// of a disaggregated request, or again after a wait. sharers, which may be nil, lists the prefixes of the prompt that
// requests on other nodes are currently being routed with. Price returns false if no backend is eligible.
func (p *Plan) Price(by policy.Policy, sharers []match.ClaimedPrefix) bool {
	if len(p.Eligible.Backends) == 0 {
		return false
	}
	p.Match.Find(p.Query, &p.Eligible, sharers)
	p.Limits.Read(p.Query, &p.Eligible, &p.Match)
	p.Offer.Fill(by, &p.Eligible, &p.Match, &p.Limits)
	return true
}

// LookUp runs the stages eligible and match, for callers that do not choose a backend.
func (p *Plan) LookUp(members []*fleet.Backend) {
	p.Eligible.List(p.Query, members)
	p.Match.Find(p.Query, &p.Eligible, nil)
}

// CostTerms returns the cost policy's terms for each eligible backend, even if another policy priced the candidates.
func (p *Plan) CostTerms() []cost.Terms {
	if !policy.IsByCost(p.Policy) {
		p.Offer.PriceOnly(&p.Eligible, &p.Match)
	}
	return p.Offer.Prices.Terms()
}

// ReadEngines returns a capacity snapshot of each eligible backend. The slice is valid until Close.
func (p *Plan) ReadEngines() []admission.Engine { return p.readEngines(p.Eligible.Backends) }

// ReadFavorites replaces ReadEngines in a large pool, where reading all engines would take too long. It reads only the
// Favorites and the demand's homes. If there are no favorites, it reads all engines.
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

// Favorites returns the indexes of up to n eligible backends that would be cheapest if all had free capacity. It
// returns nil for a small pool, for a pinned request, and under policies other than cost, whose choice may change with
// each call.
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

// PricePrefillLeg returns a plan in which one of backends only prefills the request's prompt, and the result of that
// plan's Price. The caller must close the returned plan.
func (p *Plan) PricePrefillLeg(backends []*fleet.Backend) (leg *Plan, ok bool) {
	leg = p.planner.plans.Get().(*Plan)
	*leg.Query = *p.Query
	leg.Query.BecomePrefillLeg()
	leg.Eligible.List(leg.Query, backends)
	leg.Begin(p.Query.Estimates, p.Policy, p.policyName)
	return leg, leg.Price(p.planner.byCost, nil)
}

// Begin sets the time of the decision, and the estimates and policy of the request's model.
func (p *Plan) Begin(m *fleet.Model, by policy.Policy, name string) {
	p.Query.Now = p.Tables.Now()
	p.Query.Estimates = m
	p.Policy = by
	p.policyName = name
	p.Offer.Reset(p.Query)
}

// Close returns the plan to its planner for reuse.
func (p *Plan) Close() {
	p.Eligible.Empty()
	clear(p.engines)
	p.engines = p.engines[:0]
	*p.Query = query.Query{}
	p.planner.plans.Put(p)
}

// Planner is a pool of reusable plans, so that a decision allocates only its ticket.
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

// Open returns a plan on which no stage has run yet. The caller must close it.
func (pl *Planner) Open(req *query.Request) *Plan {
	p := pl.plans.Get().(*Plan)
	p.Query.Request = *req
	return p
}
