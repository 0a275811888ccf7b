package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"kvca/bench/load"
	"kvca/bench/report"
	"kvca/bench/testbed"
)

// runMixed has nodes of an earlier version and of this one serve the same backends, as a
// rolling update does. Loads are shared; locations only where prompts are named alike, so
// that neither version fills the other's block map with what it can't use.
func runMixed(ctx context.Context, args []string) (err error) {
	s := newSettings("mixed", "")
	earlier := s.flags.String("earlier", "bin/kvca-earlier", "path of the earlier version's program")
	conversations := s.flags.Int("conversations", 200, "conversations of each round")
	if err := s.parse(args); err != nil {
		return err
	}
	if _, err := os.Stat(*earlier); err != nil {
		return fmt.Errorf("find the earlier version: %w; make mixed builds it", err)
	}
	r, err := newClusterRig(ctx, s, clusterFakes(30*time.Millisecond))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.close()) }()
	places, err := testbed.LocalPlaces(4)
	if err != nil {
		return err
	}
	for i := range places[:2] {
		places[i].Kvca = absolute(*earlier)
	}
	c, err := testbed.StartCluster(ctx, r.clusterConfig(places))
	if err != nil {
		return err
	}
	defer c.Close()
	r.Printf("two nodes of kvca %s, two of this version, %d backends, %d conversations of 4 turns in each round, each turn to a random node of those that are named\n\n",
		testbed.GatewayVersion(ctx, "kvca", &testbed.Env{Kvca: absolute(*earlier)}), clusterBackends, *conversations)
	return r.mixedRounds(ctx, c, *conversations)
}

func (r *rig) mixedRounds(ctx context.Context, c *testbed.Cluster, conversations int) error {
	earlier, later := c.Nodes[:2], c.Nodes[2:]
	t := &report.Table{Header: []string{"nodes asked", "failed", "follow-ups kept", "locations learned by each node"}}
	var faults error
	failed, strange := int64(0), 0
	for i, round := range []struct {
		name  string
		asked []*testbed.Node
		first int // of the two nodes that may learn nothing, -1 for none
	}{{"all", c.Nodes, -1}, {"earlier", earlier, 2}, {"this version", later, 0}} {
		talk := load.Talk{Addrs: testbed.Addrs(round.asked), Connections: connections, Timeout: requestTime, Script: load.Script{
			Model: model, Conversations: conversations, Turns: 4, Seed: r.seed + uint64(i), SystemBytes: 4096, UserBytes: 1024,
		}}
		res, kept, learned, err := r.mixedRound(ctx, c, talk)
		if err != nil {
			return err
		}
		if round.first >= 0 {
			strange += learned[round.first] + learned[round.first+1]
		}
		failed, faults = failed+res.Failed, errors.Join(faults, res.Err)
		t.Add(round.name, res.Failed, fmt.Sprintf("%.3f", kept.Share()), slashed(learned))
	}
	r.Printf("%s\n", t)
	return errors.Join(
		r.judge(failed == 0, "%d requests failed%s", failed, firstFailure(faults)),
		r.judge(strange == 0, "%d locations were taken from nodes of the other version", strange),
	)
}

// mixedRound plays conversations, and tells how many follow-ups stayed and how many locations
// each node has learned.
func (r *rig) mixedRound(ctx context.Context, c *testbed.Cluster, talk load.Talk) (res *load.Result, kept load.Affinity, learned []int, err error) {
	before, err := locationsAt(ctx, c.Nodes)
	if err != nil {
		return nil, kept, nil, err
	}
	served, err := r.stats(ctx)
	if err != nil {
		return nil, kept, nil, err
	}
	res = talk.Run(ctx)
	if err := awaitRest(ctx, c.Nodes); err != nil {
		return nil, kept, nil, err
	}
	stats, err := r.stats(ctx)
	if err != nil {
		return nil, kept, nil, err
	}
	if learned, err = locationsAt(ctx, c.Nodes); err != nil {
		return nil, kept, nil, err
	}
	for i := range learned {
		learned[i] -= before[i]
	}
	return res, load.AffinityOf(stats.Served[len(served.Served):], clusterBackends), learned, nil
}

// locationsAt is how many locations each node knows.
func locationsAt(ctx context.Context, list []*testbed.Node) ([]int, error) {
	all, err := testbed.Statuses(ctx, list)
	if err != nil {
		return nil, err
	}
	counts := make([]int, len(all))
	for i, s := range all {
		counts[i] = s.BlockMap.Locations
	}
	return counts, nil
}
