package study

import (
	"context"
	"fmt"
	"maps"
	"math"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"kvca/bench/lab/report"
	"kvca/bench/sim"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/trace"
	"kvca/router"
)

// Options say what to study.
type Options struct {
	// Only names sections; empty for all.
	Only []string
	// Seeds is how often a setup is simulated, at least once.
	Seeds int
	// FirstDraw and Draws number the draws of the sections "random", "random-hybrids", "random-idle", "auto" and "turns-random".
	// Where Draws is 0, they are the reported ones.
	FirstDraw, Draws uint64
	// Conversations and Agents are the paths of the recorded traces.
	Conversations, Agents string
}

type section struct {
	name, intro string
	write       func(*runner, *report.Writer)
}

// Run writes the report. It stops at the first simulation that fails.
func Run(ctx context.Context, o Options, out *report.Writer) error {
	var chosen []section
	var names []string
	for _, s := range sections {
		if names = append(names, s.name); len(o.Only) == 0 || slices.Contains(o.Only, s.name) {
			chosen = append(chosen, s)
		}
	}
	if len(chosen) < len(o.Only) {
		return fmt.Errorf("sections %q: want some of %s", o.Only, strings.Join(names, ", "))
	}
	r := newRunner(ctx, o)
	defer r.fail(nil)
	pages := make([]report.Writer, len(chosen))
	var running sync.WaitGroup
	for i, s := range chosen {
		running.Go(func() { s.write(r, &pages[i]) })
	}
	running.Wait()
	if err := context.Cause(r.ctx); err != nil {
		return err
	}
	out.Printf("# Routing in virtual time\n\n"+preface, o.Seeds)
	for i, s := range chosen {
		out.Printf("\n## %s\n\n%s\n\n", s.name, s.intro)
		out.Append(&pages[i])
	}
	out.Printf("\n## Failed requests\n\n")
	out.Check(r.failedRequests.Load() == 0, "%d requests failed under the default policy, in simulations without a fault", r.failedRequests.Load())
	return nil
}

const preface = `The gateway's own routing code and other routers' rules, in front of simulated engines. Unless a
section says otherwise, there are eight backends and one node with the default policy and --session-wait 0. Figures are
means of %d seeds. A mean time has the least and the largest in parentheses, unless its row had one seed. A
workload's rate is the speed-up of the conversation trace, agent sessions side by side, or generated
sessions a second. "Last token" is the time from a request's arrival to the end of its answer.
Outside the section "long-agents", the recorded agent sessions play without their turns of over 131,072 tokens, which hold 52 %% of
their prompt tokens.

Opponents, least-request among them, first run with one seed. Those that lead in either time then run with all.
The default policy has these goals against the opponents without KV events:

* Its mean last token is at most 3 %% later than that of the opponent whose answers end first.
* On a recorded trace without a CPU tier, its mean TTFT is at most 3 %% above the lowest of any opponent, and ideally 5 %% below.
* Elsewhere its mean TTFT is at most 5 %% or 50 ms above an opponent's, unless its answers end sooner than that
  same opponent's by more than the difference. This is checked against the opponent with the lowest TTFT, and
  against the one whose answers end first: a slow opponent's quick first token must not excuse a loss to a fast one.

A goal allows one standard error of the seeds' differences, and fails nothing. The command fails only if requests fail.
`

// runner simulates setups, as many at a time as there are cores. It is safe for concurrent use.
// After a failure its methods end the calling goroutine, and the cause of ctx is the error.
type runner struct {
	Options
	ctx     context.Context
	fail    context.CancelCauseFunc
	cores   chan struct{}
	results sync.Map // of functions that simulate once, by the printed setup
	traces  *lru.Cache[traceKey, *trace.Trace]
	// failedRequests counts the failed requests of the default policy in setups without a
	// disturbance or clients that leave.
	failedRequests atomic.Int64
}

// traceKey is what decides a trace, except its rate.
type traceKey struct {
	workload string
	limit    int
	seed     uint64
	// As in setup:
	draw             uint64
	answerTokensPerS float64
}

func newRunner(ctx context.Context, o Options) *runner {
	r := &runner{Options: o, cores: make(chan struct{}, runtime.GOMAXPROCS(0))}
	r.ctx, r.fail = context.WithCancelCause(ctx)
	r.traces, _ = lru.New[traceKey, *trace.Trace](32) // fails only for a size below one
	return r
}

// exitIfFailed ends the calling goroutine once a simulation has failed, so that no section computes with missing results.
func (r *runner) exitIfFailed() {
	if r.ctx.Err() != nil {
		runtime.Goexit()
	}
}

// sideBySide returns what play returns for each number below count.
func sideBySide[T any](r *runner, count int, play func(i int) T) []T {
	results := make([]T, count)
	var running sync.WaitGroup
	for i := range results {
		running.Go(func() { results[i] = play(i) })
	}
	running.Wait()
	r.exitIfFailed()
	return results
}

// run returns a setup's results.
func (r *runner) run(s setup) sample {
	seeds := r.Seeds
	if s.oneSeed {
		seeds = 1
	}
	return sideBySide(r, seeds, func(i int) *sim.Result { return r.runSeed(s, uint64(i+1)) })
}

// runSeed is run for one seed.
func (r *runner) runSeed(s setup, seed uint64) *sim.Result {
	s.Seed, s.oneSeed = seed, false
	once, _ := r.results.LoadOrStore(fmt.Sprintf("%#v", s), sync.OnceValue(func() *sim.Result {
		result, err := r.simulate(s)
		if err != nil {
			r.fail(fmt.Errorf("%s on %v, seed %d: %w", s.Policy, s, s.Seed, err))
			return nil
		}
		if s.Policy == "cost" && len(s.Disturb) == 0 && len(s.Timeouts) == 0 {
			r.failedRequests.Add(int64(result.Failed))
		}
		return result
	}))
	result := once.(func() *sim.Result)()
	r.exitIfFailed()
	return result
}

func (r *runner) simulate(s setup) (_ *sim.Result, err error) {
	r.cores <- struct{}{}
	defer func() { <-r.cores }()
	if err := r.ctx.Err(); err != nil {
		return nil, err
	}
	key := traceKey{s.workload, s.limit, s.Seed, s.draw, s.answerTokensPerS}
	t, ok := r.traces.Get(key)
	if !ok {
		if t, err = r.open(key); err != nil {
			return nil, err
		}
		r.traces.Add(key, t)
	}
	t = paced(t, s.rate)
	if s.workload == "agent-recorded" || s.workload == "agent-busy" || slices.Contains(agentSlices, s.workload) {
		shuffleFirstSessions(t, s.Seed)
	}
	return sim.Run(r.ctx, s.Config, t)
}

// runPolicies simulates a setup under each policy with the first seed, and under the finalists with all.
func (r *runner) runPolicies(s setup, names []string) ranking {
	results := r.runEach(s.with(oneSeed), names)
	maps.Copy(results, r.runEach(s, results.finalists()))
	return results
}

// runEach simulates a setup under several policies side by side.
func (r *runner) runEach(s setup, names []string) ranking {
	samples := sideBySide(r, len(names), func(i int) sample { return r.run(s.with(withPolicy(names[i]))) })
	results := ranking{}
	for i, name := range names {
		results[name] = samples[i]
	}
	return results
}

// setup is one simulation, except for the seed.
type setup struct {
	sim.Config
	workload string
	// rate is the speed-up of a recorded trace, the sessions per second of a generated one, or the
	// concurrent sessions of a closed loop.
	rate float64
	// limit is of requests, in whole sessions; 0 is all of the workload's. For longAgentsWorkload it is the number of agents.
	limit int
	// draw numbers the applications of the workload "random", and answerTokensPerS is how much they ask for.
	draw             uint64
	answerTokensPerS float64
	oneSeed          bool
}

func (s setup) String() string {
	return fmt.Sprintf("%s %s at %.3g", s.workload, s.Profile.Name, s.rate)
}

// place is a workload on a profile of engine.
type scenario struct{ workload, profile string }

// saturates is the rate of a place at which the default policy's mean TTFT is five
// times the TTFT of a nearly idle fleet, on eight backends. Compare several loads to find
// it anew. A workload of tenants is some 1,800 conversations however fast they begin; their
// clients' think times bound how hard it can press, so its crossing is less steep.
var saturates = map[scenario]float64{
	{"conversation", "8b"}:  2.7,
	{"conversation", "32b"}: 1.5,
	{"conversation", "70b"}: 1.44,
	{"agent", "8b"}:         58,
	{"agent", "32b"}:        37,
	{"agent", "70b"}:        56,
	{"tenants-1", "8b"}:     500,
	{"tenants-20", "8b"}:    250,
	{"tenants-20", "32b"}:   90,
	{"tenants-20", "70b"}:   72,
	{"tenants-200", "70b"}:  42,
	{"tenants-1000", "70b"}: 14,
	{"tenants-50", "32b"}:   105,
}

// usualLoad is the share of the saturating rate at which policies are compared.
const usualLoad = 0.8

// at is the default policy on one node and eight backends. load is a share of the rate that saturates them, such as 0.8.
// Recorded traces are cut to save time. Generated ones are not, since fewer requests would put less
// pressure on the caches.
func (p scenario) at(load float64) setup {
	return p.play(load*saturates[p], map[string]int{"agent": 4000, "conversation": 5000}[p.workload])
}

// play is the default policy on one node and eight backends. rate is the speed-up of a trace with arrival times, the new sessions a
// second of a generated workload, or the number of agent sessions that run at once. limit bounds the requests, and 0 plays all.
func (p scenario) play(rate float64, limit int) setup {
	profile, _ := engine.ProfileNamed(p.profile) // the simulator refuses an empty profile
	return setup{
		Config:   sim.Config{Policy: "cost", Nodes: 1, Backends: 8, Profile: profile, Router: router.DefaultConfig()},
		workload: p.workload, rate: rate, limit: limit,
	}
}

func (s setup) with(edits ...func(*setup)) setup {
	for _, edit := range edits {
		edit(&s)
	}
	return s
}

func withPolicy(name string) func(*setup) { return func(s *setup) { s.Policy = name } }
func limit(requests int) func(*setup)     { return func(s *setup) { s.limit = requests } }

func oneSeed(s *setup)    { s.oneSeed = true }
func kvEvents(s *setup)   { s.Precise = true }
func eightNodes(s *setup) { s.Nodes, s.Delay = 8, time.Millisecond }

// slowFlush sets the flush interval that the promises assume. The product's default is shorter.
func slowFlush(s *setup) { s.News = 50 * time.Millisecond }

// sample is the results of one setup, one for each seed.
type sample []*sim.Result

// metric is a figure of a result.
type metric func(*sim.Result) float64

func meanLastToken(r *sim.Result) float64 { return r.AnswerS }
func p90LastToken(r *sim.Result) float64  { return r.LastToken.P90 }
func requestRate(r *sim.Result) float64   { return r.RequestsPerS }
func meanTTFT(r *sim.Result) float64      { return r.TTFT.Mean }
func p99TTFT(r *sim.Result) float64       { return r.TTFT.P99 }
func hitRate(r *sim.Result) float64       { return r.HitRate }
func computedShare(r *sim.Result) float64 { return 1 - r.HitRate }
func maxMean(r *sim.Result) float64       { return r.MaxMeanComputed }
func loadCoV(r *sim.Result) float64       { return r.LoadCoV }
func failed(r *sim.Result) float64        { return float64(r.Failed) }

func (s sample) mean(m metric) (sum float64) {
	for _, r := range s {
		sum += m(r)
	}
	return sum / float64(len(s))
}

func (s sample) spread(m metric) (low, high float64) {
	low, high = math.Inf(1), math.Inf(-1)
	for _, r := range s {
		low, high = min(low, m(r)), max(high, m(r))
	}
	return low, high
}

// above is by how much the mean exceeds the mean of base, as a share of the latter.
func (s sample) above(base sample, m metric) float64 { return s.mean(m)/base.mean(m) - 1 }

// cell prints the mean and, of several seeds, the spread.
func (s sample) cell(m metric) string {
	if low, high := s.spread(m); len(s) > 1 {
		return fmt.Sprintf("%#.3g (%#.3g to %#.3g)", s.mean(m), low, high)
	}
	return s.meanCell(m)
}

// meanCell prints the mean alone.
func (s sample) meanCell(m metric) string { return fmt.Sprintf("%#.3g", s.mean(m)) }

func percent(share float64) string { return fmt.Sprintf("%+.1f %%", 100*share) }
