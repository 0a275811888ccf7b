package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"time"

	"kvca/bench/lab/soak"
	"kvca/bench/lab/testbed"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/load"
)

// A drill takes the first node out of a busy cluster and brings it back. Its load is of two kinds.
// Short requests at a fixed rate show whether clients are failed or delayed. Streams that are held
// open are a load that stands still, so that each node's view of it can be compared with what the
// backends serve.
type drill struct {
	name              string
	lasts             time.Duration // at least
	breakNode, repair func(context.Context, *testbed.Node) error
	// during are the goals once the node is gone.
	during []goal
	// serves is set if the node must go on serving its own clients.
	serves bool
	// maxDelay is how long requests may be delayed meanwhile, 0 for no promise.
	maxDelay time.Duration
}

// goal is a state of the cluster that is promised within a time.
type goal struct {
	what   string
	within time.Duration
	check  testbed.Check
}

// The load of a drill, for each node.
const (
	drillStreams = 16
	drillClients = 4
	drillRate    = 40
)

// healTime is how soon a cluster has recovered once its node is back.
const healTime = 20 * time.Second

var killDrill = drill{
	name: "kill -9",
	breakNode: func(_ context.Context, n *testbed.Node) error {
		n.Kill()
		return nil
	},
	repair: func(ctx context.Context, n *testbed.Node) error {
		_, err := n.Restart(ctx, testbed.SettleTime)
		return err
	},
	during: []goal{
		{"its load was gone", 2 * time.Second, onlyOthersLoad},
		{"its backends had other owners", 6 * time.Second, othersOwnAll},
	},
}

var stopDrill = drill{
	name: "SIGSTOP", lasts: 5 * time.Second, maxDelay: 60 * time.Millisecond,
	breakNode: func(_ context.Context, n *testbed.Node) error { return n.Signal(syscall.SIGSTOP) },
	repair:    func(_ context.Context, n *testbed.Node) error { return n.Signal(syscall.SIGCONT) },
}

func othersOwnAll(ctx context.Context, all []*testbed.Node) error { return testbed.Owned(ctx, all[1:]) }

// onlyOthersLoad checks that no remaining node counts more requests than those nodes can have.
func onlyOthersLoad(ctx context.Context, all []*testbed.Node) error {
	statuses, err := testbed.Statuses(ctx, all[1:])
	if err != nil {
		return err
	}
	for _, s := range statuses {
		active := 0
		for _, b := range s.Backends {
			active += int(b.Active)
		}
		if most := len(statuses) * (drillStreams + drillClients); active > most {
			return fmt.Errorf("%s counts %d requests, want %d at most", s.Node, active, most)
		}
	}
	return nil
}

// drillFakes are backends whose streams begin at once and last for minutes.
func drillFakes() load.FakeConfig {
	cfg := clusterFakes(20 * time.Millisecond)
	cfg.ChunkDelay = 15 * time.Second
	return cfg
}

// drills kills a node and stops one.
func drills(f *flag.FlagSet) scenario {
	rounds := f.Int("rounds", 1, "times that each is done, each time to the next node")
	nodes := f.Int("nodes", clusterNodes, "nodes")
	return func(ctx context.Context, r *rig) error {
		err := r.setUp(ctx, drillFakes(), *nodes)
		for i := 0; i < 2**rounds && err == nil; i++ {
			err = r.runDrill(ctx, []drill{killDrill, stopDrill}[i%2])
			// A drill hits the first node. After each pair of a kill and a stop, the next node becomes the first.
			r.nodes = slices.Concat(r.nodes[i%2:], r.nodes[:i%2])
		}
		return err
	}
}

// partition cuts a node off over a lossy wire. Without network namespaces it says so and succeeds.
func partition(f *flag.FlagSet) scenario {
	lasts := f.Duration("time", 30*time.Second, "how long the node is cut off")
	return func(ctx context.Context, r *rig) (err error) {
		lab, err := testbed.NewLab(ctx, clusterNodes, testbed.NetFaults{Delay: 500 * time.Microsecond, Loss: 0.01})
		if errors.Is(err, testbed.ErrNoNamespaces) {
			r.Printf("left out: %v\n", err)
			return nil
		} else if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, lab.Close()) }()
		defer r.tearDown()
		cfg := drillFakes()
		cfg.Host = lab.Machine()
		if err := r.setUpAt(ctx, cfg, lab.Places()); err != nil {
			return err
		}
		return r.runDrill(ctx, partitionDrill(lab, *lasts))
	}
}

func partitionDrill(lab *testbed.Lab, lasts time.Duration) drill {
	return drill{
		name: fmt.Sprintf("a partition of %v, otherwise 500 us delay and 1 %% loss each way", lasts), lasts: lasts, serves: true,
		breakNode: func(context.Context, *testbed.Node) error {
			lab.Isolate(0)
			return nil
		},
		repair: func(context.Context, *testbed.Node) error {
			lab.Heal()
			return nil
		},
		during: []goal{{"each side had its own owners", healTime, func(ctx context.Context, all []*testbed.Node) error {
			return errors.Join(testbed.Owned(ctx, all[:1]), othersOwnAll(ctx, all))
		}}},
	}
}

// runDrill checks a drill's promises.
func (r *rig) runDrill(ctx context.Context, d drill) error {
	r.Printf("%s; %d nodes, each with %d requests a second and %d held streams:\n", d.name, len(r.nodes), drillRate, drillStreams)
	exact := func(ctx context.Context, all []*testbed.Node) error { return testbed.Exact(ctx, all, r.fakes.Stats) }
	victim, serving := r.nodes[0], r.nodes[1:]
	if d.serves {
		serving = r.nodes
	}
	streams, leave := context.WithCancel(ctx)
	defer leave()
	if err := errors.Join(r.holdStreams(streams, r.nodes), testbed.AwaitNodes(ctx, r.nodes, exact)); err != nil {
		return err
	}
	stopOwn, stopOthers := r.startRequests(ctx, r.nodes[:1]), r.startRequests(ctx, r.nodes[1:])
	defer stopOwn()
	defer stopOthers()

	if err := errors.Join(load.Sleep(ctx, 500*time.Millisecond), d.breakNode(ctx, victim)); err != nil {
		return err
	}
	began := time.Now()
	r.checkGoals(ctx, began, d.during...)
	// These streams are a load that the other side has to learn of later.
	err := errors.Join(load.Sleep(ctx, d.lasts-time.Since(began)), r.holdStreams(streams, serving))

	began = time.Now()
	if err := errors.Join(err, d.repair(ctx, victim)); err != nil {
		return err
	}
	r.checkGoals(ctx, began, goal{"all nodes saw each other again", healTime, testbed.Whole}, goal{"they agreed on owners", healTime, testbed.Owned})
	own, seen := stopOwn(), stopOthers()
	r.checkGoals(ctx, began, goal{"every load was exact", healTime, exact})
	if d.serves {
		seen.Merge(own)
		r.checkGoals(ctx, began, goal{"each side had the other's locations", healTime, testbed.SameMaps})
	}
	r.checkRequests(seen, d.maxDelay)
	leave()
	r.checkAtRest(ctx)
	r.CheckNil(testbed.AwaitSameMaps(ctx, r.nodes), "all block maps are the same")
	return nil
}

// checkGoals waits for one goal after the other. A state that never comes fails the command, and one that comes late does not.
func (r *rig) checkGoals(ctx context.Context, began time.Time, goals ...goal) {
	for _, g := range goals {
		err := testbed.AwaitNodes(ctx, r.nodes, g.check)
		took := time.Since(began)
		if err != nil {
			r.CheckNil(err, "%s", g.what)
			continue
		}
		r.Goal(took.Seconds(), g.within.Seconds(), "%s after %s s; at most %v", g.what, secs(took), g.within)
	}
}

func (r *rig) checkRequests(seen *load.Result, maxDelay time.Duration) {
	if seen.OK == 0 {
		seen.Err = cmp.Or(seen.Err, errors.New("no request was sent"))
	}
	r.CheckNil(seen.Err, "%d of %d requests failed at the nodes that serve", seen.Failed, seen.OK+seen.Failed)
	if delay := seen.Latency.Max() - r.fakes.Config.Delay; maxDelay > 0 {
		r.Goal(delay.Seconds(), maxDelay.Seconds(), "the slowest was delayed by %s ms; at most %v", millis(delay), maxDelay)
	}
}

func (r *rig) startRequests(ctx context.Context, nodes []*testbed.Node) (stop func() *load.Result) {
	loop := clients(nodes, r.newPrompts(2<<10))
	loop.Connections, loop.Rate = drillClients*len(nodes), float64(drillRate*len(nodes))
	return loop.Start(ctx)
}

// holdStreams opens streams at each node, which stay open until ctx ends.
func (r *rig) holdStreams(ctx context.Context, nodes []*testbed.Node) error {
	for _, n := range slices.Repeat(nodes, drillStreams) {
		r.seed++
		leave, err := load.Hold(n.Client, load.Chat(model, 2<<10, true, r.seed), requestTime)
		if err != nil {
			return err
		}
		context.AfterFunc(ctx, leave)
	}
	return nil
}

// endure keeps a cluster busy while one thing after the other goes wrong.
func endure(f *flag.FlagSet) scenario {
	lasts := f.Duration("time", time.Minute, "how long faults are done")
	pause := f.Duration("pause", time.Second, "mean time between a fault that has healed and the next")
	rate := f.Float64("rate", 120, "requests a second")
	maxActive := f.Int("max-active", 3, "kvca's own, for engines of weight 1 and 2; 0 for no queue")
	only := f.String("only", "", "do only faults whose names contain this")
	joined := f.Bool("joined", false, "give one node only --join, and draw an operator's faults")
	return func(ctx context.Context, r *rig) error {
		// A long run would fill the maps, so its locations expire early.
		expires := *lasts > 5*time.Minute
		if expires {
			r.env.KvcaFlags = append(r.env.KvcaFlags, "--ttl", "2m")
		}
		w := r.newWorld(*rate, *maxActive)
		if *joined {
			w.HasJoinedNode = true
			w.Clients.Only = []soak.Kind{soak.Chat, soak.Stream, soak.Stream}
		}
		return r.inWorld(ctx, w, func(w *soak.World) error {
			err := w.Run(ctx, w.RandomFaults(*only, *lasts, *pause))
			if !expires {
				r.CheckNil(testbed.AwaitSameMaps(ctx, w.Cluster.Nodes), "all block maps were the same")
			}
			return err
		})
	}
}

// rolling restarts all nodes and backends under a load of chats and streams.
func rolling(f *flag.FlagSet) scenario {
	rate := f.Float64("rate", 200, "requests a second, as far as answers come in time")
	delay := f.Duration("drain-delay", time.Second, "kvca's own; below 100 ms load balancers notice too late, and requests fail")
	return func(ctx context.Context, r *rig) error {
		r.env.KvcaFlags = append(r.env.KvcaFlags, "--drain-delay", delay.String())
		return r.inWorld(ctx, r.newWorld(*rate, 0), func(w *soak.World) error {
			w.Clients.Only = []soak.Kind{soak.Chat, soak.Stream}
			w.Recent = 6 * time.Second // restarted backends have lost the earlier prompts
			return w.Run(ctx, soak.RollingRestart())
		})
	}
}

// attentionBySeed gives the default seed, 1, linear attention.
var attentionBySeed = []engine.Attention{engine.FullAttention, engine.LinearAttention, engine.SlidingWindow}

func (r *rig) newWorld(rate float64, maxActive int) *soak.World {
	w := &soak.World{Recent: time.Minute, MaxActive: maxActive, Clients: soak.Clients{Model: model, Rate: rate, Workers: 64, Seed: r.seed}}
	w.Attention = attentionBySeed[r.seed%uint64(len(attentionBySeed))]
	return w
}

func (r *rig) inWorld(ctx context.Context, w *soak.World, do func(*soak.World) error) error {
	err := w.Start(ctx, &r.env, r.Writer)
	if err == nil {
		err = do(w)
	}
	return errors.Join(err, w.Close())
}

const (
	// cancelTime is how soon a backend must see that the client has gone.
	cancelTime = 50 * time.Millisecond
	// cancelCheckTime is when no request may be left at a backend, even on a busy machine.
	cancelCheckTime = time.Second
	// leaveWithin is the time over which the clients of a stage leave. A prefill takes twice as long.
	leaveWithin = 150 * time.Millisecond
)

// leaveStage is a part of a request in which clients leave.
type leaveStage struct {
	name string
	// upload clients send only a part of the request, so that no backend sees it.
	upload, stream bool
	from           time.Duration // the earliest time to leave
}

var leaveStages = []leaveStage{
	{name: "upload", upload: true},
	{name: "prefill"},
	{name: "prefill of a stream", stream: true},
	{name: "stream", stream: true, from: 2 * leaveWithin},
}

// leavers lets clients disconnect and looks for what they leave behind.
func leavers(f *flag.FlagSet) scenario {
	count := f.Int("clients", 250, "clients that leave at each stage")
	return func(ctx context.Context, r *rig) error {
		cfg := load.DefaultFakeConfig()
		cfg.Delay, cfg.ChunkDelay, cfg.Chunks = 2*leaveWithin, 10*time.Millisecond, 100
		for _, stage := range leaveStages {
			if err := r.setUp(ctx, cfg, 1); err != nil {
				return err
			}
			r.Printf("%d clients leave during the %s:\n", *count, stage.name)
			if err := r.checkLeavers(ctx, stage, *count); err != nil {
				return err
			}
		}
		return nil
	}
}

func (r *rig) checkLeavers(ctx context.Context, stage leaveStage, count int) error {
	node := r.nodes[0]
	before, err := node.Handles(ctx)
	if err != nil {
		return err
	}
	left, err := stage.run(ctx, node.Client, count)
	r.CheckNil(err, "no client was cut off before it left")
	r.checkAtRest(ctx)
	after, err := node.AwaitHandles(ctx, before)
	r.CheckNil(err, "the node had %+v before and %+v after", before, after)
	_ = load.Sleep(ctx, cancelCheckTime) // an interrupt fails the next query
	stats, err := r.fakes.Stats(ctx)
	if err != nil {
		return err
	}
	var delays load.Histogram
	for _, s := range stats.Served {
		delays.Add(s.Ended.Sub(left[s.Conversation]))
	}
	r.Check(stats.Active() == 0 && (stage.upload || delays.Count() > 0), "%d reached a backend, and %d still run there", delays.Count(), stats.Active())
	r.Goal(delays.Max().Seconds(), cancelTime.Seconds(), "they ended there after %s ms at the median, and the last after %s ms; at most %v",
		millis(delays.Quantile(0.5)), millis(delays.Max()), cancelTime)
	return nil
}

// run returns when each client left, by its conversation number.
func (s leaveStage) run(ctx context.Context, addr string, count int) ([]time.Time, error) {
	left, errs := make([]time.Time, count), make([]error, count)
	var running sync.WaitGroup
	for first := range connections {
		running.Go(func() {
			for i := first; i < count && ctx.Err() == nil; i += connections {
				request := load.Request(load.Marked(load.Chat(model, 32<<10, s.stream, uint64(i)), i))
				if s.upload {
					request = request[:rand.IntN(len(request))]
				}
				left[i], errs[i] = load.Leave(addr, request, s.from+rand.N(leaveWithin))
			}
		})
	}
	running.Wait()
	return left, errors.Join(errs...)
}
