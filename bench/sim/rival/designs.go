package rival

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// design describes a rival: its rule, and the state that the rule needs.
type design struct {
	name string
	rule func(*Config) rule
	// keeps returns the retention of its prefix index, or is nil if it has none. counts says how it
	// measures a match.
	keeps  func(*Config) retention
	counts counting
	// tierDiscount is the fraction by which a unit in a CPU tier counts less than one on the GPU,
	// if KV events distinguish them.
	tierDiscount float64
	// tracks is how long the units of a request count as used.
	tracks tracking
	// streams means that it sees the first token even of a non-streaming request.
	streams bool
	// queueTokens is the prefill that a backend may have booked and still count as free; 0 for no
	// queue.
	queueTokens int
	// exact makes all gateways share everything at once, and keeps the engines' batches.
	exact bool
	// scrape is how often engines' figures are read; 0 for never.
	scrape time.Duration
	// reads is how many bytes of a prompt it looks at; 0 for all.
	reads int
}

// charsPerToken is how long a token's text is taken to be, for routers that
// count characters.
const charsPerToken = 4

// figuresEvery is how often llm-d scrapes its pods (GAIE's refresh-metrics-interval).
const figuresEvery = 50 * time.Millisecond

// counting is how a router measures a prefix match, in units.
type counting int

const (
	nothing counting = iota
	leading          // the leading units that the backend is believed to hold, without a gap
	counted          // all its units up to the first that no backend holds
	deepest          // the position after the last of those units
	truth            // what the engine really has, on its GPU or in its CPU tier
)

type tracking int

const (
	never tracking = iota
	untilFirstToken
	untilOver
)

// designs are the rivals. The numbers are each router's own constants. The constants of cacheAware
// and twoTier are the share of the prompt that a match must exceed, and the difference and the
// ratio of requests above which load is uneven. The constants of scorers weigh the prefix, the
// queue, the free KV cache, and the time since a backend's last request without a match. The
// constants of deviation are the difference of requests above which load is uneven, and the
// standard deviations by which a backend may exceed the mean.
var designs = []design{
	{name: "smg", rule: fixed(cacheAware{.3, 64, 1.5}), keeps: smgTree(smgCLIChars, 60*time.Second), counts: deepest, scrape: smgFiguresEvery},
	{name: "smg-library", rule: fixed(cacheAware{.5, 32, 1.1}), keeps: smgTree(smgLibraryChars, 30*time.Second), counts: deepest},
	{name: "smg-prefill-cost", rule: newPrefillCost, counts: truth, scrape: figuresEvery},
	{name: "llm-d", rule: fixed(unsaturated{scorers{3, 2, 2, 0}}), keeps: llmdLateLists, counts: leading, scrape: figuresEvery},
	{name: "llm-d-no-hit-lru", rule: fixed(unsaturated{scorers{3, 2, 2, 2}}), keeps: llmdLateLists, counts: leading, scrape: figuresEvery},
	{name: "llm-d-affinity", rule: withAffinity(tokenLoad{}), keeps: llmdLists, counts: leading, scrape: figuresEvery},
	{name: "llm-d-requests", rule: withAffinity(activeRequests{}), keeps: llmdLists, counts: leading, scrape: figuresEvery},
	{name: "llm-d-precise", rule: withAffinity(tokenLoad{}), counts: truth, scrape: figuresEvery},
	{name: "dynamo", rule: fixed(dynamoDefaults), keeps: dynamoTree, counts: leading, tracks: untilOver, streams: true},
	{name: "dynamo-events", rule: fixed(dynamoDefaults), counts: truth, tierDiscount: dynamoTierDiscount, tracks: untilOver, streams: true},
	{name: "dynamo-prefill-4", rule: fixed(dynamoPrefillWeight), counts: truth, tierDiscount: dynamoTierDiscount, tracks: untilOver, streams: true},
	{name: "dynamo-requests", rule: fixed(dynamoRequestWeight), counts: truth, tierDiscount: dynamoTierDiscount, tracks: untilOver, streams: true},
	{name: "dynamo-queue", rule: fixed(dynamoDefaults), counts: truth, tierDiscount: dynamoTierDiscount, tracks: untilOver, streams: true, queueTokens: dynamoQueueTokens},
	{name: "dynamo-two-tier", rule: fixed(twoTier{.5, 32, 1.1}), counts: truth},
	{name: "dynamo-sessions", rule: func(*Config) rule { return stickySessions{} }, keeps: dynamoTree, counts: leading, tracks: untilOver, streams: true},
	{name: "aibrix", rule: fixed(deviation{8, 1}), keeps: aibrixTable, counts: deepest},
	{name: "session-hash", rule: fixed(sessionHash{})},
	{name: "bounded-hash-100", rule: func(c *Config) rule { return newHashRing(len(c.Engines), 256, 1.25) }},
	{name: "least-tokens", rule: fixed(leastTokens{})},
	{name: "oracle", rule: fixed(oracle{reuse: 4}), counts: truth, tracks: untilOver, streams: true, exact: true},
}

func fixed(r rule) func(*Config) rule { return func(*Config) rule { return r } }

// Names are the names of all rivals.
func Names() []string { return namesOf(designs) }

// HasEvents reports whether the rival of that name sees what the engines hold at every moment, as
// from KV events without a delay. It is false for the oracle and for unknown names.
func HasEvents(name string) bool {
	d, err := find(name)
	return err == nil && d.counts == truth && !d.exact
}

// Published returns the names of the historical setups behind the routers' published figures. They
// are not opponents in the study; their current versions are.
func Published() []string { return namesOf(setups) }

func namesOf(list []design) []string {
	names := make([]string, len(list))
	for i, d := range list {
		names[i] = d.name
	}
	return names
}

// find returns the design of a name.
func find(name string) (design, error) {
	for _, d := range slices.Concat(designs, setups) {
		if d.name == name {
			return d, nil
		}
	}
	return design{}, fmt.Errorf("unknown rival %q: use one of %s", name, strings.Join(slices.Concat(Names(), Published()), ", "))
}

// setups are llm-d as it was when its figures of the 37 and 73 % capacity cases
// were taken, in September 2025. Weights: llm-d/llm-d-kv-cache,
// benchmarking/37-capacity and 73-capacity, whose reports hold the configurations.
// Rules: kubernetes-sigs/gateway-api-inference-extension of that month,
// pkg/epp/scheduling/framework/plugins/multi/prefix, and
// llm-d/llm-d-inference-scheduler, pkg/plugins/scorer.
var setups = []design{
	{name: "llm-d-37-default", rule: fixed(scorers{2, 1, 1, 0}), keeps: gaieLists, counts: counted, scrape: figuresEvery, reads: gaieReads},
	{name: "llm-d-37-precise", rule: fixed(ranked{scorers{2, 1, 1, 0}}), counts: truth, scrape: figuresEvery},
	{name: "llm-d-73-estimated", rule: fixed(scorers{1, 1, 1, 0}), keeps: gaieLists, counts: counted, scrape: figuresEvery, reads: gaieReads},
	{name: "llm-d-73-precise", rule: fixed(ranked{scorers{3, 2, 2, 0}}), counts: truth, scrape: figuresEvery},
	{name: "llm-d-load", rule: fixed(scorers{0, 1, 1, 0}), scrape: figuresEvery},
}

// The prefix scorer of that month hashed blocks of 64 bytes (today's llm-d uses 64 tokens), and
// only the first 256 blocks. In prompts of 7,200 or 9,000 tokens, it therefore saw only the prefix
// that a whole group has in common.
const (
	gaieBlockBytes = 64
	gaieReads      = 256 * gaieBlockBytes
)

func gaieLists(c *Config) retention {
	return retention{units: max(1, llmdBlocks*gaieBlockBytes/charsPerToken/c.UnitTokens), forgets: true}
}

// ranked is the precise scorer of that month. It normalizes matches to the range 0 to 1, between
// the shortest and the longest among the pods that have any of the prompt, and scores 1 if those
// are equal. So a slightly longer match is worth as much as a full one.
type ranked struct{ scorers }

func (r ranked) choose(q *selection) int {
	least, most := 0, 0
	for _, b := range q.live {
		if m := q.match[b]; m > 0 {
			if most == 0 || m < least {
				least = m
			}
			most = max(most, m)
		}
	}
	return q.highest(r.scorers, nil, func(b int) float64 {
		switch m := q.match[b]; {
		case m == 0:
			return 0
		case least == most:
			return 1
		default:
			return float64(m-least) / float64(most-least)
		}
	})
}
