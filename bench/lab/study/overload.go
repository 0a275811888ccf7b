package study

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"kvca/bench/lab/report"
	"kvca/bench/sim"
	"kvca/bench/sim/rival"
)

const (
	overloadIntro = `The same 9,000 requests of recorded agents, with pauses of at most 10 s, on four backends. Rows differ in
how many sessions go on side by side. "Done" is the time until all work is done. ThunderAgent's rule has Dynamo's defaults
but for the limit of waiting. It is told each agent's name and end, and the size of a CPU tier.`
	sessionWaitIntro = "What does `--session-wait 4m` cost where the fleet is not overloaded?"

	// The values of --session-wait that are tried: the limit for batches, and the limit for people who wait for their answers.
	hoursOfWait   = 10 * time.Hour
	minutesOfWait = 4 * time.Minute
)

func timeToFinish(r *sim.Result) float64 { return r.VirtualS }
func heldTurns(r *sim.Result) float64    { return float64(r.Held) }

func sessionWait(limit time.Duration) func(*setup) { return func(s *setup) { s.SessionWait = limit } }

// busyAgents is the workload of the section "overload": 9,000 requests, with so many sessions at once. The setup keeps that number as its
// rate.
func busyAgents(sessions int) setup {
	s := scenario{"agent-busy", "70b"}.play(float64(sessions), 9000)
	s.Backends = 4
	return s
}

// overloadTable has a row for each setup that was run.
type overloadTable struct {
	*runner
	table    report.Table
	verdicts report.Writer
}

func newOverloadTable(r *runner) *overloadTable {
	return &overloadTable{runner: r, table: report.Table{Header: []string{
		"sessions", "gateway", "longest wait", "done, s", "hit rate", "mean last token, s", "p99 TTFT, s", "turns held",
	}}}
}

func (t *overloadTable) write(out *report.Writer) {
	out.Printf("%s\n", &t.table)
	out.Append(&t.verdicts)
}

func (t *overloadTable) add(gateway string, s setup) sample {
	got, limit := t.run(s), "-"
	if s.SessionWait > 0 {
		limit = s.SessionWait.String()
	}
	low, high := got.spread(timeToFinish)
	t.table.Add(int(s.rate), gateway, limit, fmt.Sprintf("%.0f (%.0f to %.0f)", got.mean(timeToFinish), low, high),
		got.meanCell(hitRate), fmt.Sprintf("%.1f", got.mean(meanLastToken)), fmt.Sprintf("%.0f", got.mean(p99TTFT)), fmt.Sprintf("%.0f", got.mean(heldTurns)))
	return got
}

// bestFixed adds rows without waiting, and returns the one that is done first.
func (t *overloadTable) bestFixed(cache func(*setup), sessions ...int) sample {
	var samples []sample
	for _, n := range sessions {
		samples = append(samples, t.add("cost", busyAgents(n).with(cache)))
	}
	return slices.MinFunc(samples, func(a, b sample) int { return cmp.Compare(a.mean(timeToFinish), b.mean(timeToFinish)) })
}

// addWaiting adds a setup and ThunderAgent at the same limit, and returns the setup's results.
func (t *overloadTable) addWaiting(s setup) sample {
	ours, theirs := t.add("cost", s), t.add(rival.ThunderAgentName, s.with(withPolicy(rival.ThunderAgentName)))
	t.check(fmt.Sprintf("%v against ThunderAgent", s.SessionWait), s, theirs, ours, 0.03)
	return ours
}

// check bounds the time to finish by a share above the time of base.
func (t *overloadTable) check(what string, s setup, base, got sample, share float64) {
	promise{"done", timeToFinish, share, 0}.check(&t.verdicts, fmt.Sprintf("%.0f sessions, %s", s.rate, what), base, got)
}

func overload(r *runner, out *report.Writer) {
	for _, c := range []struct {
		title string
		tier  float64
		fixed []int
		// crowded is the number of sessions at which the limit for people is tried.
		crowded int
	}{
		{"No CPU tier", 0, []int{12, 13, 14, 16}, 40},
		{"A CPU tier of twice the GPU's cache", 2, []int{20, 24, 28, 32}, 80},
	} {
		t := newOverloadTable(r)
		best := t.bestFixed(cpuTier(c.tier), c.fixed...)
		for _, n := range []int{24, 40, 80} {
			s := busyAgents(n).with(cpuTier(c.tier), sessionWait(hoursOfWait))
			t.check("against the best fixed number", s, best, t.addWaiting(s), 0.1)
			if c.tier == 0 || n == c.crowded {
				t.check("eight nodes against the best fixed number", s, best, t.add("cost on eight nodes", s.with(eightNodes)), 0.2)
			}
		}
		s := busyAgents(c.crowded).with(cpuTier(c.tier))
		without, with := t.add("cost", s), t.addWaiting(s.with(sessionWait(minutesOfWait)))
		gain := without.mean(timeToFinish) / with.mean(timeToFinish)
		t.verdicts.GoalAtLeast(gain, 1.7, "%d sessions, %v: %.2f times the throughput without waiting; at least 1.7", c.crowded, minutesOfWait, gain)
		s = s.with(sessionWait(hoursOfWait), noCachedTokens)
		t.check("no cached tokens in answers, against the best fixed number", s, best, t.add("cost, answers have no cached tokens", s), 0.1)
		out.Printf("### %s\n\n", c.title)
		t.write(out)
		out.Printf("\n")
	}
}

// sessionWaitElsewhere tries the limit for people on the workloads of the other sections.
func sessionWaitElsewhere(c *comparisons) {
	var setups []setup
	for _, p := range sortedScenarios() {
		setups = append(setups, p.at(usualLoad))
	}
	setups = slices.Concat(setups, answerSetups, slotSetups(), []setup{
		recordedAgents.play(56, 3000), scenario{"agent-team", "70b"}.play(8, 3000), scenario{"agent-stamped", "70b"}.play(16, 3000),
		scenario{"agent-in-order", "70b"}.play(45, 4000).with(cpuTier(4)),
	})
	for _, s := range setups {
		c.add("sessions may wait", s, s.with(sessionWait(minutesOfWait)), promise{"mean last token", meanLastToken, 0.03, 0})
	}
}
