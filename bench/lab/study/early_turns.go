package study

import (
	"fmt"
	"slices"
	"time"

	"kvca/bench/lab/report"
	"kvca/bench/sim"
	"kvca/bench/sim/trace"
)

const (
	turnsEarlyIntro = `Does the default begin in time for a new fleet's first burst, and leave alone agents that fit? The agents begin within seconds, and have
about eight turns of 40,000 tokens. Figures are geometric means of the mean answer, in seconds. Unsure clients are those of an SDK, which
are held for less than two minutes. No tier tells its size. Sessions fit if caches of 16 times the size raise the hit rate by less than a
point. No rule or constant was chosen by these runs.`

	// firstBurstWorkload is one batch of agents. The setup's limit is their number.
	firstBurstWorkload = "first-burst"
	// burstAgentTokens is about what such an agent takes of a cache with full attention.
	burstAgentTokens = 42_000
)

// What is promised of the default's mean answer, as multiples of that with --session-wait 4m, and with 0 where the sessions fit.
const mostOfFlagInBurst, mostOfFlagWithTier, mostOfNoneIfFit = 1.2, 1.35, 1.03

// mostHeldIfFit is the share of the turns that may be held where the sessions fit.
const mostHeldIfFit = 0.02

func generateFirstBurst(k traceKey) *trace.Trace {
	return trace.Mixed(trace.MixedOptions{Name: firstBurstWorkload, Seed: 7000 + k.seed, BatchAgents: k.limit, BatchTurns: 8, BatchAnswerTokens: 150})
}

// burstKind is the loads of a row, as multiples of the GPUs' caches, and their CPU tier.
type burstKind struct {
	name  string
	loads []float64
	tier  float64
	// mostOfFlag is 0 where the sessions are to fit.
	mostOfFlag float64
}

var burstKinds = []burstKind{
	{"too many", []float64{1.5, 2, 2.5, 3}, 0, mostOfFlagInBurst},
	{"too many, CPU tier", []float64{2.5, 3, 3.5, 4}, 2, mostOfFlagWithTier},
	{"they fit", []float64{0.4, 0.5, 0.6, 0.7}, 0, 0},
	{"they fit, CPU tier", []float64{1.2, 1.5, 1.8, 2.1}, 4, 0},
}

// runs has each load on two profiles.
func (k burstKind) runs(f family, nodes int) (runs []setup) {
	for i, profile := range []string{"70b", "deepseek-v3"} {
		base := scenario{firstBurstWorkload, profile}.play(1, 0).with(cpuTier(k.tier))
		base.Backends, base.Nodes, base.Delay = 3, nodes, time.Millisecond
		var agents []int
		for _, load := range k.loads {
			agents = append(agents, int(load*float64(base.Backends*base.Profile.KVTokens)/burstAgentTokens))
		}
		if i == 1 { // so that each load has each layout
			slices.Reverse(agents)
		}
		runs = append(runs, f.runs(agents, func(agents int) setup { return base.with(limit(agents)) })...)
	}
	return runs
}

// burstRow is what one kind of burst takes.
type burstRow struct{ none, auto, unsure, flag sample }

// playBursts leaves out the runs whose sessions are to fit, and do not.
func (r *runner) playBursts(k burstKind, runs []setup) burstRow {
	if k.mostOfFlag == 0 {
		runs = slices.DeleteFunc(runs, func(s setup) bool { return !r.fitsCaches(s) })
	}
	return burstRow{
		none: r.runAll(runs), auto: r.runAll(runs, autoWait),
		unsure: r.runAll(runs, autoWait, timeouts(sim.Timeout{Named: sim.Unsure.Named})), flag: r.runAll(runs, sessionWait(minutesOfWait)),
	}
}

func heldShare(r *sim.Result) float64 { return float64(r.Held) / float64(max(r.Requests, 1)) }

// goal is a figure with its bound.
type goal struct {
	what      string
	got, most float64
}

func (b burstRow) goals(k burstKind) []goal {
	if k.mostOfFlag > 0 {
		return []goal{{"times as long as with 4m", b.auto.times(b.flag, meanLastToken), k.mostOfFlag}}
	}
	return []goal{
		{"times as long as with 0", b.auto.times(b.none, meanLastToken), mostOfNoneIfFit},
		{"of the turns are held", b.auto.mean(heldShare), mostHeldIfFit},
		{"of the turns are held by 4m", b.flag.mean(heldShare), mostHeldIfFit},
	}
}

// eachBurstRow plays all rows of the section.
func (r *runner) eachBurstRow(do func(name string, row burstRow, goals []goal)) {
	for _, k := range burstKinds {
		for _, f := range families {
			for _, nodes := range []int{1, 3} {
				row := r.playBursts(k, k.runs(f, nodes))
				do(fmt.Sprintf("%s, %s, nodes: %d", k.name, f.name, nodes), row, row.goals(k))
			}
		}
	}
}

func turnsEarly(r *runner, out *report.Writer) {
	t := &report.Table{Header: []string{"agents", "runs", "0, default, unsure clients, 4m", "turns held by default"}}
	var verdicts report.Writer
	r.eachBurstRow(func(name string, row burstRow, goals []goal) {
		t.Add(name, len(row.auto), geometricCells("%.1f", meanLastToken, row.none, row.auto, row.unsure, row.flag), fmt.Sprintf("%.1f %%", 100*row.auto.mean(heldShare)))
		for _, g := range goals {
			verdicts.Goal(g.got, g.most, "%s: %.3f %s; at most %.2f", name, g.got, g.what, g.most)
		}
	})
	out.Printf("%s\n", t)
	out.Append(&verdicts)
}
