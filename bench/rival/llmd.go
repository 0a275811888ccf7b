package rival

import (
	"cmp"
	"slices"
	"time"
)

// scorers is llm-d's sum of weighted scores, each from 0 to 1; the highest wins, ties are broken at
// random.
//
//	prefix   units matched / units of the prompt
//	queue    (longest - queue) / (longest - shortest) of the scraped queues; 1 for all where equal
//	kv       1 - scraped share of the KV cache in use
//	cold     of a prompt that nobody has a unit of: 1 for the backend whose last such request is the
//	         longest ago (or that never had one) down to 0 for the latest; else 1/2 for all
//
// Source: llm-d/llm-d-router, pkg/epp/framework/plugins/scheduling/scorer
// (prefix, queuedepth, kvcacheutilization, nohitlru) and
// .../requestcontrol/dataproducer/approximateprefix; weights of
// config/charts/routerlib/templates/_config.yaml (2, 2, 3) and of an earlier optimized
// baseline, which adds no-hit-lru-scorer with 2.
type scorers struct{ prefix, queue, kv, cold float64 }

// The size of llm-d's list for a pod that reports none, and the least size of its blocks.
const (
	llmdBlocks      = 31_250
	llmdBlockTokens = 64
)

// llmdLists is llm-d 1.0.0's list of hashes for each pod, which drops the end of a prompt first. It has as
// many hashes as the engine reports blocks. The engines are taken to have blocks of 64 tokens, which is the
// best case: with vLLM's default of 16, llm-d believes in four times the cache. The model also matches
// whole prompts, where llm-d's default stops after 131,072 tokens.
//
// Source: llm-d/llm-d-router, pkg/epp/framework/plugins/requestcontrol/dataproducer/approximateprefix.
func llmdLists(c *Config) retention {
	tokens := cmp.Or(c.CacheTokens, llmdBlocks*llmdBlockTokens)
	return retention{units: max(1, tokens/c.UnitTokens), tailFirst: true, forgets: true}
}

// llmdLateLists is llmdLists for requests that don't see each other within 10 ms: llm-d picks for several at once, and writes its
// lists in the background. The real picker sent 128 requests behind one system prompt to one pod if they came 5 ms apart, and to
// all four if they came 2 ms apart. It also spreads the rollouts of make versus-vllm, whose recordings have gaps of over 5 ms.
// That saves its scorers from herding. The affinity rules would only lose by it, and get their best case.
func llmdLateLists(c *Config) retention {
	keep := llmdLists(c)
	keep.lag = 10 * time.Millisecond
	return keep
}

// A pod is saturated from this many waiting requests on, or from this share of its KV cache in use.
const (
	saturatedQueue = 5
	saturatedUsage = 0.8
)

// unsaturated applies a rule to the pods that are not saturated, or to all if all are. llm-d 1.0.0 adds
// this filter to every profile, behind the profile's own filters.
//
// Source: llm-d/llm-d-router, pkg/epp/config/loader/defaults.go and
// pkg/epp/framework/plugins/flowcontrol/saturationdetector/utilization.
type unsaturated struct{ rule }

func (u unsaturated) choose(q *selection) int {
	return u.rule.choose(q.filter(func(b int) bool {
		return q.figures[b].waiting < saturatedQueue && q.figures[b].usage < saturatedUsage
	}))
}

func (s scorers) choose(q *selection) int {
	var cold []float64
	if s.cold != 0 && !q.anyMatch() {
		cold = q.coldScores()
	}
	units := max(1, len(q.request.Names))
	return q.highest(s, cold, func(b int) float64 { return float64(q.match[b]) / float64(units) })
}

// highest is the backend of the highest sum; prefix gives its prefix score, cold
// is nil where that score is the same for all.
func (q *selection) highest(s scorers, cold []float64, prefix func(backend int) float64) int {
	shortest, longest := q.queues()
	return q.cheapest(func(b int) float64 {
		queue, unhit := 1.0, 0.5
		if longest > shortest {
			queue = float64(longest-q.figures[b].waiting) / float64(longest-shortest)
		}
		if cold != nil {
			unhit = cold[b]
		}
		return -(s.prefix*prefix(b) + s.queue*queue + s.kv*(1-q.figures[b].usage) + s.cold*unhit)
	})
}

func (q *selection) queues() (shortest, longest int) {
	shortest = q.figures[q.live[0]].waiting
	for _, b := range q.live {
		shortest, longest = min(shortest, q.figures[b].waiting), max(longest, q.figures[b].waiting)
	}
	return shortest, longest
}

// coldScores ranks the backends by the time of their last cold request.
func (q *selection) coldScores() []float64 {
	scores := make([]float64, len(q.cold))
	order := slices.Clone(q.live)
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(q.cold[a], q.cold[b]) })
	for rank, b := range order {
		scores[b] = 1 - float64(rank)/float64(max(1, len(order)-1))
	}
	return scores
}
