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
	"sync"
	"time"

	"kvca/bench/load"
	"kvca/bench/testbed"
)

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
