package study

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"kvca/bench/lab/report"
	"kvca/bench/sim"
	"kvca/bench/sim/rival"
	"kvca/bench/sim/trace"
	"kvca/router/reserve"
)

const mixedIntro = `Does ` + "`--session-wait`" + ` help where sessions are not all alike, and do no harm where it can't help? Each gateway
starts with its workload. "Work" is the time that the batch takes, or else the whole run. It is checked against the
better of no flag and ThunderAgent's rule, which is told each session's name and end. People's p90 of the first token
is checked against twice ThunderAgent's, or 2 s. A kind of client has the mean and p90 of the last token, and the p90
of the first, in seconds.`

// mixedWorkloads are those that trace.Mixed generates.
var mixedWorkloads = []trace.MixedOptions{
	{
		Name: "people-and-batch", ChatsPerMinute: 1.5, CodersPerMinute: 0.25, Duration: 20 * time.Minute,
		BatchAgents: 60, BatchTurns: 40, BatchAnswerTokens: 220, BatchStart: 5 * time.Minute,
	},
	{Name: "sub-agents", AgentsPerMinute: 6, Duration: 12 * time.Minute},
	{Name: "agents-and-questions", AgentsPerMinute: 1, Duration: 20 * time.Minute, QuestionWorkers: 48, Questions: 12},
	{Name: "first-batch", BatchAgents: 150, BatchTurns: 10, BatchAnswerTokens: 220},
	{Name: "unequal-batch", BatchAgents: 150, BatchTurns: 20, BatchAnswerTokens: 220, UnequalBatch: true},
	{Name: "reasoning-batch", BatchAgents: 80, BatchTurns: 10, BatchAnswerTokens: 1000},
}

// generateMixed returns one of mixedWorkloads, or nil for any other name.
func generateMixed(k traceKey) *trace.Trace {
	for _, o := range mixedWorkloads {
		if o.Name == k.workload {
			o.Seed = k.seed
			return trace.Mixed(o)
		}
	}
	return nil
}

// mixedRow is a workload and a fleet, with --session-wait set.
type mixedRow struct {
	title string
	setup
}

func mixedRows() []mixedRow {
	fleet := func(workload, profile string, backends int, limit time.Duration) setup {
		// A place is a workload on a profile of engine. play(1, 0) is its setup at the workload's own pace, with all requests, on one node.
		s := scenario{workload, profile}.play(1, 0).with(sessionWait(limit))
		s.Backends = backends
		return s
	}
	return []mixedRow{
		{"People beside a batch", fleet("people-and-batch", "8b", 4, minutesOfWait)},
		{"Groups of rollouts", fleet(trace.EpisodeGroups.Name, "32b", 2, hoursOfWait)},
		{"Sub-agents", fleet("sub-agents", "32b", 4, minutesOfWait)},
		{"Agents beside single questions", fleet("agents-and-questions", "8b", 4, minutesOfWait)},
		{"A cold start", fleet("first-batch", "70b", 4, hoursOfWait)},
		{"Agents of very unequal sizes", fleet("unequal-batch", "32b", 4, hoursOfWait)},
		{"A CPU tier of eight times the GPU's cache", fleet("people-and-batch", "70b", 4, minutesOfWait).with(cpuTier(8))},
		{"Prefill twenty times as fast", fleet("reasoning-batch", "8b", 4, hoursOfWait).with(fastPrefill)},
		{"Prefill and decode apart", fleet("first-batch", "70b", 6, hoursOfWait).with(alwaysSplit)},
	}
}

func fastPrefill(s *setup) {
	s.Profile.PerPromptToken /= 20
	s.Profile.PairPicos /= 20
}

// alwaysSplit has two engines compute all prompts.
func alwaysSplit(s *setup) {
	s.PrefillEngines = 2
	s.Router.Split.Mode = reserve.SplitAlways
}

func fourNodes(s *setup) {
	s.Nodes = 4
	s.Delay = time.Millisecond
}

// timeForWork is the time that a trace's batch takes, or else its whole run.
func timeForWork(r *sim.Result) float64 {
	if batch, ok := r.Clients[trace.BatchClient]; ok {
		return batch.DurationS
	}
	return r.VirtualS
}

func p90TTFTOf(client string) metric {
	return func(r *sim.Result) float64 { return r.Clients[client].TTFT.P90 }
}

func mixed(r *runner, out *report.Writer) {
	for _, row := range mixedRows() {
		out.Printf("### %s\n\n%s on %d engines of the %s profile, with a longest wait of %v.\n\n",
			row.title, row.workload, row.Backends, row.Profile.Name, row.SessionWait)
		compareMixed(r, out, row)
		out.Printf("\n")
	}
}

func compareMixed(r *runner, out *report.Writer, row mixedRow) {
	best := r.run(row.with(sessionWait(0)))
	clients := slices.Sorted(maps.Keys(best[0].Clients))
	table := report.Table{Header: slices.Concat([]string{"gateway", "work, s", "hit rate", "turns held", "mean last token, s"}, clients)}
	table.Add(mixedCells("no flag", best, clients)...)
	var thunderAgent sample
	if row.PrefillEngines == 0 { // that rule knows no roles
		thunderAgent = r.run(row.with(withPolicy(rival.ThunderAgentName)))
		table.Add(mixedCells(rival.ThunderAgentName, thunderAgent, clients)...)
		if thunderAgent.mean(timeForWork) < best.mean(timeForWork) {
			best = thunderAgent
		}
	}
	var verdicts report.Writer
	for _, s := range []setup{row.setup, row.with(fourNodes)} {
		got, gateway := r.run(s), fmt.Sprintf("the flag, nodes: %d", s.Nodes)
		table.Add(mixedCells(gateway, got, clients)...)
		what := row.title + ", " + gateway
		// With the flag, the work may take at most 10 % longer than the better of no flag and ThunderAgent.
		promise{"work", timeForWork, 0.1, 0}.check(&verdicts, what, best, got)
		for _, client := range clients {
			if client == trace.ChatClient || client == trace.CoderClient {
				ours, theirs := got.mean(p90TTFTOf(client)), thunderAgent.mean(p90TTFTOf(client))
				verdicts.Goal(ours, max(2*theirs, 2), "%s: p90 TTFT of %s %.1f s, against ThunderAgent's %.1f s", what, client, ours, theirs)
			}
		}
	}
	out.Printf("%s\n", &table)
	out.Append(&verdicts)
}

func mixedCells(gateway string, got sample, clients []string) []any {
	low, high := got.spread(timeForWork)
	cells := []any{
		gateway, fmt.Sprintf("%.0f (%.0f to %.0f)", got.mean(timeForWork), low, high), got.meanCell(hitRate),
		fmt.Sprintf("%.0f", got.mean(heldTurns)), fmt.Sprintf("%.1f", got.mean(meanLastToken)),
	}
	for _, client := range clients {
		mean := got.mean(func(r *sim.Result) float64 { return r.Clients[client].LastToken.Mean })
		p90 := got.mean(func(r *sim.Result) float64 { return r.Clients[client].LastToken.P90 })
		cells = append(cells, fmt.Sprintf("%.1f, %.1f; %.1f", mean, p90, got.mean(p90TTFTOf(client))))
	}
	return cells
}
