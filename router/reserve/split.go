package reserve

import (
	"fmt"
	"math"
	"time"

	"kvca/router/cost"
	"kvca/router/eligible"
	"kvca/router/fleet"
	"kvca/router/plan"
	"kvca/router/policy"
	"kvca/router/queue/admission"
	"kvca/router/queue/room"
	"kvca/state/ledger"
)

// SplitMode determines when a request uses disaggregated prefill.
type SplitMode string

// In every mode, engines whose Transfer is Required get disaggregated requests.
const (
	SplitByCost SplitMode = "cost"
	SplitAlways SplitMode = "always" // whenever a prefill engine is available
	SplitNever  SplitMode = "never"
)

// SplitConfig has the parameters for pricing disaggregated prefill. Start from DefaultSplit.
//
// Its extra cost, called the handover, consists of the second request and the KV cache transfer. Costs are times,
// expressed as the bytes of CBR that the model prefills in that time.
type SplitConfig struct {
	Mode SplitMode
	// TransferRate is the speed of a KV cache transfer between two engines, in bytes per second. If it is too high,
	// requests wait longer for a transfer than a local prefill would take. Default 10 GB/s.
	TransferRate float64
	// TokenBytes is the size of one token's KV cache. Default 320 KiB, as for a dense 70B model.
	TokenBytes float64
	// Overhead is the time for the second request and the handshake. Default 40 ms.
	Overhead time.Duration
	// MaxPrefill limits the expected duration of a prefill leg, including its time in the engine's queue. The engine
	// keeps the KV cache for a limited lease. The proxy discards a leg that takes most of that lease, and the prompt is
	// then computed twice. Default 15 s, half of vLLM's lease.
	MaxPrefill time.Duration
}

// DefaultSplit returns a configuration that uses disaggregated prefill whenever it is cheaper.
func DefaultSplit() SplitConfig {
	return SplitConfig{Mode: SplitByCost, TransferRate: 10e9, TokenBytes: 320 << 10, Overhead: 40 * time.Millisecond, MaxPrefill: 15 * time.Second}
}

// Validate returns the first error in c, or nil.
func (c *SplitConfig) Validate() error {
	if c.Mode != SplitByCost && c.Mode != SplitAlways && c.Mode != SplitNever {
		return fmt.Errorf("split: %q: want cost, always or never", c.Mode)
	}
	if !(c.TransferRate > 0 && c.TokenBytes > 0 && c.Overhead >= 0) {
		return fmt.Errorf("split: transfer rate %v and token bytes %v must be above zero, overhead %v not negative",
			c.TransferRate, c.TokenBytes, c.Overhead)
	}
	return nil
}

// handoverFactor weighs a second of overhead or transfer against a second of waiting. It is above 1 because a transfer,
// like a prefill, delays the requests behind it. With a factor of 3, transfers can queue up on a 1 GB/s link and double
// the time to first token.
const handoverFactor = 5

// sharedQueueFactor is the extra weight of a prefill engine's queue, which all decode engines share. With 0, first
// tokens can arrive later than if the prefill engines were not used at all. With 2, responses end 10 % later.
const sharedQueueFactor = 0.5

// shortLegQueue is the amount of work below which a prefill engine counts as free, as a multiple of the request's own
// prefill and including it. Waiting in a longer queue would only tie up the decode engines' memory.
const shortLegQueue = 3

// prefillLeg is the routing plan for the prefill engines that have one Transfer.
type prefillLeg struct {
	transfer  fleet.Transfer
	plan      *plan.Plan
	best      ledger.Grant // the cheapest engine, from this node's view
	bytes     float64      // that engine's work up to the end of this leg, divided by its speed
	lacksRoom bool         // the scheduler's grant includes none of these engines
}

// pairs records which candidates would have their prompt computed by a prefill engine. A nil *pairs means that no
// prefill engine is involved.
type pairs struct {
	plan      *plan.Plan
	cfg       *SplitConfig
	legs      []prefillLeg
	byBackend []pair // indexed like the eligible backends
}

// findPairs compares, for each candidate, a local prefill with a prefill on the best prefill engine. Both are priced by
// the cost policy:
//
//	alone  the candidate's Prefill term
//	pair   the prefill engine's total cost + the handover
//
// Under the cost policy, the candidate's cost then uses the cheaper option. Other policies choose the candidate as
// usual. The caller must call closeLegs on the result.
func findPairs(p *plan.Plan, cfg *SplitConfig) *pairs {
	if len(p.Eligible.Groups) == 0 || p.Eligible.Pinned() >= 0 {
		return nil
	}
	terms := p.CostTerms()
	all := &pairs{plan: p, cfg: cfg, byBackend: make([]pair, len(p.Eligible.Backends))}
	for _, g := range p.Eligible.Groups {
		all.legs = append(all.legs, planLeg(p, g))
	}
	for k, c := range p.Offer.Order.Candidates {
		alone := terms[c.Ref][cost.Prefill]
		s := all.splitFor(p.Eligible.Backends[c.Ref], alone, c.Novel)
		all.byBackend[c.Ref] = s
		switch {
		case !s.isSplit():
		case policy.IsByCost(p.Policy):
			p.Offer.HandOver(k, s.leg.best.Score+s.handover-alone)
		default:
			p.Offer.HandOver(k, 0)
		}
	}
	return all
}

// planLeg finds the best engine of a group for the request's prefill leg.
func planLeg(p *plan.Plan, g *eligible.PrefillGroup) prefillLeg {
	among, ok := p.PricePrefillLeg(g.Backends)
	leg := prefillLeg{transfer: g.Transfer, plan: among}
	if ok {
		leg.lacksRoom = !among.Offer.LimitOrder() && p.Fleet.IsAuto()
		leg.best = p.Tables.Loads.Peek(&among.Offer.Order)
		best := &among.Offer.Order.Candidates[leg.best.Index]
		leg.bytes = float64(p.Tables.Loads.Load(best.Backend).Novel+best.Novel) * best.Slowness
	}
	return leg
}

func (p *pairs) legOf(transfer fleet.Transfer) *prefillLeg {
	for i := range p.legs {
		if p.legs[i].transfer == transfer {
			return &p.legs[i]
		}
	}
	return nil
}

// pairOf returns the pair of the candidate that a grant has chosen.
func (p *pairs) pairOf(g ledger.Grant) pair {
	if p == nil {
		return pair{}
	}
	return p.byBackend[p.plan.Offer.Chosen(g)]
}

// closeLegs closes the plans of the legs.
func (p *pairs) closeLegs() {
	if p == nil {
		return
	}
	for i := range p.legs {
		p.legs[i].plan.Close()
	}
}

// handoverCost returns the cost of the second request, of transferring the KV cache for the given bytes of CBR, and of
// lengthening the prefill engines' shared queue.
func (p *pairs) handoverCost(g *prefillLeg, bytes int64) float64 {
	return handoverFactor*p.handoverSeconds(bytes)*p.plan.Offer.Input.Model.PrefillRate + sharedQueueFactor*g.bytes
}

// handoverSeconds returns the time for the second request and the KV cache transfer.
func (p *pairs) handoverSeconds(bytes int64) float64 {
	c, m := p.cfg, &p.plan.Offer.Input.Model
	transferSeconds := float64(bytes) / m.BytesPerToken * c.TokenBytes / c.TransferRate
	return c.Overhead.Seconds() + transferSeconds
}

// splitFor decides whether the candidate b should use a prefill engine. alone is the cost of prefilling the novel bytes
// on b itself.
func (p *pairs) splitFor(b *fleet.Backend, alone float64, novel int64) pair {
	c := p.cfg
	role, transfer := b.Role()
	g := p.legOf(transfer)
	if g == nil || role == fleet.RolePrefill || len(g.plan.Eligible.Backends) == 0 {
		return pair{}
	}
	s := pair{leg: g, handover: p.handoverCost(g, novel)}
	s.maxScore = alone - s.handover
	switch {
	case p.plan.Fleet.RoleWithPartner(transfer) == admission.Decode:
		s.maxScore = math.Inf(1)
	case c.Mode == SplitNever || g.lacksRoom || g.bytes > c.MaxPrefill.Seconds()*p.plan.Offer.Input.Model.PrefillRate:
		return pair{}
	case p.wantsSplit(b, g, novel):
		s.maxScore = math.Inf(1)
	case g.best.Score >= s.maxScore:
		return pair{}
	}
	return s
}

// wantsSplit reports whether b lacks the prefill time or the memory for the novel bytes. The cost alone would miss that
// under --max-active auto, because b's backlog is then queued in the gateway.
func (p *pairs) wantsSplit(b *fleet.Backend, g *prefillLeg, novel int64) bool {
	q := p.plan.Query
	isLegFree := p.plan.Fleet.IsAuto() && g.bytes < shortLegQueue*float64(novel)
	if !q.Priority.LeavesHeadroom() && !isLegFree { // return early to avoid taking the lock in ReadRoom
		return false
	}
	e := p.plan.Fleet.ReadRoom(b)
	need := e.NeedOf(room.Length(q.Bytes), q.Priority)
	need.Prefill = novel
	delay := g.bytes + p.handoverSeconds(novel)*p.plan.Offer.Input.Model.PrefillRate
	return e.WantsSplit(need) || isLegFree && e.SplitSavesMemory(need, delay)
}

// pair is the plan to have a prefill engine compute the prompt for one candidate.
type pair struct {
	leg *prefillLeg // nil if the candidate prefills locally
	// maxScore is the highest score of the prefill engine at which the pair is still cheaper than a local prefill.
	maxScore float64
	// handover is the pair's cost in addition to the prefill engine's score.
	handover float64
}

// isSplit reports whether the candidate uses a prefill engine.
func (p pair) isSplit() bool { return p.leg != nil }

// expectedPrefill returns the ID of the prefill engine that would get the leg, or "" if there is none.
func (p pair) expectedPrefill() string {
	if !p.isSplit() {
		return ""
	}
	legPlan := p.leg.plan
	return legPlan.Eligible.Backends[legPlan.Offer.Chosen(p.leg.best)].ID
}
