package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"time"

	"kvca/bench/lab/testbed"
	"kvca/bench/sim/load"
	"kvca/internal/timing"
	"kvca/state"
	"kvca/state/ledger"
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
		r.GoalAtLeast(kept, keptAtLeast, "%s: %.3f of follow-ups stayed; at least %.2f", name, kept, keptAtLeast)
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

const (
	// readyTime is how soon a new node must be ready.
	readyTime = 5 * time.Second
	// fillBytes is the length of the prompts that fill the map, and fillBlocks their blocks at least.
	fillBytes  = 128 << 10
	fillBlocks = fillBytes/512 - 1
	// followUps is how many follow-ups a new node is asked about.
	followUps = 200
)

// ready measures how fast a new node is ready in a cluster with a large block map.
func ready(f *flag.FlagSet) scenario {
	locations := f.Int64("locations", 1<<20, "locations that the cluster knows")
	rounds := f.Int("rounds", 3, "times that a node joins")
	return func(ctx context.Context, r *rig) error {
		if err := r.setUp(ctx, clusterFakes(0), clusterNodes); err != nil {
			return err
		}
		r.nodes[0].Kill()
		old, prompts := r.nodes[1:], *locations/fillBlocks+1
		res := clients(old, load.Distinct(model, fillBytes, prompts, r.seed)).Run(ctx)
		if err := errors.Join(res.Err, testbed.AwaitSameMaps(ctx, old)); err != nil {
			return fmt.Errorf("fill the block map: %w", err)
		}
		known, err := countLocations(ctx, old[:1])
		r.Check(int64(known) >= *locations, "%d nodes know %d locations", len(old), known)
		bodies := make([][]byte, followUps)
		for i := range bodies {
			bodies[i] = load.FollowUp(load.DistinctBody(model, fillBytes, 1+int64(i)*prompts/followUps, r.seed), "An answer.", "And then?")
		}
		for i := 0; i < *rounds && err == nil; i++ {
			err = r.checkJoin(ctx, bodies)
		}
		return err
	}
}

// checkJoin starts the first node, asks it about the follow-ups, and kills it again.
func (r *rig) checkJoin(ctx context.Context, bodies [][]byte) error {
	fresh := r.nodes[0]
	took, err := fresh.Restart(ctx, testbed.StartTime)
	if err != nil {
		return err
	}
	matched := 0
	for _, body := range bodies {
		d, err := fresh.Explain(ctx, body)
		if err != nil {
			return err
		}
		if d.MatchedBlocks >= fillBlocks {
			matched++
		}
	}
	r.Check(matched >= keptAtLeast*followUps, "a new node matched %d of %d follow-ups as soon as it was ready", matched, followUps)
	r.Goal(took.Seconds(), readyTime.Seconds(), "it was ready after %s s; at most %v", secs(took), readyTime)
	fresh.Kill()
	return load.Sleep(ctx, time.Second)
}

// mixed has nodes of an earlier version and of this one serve the same backends, as a rolling
// update does. Loads are shared; locations only where prompts are named alike, so that neither
// version fills the other's block map with what it can't use.
func mixed(f *flag.FlagSet) scenario {
	earlier := f.String("earlier", ".tools/releases/21d869f9/kvca", "path of the last release's program, which make mixed builds")
	size := f.Int("nodes", 4, "nodes, 2 to 64; half of them run the earlier version")
	return func(ctx context.Context, r *rig) error {
		if *size < 2 || *size > ledger.MaxHolders {
			return fmt.Errorf("-nodes is %d, want 2 to %d", *size, ledger.MaxHolders)
		}
		version := testbed.GatewayVersion(ctx, "kvca", &testbed.Env{Kvca: absolute(*earlier)})
		// The halves swap versions, since an earlier version may give a node a role by its name.
		for _, first := range []int{0, *size / 2} {
			places, err := testbed.LocalPlaces(*size)
			if err != nil {
				return err
			}
			places = slices.Concat(places[first:], places[:first])
			for i := range *size / 2 {
				places[i].Kvca = absolute(*earlier)
			}
			if err := r.setUpAt(ctx, clusterFakes(30*time.Millisecond), places); err != nil {
				return err
			}
			r.Printf("%d of %d nodes, from %s on, run kvca %s\n", *size/2, *size, places[0].Name, version)
			if err := r.checkVersions(ctx, r.nodes[:*size/2], r.nodes[*size/2:]); err != nil {
				return err
			}
		}
		return nil
	}
}

// checkVersions plays conversations at both versions and at each alone. No node may get a frame that it can't read.
func (r *rig) checkVersions(ctx context.Context, earlier, current []*testbed.Node) error {
	status, err := current[0].Status(ctx)
	if err != nil {
		return err
	}
	shared := !slices.ContainsFunc(status.Members, func(m state.Member) bool { return strings.Contains(m.Differs, "locations are not shared") })
	for _, round := range []struct {
		name          string
		asked, others []*testbed.Node
	}{
		{"both versions", r.nodes, nil},
		{"the earlier version", earlier, current},
		{"this version", current, earlier},
	} {
		timing.Sleep(ctx, time.Second) // the last round's updates may still be on their way
		before, errBefore := countLocations(ctx, round.others)
		kept, _, err := r.converse(ctx, round.asked, mixes[0])
		after, errAfter := countLocations(ctx, round.others)
		if err := errors.Join(errBefore, err, errAfter); err != nil {
			return err
		}
		// If the versions can't share locations, the nodes that got no requests must learn none. If they can, those nodes must learn some,
		// and follow-ups must stay.
		right := after <= before
		if shared {
			right = kept >= keptAtLeast && (round.others == nil || after > before)
		}
		r.Check(right, "requests at %s: none failed, %.3f of follow-ups stayed, other nodes learned %d locations", round.name, kept, after-before)
	}
	malformed, err := testbed.SumMetric(ctx, r.nodes, "kvca_cluster_malformed_total")
	if err != nil {
		return err
	}
	r.Check(malformed == 0, "the nodes counted %.0f malformed or unknown frames", malformed)
	return nil
}

// countLocations adds up the sizes of the nodes' block maps.
func countLocations(ctx context.Context, nodes []*testbed.Node) (sum int, err error) {
	all, err := testbed.Statuses(ctx, nodes)
	if err != nil {
		return 0, err
	}
	for _, s := range all {
		sum += s.BlockMap.Locations
	}
	return sum, nil
}
