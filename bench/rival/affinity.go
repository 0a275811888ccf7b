package rival

import "math"

// affinity is the filter of llm-d's guides. If some pods hold most of the prompt, only they compete, unless
// the best of them has over affinityPenalty tokens more in flight than the best other pod. The rule
// chooses among those that compete.
//
// Source: llm-d/llm-d-router 1.0.0, pkg/epp/framework/plugins/scheduling/filter/prefixcacheaffinity and
// .../requestcontrol/dataproducer/inflightload; llm-d/llm-d,
// guides/optimized-baseline/router/optimized-baseline.values.yaml.
type affinity struct{ rule }

const (
	affinityShare   = 0.8         // of the prompt's units
	affinityPenalty = 18 * 15_928 // tokens: 18 s of prefill
)

func (a affinity) choose(q *selection) int {
	if a.stays(q) {
		q = q.filter(func(b int) bool { return a.sticky(q, b) })
	}
	return a.rule.choose(q)
}

// stays is whether only pods that have the prompt are looked at.
func (a affinity) stays(q *selection) bool {
	const nobody = math.MaxInt
	sticky, other := nobody, nobody
	for _, b := range q.live {
		if a.sticky(q, b) {
			sticky = min(sticky, q.loads[b].prefill)
		} else {
			other = min(other, q.loads[b].prefill)
		}
	}
	return sticky != nobody && (other == nobody || sticky-other <= affinityPenalty)
}

func (a affinity) sticky(q *selection, b int) bool {
	return len(q.request.Names) > 0 && float64(q.match[b]) >= affinityShare*float64(len(q.request.Names))
}

// tokenLoad picks the pod with the fewest uncached tokens in flight, including this prompt's.
//
// Source: llm-d/llm-d-router, pkg/epp/framework/plugins/scheduling/scorer/tokenload.
type tokenLoad struct{}

// fullTokenLoad is the number of tokens above which all pods are alike.
const fullTokenLoad = 4 << 20

func (tokenLoad) choose(q *selection) int {
	return q.cheapest(func(b int) float64 { return float64(min(fullTokenLoad, q.loads[b].prefill+q.unmatched(b))) })
}

// activeRequests picks the pod with the fewest requests.
//
// Source: llm-d/llm-d-router, pkg/epp/framework/plugins/scheduling/scorer/activerequest.
type activeRequests struct{}

func (activeRequests) choose(q *selection) int { return q.leastRequests() }
