package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"time"

	"kvca/bench/lab/testbed"
	"kvca/bench/sim"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/load"
	"kvca/bench/sim/trace"
	"kvca/router"
)

// worldCase is one workload that is played twice: by real kvca processes in front of engines that
// answer over HTTP, and by the simulator.
//
// The engines are simulated by bench/sim/engine on both sides. The real side runs faster than the
// clock, so the simulated gateways' constants of time are stretched by as much, except the
// cluster's.
type worldCase struct {
	policy string
	nodes  int
	// speedup is how many seconds of engines and users pass in one of the clock. The higher it is,
	// the more the result measures the machine.
	speedup float64
	// cacheTokens should be too few for the workload: any policy hits what always fits.
	cacheTokens int
	workload    trace.TenantOptions
}

const (
	worldEngines = 4
	// worldSeeds is how many simulations are averaged.
	worldSeeds = 10
	// worldDifference is how far the two hit rates may be apart.
	worldDifference = 0.02
	// maxLate is how late nine of ten turns may be sent, in the engines' time. Beyond it, queues are
	// the machine's: at 60 ms times to the first token doubled while hit rates stayed.
	maxLate = 100 * time.Millisecond
)

var errTooSlow = errors.New("the machine is too slow for the speed-up")

// world checks that the simulator agrees with real processes. Its workload is some 2,000 requests,
// of which the engines can keep a half.
func world(f *flag.FlagSet) scenario {
	c := worldCase{cacheTokens: 20_000, workload: trace.TenantOptions{
		Tenants: 24, SystemTokens: 1000, Rate: 3, Duration: 4 * time.Minute, Turns: 3, Think: 10 * time.Second, QuestionTokens: 200, AnswerTokens: 40,
	}}
	f.StringVar(&c.policy, "policy", "cost", "policy of the nodes")
	f.IntVar(&c.nodes, "nodes", clusterNodes, "nodes")
	f.Float64Var(&c.speedup, "speedup", 8, "seconds of the engines in one of the clock; less for a slow machine")
	return func(ctx context.Context, r *rig) error {
		if !(c.speedup >= 1 && c.speedup <= 100) || c.nodes < 1 {
			return fmt.Errorf("-speedup %v, -nodes %d: want 1 to 100, and at least 1", c.speedup, c.nodes)
		}
		return c.compare(ctx, r, worldDifference)
	}
}

func (c worldCase) compare(ctx context.Context, r *rig, tolerance float64) error {
	c.workload.Seed = r.seed
	t := trace.Tenants(c.workload)
	for i := range t.Sessions {
		s := &t.Sessions[i] // ends before it outgrows half of a cache
		s.Requests = slices.DeleteFunc(s.Requests, func(q trace.Request) bool { return q.PromptTokens+q.OutputTokens > c.cacheTokens/2 })
	}
	profile := engine.Profile70B
	profile.KVTokens, profile.BlockTokens = c.cacheTokens, trace.UnitTokens
	urls, stop, err := serveEngines(ctx, worldEngines, func(string) engine.ServerConfig {
		return engine.ServerConfig{Model: model, Profile: profile, Speedup: c.speedup}
	})
	if err != nil {
		return err
	}
	defer stop()
	r.env.Backends = urls
	if err := r.setUp(ctx, load.FakeConfig{}, c.nodes, "--policy", c.policy); err != nil {
		return err
	}
	p := &tracePlayer{addrs: testbed.Addrs(r.nodes), speedup: c.speedup}
	if err := p.play(ctx, t); err != nil {
		return err
	}
	if late := p.late.Quantile(0.9); late > maxLate {
		return fmt.Errorf("%w: turns were sent %v late", errTooSlow, late)
	}
	simulated, err := c.simulate(ctx, profile, t, &p.late)
	measured := float64(p.cached) / float64(p.prompt)
	r.Check(math.Abs(measured-simulated) <= tolerance, "%s on %d nodes, %d requests: hit rate %.4f with processes and %.4f simulated, promised within %v",
		c.policy, c.nodes, t.Requests(), measured, simulated, tolerance)
	return err
}

// simulate returns the mean hit rate of several seeds. Each delays the turns as the real ones were
// delayed, since round-robin on one node would otherwise route alike for every seed.
func (c worldCase) simulate(ctx context.Context, profile engine.Profile, t *trace.Trace, late *load.Histogram) (hitRate float64, err error) {
	cfg := sim.Config{
		Policy: c.policy, Nodes: c.nodes, Backends: worldEngines, Profile: profile, Router: router.DefaultConfig(),
		Delay: scale(100*time.Microsecond, c.speedup),
	}
	cfg.Router.Cost.Pressure = scale(cfg.Router.Cost.Pressure, c.speedup)
	for cfg.Seed = range worldSeeds {
		delayed := &trace.Trace{}
		for _, s := range t.Sessions {
			s.Requests = slices.Clone(s.Requests)
			for i := range s.Requests {
				s.Requests[i].Think += late.Quantile(rand.Float64())
			}
			delayed.Sessions = append(delayed.Sessions, s)
		}
		res, err := sim.Run(ctx, cfg, delayed)
		if err != nil {
			return 0, err
		}
		hitRate += res.HitRate / worldSeeds
	}
	return hitRate, nil
}

func scale(d time.Duration, factor float64) time.Duration { return time.Duration(float64(d) * factor) }

// tracePlayer plays a trace of tenants over HTTP, each turn at a random node.
type tracePlayer struct {
	addrs   []string
	speedup float64

	mu             sync.Mutex
	prompt, cached int            // tokens
	late           load.Histogram // of turns, in the engines' time
}

// play returns when all conversations are over, or with the first error.
func (p *tracePlayer) play(ctx context.Context, t *trace.Trace) error {
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: len(t.Sessions)}, Timeout: requestTime}
	defer client.CloseIdleConnections()
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var running sync.WaitGroup
	for _, s := range t.Sessions {
		running.Go(func() {
			if err := p.converse(ctx, client, s); err != nil {
				stop(err)
			}
		})
	}
	running.Wait()
	return context.Cause(ctx)
}

// The tokens that the engines' chat template adds to the system prompt, and to a question and its
// answer. Texts are shorter by as much, so that prompts are about as long as the trace's.
const systemFrame, turnFrame = 5, 11

// converse plays one session. A trace has no text. Each of a request's Marks ends a part of its prompt: Tokens is the prompt's length up
// to there, and Name seeds the part's words. The first part is the system prompt, and the last is the new question.
func (p *tracePlayer) converse(ctx context.Context, client *http.Client, s trace.Session) error {
	var messages []map[string]string
	add := func(role, text string) { messages = append(messages, map[string]string{"role": role, "content": text}) }
	text := func(name uint64, tokens int) string { // the same for the same name
		return load.Text(rand.New(rand.NewPCG(name, 0)), max(tokens, 1)*trace.BytesPerToken)
	}
	for i, q := range s.Requests {
		if i == 0 {
			q.Think += s.Start
			add("system", text(q.Marks[0].Name, q.Marks[0].Tokens-systemFrame))
		}
		due := time.Now().Add(scale(q.Think, 1/p.speedup))
		before, question := q.Marks[len(q.Marks)-2], q.Marks[len(q.Marks)-1]
		add("user", text(question.Name, question.Tokens-before.Tokens-turnFrame))
		body, err := json.Marshal(map[string]any{
			"model": model, "messages": messages, "max_tokens": q.OutputTokens, "stream": true, "stream_options": map[string]bool{"include_usage": true},
		})
		if err := errors.Join(err, load.Sleep(ctx, time.Until(due))); err != nil {
			return err
		}
		late := time.Since(due)
		answer, err := load.StreamChat(ctx, client, "http://"+p.addrs[rand.IntN(len(p.addrs))], body)
		if err != nil {
			return err
		}
		add("assistant", answer.Text)
		p.mu.Lock()
		p.prompt, p.cached = p.prompt+answer.Prompt, p.cached+answer.Cached
		p.late.Add(scale(late, p.speedup))
		p.mu.Unlock()
	}
	return nil
}
