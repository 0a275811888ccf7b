package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"

	"kvca/bench/demo"
	"kvca/bench/engine"
	"kvca/cmd/kvca/config"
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
			"Runs two gateways in this process, each in front of simulated backends of its own, and holds the same conversations\n" +
			"with both. One is a cluster of --nodes nodes with the policy cost, the first of them on --listen, where each turn of\n" +
			"a conversation goes to a random node; the other is a single node with round-robin. The table shows what the\n" +
			"clients of each see. Needs no engine and no GPU. Ctrl-C ends it.\n\n" +
			"With --precise the backends publish KV cache events, as vLLM and SGLang do, and the cluster routes by them. A line\n" +
			"\"precise index\" then says how many blocks it knows, and how many cached tokens it predicted and engines reported.\n\n" +
			"With --split half of the cluster's backends are prefill engines. They compute every prompt, as with `serve --split\n" +
			"always`, and hand the KV cache to the backend that writes the answer. A line \"split\" counts these requests.",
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

// check returns all that is wrong with the settings.
func (d *demoSettings) check() error {
	var wrong config.Faults
	want := wrong.Want
	_, err := engine.ProfileNamed(d.profile)
	want(d.nodes >= 1 && d.nodes <= maxDemoNodes, "nodes", "%d: want 1 to %d", d.nodes, maxDemoNodes)
	want(d.backends >= 1 && d.backends <= maxDemoBackends, "backends", "%d: want 1 to %d", d.backends, maxDemoBackends)
	want(!d.split || d.backends != 1, "split", "a split needs a prefill and a decode backend: want --backends 2 or more")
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
