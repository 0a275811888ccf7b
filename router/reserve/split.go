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

// SplitMode says when a request is split between a prefill and a decode engine.
type SplitMode string

// The modes. Engines whose Transfer is Required get split requests in all of them.
const (
	SplitByCost SplitMode = "cost"
	SplitAlways SplitMode = "always" // wherever there is a pair
	SplitNever  SplitMode = "never"
)

// SplitConfig prices a split request. Start from DefaultSplit.
//
// The handover is the second request and the transfer. Costs are times, given as the bytes of CBR that the model prefills in that
// time.
type SplitConfig struct {
	Mode SplitMode
	// TransferRate is the bytes of KV cache a second between two engines. Too high, and
	// requests wait longer for a transfer than a prefill would take. Default 10 GB/s.
	TransferRate float64
	// TokenBytes is the size of one token's KV cache. Default 320 KiB, a dense 70B model's.
	TokenBytes float64
	// Overhead is what the second request and the handshake take. Default 40 ms.
	Overhead time.Duration
	// MaxPrefill is the longest expected time of a prefill leg, its queue included. The proxy
	// discards a leg that outlasts most of the engine's lease, and the prompt is then computed
	// twice. Default 15 s, half of vLLM's lease.
	MaxPrefill time.Duration
}

// DefaultSplit splits where the cost says so.
func DefaultSplit() SplitConfig {
	return SplitConfig{Mode: SplitByCost, TransferRate: 10e9, TokenBytes: 320 << 10, Overhead: 40 * time.Millisecond, MaxPrefill: 15 * time.Second}
}

// Validate returns the first fault of c, or nil.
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

// handoverFactor is what a second of overhead or transfer costs beyond a second of waiting: like novel
// work, it delays those behind it. At 3, transfers can queue on a link of 1 GB/s and double the
// time to the first token.
const handoverFactor = 5

// sharedQueueFactor is how much more a prefill engine's queue costs than another, since all decode engines share it.
// At 0 first tokens can come later than with idle prefill engines; at 2 answers end a tenth later.
const sharedQueueFactor = 0.5

// shortLegQueue is the work below which a prefill engine counts as free, in multiples of the request's prompt and including it.
// A longer queue would only hold the decode engines' memory.
const shortLegQueue = 3

// prefillLeg is the plan among the prefill engines of one Transfer.
type prefillLeg struct {
	transfer  fleet.Transfer
	plan      *plan.Plan
	best      ledger.Grant // as far as is known here
	bytes     float64      // that it has to compute until the leg is done, over its speed
	lacksRoom bool         // the request's grant has none of them
}

// pairs says which candidates would have their prompt computed elsewhere. It is nil without prefill engines.
type pairs struct {
	plan      *plan.Plan
	cfg       *SplitConfig
	legs      []prefillLeg
	byBackend []pair // by index among the eligible
}

// findPairs compares, for each candidate, computing the prompt there with having the best
// prefill engine compute it. Both have the prices of the cost policy:
//
//	alone  the term Prefill there
//	pair   the prefill engine's whole cost + the handover
//
// Under the cost policy a candidate then costs the lesser. Other policies choose as ever. The caller must close the result.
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

// pairOf returns the pair of a grant's candidate.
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

// handoverCost is the price of a second request, of transferring the cache of so many bytes of CBR, and of
// lengthening the group's queue.
func (p *pairs) handoverCost(g *prefillLeg, bytes int64) float64 {
	return handoverFactor*p.handoverSeconds(bytes)*p.plan.Offer.Input.Model.PrefillRate + sharedQueueFactor*g.bytes
}

// handoverSeconds is the time of that request and that transfer.
func (p *pairs) handoverSeconds(bytes int64) float64 {
	c, m := p.cfg, &p.plan.Offer.Input.Model
	transferSeconds := float64(bytes) / m.BytesPerToken * c.TokenBytes / c.TransferRate
	return c.Overhead.Seconds() + transferSeconds
}

// splitFor returns the plan for b, on which computing the novel bytes of CBR costs alone.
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

// wantsSplit reports whether b lacks the time or the memory for the novel bytes of CBR. Under auto its queue is in the gateway,
// where the cost does not see it.
func (p *pairs) wantsSplit(b *fleet.Backend, g *prefillLeg, novel int64) bool {
	q := p.plan.Query
	isLegFree := p.plan.Fleet.IsAuto() && g.bytes < shortLegQueue*float64(novel)
	if !q.Priority.LeavesHeadroom() && !isLegFree { // which spares other requests the account's lock
		return false
	}
	e := p.plan.Fleet.ReadRoom(b)
	need := e.NeedOf(room.Length(q.Bytes), q.Priority)
	need.Prefill = novel
	delay := g.bytes + p.handoverSeconds(novel)*p.plan.Offer.Input.Model.PrefillRate
	return e.WantsSplit(need) || isLegFree && e.SplitSavesMemory(need, delay)
}

// pair is the plan to have a candidate's prompt computed elsewhere.
type pair struct {
	leg *prefillLeg // nil: the candidate works alone
	// maxScore is the prefill engine's score up to which the pair is the cheaper way.
	maxScore float64
	// handover is what the pair costs beyond that score.
	handover float64
}

// isSplit is false for a candidate that works alone.
func (p pair) isSplit() bool { return p.leg != nil }

// expectedPrefill is the id of the prefill engine that would get the leg, "" for none.
func (p pair) expectedPrefill() string {
	if !p.isSplit() {
		return ""
	}
	legPlan := p.leg.plan
	return legPlan.Eligible.Backends[legPlan.Offer.Chosen(p.leg.best)].ID
}
