package soak

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"kvca/bench/load"
	"kvca/bench/report"
	"kvca/bench/testbed"
)

const (
	nodeCount, backendCount = 3, 8
	// mapBytes limits the nodes' block maps. It is generous because a nearly full map is no longer
	// repaired: new entries would evict old ones. The command "memory" covers a full map.
	mapBytes = 96 << 20
	// maxDescriptors is how many descriptors the last node may have.
	maxDescriptors = 400
	// maxWeight is the greatest weight of a backend.
	maxWeight = 2
)

// World is a cluster, its backends and its clients, prepared for every fault.
type World struct {
	Cluster *testbed.Cluster
	Clients Clients
	// Recent is the time before the end whose prompts all nodes must find cached, for the most part.
	Recent time.Duration
	// MaxActive is the nodes' --max-active; 0 for no queue.
	MaxActive int

	env     *testbed.Env
	out     *report.Writer
	engines []*testbed.Fakes // one backend each
	lab     *testbed.Lab     // nil if the machine has no network namespaces
	log     *Pipe            // the first node's access log
	version int              // of the configuration file
	// maxActive and spareURLs, further backends, are in that file. They change while the fleet is replaced.
	maxActive int
	spareURLs []string
	// bodies has the last counts of each engine process that there has been.
	bodies map[*testbed.Child][]load.BackendStats
	// life is the context of restarted processes, which outlive the fault.
	life context.Context
	// handles are each node's before the first fault, and peakRSS the most of any of its processes.
	handles [nodeCount]testbed.Handles
	peakRSS [nodeCount]int64
}

// Start starts backends and nodes, in network namespaces if those are available. The caller has
// set the clients' model, rate, workers and seed, and calls Close even after an error.
func (w *World) Start(ctx context.Context, env *testbed.Env, out *report.Writer) (err error) {
	w.life, w.env, w.out = ctx, env, out
	w.bodies = make(map[*testbed.Child][]load.BackendStats)
	w.maxActive = w.MaxActive
	w.Clients.OtherModels = otherModels()
	fakes := load.DefaultFakeConfig()
	var places []testbed.Place
	w.lab, err = testbed.NewLab(ctx, nodeCount, testbed.NetFaults{Delay: 200 * time.Microsecond})
	switch {
	case err == nil:
		out.Printf("nodes are in network namespaces of their own\n")
		places, fakes.Host = w.lab.Places(), w.lab.Machine()
	case errors.Is(err, testbed.ErrNoNamespaces):
		out.Printf("nodes are on 127.0.0.1: %v\n", err)
		places, err = testbed.LocalPlaces(nodeCount)
	}
	if err != nil {
		return err
	}
	if err := w.startEngines(ctx, fakes); err != nil {
		return err
	}
	out.Printf("%d nodes, %d backends, %.0f requests a second, seed %d\n\n", nodeCount, backendCount, w.Clients.Rate, w.Clients.Seed)
	return w.startNodes(ctx, places)
}

func (w *World) startEngines(ctx context.Context, cfg load.FakeConfig) error {
	ports, err := testbed.FreePorts(backendCount)
	if err != nil {
		return err
	}
	for i, port := range ports {
		cfg.Backends, cfg.Port = 1, port
		cfg.Delay, cfg.ChunkDelay = unevenDelays(i)
		cfg.Adapters = strings.Join(adaptersOf(i), " ")
		e := &testbed.Fakes{Config: cfg}
		if err := e.Start(ctx, w.env); err != nil {
			return err
		}
		w.engines = append(w.engines, e)
	}
	return nil
}

// unevenDelays gives backend i its delays: every fourth is slow, and one streams for seconds.
func unevenDelays(i int) (delay, chunkDelay time.Duration) {
	switch {
	case i%4 == 3:
		return 300 * time.Millisecond, 40 * time.Millisecond
	case i == 1:
		return 30 * time.Millisecond, 150 * time.Millisecond
	}
	return 30 * time.Millisecond, 15 * time.Millisecond
}

func (w *World) startNodes(ctx context.Context, places []testbed.Place) (err error) {
	if w.log, err = NewPipe(filepath.Join(w.env.Dir, "access.pipe")); err != nil {
		return err
	}
	if err := w.writeConfig(); err != nil {
		return err
	}
	first, last := &places[0], &places[nodeCount-1]
	// kvca does not open a pipe as its log, so its standard output is redirected to one.
	first.Enter = append(first.Enter, "sh", "-c", `exec "$0" "$@" >`+w.log.Path)
	first.Flags = []string{"--access-log", "-"}
	last.Enter = append(last.Enter, "prlimit", fmt.Sprintf("--nofile=%d:%[1]d", maxDescriptors))
	w.Clients.History, w.Clients.Names = &History{}, map[string]string{}
	for _, p := range places {
		w.Clients.Names[p.Client] = p.Name
	}
	w.Cluster, err = testbed.StartCluster(ctx, testbed.ClusterConfig{
		Kvca: w.env.Kvca, Dir: w.env.Dir, Places: places,
		Flags: append([]string{"--config", w.configFile(), "--max-index-bytes", strconv.Itoa(mapBytes)}, w.env.KvcaFlags...),
	})
	return err
}

func (w *World) configFile() string { return filepath.Join(w.env.Dir, "kvca.yaml") }

// writeConfig writes the file of all nodes. Policy, weights and a timeout change with the version.
func (w *World) writeConfig() error {
	policy := []string{"cost", "two-phase"}[w.version%2]
	text := fmt.Appendf(nil, "debug_headers: true\npolicy: %s\nwrite_idle: %ds\nlost_after: %v\nmax_active: %d\nbackend:\n",
		policy, 60+w.version, lostAfter, w.maxActive)
	for i, url := range w.spareURLs {
		text = fmt.Appendf(text, "  - {id: spare-%d, url: %q}\n", i, url)
	}
	for i, e := range w.engines {
		text = fmt.Appendf(text, "  - {id: %s, url: %q, weight: %d}\n", testbed.BackendID(i), e.URLs[0], 1+(w.version+i)%maxWeight)
	}
	text = append(text, "fallback:\n"...)
	for _, model := range w.Clients.OtherModels {
		text = fmt.Appendf(text, "  - %s=%s\n", model, w.Clients.Model)
	}
	return os.WriteFile(w.configFile(), text, 0o600)
}

// Close ends everything, the namespaces last.
func (w *World) Close() (err error) {
	if w.Cluster != nil {
		w.Cluster.Close()
	}
	for _, e := range w.engines {
		e.Close()
	}
	if w.log != nil {
		err = w.log.Close()
	}
	if w.lab != nil {
		err = errors.Join(err, w.lab.Close())
	}
	return err
}

// Run injects the faults one at a time under load, and then reports its checks. It returns an
// error if a fault can't be injected or the cluster does not recover.
func (w *World) Run(ctx context.Context, faults iter.Seq[Fault]) (err error) {
	// Clients come and go once, so that handles that a node keeps for good count as no leak.
	w.underLoad(ctx, func() {})
	_ = load.Sleep(ctx, 6*time.Second) // idle connections to backends are kept for 4 s
	for i, n := range w.Cluster.Nodes {
		if w.handles[i], err = n.Handles(ctx); err != nil {
			return err
		}
	}
	began, r := time.Now(), rand.New(rand.NewPCG(w.Clients.Seed, 99))
	w.underLoad(ctx, func() {
		for f := range faults {
			if err = w.inject(f, r, began); err != nil {
				break
			}
		}
	})
	return errors.Join(err, w.check(ctx))
}

// underLoad runs the clients from a second before do until two seconds after it.
func (w *World) underLoad(ctx context.Context, do func()) {
	balancer := testbed.StartBalancer(ctx, w.Cluster.Nodes, 100*time.Millisecond)
	defer balancer.Close()
	w.Clients.Ready, w.Clients.Why = balancer.Ready, balancer.Why
	var clients sync.WaitGroup
	defer clients.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	clients.Go(func() { w.Clients.Run(ctx) })
	_ = load.Sleep(ctx, time.Second) // an interrupt fails the next query
	do()
	_ = load.Sleep(ctx, 2*time.Second)
}

// inject does one fault and waits until the cluster has healed.
func (w *World) inject(f Fault, r *rand.Rand, runBegan time.Time) error {
	ctx, cancel := context.WithTimeout(w.life, 2*time.Minute)
	defer cancel()
	if err := errors.Join(w.recordPeakRSS(), w.recordBodies(ctx, w.engines...)); err != nil { // the fault may end a process
		return err
	}
	e := &Event{Fault: f.Name, Began: time.Now()}
	err := f.Do(ctx, w, r, e)
	e.Ended = cmp.Or(e.Ended, time.Now())
	w.Clients.History.event(e)
	if err == nil {
		err = testbed.AwaitNodes(ctx, w.Cluster.Nodes, testbed.Whole, testbed.Owned, backendsHealthy)
	}
	if err != nil {
		return fmt.Errorf("%s (%s %s): %w", e.Fault, e.Target, e.Detail, err)
	}
	// This is progress, and stays out of the result's file.
	fmt.Printf("%6.1f s: %s: %s, healed %.1f s after its end\n",
		e.Began.Sub(runBegan).Seconds(), e.Fault, strings.TrimSpace(e.Target+" "+e.Detail), max(time.Since(e.Ended), 0).Seconds())
	return nil
}
