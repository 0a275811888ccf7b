package main

import (
	"time"

	"github.com/urfave/cli/v2"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/plan"
	"kvca/bench/sim/recording"
	"kvca/bench/sim/trace"
	"kvca/cmd/kvca/node/config"
)

// defaultTTFTGoal is the default of --ttft-p90. kvca simulate judges a fit by it, so that it agrees
// with kvca plan.
const defaultTTFTGoal = 2 * time.Second

// What the help of plan and simulate says about their input.
const (
	traceFormatsHelp = "The file may be gzipped, and is recognized by its content: a recording of kvca record, an access log of kvca serve, a\n" +
		"Mooncake trace, the CSV of Azure or BurstGPT, JSON lines of request bodies as LiteLLM logs them, or agent sessions."
	profilesHelp = "Profiles: 8b is an 8B model on one H100, 32b a 32B model on two, and 70b a 70B model on four. The mixtures of\n" +
		"experts are qwen3-30b on one H100, gpt-oss-120b on two, deepseek-v3 on eight H200, and qwen3-coder-480b on eight B200.\n" +
		"qwen3.5-397b, on eight H200, has experts and linear attention."
	rivalsHelp = "Other routers are simulated by models of their policies. dynamo-events is Dynamo's default, with KV events, and dynamo the same\n" +
		"without them. llm-d is the default of llm-d's Helm chart; its guides deploy llm-d-affinity, or llm-d-precise with KV\n" +
		"events. docs/plan-capacity.md#policies says how to compare with them."
)

// Bounds of what the user may specify for engines and files.
const (
	maxCacheTokens  = 1 << 30
	maxTokenSpeed   = 1e7
	maxNumSeqs      = 1 << 16
	maxHashIDTokens = 1 << 20
)

// timeUnits are the values of --time-unit.
var timeUnits = map[string]time.Duration{"": 0, "s": time.Second, "ms": time.Millisecond, "us": time.Microsecond, "ns": time.Nanosecond}

// traceFlags say how plan and simulate read a file, and what its engines are like.
func traceFlags() []cli.Flag {
	const fromFile = "from the file, or the profile's"
	return []cli.Flag{
		&cli.IntFlag{Name: "cache-tokens", Usage: "one engine's KV cache holds `N` tokens, as vLLM logs at its start", DefaultText: fromFile},
		attentionFlag(fromFile),
		&cli.Float64Flag{Name: "prefill-speed", Usage: "one engine computes `N` prompt tokens a second", DefaultText: fromFile},
		&cli.Float64Flag{Name: "decode-speed", Usage: "an idle engine generates `N` tokens a second for one request", DefaultText: fromFile},
		&cli.StringFlag{Name: "batch-speeds", Usage: "`LIST` of requests at once and the tokens a second of each, such as 16=60,64=38; needs --decode-speed", DefaultText: fromFile},
		&cli.IntFlag{Name: "max-num-seqs", Usage: "one engine runs at most `N` requests at once", DefaultText: fromFile},
		&cli.StringFlag{Name: "model", Usage: "`MODEL` whose requests are replayed, by its name in the file and not by an alias", DefaultText: "the busiest"},
		&cli.StringFlag{Name: "from", Usage: "leave out the requests before `TIME`: a date such as 2026-01-31T11:30, or 11h30m after the first request"},
		&cli.StringFlag{Name: "to", Usage: "leave out the requests from `TIME` on"},
		&cli.StringFlag{Name: "time-unit", Usage: "`UNIT` of the file's times: s, ms, us or ns", DefaultText: "by its format"},
		&cli.IntFlag{Name: "hash-id-tokens", Usage: "one id of a Mooncake trace stands for `N` tokens", DefaultText: "by its lengths"},
		&cli.IntFlag{Name: "sessions", Usage: "`N` of a file's agent sessions, or of the workload rollouts' requests, run at once", DefaultText: "64 sessions, all rollouts"},
		&cli.DurationFlag{Name: "max-think", Usage: "longest pause between an agent session's turns, `DURATION`; 0 keeps the recorded pauses"},
	}
}

// attentionFlag is --attention, of the commands that simulate engines.
func attentionFlag(defaultText string) cli.Flag {
	return &cli.StringFlag{
		Name: "attention", DefaultText: defaultText,
		Usage: "`KIND` of the model's attention: full, linear (as Qwen3.5) or window (as Gemma 3). It changes the cache, and not the speeds",
	}
}

// attentionOf returns the value of --attention, or nil if it is not set or is wrong.
func attentionOf(c *cli.Context) (*engine.Attention, error) {
	if !c.IsSet("attention") {
		return nil, nil
	}
	kind, err := engine.AttentionNamed(c.String("attention"))
	if err != nil {
		return nil, err
	}
	return &kind, nil
}

// traceSettings holds the values of traceFlags, and of --profile and --backends where they are set.
type traceSettings struct {
	file     recording.Options
	engines  plan.Engines
	timeUnit string
	// These are the errors in --from, --to, --batch-speeds and --attention.
	fromErr, toErr, batchSpeedsErr, attentionErr error
}

func traceSettingsOf(c *cli.Context, defaultProfile string) traceSettings {
	s := traceSettings{
		timeUnit: c.String("time-unit"),
		file: recording.Options{
			Model: c.String("model"), TimeUnit: timeUnits[c.String("time-unit")], BlockTokens: c.Int("hash-id-tokens"),
			Options: trace.Options{Seed: 1, Lanes: c.Int("sessions"), MaxThink: c.Duration("max-think")},
		},
		engines: plan.Engines{
			DefaultProfile: defaultProfile, CacheTokens: c.Int("cache-tokens"), PrefillSpeed: c.Float64("prefill-speed"), DecodeSpeed: c.Float64("decode-speed"),
			MaxRequests: c.Int("max-num-seqs"), Goal: defaultTTFTGoal,
		},
	}
	s.file.From, s.fromErr = recording.ParseMoment(c.String("from"))
	s.file.To, s.toErr = recording.ParseMoment(c.String("to"))
	s.engines.BatchSpeeds, s.batchSpeedsErr = plan.ParseBatchSpeeds(c.String("batch-speeds"))
	s.engines.Attention, s.attentionErr = attentionOf(c)
	if c.IsSet("profile") {
		s.engines.Profile = c.String("profile")
	}
	if defaultProfile != "" { // kvca bench has real engines
		s.file.MaxTokens = s.engines.MaxTurnTokens()
	}
	return s
}

// check adds all errors in the settings.
func (s *traceSettings) check(wrong *config.Faults) {
	want, e := wrong.Want, &s.engines
	_, err := engine.ProfileNamed(e.Profile)
	_, knownUnit := timeUnits[s.timeUnit]
	want(err == nil || e.Profile == "", "profile", "%v", err)
	want(e.CacheTokens == 0 || e.CacheTokens >= trace.UnitTokens && e.CacheTokens <= maxCacheTokens, "cache-tokens", "%d: want %d to %d", e.CacheTokens, trace.UnitTokens, maxCacheTokens)
	want(e.PrefillSpeed == 0 || e.PrefillSpeed >= 1 && e.PrefillSpeed <= maxTokenSpeed, "prefill-speed", "%v: want 1 to %.0f tokens a second", e.PrefillSpeed, maxTokenSpeed)
	want(e.DecodeSpeed == 0 || e.DecodeSpeed >= 0.1 && e.DecodeSpeed <= maxTokenSpeed, "decode-speed", "%v: want 0.1 to %.0f tokens a second", e.DecodeSpeed, maxTokenSpeed)
	want(s.batchSpeedsErr == nil, "batch-speeds", "%v", s.batchSpeedsErr)
	want(len(e.BatchSpeeds) == 0 || e.DecodeSpeed != 0, "batch-speeds", "%v does not include the speed of a single request: want --decode-speed too", e.BatchSpeeds)
	want(e.MaxRequests >= 0 && e.MaxRequests <= maxNumSeqs, "max-num-seqs", "%d: want 1 to %d", e.MaxRequests, maxNumSeqs)
	want(s.attentionErr == nil, "attention", "%v", s.attentionErr)
	want(s.fromErr == nil, "from", "%v", s.fromErr)
	want(s.toErr == nil, "to", "%v", s.toErr)
	want(knownUnit, "time-unit", "%q: want s, ms, us or ns", s.timeUnit)
	want(s.file.BlockTokens >= 0 && s.file.BlockTokens <= maxHashIDTokens, "hash-id-tokens", "%d: want 1 to %d", s.file.BlockTokens, maxHashIDTokens)
	want(s.file.Lanes >= 0 && s.file.Lanes <= maxSimulatedSessions, "sessions", "%d: want 1 to %d, or 0 for the default", s.file.Lanes, maxSimulatedSessions)
	want(s.file.MaxThink >= 0, "max-think", "%v: want 0s or more", s.file.MaxThink)
}

// choosesTime reports whether --from or --to is set.
func (s *traceSettings) choosesTime() bool {
	return s.file.From != recording.Moment{} || s.file.To != recording.Moment{}
}

// open reads a trace file.
func (s *traceSettings) open(path string) (*recording.Recording, error) {
	r, err := recording.Open(path, s.file)
	if err == nil && r.Sessions == nil && (s.file.Lanes != 0 || s.file.MaxThink != 0) {
		r.Warnings = append(r.Warnings, "the file has its own arrival times: --sessions and --max-think do not apply")
	}
	if err == nil && r.Sessions != nil && s.choosesTime() {
		r.Warnings = append(r.Warnings, "agent sessions have no arrival times: --from and --to do not apply")
	}
	return r, err
}
