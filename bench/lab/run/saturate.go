package main

import (
	"context"
	"errors"
	"flag"
	"strings"
	"time"

	"kvca/bench/sim/load"
)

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
