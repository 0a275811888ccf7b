package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"kvca/bench/lab/report"
	"kvca/bench/lab/testbed"
	"kvca/bench/sim/load"
)

// rig is a report, fake backends and the nodes in front of them. close ends all of it.
type rig struct {
	*report.Writer
	env   testbed.Env
	seed  uint64
	fakes testbed.Fakes
	nodes []*testbed.Node // the nodes from setUp
}

const (
	model       = "fake"
	connections = 32
	// clusterNodes and clusterBackends are the size of a cluster unless a command has its own.
	clusterNodes, clusterBackends = 3, 8
	// requestTime bounds one request of a load.
	requestTime = 30 * time.Second
	// endless is a number of requests that no run reaches.
	endless = 1 << 40
)

// scenario is a measurement. It reports promises by r.Check, and returns an error only if it can't
// go on.
type scenario func(ctx context.Context, r *rig) error

// onRig makes a command of a function that defines a scenario's flags and returns the scenario.
func onRig(name, help string, define func(*flag.FlagSet) scenario) command {
	return command{name, help, func(ctx context.Context, args []string) error {
		s := newSettings(name, "")
		measure := define(s.flags)
		if err := s.parse(args); err != nil {
			return err
		}
		r, err := newClusterRig(ctx, s, load.FakeConfig{})
		if err != nil {
			return err
		}
		return r.close(errors.Join(measure(ctx, r), ctx.Err()))
	}}
}

// newRig begins the report and starts the backends, if cfg has any.
func newRig(ctx context.Context, s *settings, cfg load.FakeConfig) (r *rig, err error) {
	r = &rig{seed: s.seed, env: testbed.Env{
		Kvca: absolute(s.kvca), Venvs: absolute(filepath.Join(s.bench, ".venv")), KvcaFlags: strings.Fields(s.kvcaFlags),
	}}
	if r.Writer, err = report.New(os.Stdout, filepath.Join(s.bench, "results"), s.out, s.command); err != nil {
		return nil, err
	}
	if r.env.Self, err = os.Executable(); err != nil {
		return nil, fmt.Errorf("find this program: %w", err)
	}
	if r.env.Dir, err = os.MkdirTemp("", "kvca-bench-"); err != nil {
		return nil, fmt.Errorf("make a folder for logs: %w", err)
	}
	if err := r.startFakes(ctx, cfg); err != nil {
		return nil, errors.Join(err, os.RemoveAll(r.env.Dir))
	}
	return r, nil
}

// newClusterRig is newRig with kvca's version in the report.
func newClusterRig(ctx context.Context, s *settings, cfg load.FakeConfig) (*rig, error) {
	r, err := newRig(ctx, s, cfg)
	if err != nil {
		return nil, err
	}
	r.Printf("kvca %s\n\n", testbed.GatewayVersion(ctx, "kvca", &r.env))
	return r, nil
}

// clusterFakes are the backends of a cluster.
func clusterFakes(delay time.Duration) load.FakeConfig {
	cfg := load.DefaultFakeConfig()
	cfg.Backends, cfg.Delay = clusterBackends, delay
	return cfg
}

func (r *rig) startFakes(ctx context.Context, cfg load.FakeConfig) (err error) {
	if r.fakes = (testbed.Fakes{Config: cfg}); cfg.Backends > 0 {
		err = r.fakes.Start(ctx, &r.env)
		r.env.Backends = r.fakes.URLs
	}
	return err
}

// start starts a gateway; its error tells where one is not installed.
func (r *rig) start(ctx context.Context, name string) (*testbed.Gateway, error) {
	return testbed.StartGateway(ctx, name, &r.env, load.Chat(model, 1<<10, false, 0))
}

// cluster starts n nodes in front of the rig's backends. The caller closes them.
func (r *rig) cluster(ctx context.Context, n int) (*testbed.Cluster, error) {
	places, err := testbed.LocalPlaces(n)
	if err != nil {
		return nil, err
	}
	return r.clusterAt(ctx, places)
}

func (r *rig) clusterAt(ctx context.Context, places []testbed.Place, flags ...string) (*testbed.Cluster, error) {
	return testbed.StartCluster(ctx, testbed.ClusterConfig{
		Kvca: r.env.Kvca, Dir: r.env.Dir, Places: places, Backends: r.env.Backends, Flags: slices.Concat(flags, r.env.KvcaFlags),
	})
}

// setUp replaces the rig's backends and nodes by new ones, so that no state carries over.
func (r *rig) setUp(ctx context.Context, cfg load.FakeConfig, nodes int, flags ...string) error {
	places, err := testbed.LocalPlaces(nodes)
	if err != nil {
		return err
	}
	return r.setUpAt(ctx, cfg, places, flags...)
}

func (r *rig) setUpAt(ctx context.Context, cfg load.FakeConfig, places []testbed.Place, flags ...string) error {
	r.tearDown()
	if err := r.startFakes(ctx, cfg); err != nil {
		return err
	}
	c, err := r.clusterAt(ctx, places, flags...)
	if err == nil {
		r.nodes = c.Nodes
	}
	return err
}

// tearDown ends the rig's processes. It may be called twice.
func (r *rig) tearDown() {
	(&testbed.Cluster{Nodes: r.nodes}).Close()
	if r.fakes.Child != nil {
		r.fakes.Close()
	}
}

// close ends the processes and writes the report. If err has cut the measurement short, the report is only on the screen, and the file
// keeps the last complete one. The result includes err, and errBroken if a check has failed.
func (r *rig) close(err error) error {
	r.tearDown()
	if err == nil {
		err = r.Close()
	}
	err = errors.Join(err, os.RemoveAll(r.env.Dir))
	if r.Broken {
		return errors.Join(err, errBroken)
	}
	return err
}

// newPrompts are prompts of so many bytes that no load of this rig has sent before.
func (r *rig) newPrompts(bytes int) load.Requests {
	r.seed++
	return load.Distinct(model, bytes, endless, r.seed)
}

// checkAtRest checks that the nodes have released all load.
func (r *rig) checkAtRest(ctx context.Context) {
	r.CheckNil(testbed.AwaitNodes(ctx, r.nodes, testbed.AtRest), "no load is left")
}

// clients is a loop that sends the requests as fast as it can, for an hour at most.
func clients(nodes []*testbed.Node, requests load.Requests) load.Closed {
	return load.Closed{Addrs: testbed.Addrs(nodes), Connections: connections, Requests: requests, Duration: time.Hour, Timeout: requestTime}
}

// cpuOf returns the CPU time that the nodes have used together.
func cpuOf(nodes []*testbed.Node) (sum time.Duration, err error) {
	for _, n := range nodes {
		usage, err := testbed.UsageOf(n.PID)
		if err != nil {
			return 0, err
		}
		sum += usage.CPU
	}
	return sum, nil
}
