package study

import (
	"fmt"
	"math"

	"kvca/bench/lab/report"
	"kvca/bench/sim"
	"kvca/bench/sim/engine"
)

const (
	longAgentsIntro = `Agents whose contexts outgrow the caches. The queue has the default --queue-wait, and a turn is overdue if the product would
refuse it for that. "Done" is the time until all work is done. Figures are geometric means of a table's runs.`
	quietIntro = "Does KVCA find conversations that the caches have kept for hours? smg's rule forgets nothing by time."

	// wholeAgentsWorkload is the recorded agents with all their turns, however long, and pauses of a minute at most.
	wholeAgentsWorkload = "agent-whole"
	// The draws of the B200 fleet that the report shows. No rule or constant may be chosen by them.
	firstFleetDraw, fleetDraws = 9, 8
)

// wholeAgents is so many recorded agents at once on four engines, whose CPU tier is so many times their cache. 0 is no tier.
func wholeAgents(agents int, tier float64) setup {
	s := scenario{wholeAgentsWorkload, engine.ProfileGPTOSS120B.Name}.play(float64(agents), 100*agents)
	s.Backends, s.CPUTier = 4, tier
	return s
}

func autoWithDefaultWait(s *setup) {
	autoMaxActive(s)
	s.QueueWait = defaultQueueWait
}

func threeTenants(s *setup) { s.Tenants = []sim.Tenant{{Name: "a"}, {Name: "b"}, {Name: "c"}} }

func p90TTFT(r *sim.Result) float64 { return r.TTFT.P90 }

func overdueShare(r *sim.Result) float64 { return float64(r.Overdue) / float64(r.Requests) }

func (s sample) geometricMean(m metric) float64 {
	return math.Exp(s.mean(func(r *sim.Result) float64 { return math.Log(m(r)) }))
}

// agentTable compares gateways on the same runs.
type agentTable struct {
	*runner
	runs     []setup // each has its seed
	table    report.Table
	verdicts report.Writer
}

func newAgentTable(r *runner, runs []setup) *agentTable {
	return &agentTable{runner: r, runs: runs, table: report.Table{Header: []string{
		"gateway", "mean last token, s", "p90 TTFT, s", "p99 TTFT, s", "done, s", "hit rate", "overdue",
	}}}
}

// add plays the runs with some changes, and returns the results of the new row.
func (t *agentTable) add(gateway string, edits ...func(*setup)) sample {
	got := t.runAll(t.runs, edits...)
	cell := func(format string, m metric) string { return fmt.Sprintf(format, got.geometricMean(m)) }
	t.table.Add(gateway, cell("%.2f", meanLastToken), cell("%.1f", p90TTFT), cell("%.0f", p99TTFT), cell("%.0f", timeToFinish),
		cell("%.3f", hitRate), fmt.Sprintf("%.1f %%", 100*got.mean(overdueShare)))
	return got
}

// check bounds a figure of got by so many times the same figure of base.
func (t *agentTable) check(what string, m metric, got, base sample, most float64) {
	ratio := got.times(base, m)
	t.verdicts.Goal(ratio, most, "%s: %.3f times; at most %.2f", what, ratio, most)
}

// addQueues adds the rows that all tables have behind the row of the default.
func (t *agentTable) addQueues(byDefault sample) {
	t.check("mean last token under auto, against the default", meanLastToken, t.add("--max-active auto", autoWithDefaultWait), byDefault, 1.1)
	t.add("--session-wait 4m", sessionWait(minutesOfWait))
	t.add("both flags", autoWithDefaultWait, sessionWait(minutesOfWait))
}

func (t *agentTable) write(out *report.Writer, title string) {
	out.Printf("### %s\n\n%s\n", title, &t.table)
	out.Append(&t.verdicts)
	out.Printf("\n")
}

func longAgentsSection(r *runner, out *report.Writer) {
	agentsOnB200(r, out)
	recordedLongAgents(r, out, "no CPU tier", 0, 56, 60, 64, 68, 72, 88, 92, 96, 100, 104)
	recordedLongAgents(r, out, "a CPU tier of twice the GPU's cache", 2, 140, 144, 148, 152, 156, 160, 164, 168, 172, 176)
}

func agentsOnB200(r *runner, out *report.Writer) {
	runs := make([]setup, fleetDraws)
	for i := range runs {
		runs[i] = gpuFleet(300)
		runs[i].Seed = firstFleetDraw + uint64(i)
	}
	t := newAgentTable(r, runs)
	llmd, ours := t.add("llm-d's rule", withPolicy(llmdRouter.policy)), t.add("default")
	t.check("mean last token, against llm-d's rule", meanLastToken, ours, llmd, 0.9)
	t.check("p90 TTFT, against llm-d's rule", p90TTFT, ours, llmd, 1.1)
	t.check("done, against llm-d's rule", timeToFinish, ours, llmd, 1)
	t.addQueues(ours)
	t.check("the same with three tenants", meanLastToken, t.add("--max-active auto, three tenants", autoWithDefaultWait, threeTenants), ours, 1.1)
	t.write(out, fmt.Sprintf("300 agents on six engines of eight B200, %d draws", fleetDraws))
}

func recordedLongAgents(r *runner, out *report.Writer, cache string, tier float64, loads ...int) {
	runs := make([]setup, len(loads))
	for i, agents := range loads {
		runs[i] = wholeAgents(agents, tier)
		runs[i].Seed = 1
	}
	t := newAgentTable(r, runs)
	t.addQueues(t.add("default"))
	t.write(out, fmt.Sprintf("Recorded agents with all their turns, %d loads from %d to %d agents, %s", len(loads), loads[0], loads[len(loads)-1], cache))
}

func quiet(c *comparisons) {
	for _, s := range []setup{
		scenario{"conversation", engine.ProfileGPTOSS120B.Name}.play(0.1, 4000),
		scenario{"agent-recorded", engine.ProfileGPTOSS120B.Name}.play(16, 3000),
	} {
		c.add("from smg to cost", s.with(withPolicy("smg")), s, promise{"prompt tokens computed", computedShare, 0.02, 0})
	}
}
