package rival

import "time"

// blockCost is Dynamo's cost in blocks, the lowest of which wins (temperature 0):
//
//	prefillScale x max(blocks to prefill of those at the worker + blocks of the prompt - overlap, 0)
//	+ decode blocks + requestTokens in blocks x requests at the worker
//
// Blocks to prefill count from routing to the first token, less their overlap;
// decode blocks are those that the worker's requests and this one use, each once,
// from routing to the end. Output is not counted (router-track-output-blocks is
// off by default), and the overlap's credit is 1.
//
// Source: ai-dynamo/dynamo, docs/components/router/router-concepts.md and
// lib/kv-router/src/scheduling/selector.rs; the defaults are those of release 1.6.1.
type blockCost struct {
	prefillScale  float64 // prefill_load_scale
	requestTokens float64 // decode_active_request_weight, times the tokens of an engine's block
}

// Dynamo's defaults, and the weights with which its real router did best: for agents, and for long answers.
var (
	dynamoDefaults      = blockCost{prefillScale: 1}
	dynamoPrefillWeight = blockCost{prefillScale: 4}
	dynamoRequestWeight = blockCost{prefillScale: 1, requestTokens: 192 * 64}
)

// dynamoTTL is how long the approximate indexer believes in a block
// (router-ttl-secs).
const dynamoTTL = 120 * time.Second

func dynamoTree(*Config) retention {
	return retention{ttl: dynamoTTL, tailFirst: true, forgets: true}
}

func (d blockCost) choose(q *selection) int {
	prompt := q.request.PromptTokens
	blocks := (prompt + q.unit - 1) / q.unit
	return q.cheapest(func(b int) float64 {
		l := &q.loads[b]
		prefill := float64(l.prefill+prompt)/float64(q.unit) - float64(q.match[b])
		requests := d.requestTokens / float64(q.unit) * float64(l.requests)
		return d.prefillScale*max(prefill, 0) + float64(l.blocks+blocks-q.busy[b]) + requests
	})
}

// twoTier is Dynamo's two-tier cost function: the fewest requests where load is uneven or no
// worker holds enough of the prompt, else the least loaded of those that hold the most.
//
// Source: ai-dynamo/dynamo, pull request 14498.
type twoTier thresholds

func (t twoTier) choose(q *selection) int {
	longest := q.longestMatch()
	least, most := q.spread()
	uneven := most-least > t.absolute && float64(most) > t.relative*float64(least)
	if uneven || thresholds(t).isShort(q, longest) {
		return q.leastRequests()
	}
	return q.leastRequestsWith(longest)
}

// stickySessions is Dynamo's hard session affinity: the cost in blocks places a session's first
// request, and all others follow while that worker is up. Here a binding never expires, all
// gateways know it at once, and subagents share their parent's.
//
// Source: ai-dynamo/dynamo, pull request 14521.
type stickySessions map[uint64]int

func (s stickySessions) choose(q *selection) int {
	b, bound := s[q.request.Session]
	if !bound || q.down[b] {
		b = dynamoDefaults.choose(q)
		s[q.request.Session] = b
	}
	return b
}
