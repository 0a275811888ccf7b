package rival

import (
	"cmp"
	"time"
)

// thresholds is SMG's cache_aware in its approximate modes: the shortest queue where load is
// uneven, else the holder of the prompt's prefix if that is long enough, else the shortest queue.
//
// Source: lightseekorg/smg, model_gateway/src/policies/cache_aware.rs and
// crates/kv_index/src/string_tree.rs; defaults of the CLI in
// model_gateway/src/main.rs, of the library in policies/mod.rs.
//
// Of several backends that have the beginning, the tree names the one for which
// the node was made.
//
// This version is more favourable than the original: ties are broken at random (there the first of
// the list wins), and a worker that is gone is forgotten (there its prompts go to the first of the
// list until they are evicted).
type thresholds struct {
	match    float64 // of the prompt, to be exceeded
	absolute int     // uneven where most exceeds least by more than that ...
	relative float64 // ... and is more than so many times least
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

func (t thresholds) choose(q *selection) int {
	if t.loadDecides(q, q.depth) {
		return q.leastRequests()
	}
	return q.holder
}

// loadDecides reports whether load is uneven, or so many matched units are too few.
func (t thresholds) loadDecides(q *selection, matched int) bool {
	least, most := q.spread()
	uneven := most-least > t.absolute && float64(most) > t.relative*float64(least)
	return uneven || float64(matched*q.unit) <= t.match*float64(q.request.PromptTokens)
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
