package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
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

const (
	// restartsFrom nodes grow to restartsTo.
	restartsFrom, restartsTo = 2, 8
	// overfillPrompts have a sixth more blocks than the default block map holds.
	overfillPrompts = 9200
	// sizedBackends have a cache of sizedTokens, which those prompts overfill too.
	sizedBackends, sizedTokens = 2, 27_000_000
	// restartsSample is how many prompts are followed up, evenly from the first to the last.
	restartsSample = 100
)

// restarts grows a cluster with a full block map, lets it rest, and restarts every node.
func restarts(f *flag.FlagSet) scenario {
	repeats := f.Int("repeats", 20, "times that it is done, each with new nodes")
	quiet := f.Duration("quiet", time.Minute, "time without requests before the restarts")
	return func(ctx context.Context, r *rig) error {
		if *repeats < 1 {
			return fmt.Errorf("-repeats is %d, want 1 or more", *repeats)
		}
		var all restartsResult
		for i := range *repeats {
			one, err := r.growAndRestart(ctx, *quiet)
			if err != nil {
				return fmt.Errorf("repeat %d: %w", i+1, err)
			}
			r.Printf("%2d  added: %v\n    restarted: %v\n    in the end: %v\n", i+1, one.added, one.restarted, one.end)
			all.added = append(all.added, one.added...)
			all.restarted = append(all.restarted, one.restarted...)
			all.end.add(one.end)
		}
		r.Printf("\n")
		r.Check(all.added.smallestMap() > 0, "%d nodes grow to %d, and none is ready with an empty map: %v", restartsFrom, restartsTo, all.added)
		r.Check(all.restarted.smallestMap() > 0, "nor when all are restarted after %v without requests: %v", *quiet, all.restarted)
		r.Check(all.end.share() >= keptAtLeast, "in the end the nodes %v, promised %.2f", all.end, keptAtLeast)
		return nil
	}
}

// restartsResult is what one or more repeats came to. A node that is short of CPU is ready before it has
// the oldest prompts, so only the follow-ups in the end are promised.
type restartsResult struct {
	added, restarted nodeStarts
	end              followUpCount // at all nodes, after the last restart
}

// growAndRestart is one repeat. Each restart begins as soon as the node before has been examined.
func (r *rig) growAndRestart(ctx context.Context, quiet time.Duration) (res restartsResult, err error) {
	if err := r.setUpSized(ctx); err != nil {
		return res, err
	}
	old, added := r.nodes[:restartsFrom], r.nodes[restartsFrom:]
	(&testbed.Cluster{Nodes: added}).Close()
	known, err := r.overfill(ctx, old)
	if err != nil {
		return res, fmt.Errorf("fill the block map: %w", err)
	}
	if res.added, err = known.start(ctx, added); err != nil {
		return res, err
	}
	if err := load.Sleep(ctx, quiet); err != nil {
		return res, err
	}
	for i, n := range r.nodes {
		n.Close()
		one, err := known.start(ctx, r.nodes[i:i+1])
		if err != nil {
			return res, err
		}
		res.restarted = append(res.restarted, one...)
	}
	for _, n := range r.nodes {
		count, err := known.followUp(ctx, n)
		if err != nil {
			return res, err
		}
		res.end.add(count)
	}
	return res, nil
}

// setUpSized replaces the rig's backends and nodes. The nodes know the size of some of the caches.
func (r *rig) setUpSized(ctx context.Context) error {
	r.tearDown()
	places, err := testbed.LocalPlaces(restartsTo)
	if err := errors.Join(err, r.startFakes(ctx, clusterFakes(0))); err != nil {
		return err
	}
	backends := make([]map[string]any, len(r.env.Backends))
	for i, url := range r.env.Backends {
		backends[i] = map[string]any{"id": testbed.BackendID(i), "url": url}
		if i < sizedBackends {
			backends[i]["cache_tokens"] = sizedTokens
		}
	}
	file := filepath.Join(r.env.Dir, "backends.yaml")
	text, err := json.Marshal(map[string]any{"backend": backends})
	if err := errors.Join(err, os.WriteFile(file, text, 0o600)); err != nil {
		return fmt.Errorf("write the nodes' settings: %w", err)
	}
	r.env.Backends = nil // flags would replace those of the file
	c, err := r.clusterAt(ctx, places, "--config", file)
	if err == nil {
		r.nodes = c.Nodes
	}
	return err
}

// knownPrompts is what the first nodes know.
type knownPrompts struct {
	locations int
	followUps [][]byte // the latest prompt's first
	backends  []string // where each would go
}

// overfill sends more prompts than the nodes' maps hold, and returns a sample of those that stay.
func (r *rig) overfill(ctx context.Context, nodes []*testbed.Node) (*knownPrompts, error) {
	r.seed++
	res := clients(nodes, load.Distinct(model, fillBytes, overfillPrompts, r.seed)).Run(ctx)
	if err := errors.Join(res.Err, testbed.AwaitNodes(ctx, nodes, testbed.AtRest)); err != nil {
		return nil, err
	}
	status, err := nodes[0].Status(ctx)
	if err != nil {
		return nil, err
	}
	if m := status.BlockMap; m.Evicted == 0 || m.Bytes < m.MaxBytes*4/5 {
		return nil, fmt.Errorf("it takes %d of %d bytes, want it full: leave --max-index-bytes and --block-size alone", m.Bytes, m.MaxBytes)
	}
	known := &knownPrompts{locations: status.BlockMap.Locations}
	for k := int64(overfillPrompts); k > 0; k -= overfillPrompts / restartsSample {
		body := load.FollowUp(load.DistinctBody(model, fillBytes, k, r.seed), "An answer.", "And then?")
		d, err := nodes[0].Explain(ctx, body)
		if err != nil {
			return nil, err
		}
		if d.MatchedBlocks >= fillBlocks {
			known.followUps = append(known.followUps, body)
			known.backends = append(known.backends, d.Backend)
		}
	}
	return known, nil
}

// start starts nodes that have ended, all at once, and examines each as soon as it is ready.
func (k *knownPrompts) start(ctx context.Context, nodes []*testbed.Node) (nodeStarts, error) {
	all, faults := make(nodeStarts, len(nodes)), make([]error, len(nodes))
	var starting sync.WaitGroup
	for i, n := range nodes {
		starting.Go(func() { all[i], faults[i] = k.startNode(ctx, n) })
	}
	starting.Wait()
	return all, errors.Join(faults...)
}

func (k *knownPrompts) startNode(ctx context.Context, n *testbed.Node) (s nodeStart, err error) {
	if s.took, err = n.Restart(ctx, testbed.StartTime); err != nil {
		return s, err
	}
	locations, err := countLocations(ctx, []*testbed.Node{n})
	if err != nil {
		return s, err
	}
	s.mapShare = float64(locations) / float64(k.locations)
	s.followUps, err = k.followUp(ctx, n)
	return s, err
}

// followUp asks a node where it would send the follow-ups. One is kept if the node knows its whole
// prompt, and chooses the backend that has it.
func (k *knownPrompts) followUp(ctx context.Context, n *testbed.Node) (count followUpCount, err error) {
	for i, body := range k.followUps {
		d, err := n.Explain(ctx, body)
		if err != nil {
			return count, err
		}
		count.asked++
		if d.MatchedBlocks >= fillBlocks && d.Backend == k.backends[i] {
			count.kept++
		}
	}
	return count, nil
}

type followUpCount struct{ kept, asked int }

func (c *followUpCount) add(other followUpCount) {
	c.kept += other.kept
	c.asked += other.asked
}

func (c followUpCount) share() float64 { return float64(c.kept) / float64(max(c.asked, 1)) }

// String is the count for the report.
func (c followUpCount) String() string {
	return fmt.Sprintf("kept %d of %d follow-ups (%.3f)", c.kept, c.asked, c.share())
}

// nodeStart is what one node knew when it became ready.
type nodeStart struct {
	took      time.Duration
	mapShare  float64 // its locations over those of the first nodes
	followUps followUpCount
}

// nodeStarts are the starts of several nodes, at least one.
type nodeStarts []nodeStart

func (all nodeStarts) smallestMap() float64 {
	return slices.MinFunc(all, func(a, b nodeStart) int { return cmp.Compare(a.mapShare, b.mapShare) }).mapShare
}

// String sums the starts up for the report.
func (all nodeStarts) String() string {
	var slowest time.Duration
	var count followUpCount
	for _, s := range all {
		slowest = max(slowest, s.took)
		count.add(s.followUps)
	}
	return fmt.Sprintf("%d nodes were ready within %s s, with at least %.3g of the map, and at once %v", len(all), secs(slowest), all.smallestMap(), count)
}
