package router

import (
	"errors"
	"math"

	"kvca/state"
)

// Weights are the weights of the weighted score. Each of its parts is a number
// between 0 and 1.
type Weights struct {
	// Cache is the weight of the share of the prompt that a backend holds from its
	// beginning on.
	Cache float64
	// Tier is the weight of how fast it can be read: 1 where all that is held lies on
	// the GPU, 0 where nothing is held.
	Tier float64
	// Load is the weight of its being idle: (1 - share of the cache in use) over 1
	// and the requests there.
	Load float64
	// MinBlocks is how many blocks must be held before the cache counts at all, in
	// blocks of the CBR. Too few, and a system prompt decides; too many, and short
	// conversations scatter.
	MinBlocks int
}

// DefaultWeights favour the cache.
func DefaultWeights() Weights { return Weights{Cache: 0.5, Tier: 0.3, Load: 0.2, MinBlocks: 1} }

func (w Weights) validate() error {
	var faults state.Faults
	names := []string{"cache", "tier", "load"}
	for i, value := range []float64{w.Cache, w.Tier, w.Load} {
		faults.Want(value >= 0 && !math.IsInf(value, 0), "weights: %s is %v: want a number of 0 or more", names[i], value)
	}
	faults.Want(w.MinBlocks >= 0, "min_blocks: %d: want 0 or more", w.MinBlocks)
	return errors.Join(faults...)
}

// weighted ranks by
//
//	cache_weight * share of the prompt held + tier_weight * tier + load_weight * load
//
// where load is (1 - KV use) / (1 + requests). The last part is no straight line, and
// owners decide by one: it enters the cost as it is now, and further requests count
// by its slope where it is steepest among the candidates, so that many requests at
// once still spread.
type weighted struct {
	w     Weights
	guard Guard
}

func (weighted) usesPrompt() bool { return true }

func (p weighted) order(q *selection) {
	least := int64(p.w.MinBlocks) * int64(q.router.cfg.BlockSize)
	cached := q.longest > 0 && q.longest >= least && !p.tooBusy(q)
	q.order.ByRequests, q.order.LoadScale = true, 0
	for i := range q.states {
		score := 0.0
		if cached && q.held[i] > 0 {
			score = p.w.Cache*min(float64(q.held[i])/float64(max(q.req.Bytes, 1)), 1) + p.w.Tier*q.tier(i)
		}
		idle, slope := q.idleScore(i)
		q.order.LoadScale = max(q.order.LoadScale, p.w.Load*slope)
		q.addCandidate(i, -score-p.w.Load*idle)
	}
	q.subtractCurrentLoad()
}

// tier is how fast what the eligible backend i holds can be read. The block map
// knows no tiers, so its blocks count as on the GPU.
func (q *selection) tier(i int) float64 {
	if q.indexed(i) && q.indexMatches[i].Tokens > 0 {
		return q.indexMatches[i].tier
	}
	return 1
}

// idleScore is the load part of the score of the eligible backend i, and how much of it
// the next request takes. A slower backend's requests count for more.
func (q *selection) idleScore(i int) (idle, slope float64) {
	f := &q.states[i]
	free := 1 - math.Float64frombits(q.eligible[i].usage.Load())
	requests := float64(q.router.loads.Load(f.number).Active+f.bypass) * f.slowness
	idle = free / (1 + requests)
	return idle, idle - free/(1+requests+f.slowness)
}

// subtractCurrentLoad removes the current load from the candidates' costs, because the
// owner adds it again when it chooses.
func (q *selection) subtractCurrentLoad() {
	for i := range q.order.Candidates {
		c := &q.order.Candidates[i]
		load := float64(q.router.loads.Load(c.Slot).Active+c.Bypass) * c.Slowness
		c.Cost -= q.order.LoadScale * load
	}
}

// tooBusy is whether the guard trips for those that hold the longest prefix.
func (p weighted) tooBusy(q *selection) bool {
	defer q.clearCandidates()
	for i, held := range q.held {
		if held == q.longest {
			q.addCandidate(i, 0)
		}
	}
	return p.guard.trips(q)
}
