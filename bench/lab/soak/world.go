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
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"kvca/bench/lab/report"
	"kvca/bench/lab/testbed"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/load"
	"kvca/proxy/status/clusterstatus"
	"kvca/router/fleet"
)

// World is a cluster, its backends and its clients, prepared for every fault.
type World struct {
	Cluster *testbed.Cluster
	Clients Clients
	// Recent is the time before the end whose prompts all nodes must find cached, for the most part.
	Recent time.Duration
	// MaxActive is the nodes' --max-active; 0 for no queue.
	MaxActive int
	// HasJoinedNode gives the last node only --join, and the others keys files. RandomFaults then yields an operator's faults, all backends
	// have the weight 1, and checkExcess holds them to MaxActive. The clients should only chat and stream.
	HasJoinedNode bool
	// Attention is the kind of attention of the backends' model.
	Attention engine.Attention

	env     *testbed.Env
	out     *report.Writer
	engines []*testbed.Fakes // one backend each
	lab     *testbed.Lab     // nil if the machine has no network namespaces
	log     *Pipe            // the first node's access log
	version int              // of the configuration file
	// maxActive and spareURLs, further backends, are in that file. They change while the fleet is replaced.
	maxActive   int
	spareURLs   []string
	unlisted    string // the ID of a backend that the file leaves out
	revokedKeys int    // how many keys are revoked, from the first on
	// bodies has the last counts of each engine process that there has been.
	bodies map[*testbed.Child][]load.BackendStats
	// life is the context of restarted processes, which outlive the fault.
	life context.Context
	// handles are each node's before the first fault, and peakRSS the most of any of its processes.
	handles [nodeCount]testbed.Handles
	peakRSS [nodeCount]int64
}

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

// Start starts backends and nodes, in network namespaces if those are available. The caller has
// set the clients' model, rate, workers and seed, and calls Close even after an error.
func (w *World) Start(ctx context.Context, env *testbed.Env, out *report.Writer) (err error) {
	w.life, w.env, w.out = ctx, env, out
	w.bodies = make(map[*testbed.Child][]load.BackendStats)
	w.maxActive = w.MaxActive
	w.Clients.OtherModels = otherModels()
	fakes := load.DefaultFakeConfig()
	fakes.Attention = w.Attention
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
	out.Printf("%d nodes, %d backends with %v attention, %.0f requests a second, seed %d\n\n", nodeCount, backendCount, w.Attention, w.Clients.Rate, w.Clients.Seed)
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

// slowStreamer is the backend whose streams last for seconds.
const slowStreamer = 1

// unevenDelays gives backend i its delays: every fourth is slow, and one streams for seconds.
func unevenDelays(i int) (delay, chunkDelay time.Duration) {
	switch {
	case i%4 == 3:
		return 300 * time.Millisecond, 40 * time.Millisecond
	case i == slowStreamer:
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
	flags := append([]string{"--max-index-bytes", strconv.Itoa(mapBytes)}, w.env.KvcaFlags...)
	if !w.HasJoinedNode {
		flags = append(flags, "--config", w.configFile())
	} else if err := w.giveFilesToSources(places); err != nil {
		return err
	}
	w.Cluster, err = testbed.StartCluster(ctx, testbed.ClusterConfig{Kvca: w.env.Kvca, Dir: w.env.Dir, Places: places, Flags: flags})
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
		weight := 1 + (w.version+i)%maxWeight
		if w.HasJoinedNode {
			weight = 1
		}
		if id := testbed.BackendID(i); id != w.unlisted {
			text = fmt.Appendf(text, "  - {id: %s, url: %q, weight: %d}\n", id, e.URLs[0], weight)
		}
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
	if err == nil && w.HasJoinedNode {
		err = errors.Join(w.keysFollowed(ctx, w.Cluster.Nodes), w.checkExcess(ctx))
	}
	if err != nil {
		return fmt.Errorf("%s (%s %s): %w", e.Fault, e.Target, e.Detail, err)
	}
	// This is progress, and stays out of the result's file.
	fmt.Printf("%6.1f s: %s: %s, healed %.1f s after its end\n",
		e.Began.Sub(runBegan).Seconds(), e.Fault, strings.TrimSpace(e.Target+" "+e.Detail), max(time.Since(e.Ended), 0).Seconds())
	return nil
}

// check reports what failed and what is left, once the clients have ended.
func (w *World) check(ctx context.Context) error {
	w.checkRequests()
	prompts := w.Clients.Asked(w.Recent, 200)
	err := testbed.AwaitNodes(ctx, w.Cluster.Nodes, testbed.Whole, testbed.Owned, backendsHealthy, testbed.AtRest, enginesIdle(w.engines...))
	w.out.CheckNil(err, "no load was left on any node or backend")
	held, err := w.awaitAgreement(ctx, prompts)
	w.out.CheckNil(err, "all nodes agree on where %d recent prompts are cached, and find %d", len(prompts), held)
	if err := errors.Join(w.recordPeakRSS(), w.recordBodies(ctx, w.engines...)); err != nil {
		return err
	}
	w.checkBodies()
	w.out.CheckNil(testbed.AwaitNodes(ctx, w.Cluster.Nodes, cachesKnown(w.Attention)), "all nodes know what kind of cache the backends have")
	w.checkPeaks()
	for i, n := range w.Cluster.Nodes {
		after, err := n.AwaitHandles(ctx, w.handles[i])
		w.out.CheckNil(err, "%s had %+v before and %+v after", n.Place.Name, w.handles[i], after)
		const most = mapBytes + testbed.BaseMemory
		w.out.Check(w.peakRSS[i] < most, "%s had at most %d MB resident, promised under %.0f", n.Place.Name, w.peakRSS[i]/1e6, most/1e6)
	}
	for _, metric := range [][]string{{"kvca_panics_total"}, {"kvca_config_reload_total", "result", "error"}} {
		n, err := testbed.SumMetric(ctx, w.Cluster.Nodes, metric[0], metric[1:]...)
		if err != nil {
			return err
		}
		w.out.Check(n == 0, "%s is %.0f", strings.Join(metric, " "), n)
	}
	crashes, err := Crashes(w.env.Dir)
	w.out.Check(len(crashes) == 0, "%d log lines show a crash %.500q", len(crashes), crashes)
	return err
}

func (w *World) checkRequests() {
	c := &w.Clients
	t := &report.Table{Header: []string{"kind", "requests", "failed"}}
	for k := range kinds {
		if sent := c.sent[k].Load(); sent > 0 {
			t.Add(k, sent, c.failed[k].Load())
		}
	}
	w.out.Printf("\n%s\n%d sent again on a new connection, %d lines in the access log of node-0\n", t, c.again.Load(), w.log.Lines())
	if c.sent[OtherModel].Load() > 0 {
		w.out.Check(c.fallbacks.Load() > 0, "%d answers were of a fallback model", c.fallbacks.Load())
	}
	v := c.History.Judge()
	for why, n := range v.Excused {
		w.out.Printf("%d failed since %s\n", n, why)
	}
	for i := range min(len(v.Broken), 20) {
		w.out.Printf("not excused: %v\n", &v.Broken[i])
	}
	w.out.Check(len(v.Broken) == 0 && v.Dropped == 0, "%d requests failed that are not excused, %d not looked at", len(v.Broken), v.Dropped)
	w.out.Check(v.Faults > 0, "%d faults were done", v.Faults)
}

func (w *World) recordPeakRSS() error {
	for i, n := range w.Cluster.Nodes {
		usage, err := testbed.UsageOf(n.PID)
		if err != nil {
			return fmt.Errorf("%s: %w: %s", n.Place.Name, err, n.Log())
		}
		w.peakRSS[i] = max(w.peakRSS[i], usage.HighWater)
	}
	return nil
}

var backendsHealthy = testbed.EachBackend(func(b clusterstatus.BackendStatus) bool { return b.Health == "healthy" })

// cachesKnown checks that the nodes see checkpoints just for a hybrid model, and no tier. Hits on answers must not pass for one.
func cachesKnown(a engine.Attention) testbed.Check {
	want := fleet.CacheCheckpoints
	if a == engine.FullAttention {
		want = fleet.CacheBlocks
	}
	return testbed.EachBackend(func(b clusterstatus.BackendStatus) bool { return b.Capacity.Kind.Value == want })
}

// enginesIdle checks that the engines serve no request.
func enginesIdle(engines ...*testbed.Fakes) testbed.Check {
	return func(ctx context.Context, _ []*testbed.Node) error {
		for _, e := range engines {
			if s, err := e.Stats(ctx); err != nil || s.Active() > 0 {
				return cmp.Or(err, fmt.Errorf("%s serves %d requests", e.URLs[0], s.Active()))
			}
		}
		return nil
	}
}

// recordBodies keeps the engines' counts of checked bodies, which end with their processes.
func (w *World) recordBodies(ctx context.Context, engines ...*testbed.Fakes) error {
	for _, e := range engines {
		s, err := e.Stats(ctx)
		if err != nil {
			return err
		}
		w.bodies[e.Child] = s.Backends
	}
	return nil
}

func (w *World) checkBodies() {
	var checked, corrupt int64
	for _, backends := range w.bodies {
		for _, b := range backends {
			checked += b.Checked
			corrupt += b.Corrupt
		}
	}
	w.out.Check(checked > 0 && corrupt == 0, "%d of %d bodies at the engines differed from what their clients sent", corrupt, checked)
}

// peakFactor is by how much an engine may exceed its share of --max-active. Routing allows three times
// the share, by loads that lag while nodes are stopped or parted.
const peakFactor = 4

// peak returns the most requests that any engine has had at once, as of the last recordBodies.
func (w *World) peak() (most int64) {
	for _, backends := range w.bodies {
		for _, b := range backends {
			most = max(most, b.Peak)
		}
	}
	return most
}

// checkPeaks checks the most requests that any engine had at once.
func (w *World) checkPeaks() {
	if w.MaxActive == 0 {
		return
	}
	peak := w.peak()
	if w.HasJoinedNode { // checkExcess has judged each fault
		w.out.Check(peak >= int64(w.MaxActive), "the clients have filled an engine: it had %d requests at once, with %d slots", peak, w.MaxActive)
		return
	}
	share := int64(w.MaxActive * maxWeight)
	w.out.Check(peak <= peakFactor*share, "an engine had at most %d requests at once, with %d slots for the greatest weight and %d allowed", peak, share, peakFactor*share)
}

// awaitAgreement waits until all nodes believe the same of each of the prompts, and that most of
// them are held by a backend. It returns how many are.
func (w *World) awaitAgreement(ctx context.Context, bodies [][]byte) (held int, err error) {
	if len(bodies) == 0 {
		return 0, errors.New("no prompt was answered of late")
	}
	_, err = testbed.Await(ctx, testbed.SettleTime, func(ctx context.Context) error {
		held = 0
		for i, body := range bodies {
			is, err := w.agree(ctx, body)
			if err != nil {
				return fmt.Errorf("prompt %d of %d: %w", i+1, len(bodies), err)
			}
			if is {
				held++
			}
		}
		return nil
	})
	if err == nil && held <= len(bodies)/2 {
		err = errors.New("most are held by no backend")
	}
	return held, err
}

// agree returns an error if two nodes disagree on which backends hold how much of a prompt, and
// reports whether any holds some. Where they would send it is not compared: the policy two-phase
// asks only for the load when a conversation begins, and all are idle.
func (w *World) agree(ctx context.Context, body []byte) (is bool, err error) {
	var first string
	for i, n := range w.Cluster.Nodes {
		d, err := n.Explain(ctx, body)
		if err != nil {
			return false, err
		}
		held := fmt.Sprintf("of %d blocks", d.ChainBlocks)
		for _, c := range d.Candidates {
			is = is || c.MatchedBlocks > 0
			if c.MatchedBlocks > 0 || !c.Eligible {
				held += fmt.Sprintf(", %d at %s (eligible: %t)", c.MatchedBlocks, c.Backend, c.Eligible)
			}
		}
		if i == 0 {
			first = held
		}
		if held != first {
			return false, fmt.Errorf("%s believes %s, but %s %s", w.Cluster.Nodes[0].Place.Name, first, n.Place.Name, held)
		}
	}
	return is, nil
}

// crash is what the Go runtime and the gateway write where something is wrong inside.
var crash = regexp.MustCompile(`(?m)^(panic: |fatal error: |goroutine \d+ \[|WARNING: DATA RACE|unexpected fault).*|.*(?:msg=panic|internal_error|"panic).*`)

// Crashes returns the log lines in a folder that show a panic, a race or an internal error.
func Crashes(dir string) ([]string, error) {
	logs, err := filepath.Glob(filepath.Join(dir, "node-*.log"))
	if err != nil {
		return nil, err
	}
	var found []string
	for _, path := range logs {
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, fmt.Errorf("read log: %w", err)
		}
		for _, line := range crash.FindAllString(string(text), 10) {
			found = append(found, filepath.Base(path)+": "+line)
		}
	}
	return found, nil
}

// RollingRestart restarts every node and then every backend, one by one and as an operator would.
// These steps excuse no failure.
func RollingRestart() iter.Seq[Fault] {
	var steps []Fault
	for i := range nodeCount {
		steps = append(steps, Fault{"a node is restarted", func(ctx context.Context, w *World, _ *rand.Rand, e *Event) error {
			return w.restartNode(ctx, w.Cluster.Nodes[i], e)
		}})
	}
	for i := range backendCount {
		steps = append(steps, Fault{"a backend is restarted", func(ctx context.Context, w *World, _ *rand.Rand, e *Event) error {
			e.Target = testbed.BackendID(i)
			return w.restartBackend(ctx, w.engines[i], e.Target)
		}})
	}
	return slices.Values(steps)
}

func (w *World) restartNode(ctx context.Context, n *testbed.Node, e *Event) error {
	e.Target = n.Place.Name
	if err := errors.Join(n.Signal(syscall.SIGTERM), n.Wait(ctx)); err != nil {
		return err
	}
	drained := time.Since(e.Began)
	ready, err := n.Restart(w.life, testbed.SettleTime)
	e.Detail = fmt.Sprintf("ended after %.1f s, ready %.1f s after its start", drained.Seconds(), ready.Seconds())
	return err
}

func (w *World) restartBackend(ctx context.Context, backend *testbed.Fakes, id string) error {
	admin := w.Cluster.Nodes[0]
	if err := admin.DrainBackend(ctx, id, true); err != nil {
		return err
	}
	drained := testbed.EachBackend(func(b clusterstatus.BackendStatus) bool { return b.ID != id || b.Health == "draining" && b.Active == 0 })
	if err := testbed.AwaitNodes(ctx, w.Cluster.Nodes, drained); err != nil {
		return err
	}
	backend.Close()
	return errors.Join(backend.Start(w.life, w.env), admin.DrainBackend(ctx, id, false))
}
