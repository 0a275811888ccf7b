package study

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"kvca/bench/report"
	"kvca/bench/rival"
	"kvca/router"
)

const opponentsIntro = `Every policy at 80 % of the rate that saturates the default one, cost. Opponents are all but cost,
two-phase and the oracle. The oracle knows the true caches, the engines' speeds and the length of each
answer, but not the requests to come. Where most of a prompt is cached, a few long new prompts decide
which backend has computed most.`

// opponents compares the default policy with the best of the others at every place.
func opponents(r *runner, out *report.Writer) {
	for _, p := range sortedPlaces() {
		compareAll(r, out, p.at(usualLoad))
		out.Printf("\n")
	}
}

func sortedPlaces() []place {
	return slices.SortedFunc(maps.Keys(saturates), func(a, b place) int { return cmp.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
}

// compareAll prints a setup's results under each policy, and the default policy's checks and goals.
func compareAll(r *runner, out *report.Writer, s setup) {
	names := slices.DeleteFunc(slices.Concat(router.PolicyNames(), rival.Names()), func(name string) bool {
		return name == "weighted" // llm-d's rule on the product's map
	})
	results := r.runPolicies(s, names)
	t := &report.Table{Header: []string{
		"policy", "mean last token, s", "p90 last token, s", "requests/s", "mean TTFT, s", "p99 TTFT, s", "hit rate", "max/mean computed", "load CoV",
	}}
	for _, name := range names {
		got := results[name]
		t.Add(name, got.cell(meanLastToken), got.meanCell(p90LastToken), got.meanCell(requestRate), got.cell(meanTTFT),
			got.meanCell(p99TTFT), got.meanCell(hitRate), got.meanCell(maxMean), got.meanCell(loadCoV))
	}
	out.Printf("### %v\n\n%s\n", s, t)
	results.check(out, "cost", s, results["cost"])
	reportGoals(out, results)
}

// Goals for the mean time to the last token as a multiple of the oracle's, and for max/mean of the
// tokens computed.
const oracleGoal, balanceGoal = 1.03, 1.1

// reportGoals compares the default policy with the rules that know more.
func reportGoals(out *report.Writer, results ranking) {
	cost, oracle := results["cost"], results["oracle"]
	both := func(other sample) string {
		return fmt.Sprintf("mean last token %s, mean TTFT %s", percent(cost.above(other, meanLastToken)), percent(cost.above(other, meanTTFT)))
	}
	best := results.best(meanLastToken, hasEvents)
	out.Printf("* against the best opponent with KV events, %s: %s\n", best, both(results[best]))
	out.Goal(1+cost.above(oracle, meanLastToken), oracleGoal, "against the oracle: %s; the former at most %s", both(oracle), percent(oracleGoal-1))
	most := max(balanceGoal, oracle.mean(maxMean))
	out.Goal(cost.mean(maxMean), most, "max/mean computed tokens %.2f; at most %.2f", cost.mean(maxMean), most)
}

// shortList are the opponents without events that are best somewhere.
var shortList = []string{
	"smg", "llm-d", "llm-d-no-hit-lru", "llm-d-affinity", "llm-d-requests", "dynamo", "dynamo-sessions", "aibrix",
	"bounded-hash-100", "least-request", "least-tokens",
}

// againstBest adds rows for one and eight nodes against the best opponent without events on one.
func (c *comparisons) againstBest(what string, s setup) {
	results := c.runPolicies(s, shortList)
	best := results.best(meanLastToken, lacksEvents)
	add := func(name string, ours setup) {
		c.add(fmt.Sprintf("%sfrom %s to %s", what, best, name), s.with(policy(best)), ours)
		results.check(&c.verdicts, fmt.Sprintf("%v, %s%s", s, what, name), s, c.run(ours))
	}
	add("cost", s)
	add("cost on eight nodes", s.with(eightNodes))
}
