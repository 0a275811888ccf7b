package main

import (
	"context"
	"errors"
	"flag"
	"time"

	"kvca/bench/lab/soak"
	"kvca/bench/lab/testbed"
	"kvca/bench/sim/engine"
)

// endure keeps a cluster busy while one thing after the other goes wrong.
func endure(f *flag.FlagSet) scenario {
	lasts := f.Duration("time", time.Minute, "how long faults are done")
	pause := f.Duration("pause", time.Second, "mean time between a fault that has healed and the next")
	rate := f.Float64("rate", 120, "requests a second")
	maxActive := f.Int("max-active", 3, "kvca's own, for engines of weight 1 and 2; 0 for no queue")
	only := f.String("only", "", "do only faults whose names contain this")
	joined := f.Bool("joined", false, "give one node only --join, and draw an operator's faults")
	return func(ctx context.Context, r *rig) error {
		// A long run would fill the maps, so its locations expire early.
		expires := *lasts > 5*time.Minute
		if expires {
			r.env.KvcaFlags = append(r.env.KvcaFlags, "--ttl", "2m")
		}
		w := r.newWorld(*rate, *maxActive)
		if *joined {
			w.HasJoinedNode = true
			w.Clients.Only = []soak.Kind{soak.Chat, soak.Stream, soak.Stream}
		}
		return r.inWorld(ctx, w, func(w *soak.World) error {
			err := w.Run(ctx, w.RandomFaults(*only, *lasts, *pause))
			if !expires {
				r.CheckNil(testbed.AwaitSameMaps(ctx, w.Cluster.Nodes), "all block maps were the same")
			}
			return err
		})
	}
}

// rolling restarts all nodes and backends under a load of chats and streams.
func rolling(f *flag.FlagSet) scenario {
	rate := f.Float64("rate", 200, "requests a second, as far as answers come in time")
	delay := f.Duration("drain-delay", time.Second, "kvca's own; below 100 ms load balancers notice too late, and requests fail")
	return func(ctx context.Context, r *rig) error {
		r.env.KvcaFlags = append(r.env.KvcaFlags, "--drain-delay", delay.String())
		return r.inWorld(ctx, r.newWorld(*rate, 0), func(w *soak.World) error {
			w.Clients.Only = []soak.Kind{soak.Chat, soak.Stream}
			w.Recent = 6 * time.Second // restarted backends have lost the earlier prompts
			return w.Run(ctx, soak.RollingRestart())
		})
	}
}

// attentionBySeed gives the default seed, 1, linear attention.
var attentionBySeed = []engine.Attention{engine.FullAttention, engine.LinearAttention, engine.SlidingWindow}

func (r *rig) newWorld(rate float64, maxActive int) *soak.World {
	w := &soak.World{Recent: time.Minute, MaxActive: maxActive, Clients: soak.Clients{Model: model, Rate: rate, Workers: 64, Seed: r.seed}}
	w.Attention = attentionBySeed[r.seed%uint64(len(attentionBySeed))]
	return w
}

func (r *rig) inWorld(ctx context.Context, w *soak.World, do func(*soak.World) error) error {
	err := w.Start(ctx, &r.env, r.Writer)
	if err == nil {
		err = do(w)
	}
	return errors.Join(err, w.Close())
}
