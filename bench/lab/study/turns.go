package study

import (
	"fmt"
	"slices"
	"time"

	"kvca/bench/lab/report"
	"kvca/bench/sim"
	"kvca/bench/sim/trace"
	"kvca/router"
)

const (
	turnsIntro = `Do overloaded agents gain from the default, --session-wait auto, what they gain from 4m? Recorded agents play with all their turns on
four engines. Hybrids have linear attention and sliding windows in turn; the latter hold more, and get 1.4 times the agents. Figures are
geometric means of a row's runs, and times are in seconds. No rule or constant was chosen by these loads.`
	turnsSetupsIntro = "The same with three tenants, three nodes and --max-active auto, at three loads each."
	turnsRandomIntro = `Does the default leave alone what holding can't help? The draws are like those of "random" and "random-hybrids", but all agents name their
sessions, and every other draw has twice the load. A draw counts if --session-wait 4m gains under 10 %. Its sessions fit the caches if
caches of 16 times the size raise the hit rate by less than a point.`
	turnsTimeoutsIntro = `Clients leave when their first token is late, and ask again up to ten times. Some name their timeout. A cell has a figure with
--session-wait 0, and then with the default. Counts are sums of a table's runs, and times are geometric means in seconds.`
	workingCacheIntro = `The rule working-cache of the cost is left out, under --session-wait auto. It stays only while some traffic is then over 3 % slower.`
)

// The loads that the report shows, in agents at once. No rule or constant may be chosen by them.
var (
	turnsLoads     = []int{56, 60, 64, 68, 72, 80, 88, 92, 100, 104}
	turnsTierLoads = []int{140, 144, 148, 152, 156, 164, 168, 172, 176, 180}
	turnsFewLoads  = []int{64, 72, 88}
)

// turnsTier is the size of the CPU tier at turnsTierLoads, as a multiple of the GPU's cache.
const turnsTier = 2

var autoWait = sessionWait(router.AutoSessionWait)

// family is a kind of model.
type family struct {
	name    string
	layouts []sim.Layout // take turns at the runs of a row
	draw    func(number uint64) drawnSetup
}

var families = []family{
	{"full attention", []sim.Layout{sim.FullAttention}, func(number uint64) drawnSetup { return drawWithCaches(number, fullAttentionCaches) }},
	{"hybrids", []sim.Layout{sim.LinearAttention, sim.SlidingWindow}, drawHybrid},
}

var fullAttentionCaches = []variant{
	{"a CPU tier", 0.12, cpuTier(3)}, {"a CPU tier that fills", 0.08, cpuTier(1.25)}, {"8 slots", 0.04, func(s *setup) { s.Slots = 8 }},
}

// runs returns a setup for each load, each with its own seed.
func (f family) runs(loads []int, at func(agents int) setup) (runs []setup) {
	for i, agents := range loads {
		l := f.layouts[i%len(f.layouts)]
		if l == sim.SlidingWindow {
			agents += agents * 2 / 5
		}
		s := at(agents).with(layout(l))
		s.Seed = uint64(i + 1)
		runs = append(runs, s)
	}
	return runs
}

func withoutTier(agents int) setup { return wholeAgents(agents, 0) }
func withTier(agents int) setup    { return wholeAgents(agents, turnsTier) }

// runAll plays runs with some changes, each with its own seed.
func (r *runner) runAll(runs []setup, edits ...func(*setup)) sample {
	return sideBySide(r, len(runs), func(i int) *sim.Result { return r.runSeed(runs[i].with(edits...), runs[i].Seed) })
}

// times is the geometric mean of a figure, as a multiple of the same figure of base.
func (s sample) times(base sample, m metric) float64 {
	return s.geometricMean(m) / base.geometricMean(m)
}

// geometricCells prints a figure of several samples.
func geometricCells(format string, m metric, samples ...sample) (cell string) {
	for i, s := range samples {
		if i > 0 {
			cell += ", "
		}
		cell += fmt.Sprintf(format, s.geometricMean(m))
	}
	return cell
}

func slowestSession(r *sim.Result) float64 { return r.SlowestSessionS }

func lastTokenOf(client string) metric {
	return func(r *sim.Result) float64 { return r.Clients[client].LastToken.Mean }
}

// What is promised of the default's mean answer on overloaded agents, as multiples of that with the flag and with 0.
const mostOfFlag, goalOfFlag, mostOfNone = 1.25, 1.1, 0.75

func turns(r *runner, out *report.Writer) {
	t := &report.Table{Header: []string{"agents", "mean last token: 0, default, 4m", "p99 TTFT", "slowest session", "hit rate"}}
	var verdicts report.Writer
	for _, f := range families {
		for _, row := range []struct {
			name string
			runs []setup
		}{{f.name, f.runs(turnsLoads, withoutTier)}, {f.name + ", CPU tier", f.runs(turnsTierLoads, withTier)}} {
			none, auto, flag := r.runAll(row.runs), r.runAll(row.runs, autoWait), r.runAll(row.runs, sessionWait(minutesOfWait))
			cells := func(format string, m metric) string { return geometricCells(format, m, none, auto, flag) }
			t.Add(row.name, cells("%.1f", meanLastToken), cells("%.0f", p99TTFT), cells("%.0f", slowestSession), cells("%.2f", hitRate))
			ofFlag, ofNone := auto.times(flag, meanLastToken), auto.times(none, meanLastToken)
			verdicts.Goal(ofFlag, mostOfFlag, "%s: %.3f times as long as with 4m; at most %.2f", row.name, ofFlag, mostOfFlag)
			verdicts.Goal(ofFlag, goalOfFlag, "%s: the same; ideally at most %.2f", row.name, goalOfFlag)
			verdicts.Goal(ofNone, mostOfNone, "%s: %.3f times as long as with 0; at most %.2f", row.name, ofNone, mostOfNone)
		}
		first, second := r.compareBursts(f.runs(burstLoads, twoBursts))
		verdicts.Goal(second, goalOfFlag, "%s: a second burst takes %.3f times as long as with 4m, and the first %.3f times; at most %.2f", f.name, second, first, goalOfFlag)
	}
	out.Printf("%s\n", t)
	out.Append(&verdicts)
}

// burstsWorkload is two batches of agents, whose requests have these names as their Client. The setup's limit is the size of each.
const burstsWorkload, firstBurst, secondBurst = "two-bursts", "first", "second"

var burstLoads = []int{48, 52, 56, 60, 64, 68}

func twoBursts(agents int) setup {
	s := scenario{burstsWorkload, "70b"}.play(1, agents)
	s.Backends = 4
	return s
}

// generateBursts has the second batch begin half an hour after the end of the first.
func generateBursts(k traceKey) *trace.Trace {
	t := &trace.Trace{Name: burstsWorkload, Stages: []int{k.limit}, Pause: 30 * time.Minute}
	for i, client := range []string{firstBurst, secondBurst} {
		batch := trace.Mixed(trace.MixedOptions{Seed: 2*k.seed + uint64(i), BatchAgents: k.limit, BatchTurns: 20, BatchAnswerTokens: 220})
		for _, s := range batch.Sessions {
			for j := range s.Requests {
				s.Requests[j].Client = client
			}
		}
		t.Sessions = append(t.Sessions, batch.Sessions...)
	}
	return t
}

// compareBursts returns the mean answer of each burst under the default, as a multiple of that with the flag.
func (r *runner) compareBursts(runs []setup) (first, second float64) {
	auto, flag := r.runAll(runs, autoWait), r.runAll(runs, sessionWait(minutesOfWait))
	return auto.times(flag, lastTokenOf(firstBurst)), auto.times(flag, lastTokenOf(secondBurst))
}

func threeNodes(s *setup) {
	s.Nodes = 3
	s.Delay = time.Millisecond
}

func turnsSetups(r *runner, out *report.Writer) {
	t := &report.Table{Header: []string{"set-up", "mean last token, s: default, 4m", "p99 TTFT, s"}}
	var verdicts report.Writer
	for _, f := range families {
		runs := f.runs(turnsFewLoads, withoutTier)
		for _, v := range []variant{{name: "three tenants", apply: threeTenants}, {name: "three nodes", apply: threeNodes}, {name: "--max-active auto", apply: autoWithDefaultWait}} {
			auto, flag := r.runAll(runs, v.apply, autoWait), r.runAll(runs, v.apply, sessionWait(minutesOfWait))
			name, ratio := f.name+", "+v.name, auto.times(flag, meanLastToken)
			t.Add(name, geometricCells("%.1f", meanLastToken, auto, flag), geometricCells("%.0f", p99TTFT, auto, flag))
			verdicts.Goal(ratio, mostOfFlag, "%s: %.3f times as long as with 4m; at most %.2f", name, ratio, mostOfFlag)
		}
	}
	out.Printf("%s\n", t)
	out.Append(&verdicts)
}

// The draws of "turns-random" that the report shows. No rule or constant may be chosen by them.
const firstTurnsDraw, turnsDraws = 30_001, 100

// unhelpedDraw is a draw on which the flag gains under 10 %.
type unhelpedDraw struct {
	drawnSetup
	none, auto *sim.Result
}

// playUnhelped returns the first count such draws from a number on, and how many it has passed over.
func (r *runner) playUnhelped(f family, number, count uint64) (draws []unhelpedDraw, helped int) {
	for ; uint64(len(draws)) < count; number++ {
		d := f.draw(number)
		d.workload = namedAgentsWorkload
		d = r.findLoad(d)
		d.answerTokensPerS *= float64(1 + number/2%2) // odd numbers have experts, with either load
		none := r.runSeed(d.setup, 1)
		if r.runSeed(d.with(sessionWait(minutesOfWait)), 1).AnswerS < 0.9*none.AnswerS {
			helped++
			continue
		}
		draws = append(draws, unhelpedDraw{d, none, r.runSeed(d.with(autoWait), 1)})
	}
	return draws, helped
}

func (r *runner) fitsCaches(run setup) bool {
	larger := run.with(func(s *setup) {
		s.Profile.KVTokens *= 16
		s.Slots = min(16*s.Slots, sim.MaxSlots)
	})
	seed := max(run.Seed, 1)
	return r.runSeed(larger, seed).HitRate < r.runSeed(run, seed).HitRate+0.01
}

func turnsRandom(r *runner, out *report.Writer) {
	first, count := r.drawRange(firstTurnsDraw, turnsDraws)
	for _, f := range families {
		draws, helped := r.playUnhelped(f, first, count)
		t := &report.Table{Header: []string{"draw with holds", "ratio", "turns held", "fits", "fleet", "traffic"}}
		var none, auto sample
		heldIfFit := 0.0
		for _, d := range draws {
			none, auto = append(none, d.none), append(auto, d.auto)
			if d.auto.Held == 0 {
				continue
			}
			fits := r.fitsCaches(d.setup)
			if fits {
				heldIfFit = max(heldIfFit, heldShare(d.auto))
			}
			t.Add(d.draw, fmt.Sprintf("%.3f", d.auto.AnswerS/d.none.AnswerS), d.auto.Held, fits, d.fleet, d.traffic())
		}
		ratio := auto.times(none, meanLastToken)
		out.Printf("### %s\n\n%d draws from %d on count, and the flag gains more on %d others.\n\n%s\n", f.name, count, first, helped, t)
		out.Goal(ratio, 1.02, "%s: the default takes %.3f times as long as 0; at most 1.02", f.name, ratio)
		out.Goal(heldIfFit, mostHeldIfFit, "%s: where the sessions fit, it holds up to %.3f of a draw's turns; at most %.2f", f.name, heldIfFit, mostHeldIfFit)
		out.Printf("\n")
	}
}

func named(after time.Duration) sim.Timeout   { return sim.Timeout{After: after, Named: after} }
func unnamed(after time.Duration) sim.Timeout { return sim.Timeout{After: after} }

var (
	// The default may hold these kinds of client.
	holdableClients = []sim.Timeout{named(300 * time.Second), named(600 * time.Second)}
	otherClients    = []sim.Timeout{
		named(60 * time.Second), named(110 * time.Second),
		unnamed(60 * time.Second), unnamed(120 * time.Second), unnamed(300 * time.Second), unnamed(600 * time.Second),
	}
	mostlyHoldable = slices.Concat(otherClients, slices.Repeat(holdableClients, 9))
)

// clientMixes say how the sessions are divided among kinds of client.
var clientMixes = []struct {
	name     string
	timeouts []sim.Timeout
}{
	{"all are unsure", []sim.Timeout{sim.Unsure}},
	{"all name 300 s", holdableClients[:1]},
	{"all name 600 s", holdableClients[1:]},
	{"three in four can be held", mostlyHoldable},
	{"half can be held", slices.Concat(otherClients, slices.Repeat(holdableClients, 3))},
	{"one in four can be held", slices.Concat(otherClients, holdableClients)},
}

func timeouts(list ...sim.Timeout) func(*setup) { return func(s *setup) { s.Timeouts = list } }

// shortAgents is a cheaper overload than wholeAgents. It has a third of so many agents, with shorter contexts.
func shortAgents(agents int) setup { return busyAgents(agents / 3).with(limit(3000)) }

// peopleAndBatch has chats beside a batch of agents, whatever the number.
func peopleAndBatch(int) setup {
	s := scenario{"people-and-batch", "8b"}.play(1, 0)
	s.Backends = 4
	return s
}

// sumByTimeout adds up the counts of each kind of client. AnswerS is the mean of the runs'.
func (s sample) sumByTimeout() (sums []sim.TimeoutResult) {
	for _, r := range s {
		for _, kind := range r.Timeouts {
			i := slices.IndexFunc(sums, func(o sim.TimeoutResult) bool { return o.AfterS == kind.AfterS && o.NamedS == kind.NamedS })
			if i < 0 {
				i = len(sums)
				sums = append(sums, sim.TimeoutResult{AfterS: kind.AfterS, NamedS: kind.NamedS})
			}
			sums[i].Requests += kind.Requests
			sums[i].GaveUp += kind.GaveUp
			sums[i].Failed += kind.Failed
			sums[i].Held += kind.Held
			sums[i].AnswerS += kind.AnswerS / float64(len(s))
		}
	}
	return sums
}

func turnsTimeouts(r *runner, out *report.Writer) {
	for _, f := range families {
		withChats := f.runs([]int{0, 0}, peopleAndBatch)
		runs := slices.Concat(withChats, f.runs([]int{78, 108}, shortAgents), f.runs(turnsFewLoads[:2], withoutTier))
		t := &report.Table{Header: []string{"clients", "leave after, s", "named, s", "requests", "gave up", "failed", "held", "mean last token", "slowest session"}}
		var verdicts report.Writer
		for _, mix := range clientMixes {
			none, auto := r.runAll(runs, timeouts(mix.timeouts...)), r.runAll(runs, timeouts(mix.timeouts...), autoWait)
			t.Add(mix.name, "", "", "", "", "", "", geometricCells("%.1f", meanLastToken, none, auto), geometricCells("%.0f", slowestSession, none, auto))
			worse, after := 0, auto.sumByTimeout()
			for i, b := range none.sumByTimeout() {
				a := after[i]
				both := func(format string, before, after any) string { return fmt.Sprintf(format+", "+format, before, after) }
				t.Add("", b.AfterS, b.NamedS, b.Requests, both("%d", b.GaveUp, a.GaveUp), both("%d", b.Failed, a.Failed), a.Held, both("%.1f", b.AnswerS, a.AnswerS), "")
				if a.GaveUp > b.GaveUp {
					worse++
				}
			}
			verdicts.Goal(float64(1+worse), 1, "%s, %s: %d kinds of client give up more often; none", f.name, mix.name, worse)
			chats := auto[:len(withChats)].times(none[:len(withChats)], lastTokenOf(trace.ChatClient))
			verdicts.Goal(chats, 1, "%s, %s: chats beside the agents take %.3f times as long; at most 1", f.name, mix.name, chats)
		}
		out.Printf("### %s\n\n%s\n", f.name, t)
		out.Append(&verdicts)
		out.Printf("\n")
	}
}

func workingCache(r *runner, out *report.Writer) {
	t := &report.Table{Header: []string{"agents", "without the rule: mean last token", "mean TTFT", "load CoV"}}
	for _, f := range families {
		recorded := f.runs(turnsFewLoads, withoutTier)
		small := f.runs([]int{42, 48, 56}, func(agents int) setup { return scenario{"agent-in-order", "8b"}.play(float64(agents), 4000) })
		for _, row := range []struct {
			name string
			runs []setup
			edit func(*setup)
		}{
			{"recorded", recorded, func(*setup) {}},
			{"recorded, whose clients name no timeout", recorded, timeouts(sim.Timeout{})},
			{"recorded, unstreamed", recorded, func(s *setup) { s.Unstreamed = true }},
			{"on a small model", small, func(*setup) {}},
		} {
			with := r.runAll(row.runs, row.edit, autoWait)
			without := r.runAll(row.runs, row.edit, autoWait, func(s *setup) { s.Router.Cost.Without = "working-cache" })
			by := func(m metric) string { return percent(without.times(with, m) - 1) }
			t.Add(f.name+", "+row.name, by(meanLastToken), by(meanTTFT), by(loadCoV))
		}
	}
	out.Printf("%s\n", t)
}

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

// goal is a figure with two bounds. The report compares it with most, and the test fails above fault.
type goal struct {
	what             string
	got, most, fault float64
}

func (b burstRow) goals(k burstKind) []goal {
	if k.mostOfFlag > 0 {
		return []goal{{"times as long as with 4m", b.auto.times(b.flag, meanLastToken), k.mostOfFlag, k.mostOfFlag}}
	}
	return []goal{
		{"times as long as with 0", b.auto.times(b.none, meanLastToken), mostOfNoneIfFit, mostOfNoneIfFit},
		{"times as long to the first token as with 0", b.auto.times(b.none, meanTTFT), mostOfNoneIfFit, mostOfNoneIfFit},
		// A few more short waits harm no client, as long as the times above are within their bounds.
		{"of the turns are held", b.auto.mean(heldShare), mostHeldIfFit, 2 * mostHeldIfFit},
		{"of the turns are held by 4m", b.flag.mean(heldShare), mostHeldIfFit, 2 * mostHeldIfFit},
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
