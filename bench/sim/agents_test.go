package sim

import (
	"math/rand/v2"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/trace"
	"kvca/cmd/kvca/test/simtest/longtest"
)

func TestEightNodesSpreadABurstOfUnequalPromptsByWork(t *testing.T) {
	longtest.SkipIfShort(t)
	for seed := range uint64(3) {
		random := rand.New(rand.NewPCG(seed, 1))
		var burst []trace.Request
		for i := range uint64(56) {
			burst = append(burst, prompt(i+1, 10_000+random.IntN(119_000)))
		}
		cfg := Config{Policy: "cost", Backends: 8, Profile: engine.Profile70B, Seed: seed, Delay: time.Millisecond}
		_, one := play(t, cfg, singles(0, burst...))
		cfg.Nodes = 8
		_, eight := play(t, cfg, singles(0, burst...))
		if eight.TTFT.Mean > 1.03*one.TTFT.Mean || eight.MaxMeanComputed > 1.25 {
			t.Errorf("seed %d: eight nodes wait %.1f s, one %.1f s; the busiest engine has %.2f times the mean",
				seed, eight.TTFT.Mean, one.TTFT.Mean, eight.MaxMeanComputed)
		}
	}
}

// pausingAgents are sessions whose turns follow each other after the given pauses.
func pausingAgents(sessions uint64, tokens int, pauses ...time.Duration) *trace.Trace {
	tr := new(trace.Trace)
	for agent := uint64(1); agent <= sessions; agent++ {
		var s trace.Session
		for i, pause := range append([]time.Duration{0}, pauses...) {
			r := prompt(agent, tokens+500*i)
			r.After, r.Think, r.FollowUp, r.Agent = i-1, pause, i > 0, agent
			s.Requests = append(s.Requests, r)
		}
		tr.Sessions = append(tr.Sessions, s)
	}
	return tr
}

func TestSessionsKeepTheirEngineAtAnyNodeAfterAPause(t *testing.T) {
	cfg := Config{Policy: "cost", Nodes: 2, Backends: 8, Profile: engine.Profile70B, Delay: time.Millisecond, TTL: 10 * time.Second}
	restarts := []Disturbance{
		{At: 10 * time.Second, Kind: KillNode, Target: 0},
		{At: 15 * time.Second, Kind: StartNode, Target: 0},
		{At: 25 * time.Second, Kind: KillNode, Target: 1},
		{At: 30 * time.Second, Kind: StartNode, Target: 1},
	}
	for _, cfg.Disturb = range [][]Disturbance{nil, restarts} {
		if _, r := play(t, cfg, pausingAgents(8, 20_000, time.Minute)); r.Kept != 1 {
			t.Errorf("%d disturbances: %.2f of the follow-ups kept their engine", len(cfg.Disturb), r.Kept)
		}
	}
}

// Peers record a prompt when it is routed, but the routing node records it when the response
// begins. After a long prefill, the entry would therefore expire earlier at the peers.
func TestPeersKeepAPromptAsLongAsTheRoutingNode(t *testing.T) {
	longtest.SkipIfShort(t)
	tr := pausingAgents(8, 100_000, 50*time.Second, time.Second, time.Second)
	cfg := Config{Policy: "two-phase", Nodes: 4, Backends: 8, Profile: engine.Profile70B, Delay: time.Millisecond, TTL: time.Minute}
	if _, r := play(t, cfg, tr); r.Kept != 1 {
		t.Errorf("%.2f of the follow-ups kept their engine", r.Kept)
	}
}

func TestQueueingCachedRequestsFirstShortensSessionsWhenCachesAreTooSmall(t *testing.T) {
	longtest.SkipIfShort(t)
	tr := pausingAgents(12, 100_000, make([]time.Duration, 6)...)
	cfg := Config{Policy: "cost", Profile: engine.Profile70B, MaxActive: 2}
	_, byArrival := play(t, cfg, tr)
	cfg.QueueWait = time.Hour
	if _, warm := play(t, cfg, tr); warm.SessionS > byArrival.SessionS/2 || warm.Failed > 0 {
		t.Errorf("sessions last %.0f s, and %.0f s by arrival; %d failed", warm.SessionS, byArrival.SessionS, warm.Failed)
	}
}
