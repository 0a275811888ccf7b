package study

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"kvca/bench/lab/report"
	"kvca/bench/sim/trace"
	"kvca/internal/heuristic"
)

const heuristicsIntro = `Each row simulates one workload with and without one heuristic of routing or session admission. The workload needs the heuristic if the
mean end-to-end latency rises by 2 %%, or a p99 by 5 %%, beyond a standard error over %d seeds. The workloads were chosen to show the loss.
[queue.md](queue.md) does the same for the queue, and the section "rules" of the study for the rules of the cost.
The router has further heuristics, which tests cover but no workload measures.`

// heuristicNeed is a heuristic with the simulated workload that needs it.
type heuristicNeed struct {
	// name is the argument of heuristic.Uses.
	name string
	// does and workload are the row's descriptions in the report.
	does, workload string
	setup          func(*runner) setup
	// leastSeeds raises Options.Seeds for a workload whose runs are short and vary widely.
	leastSeeds int
}

var heuristicNeeds = []heuristicNeed{
	{
		name: "busy-fleet", does: "makes prefill cost more while the fleet runs many requests",
		workload: "chats of 200 tenants on busy engines", setup: always(scenario{"tenants-200", "32b"}.play(15, 0)),
	},
	{
		name: "copy-by-rate", does: "copies a shared prefix only if its requests are frequent",
		workload: "questions about 53 long documents that nearly fill the caches", setup: atItsLoad(drawSetup(865)),
	},
	{
		name: "copy-computed-twice", does: "doubles the price of a copy on a hybrid model",
		workload: "questions about 110 long documents, with linear attention", setup: atItsLoad(drawHybrid(20015)),
	},
	{
		name: "large-groups", does: "expects long responses to a large group of samples until some have ended",
		workload: "the first step of a training run without max_tokens, over 32 seeds",
		setup:    always(scenario{firstStep.Name, "32b"}.play(1, 0)), leastSeeds: 32,
	},
	{
		name: "step-outliers", does: "gives less weight to a response that was much slower than predicted",
		workload: "recorded conversations on engines of different speeds", setup: always(unevenFleet(conversations, 3)),
	},
	{
		name: "lateness", does: "routes a released request away from an engine on which it would miss its deadline",
		workload: "62 recorded agents with a timeout of 300 s", setup: always(shortAgents(186).with(autoWait, timeouts(holdableClients[0]))),
	},
}

// firstStep is one training step with two samples of each prompt for each of eight engines.
var firstStep = trace.RolloutStepOptions{
	Name: "first-step", Steps: 1, Groups: 16, Samples: 16, Turns: 1, SystemTokens: 1000, MedianPromptTokens: 1000,
	MedianAnswerTokens: 1500, MaxAnswerTokens: 24_000, OmitsMaxTokens: true, GroupSpread: 0.9,
}

func always(s setup) func(*runner) setup { return func(*runner) setup { return s } }

func atItsLoad(d drawnSetup) func(*runner) setup {
	return func(r *runner) setup { return r.findLoad(d).setup }
}

// Heuristics writes the table of the heuristics that Options.Only names, or of all. It needs a
// build with the tag "study".
func Heuristics(ctx context.Context, o Options, out *report.Writer) error {
	t := &report.Table{Header: []string{"heuristic", "what it does", "workload that needs it", "loss without it"}}
	var verdicts report.Writer
	for _, n := range heuristicNeeds {
		if len(o.Only) > 0 && !slices.Contains(o.Only, n.name) {
			continue
		}
		loss, isNeeded, err := n.simulate(ctx, o)
		if err != nil {
			return fmt.Errorf("leave out %s: %w", n.name, err)
		}
		t.Add(n.name, n.does, n.workload, loss)
		if !isNeeded {
			verdicts.Check(false, "%s: its workload is not clearly worse without it", n.name)
		}
	}
	out.Printf("# Heuristics\n\n"+heuristicsIntro+"\n\n%s\n", o.Seeds, t)
	out.Append(&verdicts)
	return nil
}

// simulate compares the need's setup with and without the heuristic.
func (n heuristicNeed) simulate(ctx context.Context, o Options) (loss string, isNeeded bool, err error) {
	o.Seeds = max(o.Seeds, n.leastSeeds)
	var s setup
	var with, without sample
	if err := playWithout(ctx, o, "", func(r *runner) { s = n.setup(r); with = r.run(s) }); err != nil {
		return "", false, err
	}
	if err := playWithout(ctx, o, n.name, func(r *runner) { without = r.run(s) }); err != nil {
		return "", false, err
	}
	var cells []string
	for _, p := range clearlyWorse {
		cells = append(cells, p.name+" "+percent(without.above(with, p.metric)))
		isNeeded = isNeeded || without.mean(p.metric) >= p.limit(with, without)
	}
	return strings.Join(cells, ", "), isNeeded, nil
}

// playWithout calls play with a new runner, since a runner remembers its results.
func playWithout(ctx context.Context, o Options, name string, play func(*runner)) error {
	if err := heuristic.LeaveOut(name); err != nil {
		return err
	}
	r := newRunner(ctx, o)
	defer r.fail(nil)
	done := make(chan struct{})
	go func() { // a failure ends this goroutine
		defer close(done)
		play(r)
	}()
	<-done
	return context.Cause(r.ctx)
}
