package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"kvca/bench/sim"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/plan"
	"kvca/cmd/kvca/node/config"
	"kvca/internal/printable"
	"kvca/proxy/request/setup"
)

func planCommand() *cli.Command {
	return &cli.Command{
		Name:      "plan",
		Usage:     "estimate how many engines some traffic needs, with KVCA and with round-robin",
		ArgsUsage: "FILE",
		Description: examples(
			"kvca plan traffic.jsonl.gz --ttft-p90 2s --tpot-p90 30ms",
			"kvca plan litellm.jsonl --profile 70b --cache-tokens 600000 --compare smg,llm-d",
		) + "\n\n" +
			"Replays the busiest hour of a traffic file on simulated engines, and searches for the smallest fleet that serves it\n" +
			"at about its recorded rate and within the targets. It also tries CPU offloading, KV events, smaller prefill chunks and\n" +
			"--session-wait. Needs no engine and no GPU.\n\n" +
			"In the result, \"limited by\" shows the targets that one engine fewer would miss. \"over 64\" means that the search\n" +
			"stopped at 64 engines. \"none; on 24\" means that no fleet meets the targets, and that more than 24 engines gain little.\n\n" +
			traceFormatsHelp + "\n" + profilesHelp + "\n\n" + rivalsHelp,
		Flags: append([]cli.Flag{
			&cli.DurationFlag{Name: "ttft-p90", Usage: "target: 90 % of first tokens come within this `DURATION`", Value: defaultTTFTGoal},
			&cli.DurationFlag{Name: "tpot-p90", Usage: "target: 90 % of responses take at most this `DURATION` for each further token", DefaultText: "none"},
			&cli.Float64Flag{Name: "min-throughput", Usage: "target: the fleet serves this `SHARE` of the recorded requests a second, 0 to 1", Value: planThroughput},
			&cli.StringSliceFlag{Name: "compare", Usage: "also size a fleet for the router or policy `NAME`, such as smg, llm-d or dynamo-events; kvca simulate --help lists all"},
			&cli.DurationFlag{Name: "session-wait", Usage: "try kvca serve's flag with this `DURATION`", Value: planSessionWait},
			&cli.StringFlag{Name: "html", Usage: "also write a self-contained page with the curves to `FILE`"},
			&cli.BoolFlag{Name: "json", Usage: "print one JSON object", DisableDefaultText: true},
			&cli.IntFlag{Name: "backends", Usage: "`N` engines served this traffic", DefaultText: "from a recording"},
			&cli.StringFlag{Name: "profile", Usage: "`PROFILE` for what the file and the flags don't say of the engines: " + engine.ProfileNames, DefaultText: "the closest in speed, or " + planProfile},
			&cli.Float64Flag{Name: "cpu-tier", Usage: "each engine has `X` times its GPU cache in CPU memory", DefaultText: "from a recording, or none"},
		}, traceFlags()...),
		Action: func(c *cli.Context) error {
			p, err := makePlan(c)
			if err != nil {
				return err
			}
			return writePlan(c, p)
		},
	}
}

// The defaults of kvca plan.
const (
	// planProfile is what the engines are where nothing shows their speeds.
	planProfile = "32b"
	// planThroughput leaves a margin for the simulation's error, so that real fleets serve 0.95.
	planThroughput  = 0.96
	planSessionWait = 4 * time.Minute
)

func makePlan(c *cli.Context) (*plan.Plan, error) {
	files, err := arguments(c)
	if err != nil {
		return nil, err
	}
	if len(files) != 1 {
		return nil, fmt.Errorf("plan: got %s: want one with traffic, such as kvca record writes; if you have several access logs, join them with cat",
			count(len(files), "file"))
	}
	s := traceSettingsOf(c, planProfile)
	s.engines.Count = c.Int("backends")
	s.engines.CPUTier = c.Float64("cpu-tier")
	o := plan.Options{
		Engines: s.engines, TTFT: c.Duration("ttft-p90"), TPOT: c.Duration("tpot-p90"), Throughput: c.Float64("min-throughput"),
		Compare: c.StringSlice("compare"), SessionWait: c.Duration("session-wait"), Charts: c.IsSet("html"),
	}
	wrong := checkPlanOptions(&o)
	s.check(&wrong)
	trace, _ := os.Stat(files[0]) // a missing file is the same as no other
	page, _ := os.Stat(c.String("html"))
	wrong.Want(!os.SameFile(trace, page), "html", "%s is the recording: want another file", files[0])
	if err := wrong.Err(); err != nil {
		return nil, err
	}
	progress := new(plan.Progress)
	describe := func() string { return describeProgress(progress) }
	stop := showProgress(c.App.ErrWriter, describe)
	defer func() { stop() }()
	printLine := func(line string) {
		stop()
		fmt.Fprintln(c.App.ErrWriter, line)
		stop = showProgress(c.App.ErrWriter, describe)
	}
	o.OnUnreachable = func(sentence string) {
		printLine("warning: " + sentence + ". Searching the fleet beyond which more engines gain little.")
	}
	o.OnFleet = func(sentence string) { printLine(sentence + " Sizing the other setups.") }
	s.file.Progress = &progress.Lines
	r, err := s.open(files[0])
	if err != nil {
		return nil, fmt.Errorf("plan: %w", err)
	}
	return plan.New(c.Context, r, o, progress)
}

func checkPlanOptions(o *plan.Options) (wrong config.Faults) {
	wrong.Want(o.TTFT >= time.Millisecond, "ttft-p90", "%v: want 1ms or more", o.TTFT)
	wrong.Want(o.TPOT == 0 || o.TPOT >= time.Millisecond, "tpot-p90", "%v: want 1ms or more, or 0s for no target", o.TPOT)
	wrong.Want(o.Throughput >= 0 && o.Throughput <= 1, "min-throughput", "%v: want a share from 0 to 1, such as 0.9", o.Throughput)
	wrong.Want(o.SessionWait >= 0 && o.SessionWait <= setup.MaxSessionWait, "session-wait", "%v: want 0s to %v", o.SessionWait, setup.MaxSessionWait)
	wrong.Want(o.Engines.Count >= 0 && o.Engines.Count <= sim.MaxBackends, "backends", "%d: want 1 to %d", o.Engines.Count, sim.MaxBackends)
	wrong.Want(o.Engines.CPUTier >= 0 && o.Engines.CPUTier <= sim.MaxCPUTier, "cpu-tier", "%v: want 0 to %d, as a multiple of the GPU's cache", o.Engines.CPUTier, sim.MaxCPUTier)
	for _, name := range o.Compare {
		wrong.Want(slices.Contains(sim.Policies(), name), "compare", "unknown %q: want one of %s", name, strings.Join(sim.Policies(), ", "))
	}
	return wrong
}

func describeProgress(p *plan.Progress) string {
	done := fmt.Sprintf("%d fleets and %d requests simulated", p.Runs.Load(), p.Requests.Load())
	switch {
	case p.Requests.Load() == 0:
		return fmt.Sprintf("reading the file; %d lines", p.Lines.Load())
	case p.Setups.Load() == 0:
		return "fitting the engines; " + done
	}
	return fmt.Sprintf("%d of %d setups sized; %s", p.SetupsDone.Load(), p.Setups.Load(), done)
}

func writePlan(c *cli.Context, p *plan.Plan) (err error) {
	if c.Bool("json") {
		err = json.NewEncoder(printable.Writer{Out: c.App.Writer}).Encode(p)
	} else {
		err = p.WriteText(c.App.Writer)
	}
	if path := c.String("html"); path != "" && err == nil {
		err = savePlanPage(path, p)
	}
	if err != nil {
		return fmt.Errorf("write the plan: %w", err)
	}
	return nil
}

// savePlanPage leaves an existing file as it is unless the whole page is rendered. It writes in
// place, because the file may be mounted into a container on its own.
func savePlanPage(path string, p *plan.Plan) error {
	var page bytes.Buffer
	if err := p.WriteHTML(&page); err != nil {
		return err
	}
	return os.WriteFile(path, page.Bytes(), 0o644)
}
