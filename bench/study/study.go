package study

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"

	lru "github.com/hashicorp/golang-lru/v2"

	"kvca/bench/report"
	"kvca/bench/sim"
	"kvca/bench/trace"
)

// Options say what to study.
type Options struct {
	// Only names sections; empty for all.
	Only []string
	// Seeds is how often a setup is simulated, at least once.
	Seeds int
	// FirstDraw and Draws number the draws of the section "random". Where Draws is 0, they are the reported ones.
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
	return nil
}

const preface = `The gateway's own routing code and other routers' rules, in front of simulated engines. Unless a
section says otherwise, there are eight backends and one node with the default policy. Figures are
means of %d seeds. A mean time has the least and the largest in parentheses, unless its row had one seed. A
workload's rate is the speed-up of the conversation trace, agent sessions side by side, or generated
sessions a second. "Last token" is the time from a request's arrival to the end of its answer.

Opponents, least-request among them, first run with one seed. Those that lead in either time then run with all.
The default policy is checked against the opponents without KV events:

* Its mean last token is at most 3 %% later than that of the opponent whose answers end first.
* On a recorded trace without a CPU tier, its mean TTFT is 5 %% below the lowest of any opponent.
* Elsewhere its mean TTFT is at most 5 %% or 50 ms above an opponent's, unless its answers end sooner than that
  same opponent's by more than the difference. This is checked against the opponent with the lowest TTFT, and
  against the one whose answers end first: a slow opponent's quick first token must not excuse a loss to a fast one.

A check is "kept" or "BROKEN", and allows one standard error of the seeds' differences. A goal fails nothing.
"LOSS" marks a promise that is known to be missed against that opponent. It fails the command only if it grows.
`

// runner simulates setups, as many at a time as there are cores. It is safe for concurrent use.
type runner struct {
	Options
	ctx     context.Context
	fail    context.CancelCauseFunc
	cores   chan struct{}
	results sync.Map // of functions that simulate once, by the printed setup
	traces  *lru.Cache[traceKey, *trace.Trace]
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

// run returns a setup's results. After a failure they are zero, and the report is dropped.
func (r *runner) run(s setup) sample {
	results := make(sample, r.Seeds)
	if s.oneSeed {
		results = results[:1]
	}
	var running sync.WaitGroup
	for i := range results {
		running.Go(func() { results[i] = r.runSeed(s, uint64(i+1)) })
	}
	running.Wait()
	return results
}

// runSeed is run for one seed.
func (r *runner) runSeed(s setup, seed uint64) *sim.Result {
	s.Seed, s.oneSeed = seed, false
	once, _ := r.results.LoadOrStore(fmt.Sprintf("%#v", s), sync.OnceValue(func() *sim.Result {
		result, err := r.simulate(s)
		if err != nil {
			r.fail(fmt.Errorf("%s on %v, seed %d: %w", s.Policy, s, s.Seed, err))
			return &sim.Result{}
		}
		return result
	}))
	return once.(func() *sim.Result)()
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
