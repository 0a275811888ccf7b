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

// Offer is the order that a policy writes: the candidates, and what each costs beyond its load. A decision calls Reset, Fill,
// LimitOrder and Reserve, in that order. The grant names the booked candidate, and Cancel gives it back. limits says which
// backends are offered: those with room, or if all seem full, those that the request may use.
type Offer struct {
	tables *tables.Tables
	fleet  *fleet.Fleet
	cfg    *Config
	req    *query.Query
	set    *eligible.Set
	match  *match.Match
	limits *limit.Limits

	Order ledger.Order
	// These are of the cost policy. Only a request with Detail has the terms.
	Input  cost.Input
	Prices cost.Prices
	Terms  []cost.Terms
	// LeastQueued is the least novel-block load of the eligible backends, in bytes of CBR. It is 0 unless the offer is Priced.
	LeastQueued int64

	loads     []ledger.BackendLoad // scratch
	residents []session.Residents  // scratch
}

// NewOffer returns an empty offer, which serves one decision after another.
func NewOffer(cfg *Config, t *tables.Tables, f *fleet.Fleet) Offer {
	return Offer{cfg: cfg, tables: t, fleet: f}
}

// Reset begins the order of another request.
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

// Fill lets a policy write the candidates. A pin comes before any policy. The set must not be empty.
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

// addCandidate makes the eligible backend i a candidate that costs cost beyond its load.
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

// LoadOf is the load of backend s in bytes of CBR over its speed, as known here.
func (o *Offer) LoadOf(s state.BackendNumber, bypass int64, slowness float64) float64 {
	load := o.tables.Loads.Load(s)
	load.Active += bypass
	return load.Bytes(o.cfg.ActiveBytes) * slowness
}

// offerFreeSlots adds the backends with room to an order that has none of them. Their load then decides.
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

// LimitOrder lets the order book only where there is room. It returns false, and changes nothing, if no candidate is granted.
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

// SetContested sets ledger.Order.Contested.
func (o *Offer) SetContested(on bool) { o.Order.Contested = on }

// AddCost raises the cost of candidate k.
func (o *Offer) AddCost(k int, bytes float64) { o.Order.Candidates[k].Cost += bytes }

// HandOver has the prompt of candidate k computed elsewhere, which changes its term Prefill by so many bytes.
func (o *Offer) HandOver(k int, bytes float64) {
	o.Order.Candidates[k].Novel = 0
	o.AddCost(k, bytes)
	if len(o.Terms) > 0 {
		o.Terms[k][cost.Prefill] += bytes
	}
}

// NumberOrder returns the order with a new ID, ready to be booked.
func (o *Offer) NumberOrder() *ledger.Order {
	o.Order.ID = o.tables.NewID()
	return &o.Order
}

// Reserve books the order on its cheapest candidate.
func (o *Offer) Reserve(ctx context.Context) ledger.Grant {
	return o.tables.Loads.Reserve(ctx, o.NumberOrder())
}

// Cancel gives back what Reserve has booked.
func (o *Offer) Cancel() { o.tables.Loads.Release(o.Order.ID) }

// Chosen is the index among the eligible of a grant's backend.
func (o *Offer) Chosen(g ledger.Grant) int { return int(o.Order.Candidates[g.Index].Ref) }

// BookedLoad reads the load of the eligible backend i anew, so that it includes the request once that is booked.
func (o *Offer) BookedLoad(i int) ledger.BackendLoad {
	o.loads = o.tables.Loads.BackendLoads(o.loads[:0], o.set.Numbers[i:i+1])
	return o.loads[0]
}
