package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"kvca/bench/lab/report"
	"kvca/bench/lab/testbed"
	"kvca/bench/sim/load"
)

// contender is a gateway under measurement.
type contender struct {
	*testbed.Gateway
	version   string
	idle, end testbed.Usage
	// requests are its own for each workload, since conversations must not move between gateways.
	requests map[workload]load.Requests
	// cost holds CPU per request in microseconds, by round.
	cost map[workload][]float64
	// latency holds the p99 of the last round.
	latency map[workload]time.Duration
	failed  int64
	err     error
}

type cpuRun struct {
	*settings
	rounds     int
	slice      time.Duration
	chunkDelay time.Duration
	workloads  []workload
	earlier    string
}

// runCPU measures the CPU time of a request: the gateways take turns, so that other load on the
// machine affects them equally.
//
// Here a "peer" is another cache-aware gateway, and the "floor" is a bare Go reverse proxy, called plain. A "slice" is one
// gateway's time with one workload in a round. A "paced" stream sends its tokens at a real engine's speed.
func runCPU(ctx context.Context, args []string) (err error) {
	c := &cpuRun{settings: newSettings("cpu", "all")}
	c.flags.IntVar(&c.rounds, "rounds", 5, "rounds, of which the median is taken")
	c.flags.DurationVar(&c.slice, "slice", 4*time.Second, "time of one gateway with one kind of request in one round")
	c.flags.DurationVar(&c.chunkDelay, "chunk-delay", 0, "time between two chunks of a stream; 0 sends them back to back")
	only := c.flags.String("only", "", "measure only workloads whose names contain this, such as \"growing, 400 kB\"")
	c.flags.StringVar(&c.earlier, "earlier", "", "path of another kvca that takes turns with the gateways")
	sizes := c.flags.String("nodes", "", "instead of gateways, clusters of these sizes, such as 3,8,16")
	rate := c.flags.Float64("rate", 1000, "requests a second that each cluster gets")
	if err := c.parse(args); err != nil {
		return err
	}
	if *sizes != "" {
		ns, err := parseNodeCounts(*sizes)
		if err != nil {
			return err
		}
		return runClusterCPU(ctx, c, ns, *rate)
	}
	if c.workloads, err = chooseWorkloads(*only); err != nil {
		return err
	}
	names, err := testbed.ChooseGateways(c.gateways)
	if err != nil {
		return err
	}
	cfg := load.DefaultFakeConfig()
	cfg.ChunkDelay = c.chunkDelay
	r, err := newRig(ctx, c.settings, cfg)
	if err != nil {
		return err
	}
	defer func() { err = r.close(errors.Join(err, ctx.Err())) }()
	list, err := c.startAll(ctx, r, names)
	defer closeAll(list)
	if err != nil {
		return err
	}
	if c.earlier != "" {
		r.env.Kvca = c.earlier
		earlier, err := c.startAll(ctx, r, []string{"kvca"})
		defer closeAll(earlier)
		if err != nil {
			return err
		}
		list = append(list, earlier...)
	}
	if err := c.measure(ctx, list); err != nil {
		return err
	}
	c.print(r, list)
	return nil
}

// startAll starts those that are installed and says which are not.
func (c *cpuRun) startAll(ctx context.Context, r *rig, names []string) ([]*contender, error) {
	var list []*contender
	for _, name := range names {
		g, err := r.start(ctx, name)
		if ctx.Err() != nil {
			return list, ctx.Err()
		}
		if err != nil {
			r.Printf("* left out: %s\n", errorSummary(err))
			continue
		}
		usage, err := testbed.UsageOf(g.PID)
		list = append(list, &contender{
			Gateway: g, version: testbed.GatewayVersion(ctx, name, &r.env), idle: usage,
			requests: c.newRequests(name), cost: map[workload][]float64{}, latency: map[workload]time.Duration{},
		})
		if err == nil && (name == "kvca" || name == testbed.Production) {
			err = fillBlockMap(ctx, g.Addr, c.seed)
		}
		if err != nil {
			return list, err
		}
	}
	if len(list) == 0 {
		return nil, errors.New("no gateway could be started")
	}
	return list, nil
}

func (c *cpuRun) newRequests(gateway string) map[workload]load.Requests {
	requests := map[workload]load.Requests{}
	for _, w := range c.workloads {
		c.seed++
		if gateway == testbed.Production {
			requests[w] = w.requests(testbed.ProductionAlias, c.seed).WithKey(testbed.TenantKey(0))
		} else {
			requests[w] = w.requests(model, c.seed)
		}
	}
	return requests
}

// fillBlockMap sends more new text than a block map of the default size holds, so that each block
// learned afterwards evicts another, as on a node that has run for long.
func fillBlockMap(ctx context.Context, addr string, seed uint64) error {
	const prompts, promptBytes = 3000, 400_000
	loop := load.Closed{
		Addrs: []string{addr}, Connections: connections, Requests: load.Distinct(model, promptBytes, prompts, seed),
		Duration: time.Minute, Timeout: requestTime,
	}
	if res := loop.Run(ctx); res.OK < prompts {
		return errors.Join(fmt.Errorf("fill the block map: %d of %d prompts were answered", res.OK, prompts), res.Err)
	}
	return nil
}

func closeAll(list []*contender) {
	for _, g := range list {
		g.Close()
	}
}

func (c *cpuRun) measure(ctx context.Context, list []*contender) error {
	order := slices.Clone(list)
	for range c.rounds {
		for _, w := range c.workloads {
			if err := c.measureRound(ctx, order, w); err != nil {
				return err
			}
		}
		slices.Reverse(order) // the first pays for the change of the workload
	}
	for _, g := range list {
		usage, err := testbed.UsageOf(g.PID)
		if err != nil {
			return fmt.Errorf("read usage of %s: %w", g.Name, err)
		}
		g.end = usage
	}
	return nil
}

// turnTime is about how long one gateway is loaded at a time. The speed of a shared machine changes
// by a third within seconds, so a slice is taken in several turns.
const turnTime = 400 * time.Millisecond

// maxPacedTurns bounds the turns of paced streams in one round. Each lasts as long as its streams, about 6 s.
const maxPacedTurns = 3

// measureRound gives each gateway one slice of a workload.
func (c *cpuRun) measureRound(ctx context.Context, list []*contender, w workload) error {
	turns := max(c.slice/turnTime, 1)
	if w == pacedStreams {
		turns = min(turns, maxPacedTurns)
	}
	cpu, results := make([]time.Duration, len(list)), make([]load.Result, len(list))
	for turn := range int(turns) * len(list) {
		k := turn % len(list)
		loop := load.Closed{Addrs: []string{list[k].Addr}, Connections: connections, Requests: list[k].requests[w], Duration: c.slice / turns / 8, Timeout: requestTime}
		if w == pacedStreams {
			// Each client opens one stream within the first second, so their chunks don't come in step.
			loop.Connections, loop.Rate, loop.Duration = pacedClients, pacedClients, time.Second
		} else {
			loop.Run(ctx) // warms up
			loop.Duration = c.slice / turns
		}
		before, errBefore := testbed.UsageOf(list[k].PID)
		results[k].Merge(loop.Run(ctx))
		after, errAfter := testbed.UsageOf(list[k].PID)
		if err := cmp.Or(ctx.Err(), errBefore, errAfter); err != nil {
			return fmt.Errorf("measure %s: %w", list[k].Name, err)
		}
		cpu[k] += after.CPU - before.CPU
	}
	for k, g := range list {
		res := &results[k]
		g.failed, g.err = g.failed+res.Failed, cmp.Or(g.err, res.Err)
		if res.OK > 0 {
			g.cost[w] = append(g.cost[w], float64(cpu[k].Microseconds())/float64(res.OK))
			g.latency[w] = res.Latency.Quantile(0.99)
		}
	}
	return nil
}

// clusterShapes are the kinds of request, in the order in which they are sent: the follow-ups
// continue the prompts before them.
var clusterShapes = [...]struct {
	name     string
	bytes    int
	requests func(model string, bytes int, count int64, seed uint64) load.Requests
}{
	{"2 kB, new", 2 << 10, load.Distinct},
	{"2 kB, follow-ups", 2 << 10, load.FollowUps},
	{"32 kB, new", 32 << 10, load.Distinct},
}

// nodeGroup is some clusters of equal size: one of n nodes, or as a control n of one node.
type nodeGroup struct {
	clusters, size int
	cost           [len(clusterShapes)][]float64 // CPU microseconds of a request, by round
	idle           []float64                     // cores, by round
}

// runClusterCPU measures the CPU of a request in clusters of several sizes at the same total rate.
// The groups take turns, and only one runs at a time.
func runClusterCPU(ctx context.Context, c *cpuRun, sizes []int, rate float64) (err error) {
	fakes := load.DefaultFakeConfig()
	fakes.Backends = 64
	r, err := newClusterRig(ctx, c.settings, fakes)
	if err != nil {
		return err
	}
	defer func() { err = r.close(errors.Join(err, ctx.Err())) }()
	var groups []*nodeGroup
	for _, n := range sizes {
		groups = append(groups, &nodeGroup{clusters: n, size: 1}, &nodeGroup{clusters: 1, size: n})
	}
	slice := c.slice * 5 / 16 // shorter than -slice, since a group's turn takes five and a half of these
	for turn := range c.rounds * len(groups) {
		if err := groups[turn%len(groups)].measure(ctx, r, rate, slice); err != nil {
			return err
		}
	}
	r.Printf("CPU microseconds of a request, all nodes together less their idle CPU; in parentheses times %d nodes\n", sizes[0])
	r.Printf("Medians of %d rounds of %v in turns, %.0f requests a second, %d backends\n\n", c.rounds, slice, rate, fakes.Backends)
	t := &report.Table{Header: []string{"request", "nodes", "no cluster", "one cluster"}}
	for i, s := range clusterShapes {
		cost := func(group int) float64 { return median(groups[group].cost[i]) }
		for k, n := range sizes {
			t.Add(s.name, n, cell(cost(2*k), cost(0)), cell(cost(2*k+1), cost(1)))
		}
	}
	for k, n := range sizes {
		t.Add("idle, ms a second", n, int(1e3*median(groups[2*k].idle)), int(1e3*median(groups[2*k+1].idle)))
	}
	r.Printf("%s\n", t)
	return nil
}

// measure starts the group's nodes, and gives one slice each to warming up, idling and every shape.
func (g *nodeGroup) measure(ctx context.Context, r *rig, rate float64, slice time.Duration) error {
	var nodes []*testbed.Node
	for range g.clusters {
		c, err := r.cluster(ctx, g.size)
		if err != nil {
			return err
		}
		defer c.Close()
		nodes = append(nodes, c.Nodes...)
	}
	res := &load.Result{}
	send := func(requests load.Requests) error {
		loop := clients(nodes, requests)
		loop.Connections, loop.Rate, loop.Duration = 8, rate, slice // few, since each dials every node
		res = loop.Run(ctx)
		return res.Err
	}
	if err := send(r.newPrompts(2 << 10)); err != nil {
		return err
	}
	if err := load.Sleep(ctx, slice/2); err != nil {
		return err
	}
	var cpu, took [len(clusterShapes)]float64 // seconds a request
	for i, s := range clusterShapes {
		used, passed, err := cpuDuring(nodes, func() error { return send(s.requests(model, s.bytes, endless, r.seed+uint64(s.bytes))) })
		if err != nil {
			return err
		}
		cpu[i], took[i] = used/float64(res.OK), passed/float64(res.OK)
	}
	// Idling comes last, or the gossip of the start would be taken off the requests.
	idle, idled, err := cpuDuring(nodes, func() error { return load.Sleep(ctx, slice) })
	g.idle = append(g.idle, idle/idled)
	for i := range cpu {
		g.cost[i] = append(g.cost[i], 1e6*(cpu[i]-took[i]*idle/idled))
	}
	return err
}

// cpuDuring returns the CPU that the nodes use while do runs, and the time that passes, in seconds.
func cpuDuring(nodes []*testbed.Node, do func() error) (cpu, took float64, err error) {
	before, errBefore := cpuOf(nodes)
	began := time.Now()
	err = do()
	after, errAfter := cpuOf(nodes)
	return (after - before).Seconds(), time.Since(began).Seconds(), errors.Join(errBefore, err, errAfter)
}

// peerGoal is the most CPU that kvca should take, as a multiple of the cheapest cache-aware peer's.
const peerGoal = 0.6

// The goals for paced streams, where the kernel does most of the work: as a multiple of the cheapest
// cache-aware peer's CPU, and of nginx's.
const pacedPeerGoal, pacedNginxGoal = 0.8, 1.25

// floorGoals are the same as multiples of the bare proxy's.
var floorGoals = map[workload]float64{{growingPrompts, largeShape}: 1.6, {newPrompts, largeShape}: 2.3}

// print writes a table for each kind of prompt, and then the checks and goals.
func (c *cpuRun) print(r *rig, list []*contender) {
	r.Printf("\nCPU microseconds of a request, medians of %d rounds of %v, %d connections, 4 backends; in parentheses times the floor (plain)\n\n",
		c.rounds, c.slice, connections)
	if slices.Contains(c.workloads, pacedStreams) {
		r.Printf("A paced stream has %d chunks, %v apart; %d are open at once. Other streams have 20 chunks, %v apart.\n\n",
			load.PacedChunks, load.PacedChunkDelay, pacedClients, c.chunkDelay)
	}
	for _, kind := range promptKinds {
		columns := slices.DeleteFunc(slices.Clone(c.workloads), func(w workload) bool { return w.kind != kind })
		if len(columns) > 0 {
			r.Printf("%s\n", costTable(list, columns))
		}
	}
	first := c.workloads[0]
	t := &report.Table{Header: []string{"gateway", fmt.Sprintf("p99 (%v), ms", first), "start, s", "RSS idle, MB", "RSS after, MB", "failed"}}
	for _, g := range list {
		t.Add(g.Name+" "+g.version, millis(g.latency[first]), fmt.Sprintf("%.2f", g.Started.Seconds()), megabytes(g.idle.RSS), megabytes(g.end.RSS), g.failed)
	}
	r.Printf("%s\n", t)
	for _, g := range list {
		if g.err != nil {
			r.Printf("* %s, first failure: %.300v\n", g.Name, g.err)
		}
	}
	for _, w := range c.workloads {
		checkCost(r.Writer, list, w)
	}
	if own := slices.IndexFunc(list, func(g *contender) bool { return g.Name == "kvca" }); c.earlier != "" && own >= 0 && own < len(list)-1 {
		ratio, margin := compareCost(list[own], list[len(list)-1])
		r.Printf("* kvca takes %.3f ± %.3f times the CPU of -earlier, over all rounds and workloads\n", ratio, margin)
	}
}

// compareCost returns the geometric mean of a's CPU over b's in the same round, and twice its standard error. The
// latter is NaN for fewer than two rounds.
func compareCost(a, b *contender) (ratio, margin float64) {
	var n, sum, squares float64
	for w, costs := range a.cost {
		for round := range min(len(costs), len(b.cost[w])) {
			difference := math.Log(costs[round] / b.cost[w][round])
			n++
			sum += difference
			squares += difference * difference
		}
	}
	ratio = math.Exp(sum / n)
	return ratio, 2 * ratio * math.Sqrt((squares-sum*sum/n)/(n-1)/n)
}

func costTable(list []*contender, columns []workload) *report.Table {
	t := &report.Table{Header: []string{string(columns[0].kind) + " prompts"}}
	for _, w := range columns {
		t.Header = append(t.Header, w.shape.name)
	}
	for _, g := range list {
		row := []any{g.Name + " " + g.version}
		for _, w := range columns {
			row = append(row, cell(median(g.cost[w]), costOf(list, "plain", w)))
		}
		t.Add(row...)
	}
	return t
}

// checkCost compares kvca with the floor and with the cheapest cache-aware peer, where those ran.
func checkCost(out *report.Writer, list []*contender, w workload) {
	if !slices.ContainsFunc(list, func(g *contender) bool { return g.Name == "kvca" }) {
		return
	}
	own := costOf(list, "kvca", w)
	if own == 0 {
		out.Check(false, "%v: kvca served no request", w)
		return
	}
	if floor, goal := costOf(list, "plain", w), floorGoals[w]; floor > 0 && goal > 0 {
		out.Goal(own/floor, goal, "%v takes %.2f times the floor; at most %.1f", w, own/floor, goal)
	}
	goal := peerGoal
	if w == pacedStreams {
		goal = pacedPeerGoal
		if nginx := costOf(list, "nginx", w); nginx > 0 {
			out.Goal(own/nginx, pacedNginxGoal, "%v takes %.2f times nginx; at most %.2f", w, own/nginx, pacedNginxGoal)
		}
	}
	cheapest, ratio := "", 0.0
	for _, peer := range testbed.Peers() {
		if cost := costOf(list, peer, w); cost > 0 && own/cost > ratio {
			cheapest = peer
			ratio = own / cost
		}
	}
	if cheapest != "" {
		out.Goal(ratio, 1, "%v takes less than every cache-aware peer", w)
		out.Goal(ratio, goal, "%v takes %.2f times %s; at most %.1f", w, ratio, cheapest, goal)
	}
	if cost := costOf(list, testbed.Production, w); cheapest != "" && cost > 0 && w.shape == largeShape {
		ratio := cost / costOf(list, cheapest, w)
		out.Goal(ratio, 1, "%v with tenants, salts, an alias and an access log takes %.2f times the plain turn of %s; less than 1", w, ratio, cheapest)
	}
}

// costOf is the median cost of the first gateway of that name, 0 if it was not measured.
func costOf(list []*contender, name string, w workload) float64 {
	i := slices.IndexFunc(list, func(g *contender) bool { return g.Name == name })
	if i < 0 {
		return 0
	}
	return median(list[i].cost[w])
}

func cell(cost, floor float64) string {
	switch {
	case cost == 0:
		return "none served"
	case floor == 0:
		return fmt.Sprintf("%.0f", cost)
	}
	return fmt.Sprintf("%.0f (%.2f)", cost, cost/floor)
}

// median is the middle value, the mean of both where there are two; 0 of none.
func median(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	v := slices.Sorted(slices.Values(values))
	return (v[(len(v)-1)/2] + v[len(v)/2]) / 2
}

// promptKind says how much of a prompt a gateway has seen before.
type promptKind string

const (
	growingPrompts  promptKind = "growing"
	newPrompts      promptKind = "new"
	repeatedPrompts promptKind = "repeated"
)

var promptKinds = []promptKind{growingPrompts, newPrompts, repeatedPrompts}

// shape is the size of a request, and whether its answer is streamed.
type shape struct {
	name   string
	bytes  int
	stream bool
}

var (
	largeShape = shape{"400 kB", 400_000, false}
	shapes     = []shape{{"2 kB", 2 << 10, false}, {"32 kB", 32 << 10, false}, largeShape, {"2 kB, streamed", 2 << 10, true}}
)

// pacedStreams is the workload that is most like real use. Its cost is the cost of the chunks, so
// one kind of prompt is enough.
var pacedStreams = workload{newPrompts, shape{"2 kB, paced stream", 2 << 10, true}}

// pacedClients is how many paced streams are open at once.
const pacedClients = 400

// workload is one kind of request whose CPU is measured.
type workload struct {
	kind  promptKind
	shape shape
}

func (w workload) String() string { return string(w.kind) + ", " + w.shape.name }

// requests returns a source for loops of as many clients as connections.
func (w workload) requests(model string, seed uint64) load.Requests {
	if w.kind == growingPrompts {
		return load.Growing(model, w.shape.bytes, w.shape.stream, connections, seed)
	}
	chat := load.Chat(model, w.shape.bytes, w.shape.stream, seed)
	if w == pacedStreams {
		chat = load.Paced(chat)
	}
	if w.kind == newPrompts {
		return load.NewChats(chat)
	}
	// Fake backends forget unmarked bodies once they have seen many, which would look like a small cache.
	return load.Same(load.Marked(chat, 0))
}

// chooseWorkloads returns the workloads whose names contain part, or an error if there is none.
func chooseWorkloads(part string) ([]workload, error) {
	var chosen []workload
	for _, kind := range promptKinds {
		for _, s := range shapes {
			chosen = append(chosen, workload{kind, s})
		}
	}
	chosen = slices.DeleteFunc(append(chosen, pacedStreams), func(w workload) bool { return !strings.Contains(w.String(), part) })
	if len(chosen) == 0 {
		return nil, fmt.Errorf("-only is %q, want a part of a name such as %q", part, workload{growingPrompts, largeShape})
	}
	return chosen, nil
}
