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

// contenders are the policies that might be best, and their baselines. They run with every seed,
// the others with one.
var contenders = []string{
	"cost", "two-phase", "oracle", "smg", "llm-d", "llm-d-no-hit-lru", "llm-d-affinity", "llm-d-precise", "dynamo", "dynamo-events", "aibrix",
	"bounded-hash-100", "smg-prefill-cost", "dynamo-two-tier", "dynamo-sessions",
}

// informed are the rules that see what is in engines' caches at every moment, as
// from events without a delay. The default policy has learned what it knows.
var informed = []string{"llm-d-precise", "dynamo-events", "smg-prefill-cost", "dynamo-two-tier"}

const opponentsIntro = `Every policy at 80 % of the rate that saturates the default one, cost. Opponents are all but cost,
two-phase and the oracle, which sees true caches and exact loads. What the oracle gains on an opponent
is about all that better knowledge could gain: most of the wait is the prompt's own computation.
Where most of a prompt is cached, a few long new prompts decide which backend has computed most.`

// opponents compares the default policy with the best of the others at every place.
func opponents(r *runner, out *report.Writer) {
	places := slices.SortedFunc(maps.Keys(saturates), func(a, b place) int { return cmp.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
	for _, p := range places {
		out.Printf("### %v\n\n", p.at(usualLoad))
		results := playAll(r, out, p.at(usualLoad))
		judgeCost(out, results, p.workload == "conversation" || p.workload == "agent")
		out.Printf("\n")
	}
}

// aheadOfBest is what is promised against the best opponent on recorded traces without a tier.
var aheadOfBest = promise{"mean TTFT", meanTTFT, -0.10, 0}

// Goals for the mean TTFT as a multiple of the oracle's, and for max/mean of the tokens computed.
const oracleGoal, balanceGoal = 1.03, 1.1

// judgeCost reports the default policy's check and goals at one place.
func judgeCost(out *report.Writer, results map[string]sample, recorded bool) {
	cost, oracle := results["cost"], results["oracle"]
	p := nearBest
	if recorded {
		p = aheadOfBest
	}
	best := bestOpponent(results, false)
	p.check(out, "against the best opponent without KV events, "+best, results[best], cost)
	best = bestOpponent(results, true)
	out.Printf("* against the best of all opponents, %s: mean TTFT %s\n", best, percent(cost.above(results[best], meanTTFT)))
	above := cost.above(oracle, meanTTFT)
	out.Goal(1+above, oracleGoal, "against the oracle: mean TTFT %s; at most %s", percent(above), percent(oracleGoal-1))
	most := max(balanceGoal, oracle.mean(maxMean))
	out.Goal(cost.mean(maxMean), most, "max/mean computed tokens %.2f; at most %.2f", cost.mean(maxMean), most)
}

// playAll prints a setup's results under each policy and returns them.
func playAll(r *runner, out *report.Writer, s setup) map[string]sample {
	results := map[string]sample{}
	t := &report.Table{Header: []string{"policy", "mean TTFT, s", "p99 TTFT, s", "hit rate", "max/mean computed", "load CoV"}}
	for _, name := range slices.Concat(router.PolicyNames(), rival.Names()) {
		if name == "weighted" { // llm-d's rule on the product's map
			continue
		}
		s.Policy, s.oneSeed = name, !slices.Contains(contenders, name)
		got := r.run(s)
		results[name] = got
		t.Add(name, got.cell(meanTTFT), got.cell(p99TTFT), got.cell(hitRate), got.cell(maxMean), got.cell(loadCoV))
	}
	out.Printf("%s\n", t)
	return results
}

// bestOpponent returns the one with the lowest mean TTFT.
func bestOpponent(results map[string]sample, withEvents bool) string {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(results)), func(name string) bool {
		return name == "cost" || name == "two-phase" || name == "oracle" || !withEvents && slices.Contains(informed, name)
	})
	return slices.MinFunc(names, func(a, b string) int { return cmp.Compare(results[a].mean(meanTTFT), results[b].mean(meanTTFT)) })
}
