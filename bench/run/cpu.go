package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"kvca/bench/load"
	"kvca/bench/testbed"
)

// contender is a gateway under measurement.
type contender struct {
	*testbed.Gateway
	version   string
	idle, end testbed.Usage
	// requests are its own for each workload, since conversations must not move between gateways.
	requests map[workload]load.Requests
	// cost holds CPU per request in microseconds, by round.
	cost map[workload][]float64
	// latency holds the p99 of the last round.
	latency map[workload]time.Duration
	failed  int64
	err     error
}

type cpuRun struct {
	*settings
	rounds     int
	slice      time.Duration
	chunkDelay time.Duration
	workloads  []workload
	earlier    string
}

// runCPU measures the CPU time of a request: the gateways take turns, so that other load on the
// machine affects them equally.
func runCPU(ctx context.Context, args []string) (err error) {
	c := &cpuRun{settings: newSettings("cpu", "all")}
	c.flags.IntVar(&c.rounds, "rounds", 5, "rounds, of which the median is taken")
	c.flags.DurationVar(&c.slice, "slice", 4*time.Second, "time of one gateway with one kind of request in one round")
	c.flags.DurationVar(&c.chunkDelay, "chunk-delay", 0, "time between two chunks of a stream; 0 sends them back to back")
	only := c.flags.String("only", "", "measure only workloads whose names contain this, such as \"growing, 400 kB\"")
	c.flags.StringVar(&c.earlier, "earlier", "", "path of another kvca that takes turns with the gateways")
	sizes := c.flags.String("nodes", "", "instead of gateways, clusters of these sizes, such as 3,8,16")
	rate := c.flags.Float64("rate", 1000, "requests a second that each cluster gets")
	if err := c.parse(args); err != nil {
		return err
	}
	if *sizes != "" {
		ns, err := parseNodeCounts(*sizes)
		if err != nil {
			return err
		}
		return runClusterCPU(ctx, c, ns, *rate)
	}
	if c.workloads, err = chooseWorkloads(*only); err != nil {
		return err
	}
	names, err := testbed.ChooseGateways(c.gateways)
	if err != nil {
		return err
	}
	cfg := load.DefaultFakeConfig()
	cfg.ChunkDelay = c.chunkDelay
	r, err := newRig(ctx, c.settings, cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.close()) }()
	list, err := c.startAll(ctx, r, names)
	defer closeAll(list)
	if err != nil {
		return err
	}
	if c.earlier != "" {
		r.env.Kvca = c.earlier
		earlier, err := c.startAll(ctx, r, []string{"kvca"})
		defer closeAll(earlier)
		if err != nil {
			return err
		}
		list = append(list, earlier...)
	}
	if err := c.measure(ctx, list); err != nil {
		return err
	}
	c.print(r, list)
	return nil
}

// startAll starts those that are installed and says which are not.
func (c *cpuRun) startAll(ctx context.Context, r *rig, names []string) ([]*contender, error) {
	var list []*contender
	for _, name := range names {
		g, err := r.start(ctx, name)
		if ctx.Err() != nil {
			return list, ctx.Err()
		}
		if err != nil {
			r.Printf("* left out: %s\n", errorSummary(err))
			continue
		}
		usage, err := testbed.UsageOf(g.PID)
		list = append(list, &contender{
			Gateway: g, version: testbed.GatewayVersion(ctx, name, &r.env), idle: usage,
			requests: c.newRequests(), cost: map[workload][]float64{}, latency: map[workload]time.Duration{},
		})
		if err == nil && name == "kvca" {
			err = fillBlockMap(ctx, g.Addr, c.seed)
		}
		if err != nil {
			return list, err
		}
	}
	if len(list) == 0 {
		return nil, errors.New("no gateway could be started")
	}
	return list, nil
}

func (c *cpuRun) newRequests() map[workload]load.Requests {
	requests := map[workload]load.Requests{}
	for _, w := range c.workloads {
		c.seed++
		requests[w] = w.requests(c.seed)
	}
	return requests
}

// fillBlockMap sends more new text than a block map of the default size holds, so that each block
// learned afterwards evicts another, as on a node that has run for long.
func fillBlockMap(ctx context.Context, addr string, seed uint64) error {
	const prompts, promptBytes = 3000, 400_000
	loop := load.Closed{
		Addrs: []string{addr}, Connections: connections, Requests: load.Distinct(model, promptBytes, prompts, seed),
		Duration: time.Minute, Timeout: requestTime,
	}
	if res := loop.Run(ctx); res.OK < prompts {
		return errors.Join(fmt.Errorf("fill the block map: %d of %d prompts were answered", res.OK, prompts), res.Err)
	}
	return nil
}

func closeAll(list []*contender) {
	for _, g := range list {
		g.Close()
	}
}

func (c *cpuRun) measure(ctx context.Context, list []*contender) error {
	order := slices.Clone(list)
	for range c.rounds {
		for _, w := range c.workloads {
			if err := c.measureRound(ctx, order, w); err != nil {
				return err
			}
		}
		slices.Reverse(order) // the first pays for the change of the workload
	}
	for _, g := range list {
		usage, err := testbed.UsageOf(g.PID)
		if err != nil {
			return fmt.Errorf("read usage of %s: %w", g.Name, err)
		}
		g.end = usage
	}
	return nil
}

// turnTime is about how long one gateway is loaded at a time. The speed of a shared machine changes
// by a third within seconds, so a slice is taken in several turns.
const turnTime = 400 * time.Millisecond

// maxPacedTurns bounds the turns of paced streams in one round. Each lasts as long as its streams, about 6 s.
const maxPacedTurns = 3

// measureRound gives each gateway one slice of a workload.
func (c *cpuRun) measureRound(ctx context.Context, list []*contender, w workload) error {
	turns := max(c.slice/turnTime, 1)
	if w == pacedStreams {
		turns = min(turns, maxPacedTurns)
	}
	cpu, results := make([]time.Duration, len(list)), make([]load.Result, len(list))
	for turn := range int(turns) * len(list) {
		k := turn % len(list)
		loop := load.Closed{Addrs: []string{list[k].Addr}, Connections: connections, Requests: list[k].requests[w], Duration: c.slice / turns / 8, Timeout: requestTime}
		if w == pacedStreams {
			// Each client opens one stream within the first second, so their chunks don't come in step.
			loop.Connections, loop.Rate, loop.Duration = pacedClients, pacedClients, time.Second
		} else {
			loop.Run(ctx) // warms up
			loop.Duration = c.slice / turns
		}
		before, errBefore := testbed.UsageOf(list[k].PID)
		results[k].Merge(loop.Run(ctx))
		after, errAfter := testbed.UsageOf(list[k].PID)
		if err := cmp.Or(ctx.Err(), errBefore, errAfter); err != nil {
			return fmt.Errorf("measure %s: %w", list[k].Name, err)
		}
		cpu[k] += after.CPU - before.CPU
	}
	for k, g := range list {
		res := &results[k]
		g.failed, g.err = g.failed+res.Failed, cmp.Or(g.err, res.Err)
		if res.OK > 0 {
			g.cost[w] = append(g.cost[w], float64(cpu[k].Microseconds())/float64(res.OK))
			g.latency[w] = res.Latency.Quantile(0.99)
		}
	}
	return nil
}
