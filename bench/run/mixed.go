package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"time"

	"kvca/bench/testbed"
	"kvca/proxy/timing"
	"kvca/state"
	"kvca/state/ledger"
)

// mixed has nodes of an earlier version and of this one serve the same backends, as a rolling
// update does. Loads are shared; locations only where prompts are named alike, so that neither
// version fills the other's block map with what it can't use.
func mixed(f *flag.FlagSet) scenario {
	earlier := f.String("earlier", "bin/kvca-earlier", "path of the earlier version's program, which make mixed builds")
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
