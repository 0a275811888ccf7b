package rival

import (
	"cmp"
	"math"
	"slices"
	"time"

	"kvca/state/ring"
)

// affinity is the filter of llm-d's guides. If some pods hold most of the prompt, only they
// compete, unless the best of them has over penalty tokens more in flight than the best other pod.
// The rule chooses among those that compete.
//
// Source: llm-d/llm-d-router 1.0.0, pkg/epp/framework/plugins/scheduling/filter/prefixcacheaffinity
// and .../requestcontrol/dataproducer/inflightload; llm-d/llm-d,
// guides/optimized-baseline/router/optimized-baseline.values.yaml.
type affinity struct {
	rule
	penalty int
}

const (
	affinityShare   = 0.8         // of the prompt's units
	affinityPenalty = 18 * 15_928 // tokens: 18 s of prefill
)

// withAffinity puts llm-d's filters, for affinity and for saturation, in front of a rule.
func withAffinity(r rule) func(*Config) rule {
	return func(c *Config) rule { return affinity{unsaturated{r}, cmp.Or(c.AffinityTokens, affinityPenalty)} }
}

func (a affinity) choose(q *selection) int {
	if a.stays(q) {
		q = q.filter(func(b int) bool { return a.sticky(q, b) })
	}
	return a.rule.choose(q)
}

// stays reports whether only the pods that have the prompt compete.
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
	return sticky != nobody && (other == nobody || sticky-other <= a.penalty)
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

// deviation is AIBrix's prefix-cache rule. If load is uneven, it picks the pod with the fewest
// requests. Otherwise it picks the best match among the pods whose requests are at most one
// standard deviation above the mean, and breaks ties by the fewest requests. Without such a match,
// it also picks the pod with the fewest requests.
//
// Source: vllm-project/aibrix, pkg/plugins/gateway/algorithms/prefix_cache.go
// (uneven above 8; later versions also want most > 2 (mean + 1) and match among
// the least busy) and pkg/utils/prefixcacheindexer/hash.go.
type deviation struct {
	uneven int // load is uneven if most - least requests exceeds this
	sigmas float64
}

// AIBrix keeps 200,000 blocks for all pods together, for 20 minutes from the last use. The
// documented block is 128 characters; the default in the code (4) would leave less than half of one
// engine's cache for all pods.
const (
	aibrixBlocks     = 200_000
	aibrixBlockChars = 128
	aibrixTTL        = 20 * time.Minute
)

func aibrixTable(c *Config) retention {
	return retention{
		units: max(1, aibrixBlocks*aibrixBlockChars/charsPerToken/c.UnitTokens), common: true,
		ttl: aibrixTTL,
	}
}

func (d deviation) choose(q *selection) int {
	if least, most := q.spread(); most-least > d.uneven {
		return q.leastRequests()
	}
	bound := q.requestBound(d.sigmas)
	best := q.cheapest(func(b int) float64 {
		if requests := float64(q.loads[b].requests); q.match[b] > 0 && requests <= bound {
			return requests/math.MaxInt32 - float64(q.percent(b))
		}
		return math.Inf(1)
	})
	if q.match[best] == 0 || float64(q.loads[best].requests) > bound {
		return q.leastRequests()
	}
	return best
}

// percent returns the match as a whole percentage of the prompt's units.
func (q *selection) percent(b int) int { return q.match[b] * 100 / len(q.request.Names) }

// requestBound returns the mean number of requests plus sigmas standard deviations.
func (q *selection) requestBound(sigmas float64) float64 {
	n, sum, squares := float64(len(q.live)), 0.0, 0.0
	for _, b := range q.live {
		sum += float64(q.loads[b].requests)
	}
	for _, b := range q.live {
		d := float64(q.loads[b].requests) - sum/n
		squares += d * d
	}
	return sum/n + sigmas*math.Sqrt(squares/n)
}

// blockCost is Dynamo's cost in blocks, the lowest of which wins (temperature 0):
//
//	prefillScale x max(blocks to prefill of the worker's requests + blocks of the prompt - overlap, 0)
//	+ decode blocks + requestTokens in blocks x requests at the worker
//
// Blocks to prefill, less their overlap, are counted from routing until the first token. Decode
// blocks are the distinct blocks that the worker's requests and this one use, counted from routing
// until the end. Output is not counted (router-track-output-blocks is off by default), and the
// overlap's credit is 1.
//
// Source: ai-dynamo/dynamo, docs/components/router/router-concepts.md and
// lib/kv-router/src/scheduling/selector.rs; the defaults are from release 1.6.1.
type blockCost struct {
	prefillScale  float64 // prefill_load_scale
	requestTokens float64 // decode_active_request_weight, times the tokens of an engine's block
}

// Dynamo's defaults, and the weights with which its real router did best: for agents, and for long
// responses.
var (
	dynamoDefaults      = blockCost{prefillScale: 1}
	dynamoPrefillWeight = blockCost{prefillScale: 4}
	dynamoRequestWeight = blockCost{prefillScale: 1, requestTokens: 192 * 64}
)

// dynamoTierDiscount follows from the credit of 0.75 that Dynamo gives a block in host memory.
const dynamoTierDiscount = 0.25

// dynamoTTL is how long the approximate indexer keeps a block (router-ttl-secs).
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

// twoTier is Dynamo's two-tier cost function. If load is uneven or no worker holds enough of the
// prompt, it picks the worker with the fewest requests. Otherwise it picks the least loaded of the
// workers that hold the most.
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

// stickySessions is Dynamo's hard session affinity: blockCost places a session's first request, and
// all others follow while that worker is up. Here a binding never expires, all gateways know it at
// once, and subagents share their parent's.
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

// sessionHash routes a session by the rendezvous hash of its ID, regardless of load. This is the
// affinity that most load balancers offer.
type sessionHash struct{}

func (sessionHash) choose(q *selection) int {
	best, highest := none, uint64(0)
	for _, b := range q.live {
		if rank := ring.Mix(q.request.Session ^ ring.Mix(uint64(b)+1)); best == none || rank > highest {
			best, highest = b, rank
		}
	}
	return best
}

// hashRing is KubeAI's consistent hashing with bounded loads. It walks the ring from the hash of
// the prompt's first 100 characters, and picks the first endpoint whose requests, including this
// one, are at most factor times the mean. If there is none, it picks the first endpoint.
//
// Source: substratusai/kubeai, internal/loadbalancer/balance_chwbl.go, defaults of
// api/k8s/v1/model_types.go. 100 characters are about 25 tokens, so equal first units are equal
// keys. KubeAI hashes the first user message if there is one, but a trace does not identify that
// message.
type hashRing struct {
	factor float64
	points []point // sorted by position
}

type point struct {
	position uint64
	backend  int
}

func newHashRing(backends, replicas int, factor float64) *hashRing {
	r := &hashRing{factor: factor}
	for b := range backends {
		for i := range replicas {
			r.points = append(r.points, point{ring.Mix(ring.Mix(uint64(b)+1) + uint64(i)), b})
		}
	}
	slices.SortFunc(r.points, func(a, b point) int { return cmp.Compare(a.position, b.position) })
	return r
}

func (r *hashRing) choose(q *selection) int {
	total := 0
	for _, b := range q.live {
		total += q.loads[b].requests
	}
	bound := r.factor * float64(total+1) / float64(len(q.live))
	if least, _ := q.spread(); total == 0 || float64(least+1) > bound {
		bound = math.Inf(1)
	}
	return r.first(promptKey(q.request), func(b int) bool {
		return !q.down[b] && float64(q.loads[b].requests+1) <= bound
	})
}

// first returns the first acceptable backend on the ring from key on. There must be one.
func (r *hashRing) first(key uint64, will func(backend int) bool) int {
	start, _ := slices.BinarySearchFunc(r.points, key, func(p point, key uint64) int { return cmp.Compare(p.position, key) })
	for i := range r.points {
		if b := r.points[(start+i)%len(r.points)].backend; will(b) {
			return b
		}
	}
	return none
}

// promptKey returns the hash of the prompt's beginning. A prompt shorter than one unit has no ID,
// and is treated as unique.
func promptKey(r *Request) uint64 {
	if len(r.Names) == 0 {
		return ring.Mix(r.ID)
	}
	return ring.Mix(r.Names[0])
}

// scorers is llm-d's sum of weighted scores, each from 0 to 1; the highest wins, ties are broken at
// random.
//
//	prefix   units matched / units of the prompt
//	queue    (longest - queue) / (longest - shortest) of the scraped queues; 1 for all where equal
//	kv       1 - scraped share of the KV cache in use
//	cold     for a prompt that matches no backend: from 1 for the backend that has gone longest
//	         without such a request (or never had one) down to 0 for the most recent one;
//	         for any other prompt, 1/2 for all
//
// Source: llm-d/llm-d-router, pkg/epp/framework/plugins/scheduling/scorer
// (prefix, queuedepth, kvcacheutilization, nohitlru) and
// .../requestcontrol/dataproducer/approximateprefix; weights of
// config/charts/routerlib/templates/_config.yaml (2, 2, 3) and of an earlier optimized
// baseline, which adds no-hit-lru-scorer with 2.
type scorers struct{ prefix, queue, kv, cold float64 }

// These are the size of llm-d's list for a pod that reports no cache size, and its minimum block
// size.
const (
	llmdBlocks      = 31_250
	llmdBlockTokens = 64
)

// llmdLists is llm-d 1.0.0's list of hashes for each pod, which drops the end of a prompt first. It
// has as many hashes as the engine reports blocks. The engines are taken to have blocks of 64
// tokens, which is the best case: with vLLM's default of 16, llm-d assumes four times the real
// cache. The model also matches whole prompts, where llm-d's default stops after 131,072 tokens.
//
// Source: llm-d/llm-d-router,
// pkg/epp/framework/plugins/requestcontrol/dataproducer/approximateprefix.
func llmdLists(c *Config) retention {
	tokens := cmp.Or(c.CacheTokens, llmdBlocks*llmdBlockTokens)
	return retention{units: max(1, tokens/c.UnitTokens), tailFirst: true, forgets: true}
}

// llmdLateLists is llmdLists for requests that don't see each other within 10 ms: llm-d picks for
// several at once, and writes its lists in the background. The real picker sent 128 requests with
// the same system prompt to one pod if they came 5 ms apart, and to all four if they came 2 ms
// apart. It also spreads the rollouts of make versus RUN=vllm, whose recordings have gaps of over 5
// ms. That saves its scorers from herding. The affinity rules would only lose by it, and get their
// best case.
func llmdLateLists(c *Config) retention {
	keep := llmdLists(c)
	keep.lag = 10 * time.Millisecond
	return keep
}

// A pod is saturated at this many waiting requests, or at this KV cache usage.
const (
	saturatedQueue = 5
	saturatedUsage = 0.8
)

// unsaturated applies a rule to the pods that are not saturated, or to all if all are. llm-d 1.0.0
// adds this filter to every profile, after the profile's own filters.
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

// highest returns the backend with the highest weighted sum. prefix returns a backend's prefix
// score. cold is nil if that score is the same for all.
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

// oracle knows what no router can: the engines' true profiles and caches, every request in flight,
// and the length of every response, without delay and with any number of gateways. It chooses the
// backend where the request adds the least total time to its own response and to the others:
//
//	the wait for prefills ahead of it, and for room in the batch
//	+ its own prefill x (reuse + the requests that this stalls)
//	+ its load from a CPU tier, and the stall that this causes to the others
//	+ its own steps of decoding
//	+ what it and each other request add to the steps that they share
//
// It does not know future requests, so a router may beat it by a little.
type oracle struct {
	// reuse is the weight of a prefill on an idle engine. It accounts for future requests: a second
	// copy of a prompt evicts what they would hit, and they wait for its prefill.
	reuse float64
}

func (o oracle) choose(q *selection) int {
	return q.cheapest(func(b int) float64 {
		batch := &q.batches[b]
		prefill := batch.prefillTime(q.request.PromptTokens, q.novel(b))
		unshared := q.request.PromptTokens - q.busy[b]*q.unit
		wait := batch.prefillsAhead() + batch.waitForRoom(q.loads[b].blocks*q.unit+unshared)
		return wait + prefill*(o.reuse+float64(len(batch.sequences))) + batch.loadTime(q.loaded[b]*q.unit) + batch.decodeTime(q.request)
	})
}

// novel is how many tokens of the prompt a backend has to compute for it.
func (q *selection) novel(b int) int {
	return max(0, q.request.PromptTokens-max(q.match[b], q.busy[b])*q.unit)
}

// leastTokens balances the prompt tokens of all unfinished requests, cached or not.
type leastTokens struct{}

func (leastTokens) choose(q *selection) int {
	return q.cheapest(func(b int) float64 { return float64(q.loads[b].prompt) })
}

// thresholds say when a rule ignores a prefix match in favour of load balancing.
type thresholds struct {
	match    float64 // the share of the prompt that a match must exceed
	absolute int     // loads are uneven if they differ by more than this many requests ...
	relative float64 // ... and by more than this factor
}

// isShort reports whether a match of the given length is too short to follow.
func (t thresholds) isShort(q *selection, matched int) bool {
	return float64(matched*q.unit) <= t.match*float64(q.request.PromptTokens)
}

// cacheAware is SMG's cache_aware over HTTP. It takes the least loaded of the backends that hold
// the longest known prefix. It spills to the least loaded of all if that prefix is short, or if
// that holder's load is far above the mean. Overloaded backends are left out. If all are
// overloaded, the least loaded gets the request.
//
// Source: smg-project/smg 1.9.0, model_gateway/src/policies/cache_aware.rs; the defaults, the cap
// on the absolute threshold and the overload protection are from the --help of 1.13.0.
//
// This version is more favourable than the original: it sees all holders of a prefix (the original
// sees eight), each worker has the tree's whole size limit, and a worker that is gone is forgotten.
type cacheAware thresholds

// smgLeastMargin is the minimum of the cap on the absolute threshold, in requests.
const smgLeastMargin = 4

// A backend is overloaded at this many waiting requests or this KV usage, until its metrics are
// scraped again.
const (
	smgOverloadedQueue = 8
	smgOverloadedUsage = 0.8
	smgFiguresEvery    = 10 * time.Second
)

func (c cacheAware) choose(q *selection) int {
	hasRoom := func(b int) bool {
		return q.figures[b].waiting < smgOverloadedQueue && q.figures[b].usage < smgOverloadedUsage
	}
	if !slices.ContainsFunc(q.live, hasRoom) {
		return q.leastRequests()
	}
	q = q.filter(hasRoom)
	longest := q.longestMatch()
	if thresholds(c).isShort(q, longest) {
		return q.leastRequests()
	}
	holder := q.leastRequestsWith(longest)
	load, mean := float64(q.loads[holder].requests), q.meanRequests()
	swing := 2 * math.Sqrt(mean) // two standard deviations of a Poisson count
	if load > c.relative*mean && load > mean+min(float64(c.absolute), max(swing, smgLeastMargin)) {
		return q.leastRequests()
	}
	return holder
}

// SMG's tree is limited to a number of characters per worker, and trimmed periodically. A token is
// 4 characters.
const (
	smgCLIChars     = 67_108_864
	smgLibraryChars = 10_000
)

func smgTree(chars int, every time.Duration) func(*Config) retention {
	return func(c *Config) retention {
		return retention{units: max(1, chars/charsPerToken/c.UnitTokens), every: every, tailFirst: true, forgets: true}
	}
}

// prefillCost is SMG's prefill_cost: the lowest estimate of seconds wins.
//
//	(uncached tokens + those reserved + allowance * requests) / rate + pressure * usage / (1 - usage)
//
// Source: smg-project/smg, docs/prefill_cost.md, with its defaults and the engines' true rate.
type prefillCost struct {
	allowance int     // tokens for each request under way
	pressure  float64 // seconds
	rate      float64 // tokens a second
}

func newPrefillCost(c *Config) rule { return prefillCost{1024, 0.15, cmp.Or(c.PrefillRate, 2000)} }

func (p prefillCost) choose(q *selection) int {
	return q.cheapest(func(b int) float64 {
		l, usage := &q.loads[b], min(q.figures[b].usage, 0.99)
		return float64(q.unmatched(b)+l.prefill+p.allowance*l.requests)/p.rate + p.pressure*usage/(1-usage)
	})
}
