package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"strings"
	"time"

	"kvca/bench/report"
	"kvca/bench/testbed"
)

// The world command checks that the simulator agrees with the world: one workload, once through real kvca processes in front of
// engines that answer over HTTP, once through bench/sim, and the hit rates of both.
//
// # One workload in two forms
//
// A generated trace says who asks when, how long texts are and how long people think (workload). From it come conversations with
// real texts, whose turns repeat all that was said before and the answers that the engines gave (play). Their bodies and answers are
// recorded, and the trace that the simulator plays is made of the recording: the engine's own template and tokenizer say how many
// tokens each prompt had and name its blocks, so that both caches are asked for the very same blocks (recording). Times of arrival
// and of thinking are in the trace; when answers came is left to the simulator. Each seed has its own small delays, as late as turns
// were sent in the world (withJitter).
//
// # What is the same and what is not
//
// Engines are those of bench/engine on both sides, in real time with a speed-up on the one. The gateways' constants of time are in
// seconds of the clock, so the simulator's are stretched by the speed-up (compare). Not stretched are those of the cluster, some
// milliseconds until nodes know of each other's work. Nor does the simulator have the reading of metrics, by which a gateway learns
// that an engine has more to do than it was given. Its blocks are of 128 tokens taken for 512 bytes; a gateway's are 512 bytes of
// CBR, and what a token had of them is told beside the result.
//
// A machine that is too slow for the speed-up sends and answers late, and the result then measures
// the machine. So lateness is measured too, and too much of it voids the outcome
// (worldOutcome.TooSlow).

// worldDifference is how far the simulator's hit rate may be from the world's.
const worldDifference = 0.02

// runWorld plays one workload in the world and in the simulator, and compares
// their hit rates.
func runWorld(ctx context.Context, args []string) (err error) {
	s := newSettings("world", "")
	policies := s.flags.String("policies", "cost,least-request,round-robin", "policies, with commas between them")
	sizes := s.flags.String("nodes", "1,3", "numbers of nodes, with commas between them")
	speedup := s.flags.Float64("speedup", defaultWorld(1).Speedup, "seconds of the engines in one of the clock; less for a slow machine")
	if err := s.parse(args); err != nil {
		return err
	}
	ns, err := parseNodeCounts(*sizes)
	if err != nil {
		return err
	}
	if !(*speedup >= 1 && *speedup <= 100) {
		return fmt.Errorf("-speedup: %v: want 1 to 100", *speedup)
	}
	cfg := defaultWorld(s.seed)
	cfg.Kvca, cfg.Flags, cfg.Speedup = absolute(s.kvca), strings.Fields(s.kvcaFlags), *speedup
	if cfg.Dir, err = os.MkdirTemp("", "kvca-bench-"); err != nil {
		return fmt.Errorf("make a folder for logs: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(cfg.Dir)) }()
	out, err := s.report()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	var cases []worldCase
	for policy := range strings.SplitSeq(*policies, ",") {
		for _, n := range ns {
			cases = append(cases, worldCase{Policy: policy, Nodes: n})
		}
	}
	return compareWorlds(ctx, out, cfg, cases)
}

func compareWorlds(ctx context.Context, out *report.Writer, cfg worldConfig, cases []worldCase) error {
	w := &cfg.Workload
	out.Printf("kvca %s\n\n%d tenants with system prompts of %d tokens, %v conversations a second for %v; %d engines %s with caches of %d tokens; "+
		"%v times as fast as the clock, in which times are given; simulated with %d seeds\n\n",
		testbed.GatewayVersion(ctx, "kvca", &testbed.Env{Kvca: cfg.Kvca}), w.Tenants, w.SystemTokens, w.Rate, w.Duration,
		cfg.Engines, cfg.Profile.Name, cfg.Profile.KVTokens, cfg.Speedup, cfg.Seeds)
	t := &report.Table{Header: []string{
		"policy", "nodes", "requests", "hit rate, real", "simulated", "from seed to seed", "difference", "TTFT mean, ms, real", "simulated",
		"took, s, real", "simulated", "sent late, ms, p90", "CBR bytes/token", "agree",
	}}
	var err error
	for _, c := range cases {
		o, e := cfg.Run(ctx, c)
		if e != nil {
			err = errors.Join(err, e)
			continue
		}
		err = errors.Join(err, worldRow(t, o))
	}
	out.Printf("%s", t)
	return err
}

func worldRow(t *report.Table, o *worldOutcome) error {
	ms := func(d time.Duration) string { return fmt.Sprintf("%.0f", float64(d)/1e6) }
	if o.TooSlow() {
		t.Add(o.Policy, o.Nodes, o.Requests, "", "", "", "", "", "", "", "", ms(o.Late), "", "machine too slow: try a smaller -speedup")
		return errBroken
	}
	verdict, err := "yes", error(nil)
	if math.Abs(o.Difference()) > worldDifference {
		verdict, err = "NO", errBroken
	}
	t.Add(o.Policy, o.Nodes, o.Requests, rate(o.Real.HitRate), rate(o.Simulated.HitRate), "±"+rate(o.Spread), fmt.Sprintf("%+.4f", o.Difference()),
		ms(o.Real.TTFT), ms(o.Simulated.TTFT), fmt.Sprintf("%.0f", o.Real.Took.Seconds()), fmt.Sprintf("%.0f", o.Simulated.Took.Seconds()),
		ms(o.Late), fmt.Sprintf("%.3f", o.BytesPerToken), verdict)
	return err
}

func rate(r float64) string { return fmt.Sprintf("%.4f", r) }
