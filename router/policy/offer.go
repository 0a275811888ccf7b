package policy

import (
	"context"
	"slices"

	"kvca/router/cost"
	"kvca/router/eligible"
	"kvca/router/fleet"
	"kvca/router/limit"
	"kvca/router/match"
	"kvca/router/query"
	"kvca/router/tables"
	"kvca/state"
	"kvca/state/ledger"
	"kvca/state/session"
)

// Config has the fields of router.Config that policies read.
type Config struct {
	ActiveBytes float64
	Cost        CostConfig
	Weights     Weights
	Guard       Guard
}

// Offer holds the order that a policy writes: the candidates, and the cost of each apart from its load. A decision
// calls Reset, Fill, LimitOrder and Reserve, in that sequence. Reserve returns a grant that identifies the reserved
// candidate, and Cancel releases that reservation.
//
// The limits passed to Fill decide which candidates may be reserved ("offered"). These are the backends with free capacity
// or, if all appear to be full, all backends that the request may use.
type Offer struct {
	tables *tables.Tables
	fleet  *fleet.Fleet
	cfg    *Config
	req    *query.Query
	set    *eligible.Set
	match  *match.Match
	limits *limit.Limits

	Order ledger.Order
	// The cost policy fills Input, Prices and Terms. It fills Terms only for a request with Detail.
	Input  cost.Input
	Prices cost.Prices
	Terms  []cost.Terms
	// LeastQueued is the smallest prefill backlog among the eligible backends, in bytes of CBR. It is 0 unless Priced
	// is true.
	LeastQueued int64

	loads     []ledger.BackendLoad // scratch
	residents []session.Residents  // scratch
}

// NewOffer returns an empty offer, which can be reused for any number of consecutive decisions.
func NewOffer(cfg *Config, t *tables.Tables, f *fleet.Fleet) Offer {
	return Offer{cfg: cfg, tables: t, fleet: f}
}

// Reset starts an empty order for a new request.
func (o *Offer) Reset(req *query.Query) {
	o.req = req
	o.LeastQueued = 0
	o.Terms = o.Terms[:0]
	o.Input.Candidates = o.Input.Candidates[:0]
	o.Order = ledger.Order{
		Candidates:  o.Order.Candidates[:0],
		ActiveBytes: o.cfg.ActiveBytes,
		LoadScale:   1,
		Tie:         o.tables.Rand(),
	}
}

// Fill lets the policy p add the candidates. If the request is pinned to a backend, that backend is the only candidate
// and p is not called. The set must not be empty.
func (o *Offer) Fill(p Policy, set *eligible.Set, held *match.Match, limits *limit.Limits) {
	o.set = set
	o.match = held
	o.limits = limits
	o.Order.Candidates = slices.Grow(o.Order.Candidates[:0], len(set.Backends))
	if i := o.set.Pinned(); i >= 0 {
		o.addCandidate(i, 0)
		return
	}
	p.order(o)
	o.offerFreeSlots()
}

// addCandidate adds the eligible backend i to the order. cost excludes the backend's load.
func (o *Offer) addCandidate(i int, cost float64) {
	f := &o.set.Facts[i]
	n := len(o.Order.Candidates)
	o.Order.Candidates = o.Order.Candidates[:n+1] // filling it in place is faster than appending a literal
	c := &o.Order.Candidates[n]
	c.Backend = f.Number
	c.Ref = int32(i)
	c.Cost = cost
	c.Slowness = f.Slowness
	c.Bypass = f.Bypass
	c.MaxActive = 0
	c.Novel = o.match.NovelOn(i)
}

// addAllCandidates makes every eligible backend a candidate, so that load alone decides.
func (o *Offer) addAllCandidates() {
	for i := range o.set.Backends {
		o.addCandidate(i, 0)
	}
}

// clearCandidates empties the order.
func (o *Offer) clearCandidates() {
	o.Order.Candidates = o.Order.Candidates[:0]
}

// LoadOf returns this node's view of the load of backend s, in bytes of CBR, multiplied by slowness. bypass is the
// number of requests that reach the engine without passing a gateway.
func (o *Offer) LoadOf(s state.BackendNumber, bypass int64, slowness float64) float64 {
	load := o.tables.Loads.Load(s)
	load.Active += bypass
	return load.Bytes(o.cfg.ActiveBytes) * slowness
}

// offerFreeSlots adds the backends with free capacity if the policy has chosen none of them. They are added at no cost,
// so their load decides among them.
func (o *Offer) offerFreeSlots() {
	if !o.limits.IsLimited || slices.ContainsFunc(o.Order.Candidates, func(c ledger.Candidate) bool { return o.limits.IsOffered(int(c.Ref)) }) {
		return
	}
	for i := range o.set.Facts {
		if o.limits.IsOffered(i) {
			o.addCandidate(i, 0)
		}
	}
}

// LimitOrder removes the candidates that are not offered, and sets the request limit of the others. If no candidate is
// offered, it returns false and leaves the order unchanged.
func (o *Offer) LimitOrder() bool {
	if !o.limits.IsLimited {
		return true
	}
	kept := 0
	for _, c := range o.Order.Candidates {
		if !o.limits.IsOffered(int(c.Ref)) {
			continue
		}
		c.MaxActive = o.limits.LimitOf(int(c.Ref))
		o.Order.Candidates[kept] = c
		kept++
	}
	if kept > 0 {
		o.Order.Candidates = o.Order.Candidates[:kept]
	}
	return kept > 0
}

// SetContested records that the prompt shares a prefix with a request in flight. See ledger.Order.Contested.
func (o *Offer) SetContested(on bool) { o.Order.Contested = on }

// AddCost raises the cost of candidate k.
func (o *Offer) AddCost(k int, bytes float64) { o.Order.Candidates[k].Cost += bytes }

// HandOver records that a prefill engine will prefill the prompt for candidate k. It clears the candidate's novel
// bytes, and adds bytes to its cost under the term Prefill.
func (o *Offer) HandOver(k int, bytes float64) {
	o.Order.Candidates[k].Novel = 0
	o.AddCost(k, bytes)
	if len(o.Terms) > 0 {
		o.Terms[k][cost.Prefill] += bytes
	}
}

// NumberOrder assigns a new ID to the order, and returns the order ready to be reserved.
func (o *Offer) NumberOrder() *ledger.Order {
	o.Order.ID = o.tables.NewID()
	return &o.Order
}

// Reserve reserves the request on the cheapest candidate of the order.
func (o *Offer) Reserve(ctx context.Context) ledger.Grant {
	return o.tables.Loads.Reserve(ctx, o.NumberOrder())
}

// Cancel releases the reservation that Reserve has made.
func (o *Offer) Cancel() { o.tables.Loads.Release(o.Order.ID) }

// Chosen returns the index of a grant's backend among the eligible backends.
func (o *Offer) Chosen(g ledger.Grant) int { return int(o.Order.Candidates[g.Index].Ref) }

// BookedLoad reads the current load of the eligible backend i. After Reserve, that load includes the request.
func (o *Offer) BookedLoad(i int) ledger.BackendLoad {
	o.loads = o.tables.Loads.BackendLoads(o.loads[:0], o.set.Numbers[i:i+1])
	return o.loads[0]
}
