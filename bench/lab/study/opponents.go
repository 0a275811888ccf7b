package study

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"kvca/bench/lab/report"
	"kvca/bench/sim/rival"
	"kvca/router/policy"
)

const opponentsIntro = `Every policy at 80 % of the rate that saturates the default one, cost. Opponents are all but cost,
two-phase and the oracle. The oracle knows the true caches, the engines' speeds and the length of each
answer, but not the requests to come. Where most of a prompt is cached, a few long new prompts decide
which backend has computed most.`

// opponents compares the default policy with the best of the others at every place.
func opponents(r *runner, out *report.Writer) {
	for _, p := range sortedScenarios() {
		compareAll(r, out, p.at(usualLoad))
		out.Printf("\n")
	}
}

func sortedScenarios() []scenario {
	return slices.SortedFunc(maps.Keys(saturates), func(a, b scenario) int { return cmp.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
}

// compareAll prints a setup's results under each policy, and the default policy's checks and goals.
func compareAll(r *runner, out *report.Writer, s setup) {
	names := slices.DeleteFunc(slices.Concat(policy.PolicyNames(), rival.Names()), func(name string) bool {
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
		c.add(fmt.Sprintf("%sfrom %s to %s", what, best, name), s.with(withPolicy(best)), ours)
		results.check(&c.verdicts, fmt.Sprintf("%v, %s%s", s, what, name), s, c.run(ours))
	}
	add("cost", s)
	add("cost on eight nodes", s.with(eightNodes))
}

// ranking is the results of one setup, by policy.
type ranking map[string]sample

// hasEvents reports whether a policy is an opponent that follows the engines' KV events.
func hasEvents(name string) bool { return rival.HasEvents(name) }

// lacksEvents reports whether a policy is an opponent that has to learn what engines hold, as the
// default policy does.
func lacksEvents(name string) bool {
	return name != "cost" && name != "two-phase" && name != "oracle" && !hasEvents(name)
}

// nearlyBest is how far, as a share, least-request may be behind the best opponent and still be a finalist.
const nearlyBest = 0.05

// finalists are the policies that a check or a goal may depend on: the default policy, the oracle,
// and the opponents that lead in either time.
func (k ranking) finalists() []string {
	first := func(n int, m metric, keep func(string) bool) []string {
		names := k.sorted(m, keep)
		return names[:min(n, len(names))]
	}
	names := slices.Concat(first(3, meanLastToken, lacksEvents), first(2, meanTTFT, lacksEvents), first(1, meanLastToken, hasEvents))
	for name, got := range k {
		if name == "cost" || name == "oracle" || name == "least-request" && got.above(k[names[0]], meanLastToken) <= nearlyBest {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// sorted returns the policies that keep accepts, the one with the lowest mean first.
func (k ranking) sorted(m metric, keep func(string) bool) []string {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(k)), func(name string) bool { return !keep(name) })
	slices.SortStableFunc(names, func(a, b string) int { return cmp.Compare(k[a].mean(m), k[b].mean(m)) })
	return names
}

// best returns the policy with the lowest mean among those that keep accepts, of which there must be
// one. Only those with the most seeds count, since an easy first seed would favour the others.
func (k ranking) best(m metric, keep func(string) bool) string {
	return slices.MaxFunc(k.sorted(m, keep), func(a, b string) int { return cmp.Compare(len(k[a]), len(k[b])) })
}

// What is promised against opponents without events. The numbers are by what share our figure may exceed theirs, and a margin in seconds
// that is allowed if it is larger. A negative share says by how much ours must be lower.
var (
	lastTokenNearBest = promise{"mean last token", meanLastToken, 0.03, 0}
	ttftNearBest      = promise{"mean TTFT (or within 50 ms)", meanTTFT, 0.05, 0.05}
	// These two are for recorded traces without a tier.
	ttftLevelWithBest = promise{"mean TTFT", meanTTFT, 0.03, 0}
	ttftAheadOfBest   = promise{"mean TTFT", meanTTFT, -0.05, 0}
)

// check judges our results for a setup against the opponents without events. what names them in the
// verdicts.
func (k ranking) check(out *report.Writer, what string, s setup, ours sample) {
	endsFirst, beginsFirst := k.best(meanLastToken, lacksEvents), k.best(meanTTFT, lacksEvents)
	what += " against "
	lastTokenNearBest.check(out, what+endsFirst, k[endsFirst], ours)
	switch {
	case s.Unstreamed: // the first token comes with the last
	case isRecorded(s.workload) && s.CPUTier == 0:
		ttftLevelWithBest.check(out, what+beginsFirst, k[beginsFirst], ours)
		ttftAheadOfBest.check(out, what+beginsFirst, k[beginsFirst], ours)
	default:
		for _, name := range slices.Compact([]string{beginsFirst, endsFirst}) {
			checkTTFT(out, what+name, k[name], ours)
		}
	}
}

// checkTTFT accepts a first token later than ttftNearBest allows if the answer ends sooner by more
// than that delay.
func checkTTFT(out *report.Writer, what string, theirs, ours sample) {
	later := ours.mean(meanTTFT) - theirs.mean(meanTTFT)
	sooner := theirs.mean(meanLastToken) - ours.mean(meanLastToken)
	if ttftNearBest.kept(theirs, ours) {
		ttftNearBest.check(out, what, theirs, ours)
		return
	}
	out.Goal(ours.mean(meanLastToken)+later, theirs.mean(meanLastToken), "%s: mean TTFT %s or %+.3f s, which the last token must make up for: %+.3f s",
		what, percent(ours.above(theirs, meanTTFT)), later, -sooner)
}
