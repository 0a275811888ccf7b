package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"

	"kvca/bench/sim/demo"
	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/node/config"
	"kvca/internal/timing"
)

// demoSettings holds the settings of `kvca demo`.
type demoSettings struct {
	// listen and admin are the first node's addresses. All other nodes use free ports.
	listen, admin string
	// anyListen and anyAdmin allow another port if the default is in use.
	anyListen, anyAdmin bool

	nodes    int
	backends int
	sessions int
	profile  string
	speed    float64
	precise  bool
	split    bool
	duration time.Duration // 0 for no end
	script   demo.Script
	// program is os.Args[0], for the example commands.
	program string
}

// The demo's default size. Real-time engines give realistic latencies. This many conversations keep
// eight of them busy without saturating two cores.
const (
	demoNodes    = 3
	demoBackends = 8
	demoSessions = 64
	demoSpeed    = 1
)

func demoCommand() *cli.Command {
	return &cli.Command{
		Name:  "demo",
		Usage: "run three nodes on simulated backends, and compare them with round-robin",
		Description: examples("kvca demo --duration 1m") + "\n\n" +
			"Runs two gateways in this process, each in front of simulated backends of its own, and runs the same conversations\n" +
			"with both. One is a cluster of --nodes nodes with the policy cost, the first of them on --listen, where each turn of\n" +
			"a conversation goes to a random node; the other is a single node with round-robin. The table shows what the\n" +
			"clients of each see. Needs no engine and no GPU. Ctrl-C ends it.\n\n" +
			"With --precise the backends publish KV cache events, as vLLM and SGLang do, and the cluster routes by them. A line\n" +
			"\"precise index\" then says how many blocks it knows, and how many cached tokens it predicted and engines reported.\n\n" +
			"With --split half of the cluster's backends are prefill engines. They compute every prompt, as with `serve --split\n" +
			"always`, and hand the KV cache to the backend that generates the response. A line \"split\" counts these requests.",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "listen", Usage: "`ADDRESS` for clients; another port if the default is taken", Value: "127.0.0.1:8080"},
			&cli.StringFlag{Name: "admin", Usage: "`ADDRESS` of the admin API; another port if the default is taken", Value: "127.0.0.1:8081"},
			&cli.IntFlag{Name: "nodes", Usage: "`N` nodes in the cluster", Value: demoNodes},
			&cli.IntFlag{Name: "backends", Usage: "`N` simulated backends for each gateway", Value: demoBackends},
			&cli.IntFlag{Name: "sessions", Usage: "`N` concurrent conversations per gateway", Value: demoSessions},
			&cli.StringFlag{Name: "profile", Usage: "`PROFILE` of the backends: " + engine.ProfileNames, Value: "8b"},
			&cli.Float64Flag{Name: "speed", Usage: "the backends are `X` times as fast as real ones", Value: demoSpeed},
			&cli.BoolFlag{Name: "precise", Usage: "route by the backends' KV events", DisableDefaultText: true},
			&cli.BoolFlag{Name: "split", Usage: "run prefill and decode on different backends", DisableDefaultText: true},
			&cli.DurationFlag{Name: "duration", Usage: "stop after `DURATION`; 0 to run until Ctrl-C", DefaultText: "0s"},
			&cli.Uint64Flag{Name: "seed", Usage: "`SEED` of the conversations", Value: 1},
		},
		Action: func(c *cli.Context) error {
			d := &demoSettings{
				listen: c.String("listen"), anyListen: !c.IsSet("listen"),
				admin: c.String("admin"), anyAdmin: !c.IsSet("admin"),
				nodes: c.Int("nodes"), backends: c.Int("backends"), sessions: c.Int("sessions"), profile: c.String("profile"),
				program: os.Args[0], speed: c.Float64("speed"), precise: c.Bool("precise"), split: c.Bool("split"),
				duration: c.Duration("duration"), script: demo.DefaultScript(demoModel, c.Uint64("seed")),
			}
			if err := d.check(); err != nil {
				return err
			}
			return runDemo(c, d)
		},
	}
}

// Limits of the demo's size. Each session connects to each node, and each backend is a server.
const (
	maxDemoNodes    = 16
	maxDemoBackends = 256
	maxDemoSessions = 4096
	maxDemoSpeed    = 200 // beyond it, simulated backends measure the machine
)

// check returns all errors in the settings.
func (d *demoSettings) check() error {
	var wrong config.Faults
	want := wrong.Want
	_, err := engine.ProfileNamed(d.profile)
	want(d.nodes >= 1 && d.nodes <= maxDemoNodes, "nodes", "%d: want 1 to %d", d.nodes, maxDemoNodes)
	want(d.backends >= 1 && d.backends <= maxDemoBackends, "backends", "%d: want 1 to %d", d.backends, maxDemoBackends)
	want(!d.split || d.backends != 1, "split", "disaggregated prefill needs a prefill and a decode backend: want --backends 2 or more")
	want(d.sessions >= 1 && d.sessions <= maxDemoSessions, "sessions", "%d: want 1 to %d", d.sessions, maxDemoSessions)
	want(err == nil, "profile", "%v", err)
	want(d.speed > 0 && d.speed <= maxDemoSpeed, "speed", "%v: want more than 0, at most %d", d.speed, maxDemoSpeed)
	want(d.duration >= 0, "duration", "%v: want 0 or more", d.duration)
	return wrong.Err()
}

// prefillEngines is how many of the cluster's backends only compute prompts.
func (d *demoSettings) prefillEngines() int {
	if !d.split {
		return 0
	}
	return d.backends / 2
}

// runDemo runs the demo until a signal comes, its duration ends or its output fails.
func runDemo(c *cli.Context, d *demoSettings) error {
	out := c.App.Writer
	screen := demo.NewScreen(out, isTerminal(out))
	logs := c.App.ErrWriter
	if isTerminal(out) {
		logs = screen // so that log lines do not overwrite the table
	}
	ctx, stop := untilSignal(c.Context, slog.New(slog.DiscardHandler), hangup()...)
	defer stop()
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	screen.Lost = func(err error) { end(fmt.Errorf("show the table: %w", err)) }
	fleet, err := openFleet(d, logs, screen)
	if err != nil {
		return err
	}
	err = fleet.run(ctx, func(ctx context.Context) { playDemo(ctx, d, fleet, screen) })
	if cause := context.Cause(ctx); !errors.Is(cause, context.Canceled) {
		return errors.Join(err, cause)
	}
	return err
}

// hangup returns SIGHUP, unless the program runs under nohup.
func hangup() []os.Signal {
	if signal.Ignored(syscall.SIGHUP) {
		return nil
	}
	return []os.Signal{syscall.SIGHUP}
}

// demoGateway is one of the gateways that are compared: one node, or several that
// route as one.
type demoGateway struct {
	name  string
	nodes []*node.Node
}

// backendIDs lists the backends that generate responses.
func (g *demoGateway) backendIDs() (ids []string) {
	for _, e := range g.nodes[0].SimulatedBackends() {
		if e.Role != string(engine.RolePrefill) {
			ids = append(ids, e.ID)
		}
	}
	return ids
}

func (g *demoGateway) clientURLs() (urls []string) {
	for _, n := range g.nodes {
		urls = append(urls, n.ClientURL())
	}
	return urls
}

// demoFleet holds the demo's gateways. The first is KVCA, whose address is shown. A player holds
// the same conversations with each.
type demoFleet struct {
	gateways []demoGateway
	log      slog.LevelVar
}

// openFleet assembles both gateways, which then have their addresses.
func openFleet(d *demoSettings, logs, notes io.Writer) (*demoFleet, error) {
	if d.anyListen {
		d.listen = freeAddress("listen", d.listen, notes)
	}
	if d.anyAdmin {
		d.admin = freeAddress("admin", d.admin, notes)
	}
	f := &demoFleet{gateways: []demoGateway{{name: "kvca (cost)"}, {name: "round-robin"}}}
	if d.precise {
		f.gateways[0].name = "kvca (precise)"
	}
	f.log.Set(slog.LevelWarn)
	if err := f.open(d, logs); err != nil {
		f.close()
		return nil, err
	}
	return f, nil
}

// open assembles the nodes. The nodes of the cluster share the backends of the first,
// and join it.
func (f *demoFleet) open(d *demoSettings, logs io.Writer) error {
	log := slog.New(slog.NewTextHandler(logs, &slog.HandlerOptions{Level: &f.log}))
	for i := range d.nodes {
		if err := f.gateways[0].add(d, log, d.nodeFlags(i, f.gateways[0].nodes)); err != nil {
			return err
		}
	}
	// Round-robin is there to waste the caches, so its warnings about that would only confuse.
	errorsOnly := slog.New(slog.NewTextHandler(logs, &slog.HandlerOptions{Level: slog.LevelError}))
	return f.gateways[1].add(d, errorsOnly, map[string][]string{
		"node-name": {"round-robin"}, "policy": {"round-robin"}, "gossip": {config.Off}, "simulate": {strconv.Itoa(d.backends)},
	})
}

// nodeFlags returns the flags of the i-th node, given the nodes before it.
func (d *demoSettings) nodeFlags(i int, before []*node.Node) map[string][]string {
	given := map[string][]string{"node-name": {fmt.Sprintf("node-%d", i)}, "gossip": {demoAny}, "link": {demoAny}}
	if d.split { // by cost, short chats on idle engines are rarely disaggregated
		given["split"] = []string{"always"}
	}
	if i == 0 {
		given["listen"], given["admin"] = []string{d.listen}, []string{d.admin}
		given["simulate"] = []string{strconv.Itoa(d.backends)}
		given["simulate-events"] = []string{strconv.FormatBool(d.precise)}
		given["simulate-prefill"] = []string{strconv.Itoa(d.prefillEngines())}
		return given
	}
	given["join"] = []string{before[0].GossipAddress()}
	for _, e := range before[0].SimulatedBackends() {
		given["backend"] = append(given["backend"], e.ID+"="+e.URL)
		if e.Events != "" {
			given["events"] = append(given["events"], e.ID+"="+e.Events)
		}
	}
	return given
}

// demoAny is a loopback address with a free port.
const demoAny = "127.0.0.1:0"

// freeAddress is the address, or one with any port if it is taken.
func freeAddress(flag, address string, notes io.Writer) string {
	l, err := net.Listen("tcp", address)
	if err == nil {
		l.Close()
		return address
	}
	host, _, split := net.SplitHostPort(address)
	if !errors.Is(err, syscall.EADDRINUSE) || split != nil {
		return address // opening it will say what is wrong
	}
	fmt.Fprintf(notes, "%s is in use: using another port for --%s\n", address, flag)
	return net.JoinHostPort(host, "0")
}

// add creates a node from flags alone, ignoring the environment.
func (g *demoGateway) add(d *demoSettings, log *slog.Logger, flags map[string][]string) error {
	given := map[string][]string{
		"listen": {demoAny}, "admin": {demoAny}, "debug-headers": {"true"}, "simulate-profile": {d.profile},
		"simulate-speed": {strconv.FormatFloat(d.speed, 'g', -1, 64)},
	}
	maps.Copy(given, flags)
	s, err := config.Load(config.Sources{Flags: given, Version: buildInfo().Version})
	if err != nil {
		return err
	}
	for i := range s.Backends { // the first node's, in its order; --backend can't name a role
		s.Backends[i].Role = g.nodes[0].SimulatedBackends()[i].Role
	}
	n, err := node.New(s, log.With("node", s.Proxy.Node))
	if err == nil {
		g.nodes = append(g.nodes, n)
	}
	return err
}

// nodes are the nodes of all gateways.
func (f *demoFleet) nodes() (all []*node.Node) {
	for _, g := range f.gateways {
		all = append(all, g.nodes...)
	}
	return all
}

// close ends nodes that were not run.
func (f *demoFleet) close() {
	for _, n := range f.nodes() {
		n.Close()
	}
}

// run starts the nodes, calls play once all are ready, and then stops them and waits. play's
// context ends with ctx or when a node fails.
func (f *demoFleet) run(ctx context.Context, play func(context.Context)) error {
	playing, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var ends []func() error
	for _, n := range f.nodes() {
		ends = append(ends, startNode(context.WithoutCancel(ctx), n, stop))
	}
	err := f.waitReady(playing)
	if err == nil {
		play(playing)
	}
	if ctx.Err() != nil {
		err = nil // interrupted during startup
	}
	// Stop one at a time, so that each has a peer to announce its departure to. The first node
	// hosts the backends and goes last. Warnings about missing peers are expected.
	f.log.Set(slog.LevelError)
	for _, end := range slices.Backward(ends) {
		err = errors.Join(err, end())
	}
	return err
}

// startNode runs a node and calls failed if it stops with an error. end stops it and waits.
func startNode(ctx context.Context, n *node.Node, failed context.CancelCauseFunc) (end func() error) {
	ctx, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() {
		err := n.Run(ctx)
		if err != nil {
			err = fmt.Errorf("%s: %w", n.Name(), err)
			failed(err)
		}
		ended <- err
	}()
	return func() error {
		stop()
		return <-ended
	}
}

// waitReady waits until every node knows its backends and its peers.
func (f *demoFleet) waitReady(ctx context.Context) error {
	for _, g := range f.gateways {
		for _, n := range g.nodes {
			if err := n.WaitReady(ctx, len(g.nodes)); err != nil {
				return fmt.Errorf("wait for %s: %w", n.Name(), err)
			}
		}
	}
	return nil
}

// How often the table is redrawn on a terminal, and printed elsewhere.
const (
	drawInterval  = time.Second
	printInterval = 5 * time.Second
)

// demoModel is what the simulated backends serve.
const demoModel = "sim"

// playDemo runs the conversations and shows the table until ctx or the demo's duration ends. It
// waits for them to finish, then shows and returns the final table.
func playDemo(ctx context.Context, d *demoSettings, f *demoFleet, screen *demo.Screen) []demo.Row {
	printIntro(screen, d, f)
	if d.duration > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, d.duration)
		defer cancel()
	}
	b, players := newBoard(d, f, screen)
	var playing sync.WaitGroup
	for _, p := range players {
		playing.Go(func() { p.Run(ctx) })
	}
	b.show(ctx)
	fmt.Fprintln(screen, "stopping: waiting for requests in flight")
	playing.Wait()
	return b.draw()
}

// printIntro says where the gateway is and how to try it.
func printIntro(w io.Writer, d *demoSettings, f *demoFleet) {
	nodes := f.gateways[0].nodes
	url, admin := nodes[0].ClientURL(), nodes[0].AdminURL()
	fmt.Fprintf(w, `KVCA, %d nodes that route as one in front of %d simulated backends (%s, %g times real speed), beside round-robin
in front of as many. %d conversations at a time with each, the same for both; each turn goes to a random node.
Times are as the clients measure them.

  base URL  %s/v1   model %s
  nodes     %s
  page      %s/
  status    %s status --admin %s

Try it:

  curl -si %s/v1/chat/completions -H 'Content-Type: application/json' -d '{"model":"%s","messages":[{"role":"user","content":"Hello"}]}'

`, len(nodes), d.backends, d.profile, d.speed, d.sessions, url, demoModel,
		strings.Join(f.gateways[0].clientURLs(), " "), admin, d.program, admin, url, demoModel)
}

// board is the table on its screen.
type board struct {
	screen *demo.Screen
	rows   []boardRow
	nodes  []*node.Node // of the gateway that is shown

	prefillEngines int
}

type boardRow struct {
	name   string
	tally  *demo.Tally
	failed bool // its first error has been printed
}

// newBoard creates a player and a table row for each gateway.
func newBoard(d *demoSettings, f *demoFleet, screen *demo.Screen) (*board, []*demo.Player) {
	b := &board{screen: screen, nodes: f.gateways[0].nodes, prefillEngines: d.prefillEngines()}
	var players []*demo.Player
	for _, g := range f.gateways {
		t := demo.NewTally(g.backendIDs()...)
		b.rows = append(b.rows, boardRow{name: g.name, tally: t})
		players = append(players, &demo.Player{URLs: g.clientURLs(), Script: d.script, Sessions: d.sessions, Tally: t})
	}
	return b, players
}

// show draws the table again and again until ctx ends.
func (b *board) show(ctx context.Context) {
	interval := printInterval
	if b.screen.Live() {
		interval = drawInterval
	}
	for timing.Sleep(ctx, interval) {
		b.draw()
	}
}

// draw shows the current table. It prints each gateway's first error once.
func (b *board) draw() []demo.Row {
	list := make([]demo.Row, len(b.rows))
	for i := range b.rows {
		r := &b.rows[i]
		list[i] = demo.Row{Name: r.name, Snapshot: r.tally.Snapshot()}
		if err := list[i].Err; err != nil && !r.failed {
			r.failed = true
			fmt.Fprintf(b.screen, "first error of %s: %v\n", r.name, err)
		}
	}
	b.screen.Draw(demo.Table(list) + clusterLines(b.nodes) + indexLine(b.nodes) + splitLine(b.nodes, b.prefillEngines))
	return list
}
