package main

import (
	"context"
	"errors"
	"time"

	"kvca/bench/load"
	"kvca/bench/report"
	"kvca/bench/testbed"
)

// clusterShapes are the kinds of request, in the order in which they are sent: the follow-ups
// continue the prompts before them.
var clusterShapes = [...]struct {
	name     string
	bytes    int
	requests func(model string, bytes int, count int64, seed uint64) load.Requests
}{
	{"2 kB, new", 2 << 10, load.Distinct},
	{"2 kB, follow-ups", 2 << 10, load.FollowUps},
	{"32 kB, new", 32 << 10, load.Distinct},
}

// nodeGroup is some clusters of equal size: one of n nodes, or as a control n of one node.
type nodeGroup struct {
	clusters, size int
	cost           [len(clusterShapes)][]float64 // CPU microseconds of a request, by round
	idle           []float64                     // cores, by round
}

// runClusterCPU measures the CPU of a request in clusters of several sizes at the same total rate.
// The groups take turns, and only one runs at a time.
func runClusterCPU(ctx context.Context, c *cpuRun, sizes []int, rate float64) (err error) {
	fakes := load.DefaultFakeConfig()
	fakes.Backends = 64
	r, err := newClusterRig(ctx, c.settings, fakes)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.close()) }()
	var groups []*nodeGroup
	for _, n := range sizes {
		groups = append(groups, &nodeGroup{clusters: n, size: 1}, &nodeGroup{clusters: 1, size: n})
	}
	slice := c.slice * 5 / 16 // a turn takes more than five
	for turn := range c.rounds * len(groups) {
		if err := groups[turn%len(groups)].measure(ctx, r, rate, slice); err != nil {
			return err
		}
	}
	r.Printf("CPU microseconds of a request, all nodes together less their idle CPU; in parentheses times %d nodes\n", sizes[0])
	r.Printf("Medians of %d rounds of %v in turns, %.0f requests a second, %d backends\n\n", c.rounds, slice, rate, fakes.Backends)
	t := &report.Table{Header: []string{"request", "nodes", "no cluster", "one cluster"}}
	for i, s := range clusterShapes {
		cost := func(group int) float64 { return median(groups[group].cost[i]) }
		for k, n := range sizes {
			t.Add(s.name, n, cell(cost(2*k), cost(0)), cell(cost(2*k+1), cost(1)))
		}
	}
	for k, n := range sizes {
		t.Add("idle, ms a second", n, int(1e3*median(groups[2*k].idle)), int(1e3*median(groups[2*k+1].idle)))
	}
	r.Printf("%s\n", t)
	return nil
}

// measure starts the group's nodes, and gives one slice each to warming up, idling and every shape.
func (g *nodeGroup) measure(ctx context.Context, r *rig, rate float64, slice time.Duration) error {
	var nodes []*testbed.Node
	for range g.clusters {
		c, err := r.cluster(ctx, g.size)
		if err != nil {
			return err
		}
		defer c.Close()
		nodes = append(nodes, c.Nodes...)
	}
	res := &load.Result{}
	send := func(requests load.Requests) error {
		loop := clients(nodes, requests)
		loop.Connections, loop.Rate, loop.Duration = 8, rate, slice // few, since each dials every node
		res = loop.Run(ctx)
		return res.Err
	}
	if err := send(r.newPrompts(2 << 10)); err != nil {
		return err
	}
	if err := load.Sleep(ctx, slice/2); err != nil {
		return err
	}
	var cpu, took [len(clusterShapes)]float64 // seconds a request
	for i, s := range clusterShapes {
		used, passed, err := cpuDuring(nodes, func() error { return send(s.requests(model, s.bytes, endless, r.seed+uint64(s.bytes))) })
		if err != nil {
			return err
		}
		cpu[i], took[i] = used/float64(res.OK), passed/float64(res.OK)
	}
	// Idling comes last, or the gossip of the start would be taken off the requests.
	idle, idled, err := cpuDuring(nodes, func() error { return load.Sleep(ctx, slice) })
	g.idle = append(g.idle, idle/idled)
	for i := range cpu {
		g.cost[i] = append(g.cost[i], 1e6*(cpu[i]-took[i]*idle/idled))
	}
	return err
}

// cpuDuring returns the CPU that the nodes use while do runs, and the time that passes, in seconds.
func cpuDuring(nodes []*testbed.Node, do func() error) (cpu, took float64, err error) {
	before, errBefore := cpuOf(nodes)
	began := time.Now()
	err = do()
	after, errAfter := cpuOf(nodes)
	return (after - before).Seconds(), time.Since(began).Seconds(), errors.Join(errBefore, err, errAfter)
}
