package study

import (
	"fmt"

	"kvca/bench/report"
	"kvca/bench/sim"
	"kvca/bench/trace"
)

const stepsIntro = `A training job sends a step of rollouts at once, and waits for its last answer. The gateway is new at the first step.

* rollout-steps: 32 prompts with 16 samples each. A hard prompt has long answers in all its samples.
* episode-steps: 16 prompts with 8 episodes each, of 12 turns at the median.`

// episodeSteps fit the caches of eight engines of the 8B profile.
var episodeSteps = trace.RolloutStepOptions{
	Name: "episode-steps", Steps: 2, Groups: 16, Samples: 8, Turns: 12, SystemTokens: 1000, MedianPromptTokens: 8000,
	MedianAnswerTokens: 300, MaxAnswerTokens: 4000, GroupSpread: 0.5,
}

func steps(r *runner, out *report.Writer) {
	t := &report.Table{Header: []string{"workload", "step", "its end, s: least-request", "cost", "by"}}
	var verdicts report.Writer
	for _, p := range []place{{trace.ReasoningSteps.Name, "32b"}, {episodeSteps.Name, "8b"}} {
		s := p.play(1, 0)
		theirs, ours := r.run(s.with(policy("least-request"))), r.run(s)
		if r.ctx.Err() != nil {
			return
		}
		for i := range ours[0].Stages {
			end := func(r *sim.Result) float64 { return r.Stages[i].DurationS }
			t.Add(s, i+1, theirs.cell(end), ours.cell(end), percent(ours.above(theirs, end)))
			promise{"its end", end, 0.05, 0}.check(&verdicts, fmt.Sprintf("%v, step %d against least-request", s, i+1), theirs, ours)
		}
	}
	out.Printf("%s\n", t)
	out.Append(&verdicts)
}
