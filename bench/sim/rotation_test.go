package sim

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/trace"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router"
)

// steadyFor is the time in which the responses of steady agents are counted.
const steadyFor = 20 * time.Minute

// steadyAgents returns agents whose prompts total twice the caches of cfg. None of them ends within
// steadyFor.
func steadyAgents(cfg Config) *trace.Trace {
	const meanTokens, turns = 28_000, 420
	random := rand.New(rand.NewPCG(cfg.Seed, 1))
	tr := new(trace.Trace)
	for agent := range uint64(2 * cfg.Backends * cfg.Profile.KVTokens / meanTokens) {
		tokens := meanTokens/2 + random.IntN(meanTokens)
		s := trace.Session{Start: time.Duration(agent) * 200 * time.Millisecond}
		for i := range turns {
			r := prompt(agent+1, tokens+8*i)
			r.After, r.FollowUp, r.Agent = i-1, i > 0, agent+1
			r.OutputTokens = 100 + random.IntN(200)
			r.Think = time.Duration(random.Int64N(int64(2 * time.Second)))
			s.Requests = append(s.Requests, r)
		}
		tr.Sessions = append(tr.Sessions, s)
	}
	return tr
}

// countSteadyAnswers returns how many responses each of steadyAgents gets within steadyFor.
func countSteadyAnswers(t *testing.T, cfg Config) []int {
	tr := steadyAgents(cfg)
	answers := make([]int, len(tr.Sessions))
	cfg.OnAnswer = func(a Answer) { answers[a.Request.Agent-1]++ }
	s, err := newSimulation(cfg, tr)
	if err != nil {
		t.Fatal(err)
	}
	defer s.gate.close()
	s.clients.begin()
	if err := s.loop.run(t.Context(), func() bool { return s.loop.now > steadyFor }); err != nil {
		t.Fatal(err)
	}
	return answers
}

// checkNoSteadyAgentLoses fails if any agent gets fewer responses with session admission than
// without it.
func checkNoSteadyAgentLoses(t *testing.T, cfg Config) {
	cfg.Policy, cfg.Delay = "cost", time.Millisecond
	none := countSteadyAnswers(t, cfg)
	cfg.SessionWait = router.AutoSessionWait
	turns := countSteadyAnswers(t, cfg)
	least, losers, all, allWithout := float64(turns[0]), 0, 0, 0
	for agent, answers := range turns {
		least = min(least, float64(answers)/float64(none[agent]))
		all += answers
		allWithout += none[agent]
		if answers < none[agent] {
			losers++
		}
	}
	report := t.Logf
	if losers > 0 {
		report = t.Errorf
	}
	report("%s, %v, %d engines, %d nodes: %d to %d answers, and %d to %d with 0; %d of %d agents lose, the worst gets %.2f times as many, all %.2f (%d)",
		cfg.Profile.Name, cfg.Layout, cfg.Backends, cfg.Nodes, slices.Min(turns), slices.Max(turns), slices.Min(none), slices.Max(none),
		losers, len(turns), least, float64(all)/float64(allWithout), all)
}

func TestStudyNoSteadyAgentLosesOnThreeKnownFleets(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	checkNoSteadyAgentLoses(t, Config{Nodes: 1, Backends: 1, Profile: engine.Profile32B, Seed: 1})
	checkNoSteadyAgentLoses(t, Config{Nodes: 1, Backends: 1, Profile: engine.Profile70B, Layout: LinearAttention, Seed: 1081})
	checkNoSteadyAgentLoses(t, Config{Nodes: 3, Backends: 3, Profile: engine.Profile70B, Layout: LinearAttention, Seed: 104})
}

func TestStudyNoSteadyAgentGetsFewerResponsesWithSessionAdmission(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	seed := uint64(100)
	for _, name := range []string{"70b", "deepseek-v3"} {
		profile, _ := engine.ProfileNamed(name)
		for _, layout := range []Layout{FullAttention, LinearAttention} {
			for _, nodes := range []int{1, 3} {
				seed++
				checkNoSteadyAgentLoses(t, Config{Nodes: nodes, Backends: nodes, Profile: profile, Layout: layout, Seed: seed})
			}
		}
	}
	// With linear attention, a cache thrashes for minutes if many queued sessions reach their wait
	// limit together. Only a large sample of fleets shows whether that makes an agent fall behind.
	for seed := range uint64(60) {
		checkNoSteadyAgentLoses(t, Config{Nodes: 1, Backends: 1, Profile: engine.Profile70B, Layout: LinearAttention, Seed: 2000 + seed})
	}
}
