package rival

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// thresholds say when a rule gives up a prompt's cache.
type thresholds struct {
	match    float64 // the share of the prompt that a match must exceed
	absolute int     // loads are uneven if they differ by more than so many requests ...
	relative float64 // ... and by more than this factor
}

// isShort reports whether so many matched units are too few to follow.
func (t thresholds) isShort(q *selection, matched int) bool {
	return float64(matched*q.unit) <= t.match*float64(q.request.PromptTokens)
}

// cacheAware is SMG's cache_aware over HTTP. It takes the least loaded of the backends that hold the longest known
// prefix. It spills to the least loaded of all if that prefix is short, or if that holder's load is far above the mean.
// Overloaded backends are left out. If all are overloaded, the least loaded gets the request.
//
// Source: smg-project/smg 1.9.0, model_gateway/src/policies/cache_aware.rs; the defaults, the cap on the absolute
// threshold and the overload protection are from the --help of 1.13.0.
//
// This version is more favourable than the original: it sees all holders of a prefix (there eight), each worker has the
// whole bound of the tree, and a worker that is gone is forgotten.
type cacheAware thresholds

// smgLeastMargin is the least that the cap on the absolute threshold can be, in requests.
const smgLeastMargin = 4

// A backend is overloaded from so many waiting requests or this KV usage on, until its figures are read again.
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

// SMG's tree is bounded by characters of one worker, 4 of them a token, checked
// every so often.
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
