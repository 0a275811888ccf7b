package main

import (
	"context"
	"flag"
	"strings"
	"time"

	"kvca/bench/testbed"
)

// keptWithoutLinks is the share of follow-ups that must stay on their backend by gossip alone.
const keptWithoutLinks = 0.95

// unlinked measures a cluster whose link ports can't be reached: each node listens for links on
// another loopback address than the one that it advertises.
func unlinked(*flag.FlagSet) scenario {
	return func(ctx context.Context, r *rig) error {
		places, err := testbed.LocalPlaces(clusterNodes)
		if err != nil {
			return err
		}
		for i := range places {
			places[i].Link = strings.Replace(places[i].Link, "127.0.0.1", "127.0.0.2", 1)
		}
		if err := r.startFakes(ctx, clusterFakes(500*time.Millisecond)); err != nil {
			return err
		}
		c, err := testbed.StartCluster(ctx, testbed.ClusterConfig{
			Kvca: r.env.Kvca, Dir: r.env.Dir, Places: places, Backends: r.env.Backends,
			Flags: append([]string{"--advertise", "127.0.0.1"}, r.env.KvcaFlags...), Unlinked: true,
		})
		if err != nil {
			return err
		}
		r.nodes = c.Nodes
		kept, spread, err := r.converse(ctx, r.nodes, mixes[0])
		if err != nil {
			return err
		}
		r.CheckNil(testbed.Unlinked(ctx, r.nodes), "all links are down")
		r.Check(kept >= keptWithoutLinks, "%.3f of follow-ups stayed, promised %.2f; the busiest backend served %.2f times the mean", kept, keptWithoutLinks, spread)
		return nil
	}
}
