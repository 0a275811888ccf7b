package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync"

	"github.com/urfave/cli/v2"

	"kvca/bench/sim/benchmark"
	"kvca/bench/sim/recording"
	"kvca/cmd/kvca/node/config"
	"kvca/internal/printable"
)

const benchLoadHelp = `Workloads: agents sends about 14 requests for each agent, with prompts of 16,000 tokens. chats sends about six requests for
each chat, with prompts of 3,000 tokens. documents asks single questions about documents of 10,000 tokens. In
too-many-agents, the agents' prompts total 1.8 times the size of the caches. In chats-and-batch, chats run beside a batch
job, and the verdict refers to the chats. The load is scaled down to fit the engines and the duration. If an engine does not
report its cache size, set its cache_tokens in a --config file.

A run has up to ten rounds, and --duration must be long enough for three. too-many-agents and chats-and-batch run until the
verdict is clear, which usually takes an hour at most. After a completed run, the exit status is 0 for any verdict.

With --trace, the benchmark replays the file's peak period at its recorded times, with random words. To replay people's
chats, give it a --duration of an hour or more. With --sessions N, it runs N conversations at a time, and shortens their
pauses. Use that if you test fewer engines than served the traffic.

From a --config file, the benchmark uses the settings for backends, discovery, routing, the queue, prompt matching and the
KV index. It joins no cluster, writes no access log, and needs no tenant's API key.`

func benchCommand() *cli.Command {
	return &cli.Command{
		Name:  "bench",
		Usage: "benchmark KVCA against your balancer, on your own engines",
		Description: examples(
			"kvca bench --backend http://gpu-1:8000 --backend http://gpu-2:8000 --against http://my-balancer",
			"kvca bench --backend http://gpu-1:8000 --backend http://gpu-2:8000 --workload too-many-agents --nodes 3",
			"kvca bench --simulate 4 --duration 2m") + "\n\n" +
			"Checks the engines, and then sends them load alternately through two sides: a KVCA node in this process, and your\n" +
			"balancer. It reports whether the latency is lower with KVCA, and by how much. The load fills the engines' caches, so\n" +
			"take them out of production first. Ctrl-C stops the load and prints the result so far. See docs/benchmark.md.\n\n" +
			benchLoadHelp,
		Flags: slices.Concat([]cli.Flag{
			&cli.StringSliceFlag{Name: "backend", Usage: "an engine, as `[ID=]URL`; repeat it for each"},
			&cli.StringFlag{Name: "against", Usage: "`URL` of your balancer in front of the same engines", DefaultText: "a least-request balancer in this process"},
			&cli.StringFlag{Name: "config", Usage: "`FILE` with the node's backends and routing settings, as for kvca serve"},
			&cli.StringFlag{Name: "model", Usage: "`NAME` of the model", DefaultText: "the only one"},
			&cli.StringFlag{Name: "workload", Usage: "`KIND` of load: " + strings.Join(benchmark.Workloads(), ", "), Value: "agents"},
			&cli.StringFlag{Name: "trace", Usage: "replay `FILE` in place of a workload: any file that kvca plan reads"},
			&cli.IntFlag{Name: "sessions", Usage: "`N` conversations at once", DefaultText: "as many as fit the engines"},
			&cli.IntFlag{Name: "prompt-tokens", Usage: "the workload's prompts have about `N` tokens", DefaultText: "as fits the engines"},
			&cli.IntFlag{Name: "answer-tokens", Usage: "the workload's responses have about `N` tokens", DefaultText: "as fits the engines"},
			&cli.DurationFlag{Name: "duration", Usage: "the whole run takes at most `DURATION`", DefaultText: "10m, or what too-many-agents and chats-and-batch announce"},
			&cli.IntFlag{Name: "nodes", Usage: "run KVCA as a cluster of `N` nodes; each request goes to a random one", Value: 1},
			&cli.StringFlag{Name: "api-key-file", Usage: "`FILE` with the API key of the listed engines"},
			&cli.StringFlag{Name: "against-key-file", Usage: "`FILE` with the API key for the balancer"},
			&cli.StringFlag{Name: "ca-file", Usage: "`FILE` with the CA certificates to verify the engines and the load balancer", DefaultText: "the system's"},
			&cli.IntFlag{Name: "simulate", Usage: "use `N` simulated engines, to try the command without GPUs"},
			&cli.BoolFlag{Name: "json", Usage: "print the report as one JSON object", DisableDefaultText: true},
		}, benchTraceFlags(), benchServeFlags()),
		Action: func(c *cli.Context) error {
			if err := checkBenchFlags(c); err != nil {
				return err
			}
			report, err := runBench(c)
			if err != nil {
				return err
			}
			return printBenchReport(c, report)
		},
	}
}

// maxBenchTokens bounds --prompt-tokens and --answer-tokens.
const maxBenchTokens = 1 << 20

// maxBenchNodes bounds --nodes, since all nodes share this process with the clients.
const maxBenchNodes = 16

// benchTraceFlags are the flags of kvca plan that say how to read a file.
func benchTraceFlags() []cli.Flag {
	return slices.DeleteFunc(traceFlags(), func(f cli.Flag) bool {
		return !slices.Contains([]string{"from", "to", "time-unit", "hash-id-tokens"}, f.Names()[0])
	})
}

// benchServeFlags are the flags of kvca serve that a report may print or advise. Users try them on
// kvca bench, which has them as hidden flags only to point to --config.
func benchServeFlags() []cli.Flag {
	flags := []cli.Flag{&cli.StringFlag{Name: "session-wait", Hidden: true}}
	for _, workload := range benchmark.Workloads() {
		for _, setting := range benchmark.SettingsFor(workload) {
			flags = append(flags, &cli.StringFlag{Name: setting.Name, Hidden: true})
		}
	}
	return flags
}

func openBenchTrace(c *cli.Context) (*recording.Recording, error) {
	s := traceSettingsOf(c, "")
	s.file.Model = "" // --model is the engines' name, which the file need not have
	s.file.Lanes = 0
	var wrong config.Faults
	s.check(&wrong)
	if err := wrong.Err(); err != nil {
		return nil, err
	}
	return s.open(c.String("trace"))
}

func checkBenchFlags(c *cli.Context) error {
	var wrong config.Faults
	want := wrong.Want
	workload, against, sessions, duration := c.String("workload"), c.String("against"), c.Int("sessions"), c.Duration("duration")
	want(slices.Contains(benchmark.Workloads(), workload), "workload", "%q: want one of %s", workload, strings.Join(benchmark.Workloads(), ", "))
	want(!c.IsSet("workload") || !c.IsSet("trace"), "trace", "replaces --workload: keep one")
	want(!c.IsSet("sessions") || sessions >= 1 && sessions <= benchmark.MaxSessions, "sessions", "%d: want 1 to %d", sessions, benchmark.MaxSessions)
	want(c.Int("nodes") >= 1 && c.Int("nodes") <= maxBenchNodes, "nodes", "%d: want 1 to %d", c.Int("nodes"), maxBenchNodes)
	want(!c.IsSet("duration") || duration >= benchmark.MinDuration && duration <= benchmark.MaxDuration, "duration", "%v: want %v to 24h", duration, benchmark.MinDuration)
	want(!c.IsSet("against") || strings.HasPrefix(against, "http://") || strings.HasPrefix(against, "https://"), "against", "want a URL that begins with http:// or https://")
	want(c.IsSet("against") || !c.IsSet("against-key-file"), "against-key-file", "there is no balancer: want --against too")
	want(!c.IsSet("against") || !c.IsSet("simulate"), "against", "no balancer reaches the engines of --simulate: start engines with kvca serve --simulate N, and give the URLs in its log to the balancer and to --backend")
	for _, f := range benchTraceFlags() {
		want(c.IsSet("trace") || !c.IsSet(f.Names()[0]), f.Names()[0], "applies only to a file: want --trace too")
	}
	for _, f := range benchServeFlags() {
		name := f.Names()[0]
		want(!c.IsSet(name), name, "is a flag of kvca serve: want %q in the file of --config", strings.ReplaceAll(name, "-", "_")+": "+c.String(name))
	}
	wantLength := func(flag string, least int) {
		want(!c.IsSet(flag) || c.Int(flag) >= least && c.Int(flag) <= maxBenchTokens, flag, "%d: want %d to %d", c.Int(flag), least, maxBenchTokens)
		want(!c.IsSet(flag) || !c.IsSet("trace"), flag, "a --trace has its own lengths: keep one")
	}
	wantLength("prompt-tokens", benchmark.MinPromptTokens)
	wantLength("answer-tokens", benchmark.MinAnswerTokens)
	return wrong.Err()
}

func runBench(c *cli.Context) (report *benchmark.Report, err error) {
	log := &benchLog{out: c.App.ErrWriter}
	b := &benchmark.Benchmark{Duration: c.Duration("duration"), Log: log, Load: benchmark.Load{
		Workload: c.String("workload"), Sessions: c.Int("sessions"), PromptTokens: c.Int("prompt-tokens"), AnswerTokens: c.Int("answer-tokens"),
	}}
	if c.IsSet("trace") {
		if b.Trace, err = openBenchTrace(c); err != nil {
			return nil, err
		}
	}
	ctx, stop := untilSignal(c.Context, slog.New(slog.DiscardHandler), hangup()...)
	defer stop()
	var sides benchSides
	defer sides.close()
	if err := sides.open(ctx, c, b); err != nil {
		return nil, err
	}
	if note := sides.setup.ReplacedText(); note != "" {
		fmt.Fprint(log, note)
	}
	defer showProgress(log.progressWriter(), b.Progress)()
	report, err = b.Run(ctx)
	switch {
	case errors.Is(err, context.Canceled):
		return nil, errors.New("interrupted before the first round")
	case err != nil:
		return nil, errors.New(printable.Line(err.Error()))
	}
	report.Setup = sides.setup
	return report, nil
}

func printBenchReport(c *cli.Context, report *benchmark.Report) error {
	if c.Bool("json") {
		out := json.NewEncoder(printable.Writer{Out: c.App.Writer})
		out.SetIndent("", "  ")
		return out.Encode(report)
	}
	_, err := io.WriteString(c.App.Writer, "\n"+printable.Lines(report.Text()))
	return err
}

// benchLog writes a run's lines between the lines of its progress. Any goroutine may use it.
type benchLog struct {
	mu  sync.Mutex
	out io.Writer
}

func (l *benchLog) Write(text []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	lines := printable.Lines(string(text))
	if isTerminal(l.out) {
		lines = eraseLine + lines
	}
	_, err := io.WriteString(l.out, lines)
	return len(text), err
}

// progressWriter returns a terminal as it is, so that progress is redrawn there.
func (l *benchLog) progressWriter() io.Writer {
	if isTerminal(l.out) {
		return l.out
	}
	return l
}
