package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"text/tabwriter"
	"time"

	"github.com/urfave/cli/v2"

	"kvca/bench/sim"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/plan"
	"kvca/bench/sim/recording"
	"kvca/bench/sim/rival"
	"kvca/bench/sim/trace"
	"kvca/cmd/kvca/node/config"
	"kvca/internal/printable"
	"kvca/router"
	"kvca/router/policy"
	"kvca/router/reserve"
)

// simulateSettings holds the settings of `kvca simulate`.
type simulateSettings struct {
	file, workload  string // one of them
	policies        []string
	nodes, backends int
	addBackends     int // beyond backends
	addAfter        time.Duration
	trace           traceSettings
	speed           float64
	seed            uint64
	delay           time.Duration
	sharing         string
	precise         bool
	limit           int // 0 for all
	prefillEngines  int
	split           reserve.SplitMode
	transferRate    float64 // GB/s
	sessionWait     string
	queueWait       time.Duration
	maxActive       string
	cpuTier         float64 // times the GPU cache
	sharedTier      float64 // GB/s
	slots           int
	noCachedTokens  bool
	unstreamed      bool
	// namedTimeouts and unnamedTimeouts are the durations after which clients leave.
	namedTimeouts, unnamedTimeouts []string
	// open sets these: what one backend is like, and that in words.
	profile engine.Profile
	layout  sim.Layout
	sglang  bool
	engine  string
	// match is how well those backends replay the file as it was recorded: good, poor or unknown.
	match string
}

func simulateCommand() *cli.Command {
	return &cli.Command{
		Name:  "simulate",
		Usage: "replay a trace against a gateway and simulated backends, in virtual time",
		Description: examples(
			"kvca simulate --workload tenants --policy cost,round-robin,smg",
			"kvca simulate --trace traffic.jsonl.gz --backends 6",
			"kvca simulate --workload tenants --attention linear --cpu-tier 2",
		) + "\n\n" +
			"Replays the requests of a trace file or of a generated workload against this gateway's own routing code, or another\n" +
			"router's rule, in front of simulated engines: an hour of traffic takes seconds, and the same seed gives the same\n" +
			"figures. Needs no engine and no GPU.\n\n" +
			traceFormatsHelp + "\nA recording brings its own engines, unless --profile names others.\n" + profilesHelp + "\n\n" +
			"LAST TOKEN is the end-to-end latency, and TTFT the time to the first token. TPOT is the mean time per\n" +
			"output token after the first. REQ/S is responses per second over the whole run.\n" +
			"HIT is the share of prompt tokens that engines had cached, FOLLOW-UP HIT the same of later turns, KEPT the share of\n" +
			"later turns that went where the turn before went; LOAD COV is the standard deviation of requests under way over their\n" +
			"mean, MAX/MEAN the busiest backend's computed tokens over the mean; PEER B/S is what one node sends to others;\n" +
			"DEGRADED are decisions made without the backend's owner. GAVE UP is how often clients left at their timeout; a request\n" +
			"has FAILED after ten tries.\n\n" +
			"Workloads: tenants, twenty tenants' conversations with a system prompt of 8,000 tokens each; ladder37 and ladder73,\n" +
			"llm-d's cases of shared prefixes that take 37 and 73 % of the caches; burst, 200 questions about one document;\n" +
			"long-answers, responses of about 2,200 tokens behind four system prompts; one-document, the same behind one document of\n" +
			"30,000 tokens; long-sessions, 56 agents with contexts of 18,000 tokens, to try with --add-backends; rollouts, a batch\n" +
			"of 96 prompts with 8 long responses each.\n\n" +
			rivalsHelp + "\n\n" +
			"Policies: " + strings.Join(sim.Policies(), ", ") + ".",
		Flags: append([]cli.Flag{
			&cli.StringFlag{Name: "trace", Usage: "`FILE` to replay"},
			&cli.StringFlag{Name: "workload", Usage: "`WORKLOAD` to generate if there is no --trace: " + strings.Join(workloadNames(), ", ")},
			&cli.StringSliceFlag{Name: "policy", Usage: "`NAME` of a policy or of another router's rule; repeatable or with commas, one run each", Value: cli.NewStringSlice("cost")},
			&cli.IntFlag{Name: "nodes", Usage: "`N` nodes in the cluster", Value: 1},
			&cli.IntFlag{Name: "backends", Usage: "`N` simulated backends", Value: 8},
			&cli.IntFlag{Name: "add-backends", Usage: "`N` more backends join during the run, as from an autoscaler"},
			&cli.DurationFlag{Name: "add-after", Usage: "the backends of --add-backends join after `DURATION`", Value: defaultAddAfter},
			&cli.StringFlag{Name: "profile", Usage: "`PROFILE` of the backends: " + engine.ProfileNames, Value: simulateProfile},
			&cli.Float64Flag{Name: "cpu-tier", Usage: "each backend has `X` times its GPU cache in CPU memory"},
			&cli.Float64Flag{Name: "shared-tier", Usage: "pool the backends' --cpu-tier into one KV store, which they read at so many `GB` a second"},
			&cli.IntFlag{Name: "slots", Usage: "each backend has `N` slots of one prompt each, as llama.cpp and Ollama do; 0 for a shared cache"},
			&cli.BoolFlag{Name: "no-cached-tokens", Usage: "responses don't report how many tokens were cached", DisableDefaultText: true},
			&cli.BoolFlag{Name: "unstreamed", Usage: "requests are non-streaming, so the first token arrives with the last", DisableDefaultText: true},
			&cli.Float64Flag{Name: "speed", Usage: "requests arrive `X` times as fast; a generated workload also has X times as many", Value: 1},
			&cli.Uint64Flag{Name: "seed", Usage: "`SEED` for all random choices", Value: 1},
			&cli.DurationFlag{Name: "delay", Usage: "one-way latency between two nodes, `DURATION`", Value: time.Millisecond},
			&cli.StringFlag{Name: "sharing", Usage: "`WHAT` another router's nodes share: nothing, map or map-and-loads", Value: "nothing"},
			&cli.BoolFlag{Name: "precise", Usage: "engines publish KV cache events, and this gateway's policies route by them", DisableDefaultText: true},
			&cli.StringFlag{Name: "session-wait", Usage: "session admission: queue a session's next request for at most `DURATION` while the caches have no room for it, as kvca serve does; auto queues agents once they outgrow the caches, and 0 queues none", Value: "auto"},
			&cli.StringSliceFlag{Name: "client-timeout", Usage: "clients send this `DURATION` as their timeout, disconnect if it passes without a first token, and retry; repeatable or with commas, for equal shares of the sessions. Without it and --unnamed-timeout, they send 10m and never disconnect"},
			&cli.StringSliceFlag{Name: "unnamed-timeout", Usage: "like --client-timeout, for clients that don't send their timeout, `DURATION`; with 0 they never disconnect"},
			&cli.StringFlag{Name: "max-active", Usage: "requests wait in the gateway beyond `N` for each backend, or with auto while the engines are full, as in kvca serve; none times out", Value: "0"},
			&cli.DurationFlag{Name: "queue-wait", Usage: "as in kvca serve, this `DURATION` bounds how far a request overtakes others, and how long it waits for its cache", Value: defaultQueueWait},
			&cli.IntFlag{Name: "limit", Usage: "`N` requests at most, in whole sessions; 0 for all"},
			&cli.IntFlag{Name: "prefill-engines", Usage: "`N` of the backends are prefill engines"},
			&cli.StringFlag{Name: "split", Usage: "`WHEN` a request uses a prefill engine: cost, always or never", Value: string(reserve.SplitByCost)},
			&cli.Float64Flag{Name: "transfer-rate", Usage: "KV cache transfer rate between two engines, in `GB` a second", Value: reserve.DefaultSplit().TransferRate / 1e9},
			&cli.BoolFlag{Name: "json", Usage: "print one JSON object for each run", DisableDefaultText: true},
		}, traceFlags()...),
		Action: func(c *cli.Context) error {
			s := &simulateSettings{
				file: c.String("trace"), workload: c.String("workload"), policies: c.StringSlice("policy"),
				nodes: c.Int("nodes"), backends: c.Int("backends"), trace: traceSettingsOf(c, simulateProfile), speed: c.Float64("speed"),
				seed: c.Uint64("seed"), delay: c.Duration("delay"), sharing: c.String("sharing"), precise: c.Bool("precise"), limit: c.Int("limit"),
				prefillEngines: c.Int("prefill-engines"), split: reserve.SplitMode(c.String("split")), transferRate: c.Float64("transfer-rate"),
				cpuTier: c.Float64("cpu-tier"), sharedTier: c.Float64("shared-tier"), slots: c.Int("slots"), noCachedTokens: c.Bool("no-cached-tokens"),
				addBackends: c.Int("add-backends"), addAfter: c.Duration("add-after"), unstreamed: c.Bool("unstreamed"),
				sessionWait: c.String("session-wait"), maxActive: c.String("max-active"), queueWait: c.Duration("queue-wait"),
				namedTimeouts: c.StringSlice("client-timeout"), unnamedTimeouts: c.StringSlice("unnamed-timeout"),
			}
			if err := s.check(); err != nil {
				return err
			}
			return simulate(c, s)
		},
	}
}

// sharings are the kinds of state that a rival's nodes can share.
var sharings = map[string]rival.Sharing{"nothing": rival.Nothing, "map": rival.Map, "map-and-loads": rival.MapAndLoads}

// simulateProfile is what the backends are unless a flag or the file says otherwise.
const simulateProfile = "70b"

// defaultQueueWait is the default of kvca serve's --queue-wait, and maxQueueWait bounds the queue
// wait of a simulation.
const defaultQueueWait, maxQueueWait = 30 * time.Second, 24 * time.Hour

// defaultAddAfter lets sessions take a few turns before backends are added.
const defaultAddAfter = 30 * time.Second

// Bounds of the simulation's size.
const (
	maxSimulatedSpeed = 1000
	maxSimulatedDelay = 10 * time.Second
	maxAddAfter       = 1000 * time.Hour
	maxClientTimeout  = 24 * time.Hour
	// maxGeneratedSpeed bounds what is generated to some hundreds of MB.
	maxGeneratedSpeed    = 50
	maxSimulatedSessions = 1 << 20
)

// check returns all errors in the settings.
func (s *simulateSettings) check() error {
	var wrong config.Faults
	want := wrong.Want
	want(s.file != "" || s.workload != "", "trace", "missing: want a file, or --workload")
	want(s.file == "" || s.workload == "", "workload", "%q: want it or --trace, not both", s.workload)
	want(s.workload == "" || slices.Contains(workloadNames(), s.workload), "workload", "unknown %q: want one of %s", s.workload, strings.Join(workloadNames(), ", "))
	for _, name := range s.policies {
		want(slices.Contains(sim.Policies(), name), "policy", "unknown %q: want one of %s", name, strings.Join(sim.Policies(), ", "))
		want(!s.precise || slices.Contains(policy.PolicyNames(), name), "precise", "%s ignores events: want it with %s only", name, strings.Join(policy.PolicyNames(), ", "))
	}
	s.trace.check(&wrong)
	sessions, maxThink := s.trace.file.Lanes, s.trace.file.MaxThink
	_, sharing := sharings[s.sharing]
	want(s.nodes >= 1 && s.nodes <= sim.MaxNodes, "nodes", "%d: want 1 to %d", s.nodes, sim.MaxNodes)
	want(s.backends >= 1 && s.backends <= sim.MaxBackends, "backends", "%d: want 1 to %d", s.backends, sim.MaxBackends)
	want(s.addBackends == 0 || s.addBackends > 0 && s.addBackends <= sim.MaxBackends-s.backends, "add-backends", "%d: want 0 or more, and at most %d with --backends", s.addBackends, sim.MaxBackends)
	want(s.addBackends == 0 || s.prefillEngines == 0, "add-backends", "%d: a fleet with roles is fixed: want it without --prefill-engines", s.addBackends)
	want(s.addAfter >= 0 && s.addAfter <= maxAddAfter, "add-after", "%v: want 0s to %v", s.addAfter, maxAddAfter)
	want(s.addAfter == defaultAddAfter || s.addBackends != 0, "add-after", "%v: no backends are added: want --add-backends with it, or leave it out", s.addAfter)
	want(s.speed >= 0.01 && s.speed <= maxSimulatedSpeed, "speed", "%v: want 0.01 to %d", s.speed, maxSimulatedSpeed)
	want(s.delay >= 0 && s.delay <= maxSimulatedDelay, "delay", "%v: want 0s to %v", s.delay, maxSimulatedDelay)
	want(sharing, "sharing", "%q: want nothing, map or map-and-loads", s.sharing)
	want(maxThink == 0 || s.file != "", "max-think", "%v: does not apply to a generated workload: want --trace with it, or leave it out", maxThink)
	want(s.file != "" || !s.trace.choosesTime(), "from", "--from and --to do not apply to a generated workload: want --trace with them, or leave them out")
	want(s.workload == "" || s.speed <= maxGeneratedSpeed, "speed", "%v: a generated workload grows with it: want at most %d", s.speed, maxGeneratedSpeed)
	want(sessions == 0 || s.file != "" || s.workload == "rollouts", "sessions", "%d: --speed sets the size of this workload: want --trace or --workload rollouts with it, or leave it out", sessions)
	_, err := config.ParseSessionWait(s.sessionWait)
	want(err == nil, "session-wait", "%v", err)
	canLeave := s.prefillEngines == 0 && !slices.Contains(s.policies, rival.ThunderAgentName)
	want(len(s.timeouts(&wrong)) == 0 || canLeave, "client-timeout", "simulated clients can't time out with prefill engines or %s: want timeouts without them", rival.ThunderAgentName)
	want(s.queueWait > 0 && s.queueWait <= maxQueueWait, "queue-wait", "%v: want more than 0s, up to %v", s.queueWait, maxQueueWait)
	_, err = config.ParseMaxActive(s.maxActive)
	want(err == nil, "max-active", "%v", err)
	want(s.limit >= 0, "limit", "%d: want 1 or more, or 0 for all", s.limit)
	want(s.prefillEngines == 0 || s.prefillEngines > 0 && s.prefillEngines < s.backends, "prefill-engines", "%d: want 0 or more, and fewer than --backends", s.prefillEngines)
	want(s.split == reserve.SplitByCost || s.split == reserve.SplitAlways || s.split == reserve.SplitNever, "split", "%q: want cost, always or never", s.split)
	want(s.transferRate >= 0.001, "transfer-rate", "%v: want 0.001 or more", s.transferRate)
	want(s.cpuTier >= 0 && s.cpuTier <= sim.MaxCPUTier, "cpu-tier", "%v: want 0 to %d", s.cpuTier, sim.MaxCPUTier)
	want(s.slots >= 0 && s.slots <= sim.MaxSlots, "slots", "%d: want 0 to %d", s.slots, sim.MaxSlots)
	attention := s.trace.engines.Attention
	want(attention == nil || *attention == engine.FullAttention || s.slots == 0, "attention", "%s: slots are simulated with full attention only: want it without --slots", attention)
	want(s.sharedTier == 0 || s.sharedTier >= 0.001, "shared-tier", "%v: want 0.001 GB/s or more", s.sharedTier)
	want(s.sharedTier == 0 || s.cpuTier > 0 && s.slots == 0, "shared-tier", "the store is made of the engines' CPU caches: want it with --cpu-tier and without --slots")
	want(!s.precise || s.slots == 0 && s.cpuTier == 0, "precise", "only the GPU's shared cache has simulated events: want it without --slots and --cpu-tier")
	return wrong.Err()
}

// timeouts returns the kinds of client that the flags ask for, and adds their errors to wrong.
func (s *simulateSettings) timeouts(wrong *config.Faults) (list []sim.Timeout) {
	parse := func(flag, text string) time.Duration {
		d, err := time.ParseDuration(text)
		wrong.Want(err == nil && (d == 0 || d >= time.Second && d <= maxClientTimeout), flag, "%q: want 1s to %v, or 0 for never", text, maxClientTimeout)
		return d
	}
	for _, text := range s.namedTimeouts {
		d := parse("client-timeout", text)
		list = append(list, sim.Timeout{After: d, Named: d})
	}
	for _, text := range s.unnamedTimeouts {
		list = append(list, sim.Timeout{After: parse("unnamed-timeout", text)})
	}
	return list
}

// config is one run.
func (s *simulateSettings) config(policyName string) sim.Config {
	routing := router.DefaultConfig()
	routing.Split.Mode, routing.Split.TransferRate = s.split, s.transferRate*1e9
	backends := s.backends + s.addBackends
	maxActive := 0
	if slices.Contains(policy.PolicyNames(), policyName) { // other routers have no such queue
		maxActive, _ = config.ParseMaxActive(s.maxActive) // check has read it
	}
	sessionWait, _ := config.ParseSessionWait(s.sessionWait) // check has read it
	return sim.Config{
		Layout: s.layout, SGLang: s.sglang,
		Policy: policyName, Nodes: s.nodes, Backends: backends, Profile: s.profile, Seed: s.seed, Delay: s.delay,
		Sharing: sharings[s.sharing], Precise: s.precise, PrefillEngines: s.prefillEngines, Router: routing,
		CPUTier: s.cpuTier, SharedTierRate: s.sharedTier * 1e9, Slots: s.slots, NoCachedTokens: s.noCachedTokens, Unstreamed: s.unstreamed,
		Disturb: sim.AddBackends(s.backends, backends, s.addAfter), SessionWait: sessionWait, Timeouts: s.timeouts(new(config.Faults)),
		MaxActive: maxActive, QueueWait: s.queueWait,
	}
}

// matchedResult is a run as --json prints it.
type matchedResult struct {
	*sim.Result
	Match string `json:"match"`
	// LeftOut is how many turns of a file of agent sessions did not fit a cache.
	LeftOut int `json:"left_out,omitempty"`
}

// simulate runs each policy in turn. It prints JSON after each run, or a table at the end.
func simulate(c *cli.Context, s *simulateSettings) error {
	t, err := s.open(c) // a signal ends the process, as nothing is to be tidied up yet
	if err != nil {
		return fmt.Errorf("simulate: %w", err)
	}
	ctx, stop := untilSignal(c.Context, slog.New(slog.DiscardHandler))
	defer stop()
	var results []*sim.Result
	for _, policy := range s.policies {
		r, err := runWithProgress(ctx, s.config(policy), t, c.App.ErrWriter)
		switch {
		case ctx.Err() != nil:
			return fmt.Errorf("simulate %s: stopped by a signal", policy)
		case err != nil:
			return fmt.Errorf("simulate: %w", err)
		case c.Bool("json"):
			if err := json.NewEncoder(printable.Writer{Out: c.App.Writer}).Encode(matchedResult{r, s.match, t.LeftOut.Requests}); err != nil {
				return fmt.Errorf("write the result: %w", err)
			}
		}
		results = append(results, r)
	}
	if c.Bool("json") {
		return nil
	}
	return writeResults(c.App.Writer, s, t, results)
}

// runWithProgress is sim.Run that shows how far a long run has come.
func runWithProgress(ctx context.Context, cfg sim.Config, t *trace.Trace, out io.Writer) (*sim.Result, error) {
	var answered atomic.Int64
	cfg.OnAnswer = func(sim.Answer) { answered.Add(1) }
	requests := t.Requests()
	defer showProgress(out, func() string {
		return fmt.Sprintf("%s has served %d of %d requests", cfg.Policy, answered.Load(), requests)
	})()
	return sim.Run(ctx, cfg, t)
}

// open reads or generates the trace, and sets the engines: from the flags, the file and the
// profile, in that order.
func (s *simulateSettings) open(c *cli.Context) (*trace.Trace, error) {
	progress := new(plan.Progress)
	stop := showProgress(c.App.ErrWriter, func() string { return describeProgress(progress) })
	s.trace.file.Progress = &progress.Lines
	r, err := s.read()
	var fit *plan.Fit
	if err == nil {
		e := s.trace.engines
		e.Unfitted = e.Profile != "" || s.workload != ""
		// The flag is a change to simulate.
		if _, isReported := r.Fleet.Kind(); isReported && !e.Unfitted || r.Fleet.Slots > 0 {
			e.Attention = nil
		}
		if r.Fleet.Engines == 0 && c.IsSet("backends") {
			e.Count = s.backends
			// With both speeds, --backends is the fleet to try, which need not be the one that
			// served the file.
			e.KeepGrowth = e.PrefillSpeed > 0 && e.DecodeSpeed > 0
		}
		fit, err = plan.NewFit(c.Context, r, e, progress)
		// The flag is not a change to simulate, since the recorded engines had that offloaded
		// cache.
		if err == nil && fit.LacksTier && s.cpuTier > 0 {
			e.CPUTier = s.cpuTier
			fit, err = plan.NewFit(c.Context, r, e, progress)
		}
	}
	stop()
	if err != nil {
		return nil, err
	}
	s.takeEngines(c, r, fit)
	if flags := fit.FittedFlags(); flags != "" && r.Fleet.Engines == 0 {
		r.Warnings = append(r.Warnings, fmt.Sprintf("the engines are fitted as if %d had served this file, and another --backends gives other engines: "+
			"to compare fleets of these, add %s", s.backends, flags))
	}
	if r.Partial {
		from, to := r.Period(r.Lines)
		r.Warnings = append(r.Warnings, fmt.Sprintf("not all %d requests fit into memory, so only their peak is replayed, from %s to %s: --from and --to choose another time", r.FileRequests, from, to))
	}
	for _, warning := range slices.Concat(r.Warnings, fit.Notes) {
		fmt.Fprintln(c.App.ErrWriter, "warning:", warning)
	}
	t := plan.Workload(r, s.speed)
	if s.file != "" {
		name := strings.TrimSuffix(strings.TrimSuffix(filepath.Base(s.file), ".gz"), ".jsonl")
		t.Name = fmt.Sprintf("%s (%s)", name, r.Format)
	}
	return t, nil
}

func (s *simulateSettings) read() (*recording.Recording, error) {
	if s.file != "" {
		s.trace.file.Seed, s.trace.file.Speed, s.trace.file.Limit = s.seed, s.speed, s.limit
		s.trace.file.Whole = true
		return s.trace.open(s.file)
	}
	t := workloads[s.workload](s.seed, s.speed)
	t.Lanes = s.trace.file.Lanes
	if err := keepFirst(t, s.limit); err != nil {
		return nil, fmt.Errorf("generate %s: %w", s.workload, err)
	}
	return &recording.Recording{Sessions: t}, nil
}

// takeEngines takes from a fit what no flag has set.
func (s *simulateSettings) takeEngines(c *cli.Context, r *recording.Recording, fit *plan.Fit) {
	if c.IsSet("cpu-tier") {
		fit.Config.CPUTier = s.cpuTier
	}
	s.cpuTier = fit.Config.CPUTier
	if attention := s.trace.engines.Attention; attention != nil {
		fit.TryAttention(*attention)
	} else if s.slots > 0 {
		fit.TryAttention(engine.FullAttention)
	}
	s.layout, s.sglang = fit.Config.Layout, fit.Config.SGLang
	s.profile, s.engine = fit.Config.Profile, fit.String()
	s.match = fit.Match
	if !c.IsSet("backends") {
		s.backends = cmp.Or(r.Fleet.Engines, s.backends)
	}
	if s.layout == sim.FullAttention && !c.IsSet("slots") {
		s.slots = fit.Config.Slots
	}
}

// writeResults writes what was simulated, and the figures of each run.
func writeResults(out io.Writer, s *simulateSettings, t *trace.Trace, results []*sim.Result) error {
	fmt.Fprintf(out, "%s: %s; %s, %s of profile %s%s, seed %d\nEach backend: %s.\n\n",
		t.Name, count(t.Requests(), "request"), count(s.nodes, "node"), count(s.backends, "backend"), s.profile.Name, s.addition(), s.seed, wrapClauses(s.engine))
	caveat := ""
	if s.match == "poor" {
		caveat = " (poor match)"
		fmt.Fprint(out, "These backends match the recording poorly, so the figures may be far off: see the warning.\n\n")
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', tabwriter.AlignRight)
	writeTables(w, results, caveat)
	if s.prefillEngines > 0 {
		for _, r := range results {
			fmt.Fprintf(w, "\n%s: %s disaggregated, %.2f s to the last token\n", named(r), count(r.Split, "request"), r.AnswerS)
		}
	}
	sessionWait, _ := config.ParseSessionWait(s.sessionWait) // check has read it
	if sessionWait > 0 || s.trace.file.Lanes > 0 || slices.ContainsFunc(results, func(r *sim.Result) bool { return r.Held > 0 }) {
		for _, r := range results {
			fmt.Fprintf(w, "\n%s: %s queued for %.1f s on average, all work done after %.0f s, the slowest session after %.0f s%s\n",
				named(r), count(r.Held, "turn"), r.HeldS, r.VirtualS, r.SlowestSessionS, caveat)
		}
	}
	if len(results[0].Timeouts) > 0 {
		writeTimeouts(w, results)
	}
	return w.Flush()
}

// writeTables writes what clients saw, and then what the fleet did. Each table fits 120 columns.
func writeTables(w io.Writer, results []*sim.Result, caveat string) {
	fmt.Fprintln(w, "POLICY\tLAST TOKEN MEAN\tP90\tTPOT\tREQ/S\tTTFT MEAN\tP50\tP90\tP99\t")
	for _, r := range results {
		fmt.Fprintf(w, "%s\t%.2f s\t%.2f s\t%.1f ms\t%.2f\t", named(r)+caveat, r.LastToken.Mean, r.LastToken.P90, 1000*r.TPOTS, r.RequestsPerS)
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t\n", ttftCell(r.TTFT.Mean), ttftCell(r.TTFT.P50), ttftCell(r.TTFT.P90), ttftCell(r.TTFT.P99))
	}
	fmt.Fprintln(w, "\nPOLICY\tHIT\tFOLLOW-UP HIT\tKEPT\tLOAD COV\tMAX/MEAN\tPEER B/S\tDEGRADED\tFAILED\tWALL\t")
	for _, r := range results {
		fmt.Fprintf(w, "%s\t%.3f\t%s\t%s\t%s\t%.3f\t%.0f\t%d\t%d\t%.1f s\t\n",
			named(r), r.HitRate, figure(r.FollowUpHitRate), figure(r.Kept),
			figure(r.LoadCoV), r.MaxMeanComputed, r.PeerBytesPerS, r.Degraded, r.Failed, r.WallS)
	}
}

// writeTimeouts writes how each kind of client has fared.
func writeTimeouts(w io.Writer, results []*sim.Result) {
	fmt.Fprintln(w, "\nPOLICY\tCLIENTS LEAVE AFTER\tREQUESTS\tQUEUED\tGAVE UP\tFAILED\tLAST TOKEN MEAN\t")
	for _, r := range results {
		for _, c := range r.Timeouts {
			after := fmt.Sprintf("%g s, named", c.AfterS)
			switch {
			case c.AfterS == 0:
				after = "never, unnamed"
			case c.NamedS == 0:
				after = fmt.Sprintf("%g s, unnamed", c.AfterS)
			}
			fmt.Fprintf(w, "%s\t%s\t%d\t%d\t%d\t%d\t%.2f s\t\n", named(r), after, c.Requests, c.Held, c.GaveUp, c.Failed, c.AnswerS)
		}
	}
}

// ttftCell leaves out the milliseconds of a long time.
func ttftCell(seconds float64) string {
	if seconds >= 10 {
		return fmt.Sprintf("%.1f s", seconds)
	}
	return fmt.Sprintf("%.3f s", seconds)
}

// addition describes the backends that are added during the run, if there are any.
func (s *simulateSettings) addition() string {
	if s.addBackends == 0 {
		return ""
	}
	return fmt.Sprintf(" and %d more after %v", s.addBackends, s.addAfter)
}

// wrapClauses breaks the description of an engine after its commas and semicolons, so that it fits
// beside its label.
func wrapClauses(text string) string {
	const width = 104
	if len(text) <= width {
		return text
	}
	cut := strings.LastIndexAny(text[:width], ",;") + 1
	if cut == 0 {
		return text
	}
	return text[:cut] + "\n " + wrapClauses(text[cut:])
}

// named returns the run's policy, marked if it used KV events.
func named(r *sim.Result) string {
	if r.Precise {
		return r.Policy + " (precise)"
	}
	return r.Policy
}

// figure formats a value, or a dash if the run gave nothing to measure it by.
func figure(x float64) string {
	if x == 0 {
		return "-"
	}
	return fmt.Sprintf("%.3f", x)
}

// count is a number of things for people.
func count(n int, thing string) string {
	if n == 1 {
		return "1 " + thing
	}
	return fmt.Sprintf("%d %ss", n, thing)
}
