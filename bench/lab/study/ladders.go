package study

import (
	"fmt"

	"kvca/bench/lab/report"
	"kvca/bench/sim"
	"kvca/bench/sim/trace"
)

// climb is one of llm-d's published cases: a ladder of rates under several policies. Source: llm-d/llm-d-kv-cache,
// benchmarking/37-capacity and 73-capacity. A ladder sends the same prompts in stages of rising rates.
type climb struct {
	workload, profile string
	backends          int
	ladder            trace.LadderOptions
	stages            []trace.Stage // the first is a warm-up
	published         []published
}

// published is what llm-d measured under one policy, rate by rate: the time within
// which nine of ten first tokens came, and tokens of answers a second.
type published struct {
	policy    string // ours that is set up as theirs was
	p90       []float64
	tokensPer []float64
}

var climbs = []climb{
	{"climb-37", "70b", 4, trace.Ladder37, trace.Stages37, []published{
		{
			"llm-d-37-precise",
			[]float64{0.201, 0.277, 0.281, 0.281, 0.28, 0.282, 0.282, 0.288, 0.29},
			[]float64{2580, 3367, 3940, 4666, 5676, 6457, 7062, 7807, 9295},
		},
		{
			"llm-d-37-default",
			[]float64{0.399, 0.7, 0.9, 0.794, 1.11, 1.309, 1.199, 1.9, 43.568},
			[]float64{2596, 3386, 3912, 4604, 5530, 6022, 6667, 6401, 6748},
		},
		{
			"random",
			[]float64{1.502, 23.48, 41.795, 62.49, 78.656, 83.002, 98.661, 139.286, 176.975},
			[]float64{2518, 2734, 2647, 2947, 2968, 3120, 3022, 3003, 3099},
		},
		{
			"llm-d-load",
			[]float64{2.4, 16.101, 28.581, 59.389, 73.762, 86.063, 94.109, 114.672, 173.54},
			[]float64{2567, 2974, 3120, 3008, 3090, 3050, 3044, 3106, 3206},
		},
	}},
	{"climb-73", "32b", 8, trace.Ladder73, trace.Stages73, []published{
		{
			"llm-d-73-precise",
			[]float64{0.498, 0.6, 0.4, 0.6, 0.5, 0.583, 0.509, 0.5, 0.488, 0.5, 0.589, 0.6, 0.507, 0.6, 0.6, 0.5},
			[]float64{1219, 3902, 5761, 9184, 9382, 9242, 9222, 9781, 10271, 10055, 10129, 10296, 10285, 10141, 10314, 10497},
		},
		{
			"llm-d-73-estimated",
			[]float64{0.497, 0.499, 0.4, 0.6, 0.7, 0.609, 0.708, 2.459, 43.018, 43.515, 44.93, 46.335, 47.284, 50.108, 49.93, 50.226},
			[]float64{1311, 3842, 5153, 8083, 8416, 8445, 8436, 7444, 8046, 7970, 7695, 7456, 7452, 7101, 7014, 7248},
		},
		{
			"random",
			[]float64{0.82, 1.398, 2.299, 70.273, 78.42, 82.943, 86.182, 91.519, 101.272, 101.142, 101.265, 103.514, 105.004, 104.321, 106.816, 105.988},
			[]float64{1314, 3568, 3791, 4933, 4765, 4781, 4636, 4333, 4774, 4845, 4970, 4783, 4845, 4922, 4764, 4835},
		},
		{
			"llm-d-load",
			[]float64{1.609, 4.124, 7.002, 77.707, 72.972, 85.979, 83.806, 88.086, 100.911, 101.524, 105.884, 105.015, 108.572, 110.681, 113.278, 110.184},
			[]float64{1275, 3607, 3348, 4902, 4786, 4873, 4889, 4661, 4946, 4973, 4724, 4005, 3991, 4672, 3866, 4745},
		},
	}},
}

// near is the ratio up to which two published figures count as tied: both policies are overloaded,
// or the results are effectively the same.
const near = 2.0

const laddersIntro = `Does the simulator rank policies as llm-d measured them? These are its two published cases, with
its schedulers of September 2025 and the stages of its load generator. A cell has the p90 TTFT in
seconds and the output tokens a second, each as simulated / as published.`

func ladders(r *runner, out *report.Writer) {
	pairs := map[string]int{}
	for _, c := range climbs {
		s := scenario{c.workload, c.profile}.play(1, 0)
		s.Backends = c.backends
		t := &report.Table{Header: []string{"requests/s", "cost"}}
		cost := r.run(s)
		var results []sample
		for _, p := range c.published {
			t.Header, results = append(t.Header, p.policy), append(results, r.run(s.with(withPolicy(p.policy))))
		}
		for i, stage := range c.stages[1:] {
			p90 := func(r *sim.Result) float64 { return r.Stages[i+1].TTFT.P90 }
			tokens := func(r *sim.Result) float64 { return r.Stages[i+1].TokensPerS }
			row := []any{stage.Rate, fmt.Sprintf("%.3g; %.0f", cost.mean(p90), cost.mean(tokens))}
			for a, p := range c.published {
				row = append(row, fmt.Sprintf("%.3g / %.3g; %.0f / %.0f", results[a].mean(p90), p.p90[i], results[a].mean(tokens), p.tokensPer[i]))
				for b, worse := range c.published {
					if worse.p90[i] > near*p.p90[i] {
						pairs[order(results[a], results[b], p90)]++
					}
				}
			}
			t.Add(row...)
		}
		out.Printf("### %s: %d backends of %s\n\n%s\n", c.ladder.Name, c.backends, c.profile, t)
	}
	unreversed := float64(pairs["in order"] + pairs["tied"])
	out.GoalAtLeast(unreversed, unreversed+float64(pairs["reversed"]), "of the pairs of policies that were published over %v times apart at a rate, %d are in order, %d tied within their seeds and %d reversed",
		near, pairs["in order"], pairs["tied"], pairs["reversed"])
}

// order ranks two samples. They are tied if their seeds overlap.
func order(better, worse sample, m metric) string {
	low, high := better.spread(m)
	switch worseLow, worseHigh := worse.spread(m); {
	case high < worseLow:
		return "in order"
	case low > worseHigh:
		return "reversed"
	}
	return "tied"
}
