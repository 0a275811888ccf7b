package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"
	"time"

	"kvca/bench/load"
	"kvca/bench/testbed"
)

// mix is one kind of conversation.
type mix struct {
	name        string
	systemBytes int
	shared      bool
	userBytes   int
}

var mixes = []mix{
	{"none shared", 4096, false, 1024},
	{"4 kB shared, turns of 1 kB", 4096, true, 1024},
	{"4 kB shared, turns of 200 bytes", 4096, true, 200},
}

// keptAtLeast is the share of follow-ups that must stay on their backend.
const keptAtLeast = 0.98

// spreadGoal is the most that the busiest backend should serve, over the mean.
const spreadGoal = 1.1

// affinity plays conversations, each turn at a random node, and asks the backends which of them
// served it.
func affinity(f *flag.FlagSet) scenario {
	sizes := f.String("nodes", "1,3,8", "sizes of the clusters, with commas between them")
	policies := f.String("policies", "cost", "policies, with commas between them; only cost is judged")
	backends := f.Int("backends", clusterBackends, "backends")
	return func(ctx context.Context, r *rig) error {
		counts, err := parseNodeCounts(*sizes)
		if err != nil {
			return err
		}
		cfg := clusterFakes(30 * time.Millisecond)
		cfg.Backends = *backends
		r.Printf("200 conversations of 5 turns, %d turns at a time, %d backends that answer in %v\n\n", connections, cfg.Backends, cfg.Delay)
		for policy := range strings.SplitSeq(*policies, ",") {
			for _, nodes := range counts {
				if err := r.playMixes(ctx, cfg, nodes, policy); err != nil {
					return err
				}
			}
		}
		return nil
	}
}

func (r *rig) playMixes(ctx context.Context, cfg load.FakeConfig, nodes int, policy string) error {
	for _, m := range mixes {
		if err := r.setUp(ctx, cfg, nodes, "--policy", policy); err != nil {
			return err
		}
		kept, spread, err := r.converse(ctx, r.nodes, m)
		if err != nil {
			return err
		}
		name := fmt.Sprintf("%s, %d nodes, %s", policy, nodes, m.name)
		if policy != "cost" {
			r.Printf("* %s: %.3f of follow-ups stayed, max/mean requests %.2f\n", name, kept, spread)
			continue
		}
		r.Check(kept >= keptAtLeast, "%s: %.3f of follow-ups stayed, promised %.2f", name, kept, keptAtLeast)
		r.Goal(spread, spreadGoal, "%s: max/mean requests %.2f; at most %.2f", name, spread, spreadGoal)
	}
	return nil
}

// converse plays new conversations at some nodes and returns their load.Affinity. A failed request
// is an error, and so is load that remains.
func (r *rig) converse(ctx context.Context, nodes []*testbed.Node, m mix) (kept, spread float64, err error) {
	r.seed++
	bodies := load.Script{
		Model: model, Conversations: 200, Turns: 5, SystemBytes: m.systemBytes, Shared: m.shared, UserBytes: m.userBytes, Seed: r.seed,
	}.Bodies()
	res := clients(nodes, load.List(bodies)).Run(ctx)
	if err := errors.Join(res.Err, testbed.AwaitNodes(ctx, r.nodes, testbed.AtRest)); err != nil {
		return 0, 0, fmt.Errorf("play conversations: %w", err)
	}
	stats, err := r.fakes.Stats(ctx)
	if err != nil {
		return 0, 0, err
	}
	kept, spread = load.Affinity(stats.Served[max(len(stats.Served)-len(bodies), 0):], len(stats.Backends))
	return kept, spread, nil
}
