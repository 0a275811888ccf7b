// Command run measures the gateway against what is promised of it, and beside other gateways.
// Without arguments it lists its commands, and -help after one lists its flags.
//
// Most commands need bin/kvca. Everything listens on 127.0.0.1 or in network namespaces that the
// command makes, and ends with the program. The exit status is 1 if a check fails, such as
// for a failed request or a leak. Times and rates are goals, which are printed with their distance and fail nothing.
//
// Most commands are a scenario, which runs on a rig: its report, fake backends and real kvca processes. Packages router and
// cluster explain the terms of what is measured.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"kvca/bench/lab/report"
	"kvca/bench/lab/study"
	"kvca/bench/lab/testbed"
)

// errBroken means that what was measured is not what was promised; the report
// says what.
var errBroken = errors.New("not as promised")

type command struct {
	name, help string
	run        func(ctx context.Context, args []string) error
}

var commands = []command{
	{"cpu", "CPU of a request, beside other gateways or over cluster sizes", runCPU},
	{"peers-install", "installs the other gateways that are Python packages", runPeersInstall},
	onRig("features", "CPU of each feature through each interface, as a multiple of the plain chat's", features),
	onRig("routing", "latency of a decision, without HTTP", routing),
	onRig("affinity", "follow-ups kept, and how evenly backends are used", affinity),
	onRig("memory", "resident memory under distinct prompts", memory),
	onRig("idle", "CPU of nodes without requests", idle),
	onRig("fleet", "CPU of a request, a scrape and a status with up to 4,000 backends", fleetCost),
	onRig("leavers", "how soon backends learn that a client has gone", leavers),
	onRig("saturate", "what one node can take, and the latency it adds at half of that", saturate),
	onRig("traffic", "what nodes send each other", traffic),
	onRig("ready", "time until a new node is ready, and what it knows then", ready),
	onRig("drills", "recovery from a killed and from a stopped node", drills),
	onRig("partition", "recovery from a partition of a lossy network", partition),
	onRig("limits", "tenants' limits over eight nodes, and fairness beside a flood", limits),
	onRig("mixed", "nodes of an earlier version and of this one in one cluster", mixed),
	onRig("rolling", "nodes and backends are restarted one by one under load", rolling),
	onRig("endure", "one fault after another around a busy cluster", endure),
	onRig("world", "one workload in the simulator and through real processes", world),
	{"study", "policies, workloads and cluster sizes in the simulator", studyCommand("study", study.Run)},
	{"heuristics", "what is lost without each heuristic; needs -tags study", studyCommand("heuristics", study.Heuristics)},
	{"gpu-fleet", "published runs on 48 B200, beside their simulations", runGPUFleet},
	{"engine", "serves one simulated engine", runEngine},
	{"scripted", "serves simulated engines that call agents' tools", runScripted},
	{"fake", "serves fake backends", runFake},
	{"plain", "serves a bare Go reverse proxy", runPlain},
	{"noise", "sends garbage to a cluster's ports, for endure", runNoise},
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:])
	stop()
	if err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	var usage strings.Builder
	for _, c := range commands {
		if len(args) > 0 && c.name == args[0] {
			return c.run(ctx, args[1:])
		}
		fmt.Fprintf(&usage, "\n  %-14s %s", c.name, c.help)
	}
	return fmt.Errorf("want one of these commands:%s", &usage)
}

// settings are the flags that the subcommands have in common.
type settings struct {
	flags     *flag.FlagSet
	command   string
	kvca      string
	kvcaFlags string
	gateways  string
	bench     string
	out       string
	seed      uint64
}

func newSettings(name, gateways string) *settings {
	s := &settings{flags: flag.NewFlagSet(name, flag.ContinueOnError)}
	s.flags.StringVar(&s.kvca, "kvca", "bin/kvca", "path of kvca")
	s.flags.StringVar(&s.kvcaFlags, "kvca-flags", "", "further flags of kvca serve, with spaces between them")
	if gateways != "" {
		s.flags.StringVar(&s.gateways, "gateways", gateways, "gateways to measure, with commas between them; all for all")
	}
	s.flags.StringVar(&s.bench, "dir", "bench/lab", "folder that has the results and the environments of peers")
	s.flags.StringVar(&s.out, "out", "", "file below results that the report is also written to")
	s.flags.Uint64Var(&s.seed, "seed", 1, "seed of texts and moments")
	return s
}

func (s *settings) parse(args []string) error {
	s.command = strings.Join(append([]string{"go run ./bench/lab/run", s.flags.Name()}, args...), " ")
	return s.flags.Parse(args)
}

// absolute is the path from the root, since children may change their folder.
func absolute(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		return abs
	}
	return path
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

func megabytes(bytes int64) string { return strconv.FormatFloat(float64(bytes)/1e6, 'f', 0, 64) }

func millis(d time.Duration) string { return fmt.Sprintf("%.1f", d.Seconds()*1e3) }

func secs(d time.Duration) string { return fmt.Sprintf("%.2f", d.Seconds()) }

// errorSummary returns the first and the last line of an error, which may hold a whole log.
func errorSummary(err error) string {
	lines := strings.Split(strings.TrimSpace(err.Error()), "\n")
	if len(lines) == 1 {
		return lines[0]
	}
	return lines[0] + ": " + lines[len(lines)-1]
}

// runPeersInstall installs each peer, and goes on where one can't be. nginx comes
// with the system's own packages.
func runPeersInstall(ctx context.Context, args []string) error {
	f := flag.NewFlagSet("peers-install", flag.ContinueOnError)
	dir := f.String("dir", "bench/lab", "folder that takes the environments")
	if err := f.Parse(args); err != nil {
		return err
	}
	env := &testbed.Env{Venvs: absolute(filepath.Join(*dir, ".venv"))}
	for _, peer := range testbed.Peers() {
		if err := testbed.InstallPeers(ctx, peer, env.Venvs, os.Stderr); err != nil {
			fmt.Printf("%s: %v\n", peer, err)
			continue
		}
		fmt.Printf("%s: %s\n", peer, testbed.GatewayVersion(ctx, peer, env))
	}
	fmt.Println("nginx: install it with the system's package manager (nginx-light will do)")
	return ctx.Err()
}

// studyFunc writes one of package study's reports.
type studyFunc func(context.Context, study.Options, *report.Writer) error

func studyCommand(name string, write studyFunc) func(context.Context, []string) error {
	return func(ctx context.Context, args []string) error { return runStudy(ctx, name, write, args) }
}

// runStudy simulates policies in virtual time and prints a report. It returns errBroken if a check
// has failed.
func runStudy(ctx context.Context, name string, write studyFunc, args []string) error {
	var o study.Options
	f := flag.NewFlagSet(name, flag.ContinueOnError)
	dir := f.String("out", "", "folder that also gets the report, as report.md")
	traces := f.String("traces", "bench/sim/trace/testdata", "folder with mooncake_conversation.jsonl.gz and agent_sessions.jsonl.gz")
	only := f.String("only", "", "sections or heuristics, with commas between them; all if empty")
	f.IntVar(&o.Seeds, "seeds", 3, "seeds, 1 to 100")
	f.Uint64Var(&o.FirstDraw, "first-draw", 1, "number of the first of -draws; tune with those below 10000")
	f.Uint64Var(&o.Draws, "draws", 0, "how many draws the sections random, random-hybrids, random-idle, auto and turns-random play, up to 10000; 0 for the reported ones")
	if err := f.Parse(args); err != nil {
		return err
	}
	if o.Seeds < 1 || o.Seeds > 100 {
		return errors.New("-seeds: want 1 to 100")
	}
	if o.Draws > 10_000 {
		return errors.New("-draws: want 0 to 10000")
	}
	o.Only = strings.FieldsFunc(*only, func(r rune) bool { return r == ',' })
	file := ""
	if *dir != "" {
		file = "report.md"
	}
	out, err := report.New(os.Stdout, *dir, file, "go run ./bench/lab/run "+name+" "+strings.Join(args, " "))
	if err != nil {
		return err
	}
	o.Conversations = filepath.Join(*traces, "mooncake_conversation.jsonl.gz")
	o.Agents = filepath.Join(*traces, "agent_sessions.jsonl.gz")
	if err := write(ctx, o, out); err != nil {
		return err
	}
	return closeReport(out)
}

// runGPUFleet replays published runs in virtual time. It returns errBroken if the simulator is too far from them.
func runGPUFleet(ctx context.Context, args []string) error {
	f := flag.NewFlagSet("gpu-fleet", flag.ContinueOnError)
	file := f.String("out", "", "file below bench/lab/results that the report is also written to")
	if err := f.Parse(args); err != nil {
		return err
	}
	out, err := report.New(os.Stdout, "bench/lab/results", *file, "go run ./bench/lab/run gpu-fleet "+strings.Join(args, " "))
	if err != nil {
		return err
	}
	if err := study.ReplayGPUFleet(ctx, out); err != nil {
		return err
	}
	return closeReport(out)
}

// closeReport writes the report's file, and returns errBroken if one of its checks has failed.
func closeReport(out *report.Writer) error {
	if out.Broken {
		return errors.Join(out.Close(), errBroken)
	}
	return out.Close()
}
