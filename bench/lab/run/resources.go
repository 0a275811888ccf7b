package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"
	"time"

	"kvca/bench/lab/report"
	"kvca/bench/lab/testbed"
	"kvca/bench/sim/load"
)

// memory sends distinct prompts to one node.
func memory(f *flag.FlagSet) scenario {
	count := f.Int64("count", 20_000, "distinct prompts")
	size := f.Int("bytes", 32<<10, "length of each")
	return func(ctx context.Context, r *rig) error {
		if err := r.setUp(ctx, load.DefaultFakeConfig(), 1); err != nil {
			return err
		}
		res := clients(r.nodes, load.Distinct(model, *size, *count, r.seed)).Run(ctx)
		r.Check(res.OK == *count, "%d of %d prompts of %d bytes were answered in %.0f s", res.OK, *count, *size, res.Elapsed.Seconds())
		return errors.Join(res.Err, r.checkMemory(ctx))
	}
}

// checkMemory checks the only node's peak memory after a load.
func (r *rig) checkMemory(ctx context.Context) error {
	r.checkAtRest(ctx)
	status, err := r.nodes[0].Status(ctx)
	if err != nil {
		return err
	}
	usage, err := testbed.UsageOf(r.nodes[0].PID)
	if err != nil {
		return err
	}
	m, most := status.BlockMap, status.BlockMap.MaxBytes+testbed.BaseMemory
	if m.Evicted == 0 {
		most = min(most, 150e6) // the promise for a map that is not full
	}
	r.Check(m.Bytes <= m.MaxBytes, "the block map takes %s of %s MB, and has evicted %d locations", megabytes(m.Bytes), megabytes(m.MaxBytes), m.Evicted)
	r.Check(usage.HighWater < most, "resident memory was at most %s MB, promised under %s", megabytes(usage.HighWater), megabytes(most))
	return nil
}

// idleCases are fleets, and the share of a core that each of their nodes may take.
var idleCases = []struct {
	nodes, backends int
	most            float64
}{{1, 100, 0.01}, {clusterNodes, clusterBackends, 0.02}}

// idle measures the CPU of nodes that get no requests.
func idle(f *flag.FlagSet) scenario {
	lasts := f.Duration("time", 20*time.Second, "how long each fleet is measured")
	return func(ctx context.Context, r *rig) error {
		for _, c := range idleCases {
			cfg := load.DefaultFakeConfig()
			cfg.Backends = c.backends
			if err := errors.Join(r.setUp(ctx, cfg, c.nodes), load.Sleep(ctx, *lasts/4)); err != nil {
				return err
			}
			cpu, took, err := cpuDuring(r.nodes, func() error { return load.Sleep(ctx, *lasts) })
			if err != nil {
				return err
			}
			cores := cpu / took / float64(c.nodes)
			r.Goal(cores, c.most, "an idle node of %d with %d backends takes %.4f of a core; at most %v", c.nodes, c.backends, cores, c.most)
		}
		return nil
	}
}

// traffic measures what nodes send each other, by their own counters.
func traffic(f *flag.FlagSet) scenario {
	lasts := f.Duration("time", 10*time.Second, "how long each kind of prompt is measured")
	return func(ctx context.Context, r *rig) error {
		const size = 32 << 10
		for i, requests := range []load.Requests{r.newPrompts(size), load.Same(load.Chat(model, size, false, r.seed))} {
			if err := r.setUp(ctx, clusterFakes(0), clusterNodes); err != nil {
				return err
			}
			loop := clients(r.nodes, requests)
			loop.Rate, loop.Duration = 1000, *lasts
			res := loop.Run(ctx)
			sent, err := testbed.SumMetric(ctx, r.nodes, "kvca_link_sent_bytes_total")
			if err := errors.Join(res.Err, err); err != nil {
				return err
			}
			r.Printf("%s prompts of 32 kB, %.0f a second over %d nodes: each node sends %.0f kB/s\n",
				[]string{"new", "known"}[i], res.Rate(), clusterNodes, sent/1e3/clusterNodes/res.Elapsed.Seconds())
		}
		return nil
	}
}

// fleetCost measures one node's CPU for what grows with the number of backends.
func fleetCost(*flag.FlagSet) scenario {
	const requests, reads = 10_000, 10
	return func(ctx context.Context, r *rig) error {
		t := &report.Table{Header: []string{"backends", "idle, cores", "2 kB request, ms", "/metrics, ms", "/cluster/status, ms"}}
		for _, backends := range []int{10, 1000, 4000} {
			fakes := load.DefaultFakeConfig()
			fakes.Backends = backends
			if err := errors.Join(r.setUp(ctx, fakes, 1), load.Sleep(ctx, 2*time.Second)); err != nil {
				return err
			}
			idle, idled, err := cpuDuring(r.nodes, func() error { return load.Sleep(ctx, 4*time.Second) })
			cost := func(calls, each int, do func() error) string {
				var sum float64
				for range calls {
					cpu, took, failure := cpuDuring(r.nodes, do)
					sum, err = sum+cpu-idle*took/idled, errors.Join(err, failure)
				}
				return fmt.Sprintf("%.3g", 1e3*sum/float64(calls*each))
			}
			t.Add(backends, fmt.Sprintf("%.3f", idle/idled),
				cost(1, requests, func() error { return clients(r.nodes, load.Distinct(model, 2<<10, requests, r.seed)).Run(ctx).Err }),
				cost(reads, 1, func() error { _, err := testbed.SumMetric(ctx, r.nodes, "kvca_backend_up"); return err }),
				cost(reads, 1, func() error { _, err := r.nodes[0].Status(ctx); return err }))
			if err != nil {
				return err
			}
		}
		r.Printf("CPU of one node; its idle CPU is taken off the other columns\n\n%s", t)
		return nil
	}
}

// saturate finds how much one node can take, and what latency it adds at half of that.
func saturate(f *flag.FlagSet) scenario {
	lasts := f.Duration("time", 10*time.Second, "how long each is measured")
	size := f.Int("bytes", 2<<10, "length of the prompt, which is the same each time")
	return func(ctx context.Context, r *rig) error {
		if err := r.setUp(ctx, load.DefaultFakeConfig(), 1); err != nil {
			return err
		}
		loop := clients(r.nodes, load.Same(load.Chat(model, *size, false, r.seed)))
		loop.Connections, loop.Duration = 2*connections, *lasts
		res := loop.Run(ctx)
		r.CheckNil(res.Err, "%d connections, prompts of %d bytes: %.0f requests a second, %d failed", loop.Connections, *size, res.Rate(), res.Failed)
		loop.Rate = res.Rate() / 2
		return errors.Join(r.checkMemory(ctx), r.compareLatency(ctx, loop))
	}
}

// compareLatency runs a loop against a backend, a bare Go proxy and the node, in turns.
func (r *rig) compareLatency(ctx context.Context, loop load.Closed) error {
	plain, err := r.start(ctx, "plain")
	if err != nil {
		return err
	}
	defer plain.Close()
	ways := []struct {
		name, addr string
		load.Result
	}{
		{name: "direct", addr: strings.TrimPrefix(r.env.Backends[0], "http://")},
		{name: "through a bare Go proxy", addr: plain.Addr},
		{name: "through the node", addr: r.nodes[0].Client},
	}
	const rounds = 4
	loop.Duration /= rounds
	for turn := range rounds * len(ways) {
		w := &ways[turn%len(ways)]
		loop.Addrs = []string{w.addr}
		w.Merge(loop.Run(ctx))
	}
	for _, w := range ways {
		r.CheckNil(w.Err, "%.0f requests a second, %s: %d failed; p50 %d us, p99 %d us", loop.Rate, w.name, w.Failed,
			w.Latency.Quantile(0.5).Microseconds(), w.Latency.Quantile(0.99).Microseconds())
	}
	return nil
}
