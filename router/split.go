package router

import (
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"kvca/router/internal/cost"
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

	// Deprecated: Stall has no effect. CostConfig.Interference does its job.
	Stall float64
}

// DefaultSplit splits where the cost says so.
func DefaultSplit() SplitConfig {
	return SplitConfig{Mode: SplitByCost, TransferRate: 10e9, TokenBytes: 320 << 10, Overhead: 40 * time.Millisecond, MaxPrefill: 15 * time.Second}
}

func (c *SplitConfig) validate() error {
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

// prefillGroup is the available prefill engines of one Transfer.
type prefillGroup struct {
	transfer  Transfer
	backends  []*Backend
	selection *selection   // among them
	best      ledger.Grant // as far as is known here
	bytes     float64      // that it has to compute until the leg is done, over its speed
	lacksRoom bool         // the request's grant has none of them
}

func (g *prefillGroup) add(b *Backend) { g.backends = append(g.backends, b) }

// groupOf returns the prefill engines of a transfer; nil if there are none and create is false.
func (q *selection) groupOf(transfer Transfer, create bool) *prefillGroup {
	for _, g := range q.groups {
		if g.transfer == transfer {
			return g
		}
	}
	if !create {
		return nil
	}
	q.groups = append(q.groups, &prefillGroup{transfer: transfer})
	return q.groups[len(q.groups)-1]
}

// split is the plan to have a candidate's prompt computed elsewhere.
type split struct {
	group *prefillGroup // nil: the candidate works alone
	// maxScore is the prefill engine's score up to which the pair is the cheaper way.
	maxScore float64
	// handover is what the pair costs beyond that score.
	handover float64
}

// planSplits compares, for each candidate, computing the prompt there with having the best
// prefill engine compute it. Both have the prices of the cost policy:
//
//	alone  the term Prefill there
//	pair   the prefill engine's whole cost + the handover
//
// Under the cost policy a candidate then costs the lesser. Other policies choose as ever.
func (q *selection) planSplits(p policy) {
	r := q.router
	_, byCost := p.(costPolicy)
	if !byCost {
		m := r.models.get(q.req.Model)
		q.readLoads(m)
		q.readInput(&r.cfg.Cost, m)
		q.prices.Price(&q.input)
	}
	q.choosePrefillEngines()
	terms := q.prices.Terms()
	q.splits = make([]split, len(q.order.Candidates))
	for k := range q.order.Candidates {
		candidate := &q.order.Candidates[k]
		alone := terms[candidate.Ref][cost.Prefill]
		s := q.splitFor(q.eligible[candidate.Ref], alone, candidate.Novel)
		if s.group == nil {
			continue
		}
		q.splits[k] = s
		candidate.Novel = 0
		if byCost {
			q.chargePrefill(k, s.group.best.Score+s.handover-alone)
		}
	}
}

// choosePrefillEngines finds the best engine of each group for the request's prefill leg.
func (q *selection) choosePrefillEngines() {
	r := q.router
	leg := *q.req
	leg.Chain = slices.Clip(leg.Chain) // both tickets append their mark, perhaps at once
	leg.Session = leg.Session.ofPrefillLeg()
	leg.Pin = nil
	leg.Detail = false
	leg.prefillLeg = true
	leg.Work = WorkPrompt
	leg.MaxOutputTokens = 0
	leg.Unstreamed = false // its answer begins as the prefill ends
	for _, g := range q.groups {
		g.selection = r.newSelection(&leg, g.backends)
		if g.selection.writeOrder(costPolicy{r.cfg.Cost}) {
			g.lacksRoom = !g.selection.limitOrder() && r.isAuto()
			g.best = r.loads.Peek(&g.selection.order)
			best := &g.selection.order.Candidates[g.best.Index]
			g.bytes = float64(r.loads.Load(best.Slot).Novel+best.Novel) * best.Slowness
		}
	}
}

// handoverCost is the price of a second request, of transferring the cache of so many bytes of CBR, and of
// lengthening the group's queue.
func (q *selection) handoverCost(g *prefillGroup, bytes int64) float64 {
	c, m := &q.router.cfg.Split, &q.input.Model
	transferSeconds := float64(bytes) / m.BytesPerToken * c.TokenBytes / c.TransferRate
	return handoverFactor*(c.Overhead.Seconds()+transferSeconds)*m.PrefillRate + sharedQueueFactor*g.bytes
}

// splitFor returns the plan for b, on which computing the novel bytes of CBR costs alone.
func (q *selection) splitFor(b *Backend, alone float64, novel int64) split {
	c := &q.router.cfg.Split
	role, transfer := b.Role()
	g := q.groupOf(transfer, false)
	if g == nil || role == RolePrefill || len(g.selection.eligible) == 0 {
		return split{}
	}
	s := split{group: g, handover: q.handoverCost(g, novel)}
	s.maxScore = alone - s.handover
	switch {
	case q.router.alwaysSplits(transfer):
		s.maxScore = math.Inf(1)
	case c.Mode == SplitNever || g.lacksRoom || g.bytes > c.MaxPrefill.Seconds()*q.input.Model.PrefillRate || g.best.Score >= s.maxScore:
		return split{}
	}
	return s
}

// alwaysSplits reports whether an engine with that transfer computes no prompt for which it has a partner.
func (r *Router) alwaysSplits(t Transfer) bool { return t.Required || r.cfg.Split.Mode == SplitAlways }

// chargePrefill adds to the cost of the eligible backend i, under the term Prefill.
func (q *selection) chargePrefill(i int, bytes float64) {
	q.order.Candidates[i].Cost += bytes
	if q.explains {
		q.terms[i][cost.Prefill] += bytes
	}
}

// splitOf returns the plan for the candidate of a grant.
func (q *selection) splitOf(g ledger.Grant) split {
	if q.splits == nil {
		return split{}
	}
	return q.splits[g.Index]
}

// reserve books the prefill leg. It returns nil, and holds nothing, if the engine has become
// full, or so busy that the pair is no longer the cheaper way.
func (s split) reserve(ctx context.Context, m *model) *Ticket {
	q := s.group.selection
	grant := q.reserve(ctx)
	if grant.Full || grant.Score > s.maxScore {
		q.router.loads.Release(q.order.ID)
		return nil
	}
	return q.newTicket(m, grant)
}

// expectedPrefill is the id of the prefill engine that reserve would take, "" for none.
func (s split) expectedPrefill() string {
	if s.group == nil {
		return ""
	}
	q := s.group.selection
	return q.eligible[q.order.Candidates[s.group.best.Index].Ref].ID
}
