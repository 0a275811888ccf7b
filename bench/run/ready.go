package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"time"

	"kvca/bench/load"
	"kvca/bench/testbed"
)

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
	r.Check(took < readyTime && matched >= keptAtLeast*followUps,
		"a new node was ready after %s s, promised within %v, and matched %d of %d follow-ups at once", secs(took), readyTime, matched, followUps)
	fresh.Kill()
	return load.Sleep(ctx, time.Second)
}
