package main

import (
	"context"
	"errors"
	"flag"
	"time"

	"kvca/bench/testbed"
)

// mixed has nodes of an earlier version and of this one serve the same backends, as a rolling
// update does. Loads are shared; locations only where prompts are named alike, so that neither
// version fills the other's block map with what it can't use.
func mixed(f *flag.FlagSet) scenario {
	earlier := f.String("earlier", "bin/kvca-earlier", "path of the earlier version's program, which make mixed builds")
	return func(ctx context.Context, r *rig) error {
		places, err := testbed.LocalPlaces(4)
		if err != nil {
			return err
		}
		places[0].Kvca, places[1].Kvca = absolute(*earlier), absolute(*earlier)
		if err := r.setUpAt(ctx, clusterFakes(30*time.Millisecond), places); err != nil {
			return err
		}
		r.Printf("two nodes of kvca %s and two of this version\n\n", testbed.GatewayVersion(ctx, "kvca", &testbed.Env{Kvca: places[0].Kvca}))
		for _, round := range []struct {
			name          string
			asked, others []*testbed.Node
		}{
			{"both versions", r.nodes, nil},
			{"the earlier version", r.nodes[:2], r.nodes[2:]},
			{"this version", r.nodes[2:], r.nodes[:2]},
		} {
			before, errBefore := countLocations(ctx, round.others)
			kept, _, err := r.converse(ctx, round.asked, mixes[0])
			after, errAfter := countLocations(ctx, round.others)
			if err := errors.Join(errBefore, err, errAfter); err != nil {
				return err
			}
			r.Check(after <= before, "requests at %s: none failed, %.3f of follow-ups stayed, other nodes learned %d locations", round.name, kept, after-before)
		}
		return nil
	}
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
