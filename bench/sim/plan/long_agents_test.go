package plan

import (
	"flag"
	"fmt"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/recording"
	"kvca/bench/sim/trace"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// Rules and constants are tuned on seeds below 100 only.
var (
	firstAgentLog = flag.Uint64("first-agent-log", 101, "the first seed of TestStudyPlansOfLongAgentsOnABusyTier")
	agentLogs     = flag.Uint64("agent-logs", 1, "how many logs it plans; what it promises of good matches needs 5")
	agentEngines  = flag.Int("agent-engines", 1, "how many engines have served each log")
	agentsUntold  = flag.Bool("agents-untold", false, "also plan each log without the profile, and without the tier")
)

// fleetTier is the CPU tier of the published fleet of B200, as a multiple of its GPU cache.
const fleetTier = 1.82

// logOn simulates a trace, and returns the table that a proxy would have logged: sessions, times
// and token counts.
func logOn(t *testing.T, cfg sim.Config, traffic *trace.Trace) (*recording.Recording, answers) {
	sessions := make(map[*trace.Request]int)
	for i, s := range traffic.Sessions {
		for j := range s.Requests {
			sessions[&s.Requests[j]] = i
		}
	}
	var table strings.Builder
	table.WriteString("timestamp,completion_start_time,end_time,prompt_tokens,completion_tokens,cached_tokens,session_id\n")
	cfg.Seed = 7 // differs from the seed that plans use
	s := &simulator{ctx: t.Context(), progress: new(Progress)}
	all := s.runWhole(cfg, workload{Trace: traffic})
	for _, a := range all {
		const start = 1.79e9
		fmt.Fprintf(&table, "%.3f,%.3f,%.3f,%d,%d,%d,s%d\n", start+arrival(a), start+firstToken(a), start+end(a),
			a.PromptTokens, a.OutputTokens, a.CachedTokens, sessions[a.Request])
	}
	r, err := recording.Open(simtest.WriteFile(t, "log.csv", table.String()), recording.Options{})
	if err != nil || s.err != nil {
		t.Fatal(err, s.err)
	}
	return r, afterWarmUp(all)
}

// agentLog is a log of long-context agents on engines with a busy CPU tier.
type agentLog struct {
	*recording.Recording
	truth   sim.Config
	traffic *trace.Trace
	answers answers
}

// newAgentLog simulates 36 to 44 agents for each engine, around the 40 of the published busy run.
// They start within 200 s. The router is llm-d's for odd seeds, and KVCA's for even ones.
func newAgentLog(t *testing.T, seed uint64, engines int) *agentLog {
	l := &agentLog{
		truth:   sim.Config{Policy: []string{"cost", "llm-d-affinity"}[seed%2], Backends: engines, Profile: engine.ProfileQwen3Coder480B, CPUTier: fleetTier},
		traffic: trace.LongAgents(trace.LongAgentOptions{Agents: engines * (36 + 2*int(seed%5)), Seed: seed, Ramp: 200 * time.Second}),
	}
	l.Recording, l.answers = logOn(t, l.truth, l.traffic)
	return l
}

// targets returns the targets for the log: about the logged fleet's request rate, and one and a
// half times its TTFT.
func (l *agentLog) targets() Targets {
	return Targets{TTFT: roundUp(1.5 * l.answers.figures().TTFTP90), Throughput: 0.96}
}

// double doubles the users of a sizing.
func double(w *sizing) {
	const spread = 10 * time.Second
	w.want.finish += spread.Seconds()
	w.played = w.played.multiply(2, spread, w.once.sharedNames(2))
}

// neededForTwice returns how many engines of the actual profile are needed to serve twice the
// agents with KVCA.
func (l *agentLog) neededForTwice(t *testing.T) int {
	all := workload{Trace: l.traffic}
	w := &sizing{once: all, played: all, clients: clientsOf(l.traffic), targets: l.targets(), want: l.answers.demand(), least: 1, most: maxFactor * l.truth.Backends}
	w.targets.Throughput = 0.95 // the plan's target of 0.96 leaves a margin over this
	double(w)
	kvca := setups(l.truth, new(Options))[0]
	kvca.config.Seed = 7
	s := &simulator{ctx: t.Context(), progress: new(Progress)}
	meets := func(engines int) bool { return w.targets.metBy(kvca.on(engines, s, w)) } // without a plan's CPU tier margin
	needed := 2 * l.truth.Backends
	for needed < w.most && !meets(needed) {
		needed++
	}
	for needed > 1 && meets(needed-1) {
		needed--
	}
	t.Logf("  the true fleets: %s", describeCurve(kvca))
	return needed
}

// planForTwice is like New for twice the log's agents, but sizes only KVCA's setup.
func (l *agentLog) planForTwice(t *testing.T, e Engines) *Plan {
	targets := l.targets()
	e.Count, e.Goal = l.truth.Backends, recording.Millis(1000*targets.TTFT)
	f := mustFit(t, l.Recording, e)
	p := newPlan(l.Recording, f, &Options{TTFT: e.Goal, Throughput: targets.Throughput})
	if f.Match != "good" {
		return p
	}
	p.Engines = 2 * e.Count // where the searches begin
	s := &simulator{ctx: t.Context(), progress: new(Progress)}
	w := p.newSizing(l.Recording, f)
	double(w)
	p.runAmple(s, w)
	p.chooseEngines(s, f, w)
	p.Setups[0].size(p.Engines, s, w)
	p.Setups[0].nameReserve()
	f.Config.Backends *= 2 // so that the engines are as busy as the logged ones
	p.judgeAnswer(l.Recording, f, w)
	if s.err != nil {
		t.Fatal(s.err)
	}
	return p
}

func describeCurve(u Setup) (text string) {
	for _, at := range u.Curve {
		text += fmt.Sprintf(" %d (%.3f of the rate, TTFT p90 %s, hits %.3f)", at.Engines, at.Throughput, seconds(at.TTFTP90), at.HitRate)
	}
	return text
}

func TestStudyPlansOfLongAgentsOnABusyTier(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	profile := engine.ProfileQwen3Coder480B
	told := []Engines{{Profile: profile.Name, CPUTier: fleetTier}}
	if *agentsUntold {
		told = append(told, Engines{CacheTokens: profile.KVTokens, CPUTier: fleetTier}, Engines{Profile: profile.Name})
	}
	var good uint64
	for seed := *firstAgentLog; seed < *firstAgentLog+*agentLogs; seed++ {
		l := newAgentLog(t, seed, *agentEngines)
		t.Logf("log %d: %d agents behind %s: %+v", seed, len(l.traffic.Sessions), l.truth.Policy, l.answers.figures())
		if l.answers.figures().TierHitRate < busyTierShare {
			t.Fatal("its tier is not busy")
		}
		needed := l.neededForTwice(t)
		for i, e := range told {
			p := l.planForTwice(t, e)
			kvca := p.Setups[0]
			t.Logf("  profile %q, tier %v: %s, %d engines and %d in reserve for a true %d;%s\n%s\n%+v %q",
				e.Profile, e.CPUTier, p.Match, kvca.Needed, kvca.Reserve, needed, describeCurve(kvca), p.Fitted, p.Simulated, p.Caveats)
			if p.Match != "good" {
				continue
			}
			if kvca.Needed < needed {
				t.Error("this good plan is too small")
			}
			if i == 0 {
				good++
			}
		}
	}
	if *agentLogs >= 5 && 5*good < 4**agentLogs {
		t.Errorf("%d of %d plans with the profile and the tier are good, want four of five", good, *agentLogs)
	}
}
