package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"kvca/bench/load"
	"kvca/bench/testbed"
)

const (
	// clusterNodes is how many nodes are measured where not said otherwise,
	// clusterBackends how many backends are behind them.
	clusterNodes    = 3
	clusterBackends = 8
)

// clusterFakes are the backends of a cluster.
func clusterFakes(delay time.Duration) load.FakeConfig {
	cfg := load.DefaultFakeConfig()
	cfg.Backends, cfg.Delay = clusterBackends, delay
	return cfg
}

// newClusterRig starts backends and begins a report that says what is measured.
func newClusterRig(ctx context.Context, s *settings, cfg load.FakeConfig) (*rig, error) {
	r, err := newRig(ctx, s, cfg)
	if err != nil {
		return nil, err
	}
	r.Printf("kvca %s\n\n", testbed.GatewayVersion(ctx, "kvca", &r.env))
	return r, nil
}

// cluster starts n nodes in front of the rig's backends.
func (r *rig) cluster(ctx context.Context, n int) (*testbed.Cluster, error) {
	places, err := testbed.LocalPlaces(n)
	if err != nil {
		return nil, err
	}
	return testbed.StartCluster(ctx, r.clusterConfig(places))
}

func (r *rig) clusterConfig(places []testbed.Place) testbed.ClusterConfig {
	return testbed.ClusterConfig{Kvca: r.env.Kvca, Dir: r.env.Dir, Places: places, Backends: r.env.Backends, Flags: r.env.KvcaFlags}
}

// withCluster does something with a new cluster of n nodes.
func (r *rig) withCluster(ctx context.Context, n int, do func(c *testbed.Cluster) error) error {
	c, err := r.cluster(ctx, n)
	if err != nil {
		return err
	}
	defer c.Close()
	return do(c)
}

// onCluster starts backends and a cluster of n nodes, runs do, and stops them.
func onCluster(ctx context.Context, s *settings, cfg load.FakeConfig, n int, do func(r *rig, c *testbed.Cluster) error) (err error) {
	r, err := newClusterRig(ctx, s, cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.close()) }()
	return r.withCluster(ctx, n, func(c *testbed.Cluster) error { return do(r, c) })
}

// parseNodeCounts reads a list of numbers with commas between them.
func parseNodeCounts(list string) ([]int, error) {
	var ns []int
	for field := range strings.SplitSeq(list, ",") {
		n, err := strconv.Atoi(field)
		if err != nil || n < 1 || n > 32 {
			return nil, fmt.Errorf("%q is no number of nodes, want 1 to 32", field)
		}
		ns = append(ns, n)
	}
	return ns, nil
}

// cpuOf returns the CPU time that the nodes have used together.
func cpuOf(list []*testbed.Node) (sum time.Duration, err error) {
	all, err := usages(list)
	for _, usage := range all {
		sum += usage.CPU
	}
	return sum, err
}

// metricsOf asks all nodes for their metrics.
func metricsOf(ctx context.Context, list []*testbed.Node) ([]testbed.Metrics, error) {
	all := make([]testbed.Metrics, len(list))
	for i, n := range list {
		m, err := n.Metrics(ctx)
		if err != nil {
			return nil, err
		}
		all[i] = m
	}
	return all, nil
}

// awaitRest waits until no node knows of any load.
func awaitRest(ctx context.Context, list []*testbed.Node) error {
	if _, err := testbed.Await(ctx, 10*time.Second, func(ctx context.Context) error { return testbed.AtRest(ctx, list) }); err != nil {
		return fmt.Errorf("wait for rest: %w", err)
	}
	return nil
}
