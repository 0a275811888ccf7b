package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"kvca/bench/lab/testbed"
	"kvca/bench/sim/demo"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/load"
	"kvca/bench/sim/trace"
)

// leastRate is the share of the recorded requests a second that a planned fleet must serve.
const leastRate = 0.95

// planCase is a workload that is recorded on a large fleet, and then played on the fleet that kvca plan names.
type planCase struct {
	name       string
	profile    engine.Profile
	engines    int // of the recording
	ttft, tpot time.Duration
	// play sends requests to the nodes until ctx ends, the same for the same seed.
	play func(ctx context.Context, addrs []string, seed uint64) error
}

var planCases = []planCase{
	{"demo", engine.Profile8B, 8, 2 * time.Second, 30 * time.Millisecond, func(ctx context.Context, addrs []string, seed uint64) error {
		return playScript(ctx, addrs, demo.DefaultScript(model, seed), 64)
	}},
	// Agents have long contexts and hardly pause, so their rate falls as soon as answers slow down.
	{"agents", engine.Profile32B, 10, 2 * time.Second, 30 * time.Millisecond, func(ctx context.Context, addrs []string, seed uint64) error {
		return playScript(ctx, addrs, demo.Script{
			Model: model, Seed: seed, Tenants: 2, SystemBytes: 24_000, Turns: demo.Span{Min: 10, Max: 30},
			QuestionBytes: demo.Span{Min: 200, Max: 6000}, ThinkMillis: demo.Span{Min: 200, Max: 3000},
		}, 24)
	}},
	// New conversations arrive at a fixed rate, however slow the fleet is.
	{"tenants", engine.Profile70B, 8, time.Second, 40 * time.Millisecond, func(ctx context.Context, addrs []string, seed uint64) error {
		return (&tracePlayer{addrs: addrs, speedup: 1}).play(ctx, trace.Tenants(trace.TenantOptions{
			Seed: seed, Tenants: 12, SystemTokens: 3000, Rate: 6, Duration: maxPlanRun, Turns: 2, Think: 5 * time.Second, QuestionTokens: 800, AnswerTokens: 60,
		}))
	}},
}

// maxPlanRun bounds the time of one run.
const maxPlanRun = 10 * time.Minute

func playScript(ctx context.Context, addrs []string, script demo.Script, sessions int) error {
	p := &demo.Player{Script: script, Sessions: sessions, Tally: demo.NewTally()}
	for _, addr := range addrs {
		p.URLs = append(p.URLs, "http://"+addr)
	}
	p.Run(ctx)
	return p.Tally.Snapshot().Err
}

// plans checks the fleets that kvca plan names on real nodes, in real time.
func plans(f *flag.FlagSet) scenario {
	length := f.Duration("time", time.Minute, "length of each run")
	only := f.String("only", "", "the one workload to play: demo, agents or tenants")
	return func(ctx context.Context, r *rig) error {
		cases := slices.DeleteFunc(slices.Clone(planCases), func(c planCase) bool { return *only != "" && c.name != *only })
		if len(cases) == 0 || *length < time.Second || *length > maxPlanRun {
			return fmt.Errorf("-only %q, -time %v: want demo, agents or tenants, and 1s to %v", *only, *length, maxPlanRun)
		}
		for _, c := range cases {
			if err := c.check(ctx, r, *length); err != nil {
				return fmt.Errorf("%s: %w", c.name, err)
			}
		}
		return nil
	}
}

func (c *planCase) check(ctx context.Context, r *rig, length time.Duration) error {
	recorded, err := c.run(ctx, r, c.engines, length)
	if err != nil {
		return err
	}
	needed, match, err := c.plan(ctx, r, recorded.file)
	if err != nil {
		return err
	}
	r.Printf("%s, profile %s, targets %v and %v: recorded %v; the plan names %d, match %s\n", c.name, c.profile.Name, c.ttft, c.tpot, recorded, needed, match)
	for engines := needed; engines > 0; engines-- {
		live, err := c.run(ctx, r, engines, length)
		if err != nil {
			return err
		}
		meets := live.rate >= leastRate*recorded.rate && live.ttft <= c.ttft && live.tpot <= c.tpot && live.failure == nil
		figures := fmt.Sprintf("%v, %.3f of the recorded rate", live, live.rate/recorded.rate)
		switch {
		case engines == needed:
			r.Check(meets, "%s: the planned fleet meets the targets: %s", c.name, figures)
		case meets && engines == needed-1:
			r.Printf("%s: one engine fewer meets them too: %s\n", c.name, figures)
		default:
			r.Check(!meets, "%s: a fleet of %d fewer misses a target: %s", c.name, needed-engines, figures)
			return nil
		}
	}
	return nil
}

// plan returns the engines that kvca plan names for KVCA.
func (c *planCase) plan(ctx context.Context, r *rig, file string) (needed int, match string, err error) {
	out, err := exec.CommandContext(ctx, r.env.Kvca, "plan", file, "--json", "--ttft-p90", c.ttft.String(), "--tpot-p90", c.tpot.String()).Output()
	if err != nil {
		return 0, "", fmt.Errorf("kvca plan: %w", err)
	}
	var p struct {
		Match  string
		Setups []struct {
			Needed int `json:"engines_needed"`
		}
	}
	if err := json.Unmarshal(out, &p); err != nil || len(p.Setups) == 0 || p.Setups[0].Needed == 0 {
		return 0, "", fmt.Errorf("kvca plan names no fleet: %s", out)
	}
	return p.Setups[0].Needed, p.Match, nil
}

// liveRun is what a recording shows of one fleet.
type liveRun struct {
	file       string
	engines    int
	rate       float64       // answers a second
	ttft, tpot time.Duration // 90th percentiles
	failure    error         // of a request
}

func (l liveRun) String() string {
	text := fmt.Sprintf("%d engines, %.1f requests/s, TTFT p90 %v, TPOT p90 %v", l.engines, l.rate, l.ttft.Round(time.Millisecond), l.tpot.Round(100*time.Microsecond))
	if l.failure != nil {
		text += fmt.Sprintf(", a request failed (%v)", l.failure)
	}
	return text
}

// run plays the workload on new engines behind a new node, and records it.
func (c *planCase) run(ctx context.Context, r *rig, engines int, length time.Duration) (liveRun, error) {
	live := liveRun{engines: engines, file: filepath.Join(r.env.Dir, fmt.Sprintf("%s-%d.jsonl", c.name, time.Now().UnixNano()))}
	urls, stop, err := serveEngines(ctx, engines, func(string) engine.ServerConfig { return engine.ServerConfig{Model: model, Profile: c.profile} })
	if err != nil {
		return live, err
	}
	defer stop()
	r.env.Backends = urls
	if err := r.setUp(ctx, load.FakeConfig{}, 1, "--debug-headers"); err != nil {
		return live, err
	}
	defer r.tearDown()
	playing, end := context.WithCancel(ctx)
	var player sync.WaitGroup
	err = record(ctx, r, live.file, length, func() {
		player.Go(func() { live.failure = c.play(playing, testbed.Addrs(r.nodes), r.seed) })
	})
	end()
	player.Wait()
	if errors.Is(live.failure, context.Canceled) {
		live.failure = nil
	}
	if err != nil {
		return live, err
	}
	err = live.measure(length)
	return live, err
}

// record runs kvca record at the rig's first node, and calls began once it records.
func record(ctx context.Context, r *rig, file string, length time.Duration, began func()) error {
	command := exec.CommandContext(ctx, r.env.Kvca, "record", "--admin", r.nodes[0].Place.Admin, "--for", length.String(), "-o", file)
	pipe, err := command.StderrPipe()
	if err == nil {
		err = command.Start()
	}
	if err != nil {
		return fmt.Errorf("start kvca record: %w", err)
	}
	var last string
	for notes := bufio.NewScanner(pipe); notes.Scan(); {
		last = notes.Text()
		if strings.HasPrefix(last, "recording ") {
			began()
		}
	}
	if err := command.Wait(); err != nil {
		return fmt.Errorf("kvca record: %w: %s", err, last)
	}
	return nil
}

// measure sums up the answers that ended after the first tenth of the run, which warms the caches.
func (l *liveRun) measure(length time.Duration) error {
	text, err := os.ReadFile(l.file)
	if err != nil {
		return err
	}
	var ttft, tpot load.Histogram
	answers, warmUp := 0, length/10
	millis := func(ms float64) time.Duration { return scale(time.Millisecond, ms) }
	for line := range strings.Lines(string(text)) {
		var q struct {
			Timestamp  float64
			Unanswered string
			Output     float64 `json:"output_length"`
			TTFT       float64 `json:"ttft_ms"`
			Duration   float64 `json:"duration_ms"`
		}
		if err := json.Unmarshal([]byte(line), &q); err != nil {
			return fmt.Errorf("read %s: %w", l.file, err)
		}
		if q.Unanswered == "" && millis(q.Timestamp+q.Duration) >= warmUp {
			answers++
			ttft.Add(millis(q.TTFT))
			tpot.Add(millis((q.Duration - q.TTFT) / max(q.Output-1, 1)))
		}
	}
	l.rate = float64(answers) / (length - warmUp).Seconds()
	l.ttft = ttft.Quantile(0.9)
	l.tpot = tpot.Quantile(0.9)
	return nil
}
