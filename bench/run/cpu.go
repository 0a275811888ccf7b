package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"kvca/bench/load"
	"kvca/bench/report"
	"kvca/bench/testbed"
)

// shape is one kind of request whose CPU is measured.
type shape struct {
	name   string
	bytes  int
	stream bool
	// most is the CPU that kvca may take, as a multiple of the floor's.
	most float64
	// mostOfPeer is the same for each cache-aware peer.
	mostOfPeer float64
}

var shapes = []shape{
	{"2 kB", 2 << 10, false, 0.7, 0.9},
	{"32 kB", 32 << 10, false, 1.0, 1},
	{"400 kB", 400_000, false, 1.7, 1},
	{"2 kB, streamed", 2 << 10, true, 0.8, 1},
}

// contender is a gateway under measurement.
type contender struct {
	*testbed.Gateway
	version   string
	idle, end testbed.Usage
	// cost holds CPU per request in microseconds, by shape and round.
	cost [][]float64
	// latency holds the p99 of each shape's last round.
	latency []time.Duration
	failed  int64
	err     error
}

type cpuRun struct {
	*settings
	rounds     int
	slice      time.Duration
	chunkDelay time.Duration
	strict     bool
	earlier    string
}

// runCPU measures the CPU time of a request: the gateways take turns, so that other load on the
// machine affects them equally.
func runCPU(ctx context.Context, args []string) (err error) {
	c := &cpuRun{settings: newSettings("cpu", "all")}
	c.flags.IntVar(&c.rounds, "rounds", 5, "rounds, of which the median is taken")
	c.flags.DurationVar(&c.slice, "slice", 4*time.Second, "time of one gateway with one kind of request in one round")
	c.flags.DurationVar(&c.chunkDelay, "chunk-delay", 0, "time between two chunks of a stream; 0 sends them back to back")
	c.flags.BoolVar(&c.strict, "strict", false, "fail where kvca misses a goal")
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
	return c.print(r, list)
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
			cost: make([][]float64, len(shapes)), latency: make([]time.Duration, len(shapes)),
		})
		if err != nil {
			return list, err
		}
	}
	if len(list) == 0 {
		return nil, errors.New("no gateway could be started")
	}
	return list, nil
}

func closeAll(list []*contender) {
	for _, g := range list {
		g.Close()
	}
}

func (c *cpuRun) measure(ctx context.Context, list []*contender) error {
	for range c.rounds {
		for i := range shapes {
			if err := c.measureRound(ctx, list, i); err != nil {
				return err
			}
		}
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

// measureRound gives each gateway one slice of shape i.
func (c *cpuRun) measureRound(ctx context.Context, list []*contender, i int) error {
	requests := load.Same(load.Chat(model, shapes[i].bytes, shapes[i].stream, c.seed))
	turns := max(c.slice/turnTime, 1)
	cpu, results := make([]time.Duration, len(list)), make([]load.Result, len(list))
	for turn := range int(turns) * len(list) {
		k := turn % len(list)
		loop := load.Closed{Addrs: []string{list[k].Addr}, Connections: connections, Requests: requests, Duration: c.slice / turns / 8, Timeout: requestTime}
		loop.Run(ctx) // warms up
		loop.Duration = c.slice / turns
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
			g.cost[i] = append(g.cost[i], float64(cpu[k].Microseconds())/float64(res.OK))
			g.latency[i] = res.Latency.Quantile(0.99)
		}
	}
	return nil
}

func (c *cpuRun) print(r *rig, list []*contender) error {
	r.Printf("\nCPU microseconds of a request, medians of %d rounds of %v, %d connections, 4 backends; in parentheses times the floor (plain)\n\n",
		c.rounds, c.slice, connections)
	floor := floorOf(list)
	t := &report.Table{Header: []string{"gateway"}}
	for _, s := range shapes {
		t.Header = append(t.Header, s.name)
	}
	t.Header = append(t.Header, "p99 2 kB, ms", "start, s", "RSS idle, MB", "RSS after, MB", "failed")
	for _, g := range list {
		row := []any{g.Name + " " + g.version}
		for i := range shapes {
			row = append(row, cell(median(g.cost[i]), floor[i]))
		}
		row = append(row, millis(g.latency[0]), fmt.Sprintf("%.2f", g.Started.Seconds()),
			megabytes(g.idle.RSS), megabytes(g.end.RSS), g.failed)
		t.Add(row...)
	}
	r.Printf("%s\n", t)
	for _, g := range list {
		if g.err != nil {
			r.Printf("* %s, first failure: %.300v\n", g.Name, g.err)
		}
	}
	return c.judge(r, list, floor)
}

// judge compares kvca with the floor and with the cache-aware peers.
func (c *cpuRun) judge(r *rig, list []*contender, floor []float64) error {
	i := slices.IndexFunc(list, func(g *contender) bool { return g.Name == "kvca" })
	if i < 0 || floor[0] == 0 {
		return nil
	}
	var err error
	for n, s := range shapes {
		ratio := median(list[i].cost[n]) / floor[n]
		err = errors.Join(err, r.judge(ratio > 0 && ratio <= s.most, "%s takes %.2f times the floor, the goal is at most %.1f", s.name, ratio, s.most))
		for _, peer := range list {
			if slices.Contains(testbed.Peers(), peer.Name) {
				ratio := median(list[i].cost[n]) / median(peer.cost[n])
				err = errors.Join(err, r.judge(ratio > 0 && ratio < s.mostOfPeer, "%s takes %.2f times %s, the goal is below %.1f", s.name, ratio, peer.Name, s.mostOfPeer))
			}
		}
	}
	if !c.strict {
		return nil
	}
	return err
}

// floorOf is the bare proxy's cost per shape, 0 where it was not measured.
func floorOf(list []*contender) []float64 {
	floor := make([]float64, len(shapes))
	for _, g := range list {
		if g.Name == "plain" {
			for i := range shapes {
				floor[i] = median(g.cost[i])
			}
		}
	}
	return floor
}

func cell(cost, floor float64) string {
	switch {
	case cost == 0:
		return "none served"
	case floor == 0:
		return fmt.Sprintf("%.0f", cost)
	}
	return fmt.Sprintf("%.0f (%.2f)", cost, cost/floor)
}

// median is the middle value, the mean of both where there are two; 0 of none.
func median(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	v := slices.Sorted(slices.Values(values))
	return (v[(len(v)-1)/2] + v[len(v)/2]) / 2
}
