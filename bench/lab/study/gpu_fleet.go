package study

import (
	"context"
	"math"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"kvca/bench/lab/report"
	"kvca/bench/sim"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/trace"
)

// longAgentsWorkload is trace.LongAgents. The seed 1 gives the published draw for the setup's number of agents.
const longAgentsWorkload = "long-agents"

func longAgents(k traceKey) *trace.Trace {
	const seedsApart = 1000 // further than the published seeds of two fleets
	return trace.LongAgents(trace.LongAgentOptions{Agents: k.limit, Seed: trace.PublishedSeed(k.limit) + seedsApart*(k.seed-1)})
}

// gpuFleet is the default policy on the published fleet, with so many agents that start together and name their sessions. llm-d's rules
// get the settings of the published runs.
func gpuFleet(agents int) setup {
	s := scenario{longAgentsWorkload, engine.ProfileQwen3Coder480B.Name}.play(1, agents)
	s.Backends = 6
	s.CPUTier = 1.82 // 6.19 million tokens
	// llm-d counted 1.5 tokens for each real one. Its settings were 18 s at 37,217 tokens a second, and 193,500 blocks of 64.
	s.RivalAffinityTokens = 446_604
	s.RivalCacheTokens = 8_256_000
	return s
}

// fleetRouter is a router of the published runs, with the policy that stands for it.
type fleetRouter struct{ name, policy string }

var (
	llmdRouter = fleetRouter{"llm-d", "llm-d-affinity"}
	// The source does not name this router. The rule of the policy fits its description.
	kvLoadRouter = fleetRouter{"by KV load", "dynamo-events"}
	// A Kubernetes Service chooses for each connection, and clients reuse those. That is not simulated, so its runs are not judged.
	serviceRouter = fleetRouter{"a Service", "round-robin"}
)

// fleetFigures sum up the time in which at least half of the agents were at work.
type fleetFigures struct {
	// turn is the mean time from a request to the end of its answer, and ttft the median time to the first token, in seconds.
	turn, ttft float64
	hitRate    float64
	// tokensPerS counts prompts and answers.
	tokensPerS float64
}

// fleetRun is a published run.
type fleetRun struct {
	router fleetRouter
	agents int
	real   fleetFigures
	// warm says that the first prompts were cached when the run began. That is inferred: it computed half as many tokens as they have.
	warm bool
	// fitted says what was fitted to this run, "" if it only judges.
	fitted string
}

var fleetRuns = []fleetRun{
	{llmdRouter, 120, fleetFigures{8.91, 1.16, 0.98, 603_528}, true, "front end, repeated tokens"},
	{llmdRouter, 180, fleetFigures{22.42, 1.53, 0.92, 622_079}, false, ""},
	{llmdRouter, 240, fleetFigures{34.3, 2.12, 0.90, 570_056}, false, "cost of a load"},
	{llmdRouter, 300, fleetFigures{94.95, 36.26, 0.75, 345_008}, false, "cost of a load"},
	{kvLoadRouter, 60, fleetFigures{15.2, 1.64, 0.76, 253_452}, false, ""},
	{kvLoadRouter, 90, fleetFigures{21.1, 2.13, 0.74, 286_924}, false, ""},
	{kvLoadRouter, 120, fleetFigures{36.2, 3.33, 0.67, 271_471}, false, ""},
	{serviceRouter, 90, fleetFigures{33.95, 4.08, 0.62, 190_961}, false, ""},
	{serviceRouter, 120, fleetFigures{55.88, 10.21, 0.53, 180_291}, false, ""},
}

// How far a simulated run may be from the real one: a share of a turn's time, and a difference of hit rates.
const turnTolerance, hitRateTolerance = 0.2, 0.07

// ReplayGPUFleet simulates the published runs side by side, and writes their figures beside the real ones. It fails if ctx ends.
//
// Six vLLM 0.28 engines with eight B200 and a CPU tier each served long agents behind three routers. The measurements are the
// llm-d project's: "The KV Cache-Miss Tax", 2026-11-24 (llm-d/llm-d.github.io, commit b683136a), and its kit (kaushikmitr/llm-d,
// docs/blog/kv-cache-serving-efficiency/reproduce). Only each run's summary is published.
func ReplayGPUFleet(ctx context.Context, out *report.Writer) error {
	simulated := make([]fleetFigures, len(fleetRuns))
	work, ctx := errgroup.WithContext(ctx)
	for i, run := range fleetRuns {
		work.Go(func() (err error) {
			simulated[i], err = run.replay(ctx)
			return err
		})
	}
	if err := work.Wait(); err != nil {
		return err
	}
	out.Printf("Six engines of eight B200 each, as the llm-d project measured them. Each cell has the real figure, and then the simulated one.\n\n")
	out.Printf("%s\n", fleetTable(simulated))
	for i, run := range fleetRuns {
		run.check(out, simulated[i])
	}
	return nil
}

func fleetTable(simulated []fleetFigures) *report.Table {
	t := &report.Table{Header: []string{"router", "agents", "mean turn, s", "median TTFT, s", "hit rate", "1,000 tokens/s", "fitted to this run"}}
	both := func(digits int, real, simulated float64) string {
		return strconv.FormatFloat(real, 'f', digits, 64) + ", " + strconv.FormatFloat(simulated, 'f', digits, 64)
	}
	for i, run := range fleetRuns {
		real, got := run.real, simulated[i]
		t.Add(run.router.name, run.agents, both(1, real.turn, got.turn), both(1, real.ttft, got.ttft), both(2, real.hitRate, got.hitRate),
			both(0, real.tokensPerS/1000, got.tokensPerS/1000), run.fitted)
	}
	return t
}

func (run fleetRun) check(out *report.Writer, got fleetFigures) {
	if run.router == serviceRouter {
		return
	}
	longer, moreHits := got.turn/run.real.turn-1, got.hitRate-run.real.hitRate
	out.Check(math.Abs(longer) <= turnTolerance && math.Abs(moreHits) <= hitRateTolerance,
		"%s, %d agents: a turn's time %s, and the hits %+.1f points; promised within %.0f %% and %.0f points",
		run.router.name, run.agents, percent(longer), 100*moreHits, 100*turnTolerance, 100*hitRateTolerance)
}

func (run fleetRun) replay(ctx context.Context) (fleetFigures, error) {
	t := longAgents(traceKey{limit: run.agents, seed: 1})
	generator := newLoadGenerator(t)
	if run.warm {
		warmUp(t)
	}
	cfg := gpuFleet(run.agents).with(withPolicy(run.router.policy)).Config
	cfg.Seed = 1
	cfg.OnDue, cfg.OnAnswer = generator.sendInTurn, generator.noteAnswer
	if _, err := sim.Run(ctx, cfg, t); err != nil {
		return fleetFigures{}, err
	}
	return generator.measure(), nil
}

// warmUp puts a stage in front of a trace that sends each session's first prompt.
func warmUp(t *trace.Trace) {
	stage := make([]trace.Session, len(t.Sessions))
	for i, s := range t.Sessions {
		stage[i].Requests = slices.Clone(s.Requests[:1])
	}
	t.Stages = []int{len(stage)}
	t.Sessions = append(stage, t.Sessions...)
}

// The load generator's workers, and how many turns a worker has open for each of its agents.
const generatorWorkers, openTurnsPerAgent = 32, 4

// loadGenerator paces and measures a run as inference-perf 0.7.0 and the kit's scripts do. Each worker has every 32nd agent, and takes
// their turns from one queue, round by round. So a quick agent can't get far ahead of the others of its worker.
type loadGenerator struct {
	turns map[*trace.Request]agentTurn
	// due has each agent's turn that waits for its worker. Its send is nil if there is none.
	due     []dueTurn
	ended   [generatorWorkers]int // turns, with their pauses
	answers []sim.Answer
}

type agentTurn struct {
	agent, number int
	pause         time.Duration // behind its answer
}

type dueTurn struct {
	number int
	send   func()
}

func newLoadGenerator(t *trace.Trace) *loadGenerator {
	g := &loadGenerator{turns: make(map[*trace.Request]agentTurn), due: make([]dueTurn, len(t.Sessions))}
	for agent, s := range t.Sessions {
		for number := range s.Requests {
			turn := agentTurn{agent: agent, number: number}
			if number+1 < len(s.Requests) {
				turn.pause = s.Requests[number+1].Think
			}
			g.turns[&s.Requests[number]] = turn
		}
	}
	return g
}

// sendInTurn is sim.Config.OnDue.
func (g *loadGenerator) sendInTurn(r *trace.Request, send func()) {
	turn := g.turns[r]
	if turn.number == 0 { // also a request of the warm-up
		send()
		return
	}
	worker := turn.agent % generatorWorkers
	g.ended[worker]++
	g.due[turn.agent] = dueTurn{turn.number, send}
	shareOf := func(all int) int { return (all + generatorWorkers - 1 - worker) / generatorWorkers }
	for agent := worker; agent < len(g.due); agent += generatorWorkers {
		due := g.due[agent]
		position := due.number*shareOf(len(g.due)) + agent/generatorWorkers // in the worker's queue
		if due.send != nil && position < g.ended[worker]+shareOf(openTurnsPerAgent*len(g.due)) {
			g.due[agent] = dueTurn{}
			due.send()
		}
	}
}

// noteAnswer is sim.Config.OnAnswer.
func (g *loadGenerator) noteAnswer(a sim.Answer) {
	if _, counts := g.turns[a.Request]; counts {
		g.answers = append(g.answers, a)
	}
}

// end is when a turn is over for the generator, which includes its pause.
func (g *loadGenerator) end(a sim.Answer) time.Duration {
	return a.Arrived + a.Duration + g.turns[a.Request].pause
}

// window returns the first and the last second in which at least half as many agents were at work as at the peak.
func (g *loadGenerator) window() (from, to time.Duration) {
	var atWork []int // by second
	for _, a := range g.answers {
		last := int(g.end(a).Seconds())
		atWork = append(atWork, make([]int, max(0, last-len(atWork)))...)
		for second := int(a.Arrived.Seconds()); second < last; second++ {
			atWork[second]++
		}
	}
	peak := slices.Max(atWork)
	isBusy := func(agents int) bool { return 2*agents >= peak }
	first := slices.IndexFunc(atWork, isBusy)
	slices.Reverse(atWork)
	last := len(atWork) - 1 - slices.IndexFunc(atWork, isBusy)
	return time.Duration(first) * time.Second, time.Duration(last) * time.Second
}

// measure takes the times of the turns that end in the window, first turns included, and the hits of those that begin to answer there.
func (g *loadGenerator) measure() fleetFigures {
	from, to := g.window()
	var ttfts []float64
	var turns, tokens, prompts, cached float64
	for _, a := range g.answers {
		if end := g.end(a); end >= from && end <= to {
			ttfts = append(ttfts, a.TTFT.Seconds())
			turns += a.Duration.Seconds()
			tokens += float64(a.PromptTokens + a.OutputTokens)
		}
		if first := a.Arrived + a.TTFT; first >= from && first <= to {
			prompts += float64(a.PromptTokens)
			cached += float64(a.CachedTokens)
		}
	}
	slices.Sort(ttfts)
	return fleetFigures{turns / float64(len(ttfts)), ttfts[len(ttfts)/2], cached / prompts, tokens / (to - from).Seconds()}
}
