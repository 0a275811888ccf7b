package sim

import (
	"slices"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/trace"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router"
	"kvca/router/place"
)

// playBatch runs agents that need over twice the caches of two engines. It fails the test if a
// cache reservation (place) leaks.
func playBatch(t *testing.T, edit func(*Config)) *Result {
	t.Helper()
	longtest.SkipIfShort(t)
	profile, _ := engine.ProfileNamed("70b")
	cfg := Config{Policy: "cost", Backends: 2, Profile: profile, Delay: time.Millisecond, SessionWait: router.AutoSessionWait}
	edit(&cfg)
	s, err := newSimulation(cfg, trace.Mixed(trace.MixedOptions{Seed: 1, BatchAgents: 32, BatchTurns: 20, BatchAnswerTokens: 220}))
	if err != nil {
		t.Fatal(err)
	}
	defer s.gate.close()
	if err := s.playOpen(t.Context()); err != nil {
		t.Fatal(err)
	}
	result := s.result()
	end := s.loop.now + time.Minute // paused sessions lose their places
	if err := s.loop.run(t.Context(), func() bool { return s.loop.now > end }); err != nil {
		t.Fatal(err)
	}
	if s.held != nil {
		if left := s.held.nodes.firstLive().router.PlaceCounts(model); left != (place.PlaceCounts{}) {
			t.Errorf("places are left: %+v", left)
		}
	}
	return result
}

func TestAutoSessionAdmissionSpeedsUpOverloadedAgents(t *testing.T) {
	none := playBatch(t, func(c *Config) { c.SessionWait = 0 })
	for _, nodes := range []int{1, 3} {
		if auto := playBatch(t, func(c *Config) { c.Nodes = nodes }); auto.Held == 0 || auto.AnswerS > 0.75*none.AnswerS {
			t.Errorf("%d nodes hold %d turns, and answer in %.1f s against %.1f s with 0", nodes, auto.Held, auto.AnswerS, none.AnswerS)
		}
	}
}

func TestAutoChangesNothingForClientsThatMayNotWait(t *testing.T) {
	for name, edit := range map[string]func(*Config){
		"unstreamed":     func(c *Config) { c.Unstreamed = true },
		"no timeout":     func(c *Config) { c.Timeouts = []Timeout{{}} },
		"short timeouts": func(c *Config) { c.Timeouts = []Timeout{{After: 110 * time.Second, Named: 110 * time.Second}} },
	} {
		auto, none := playBatch(t, edit), playBatch(t, func(c *Config) { edit(c); c.SessionWait = 0 })
		if !slices.Equal(auto.TTFTs, none.TTFTs) {
			t.Errorf("%s: %d turns are held, and answers take %.1f s against %.1f s with 0", name, auto.Held, auto.AnswerS, none.AnswerS)
		}
	}
}

func TestSessionAdmissionSurvivesFaults(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		got := playBatch(t, func(c *Config) {
			c.Nodes = nodes
			c.Disturb = []Disturbance{
				{At: 5 * time.Minute, Kind: RestartBackend, Down: 10 * time.Second},
				{At: 7 * time.Minute, Kind: KillNode},
				{At: 7*time.Minute + 20*time.Second, Kind: StartNode},
			}
		})
		if got.Held == 0 || got.Failed == 0 || got.Failed > 32 {
			t.Errorf("%d nodes: %d turns are held and %d fail, want only the begun answers to fail", nodes, got.Held, got.Failed)
		}
	}
}

func TestClientsTimeOutAndRetryInEveryQueue(t *testing.T) {
	for name, edit := range map[string]func(*Config){
		"at an engine":   func(c *Config) { c.SessionWait = 0 },
		"at a rival":     func(c *Config) { c.Policy = "smg" },
		"for a place":    func(c *Config) { c.SessionWait = time.Hour },
		"in both queues": func(c *Config) { c.SessionWait, c.MaxActive, c.Nodes = 10*time.Second, 2, 3 },
	} {
		got := playBatch(t, func(c *Config) {
			edit(c)
			c.Timeouts = []Timeout{{After: 15 * time.Second}, {}}
		})
		leaving, staying := got.Timeouts[0], got.Timeouts[1]
		if leaving.GaveUp <= MaxTries*leaving.Failed || leaving.Failed != got.Failed || staying.GaveUp > 0 || leaving.Requests+staying.Requests != got.Requests {
			t.Errorf("%s: %+v of %d requests", name, got.Timeouts, got.Requests)
		}
	}
}

// A real gateway can't distinguish a retry from a new request, so each attempt has the client's
// whole timeout.
func TestAutoQueuesARetryAgain(t *testing.T) {
	const agents = 200
	var requests []trace.Request
	for agent := range uint64(agents) {
		r := prompt(agent+1, 60_000)
		r.Agent, r.OutputTokens = agent+1, 100
		requests = append(requests, r)
	}
	cfg := Config{Policy: "cost", Backends: 1, Profile: engine.Profile70B, SessionWait: router.AutoSessionWait, Timeouts: []Timeout{{After: 5 * time.Minute, Named: 5 * time.Minute}}}
	got, err := Run(t.Context(), cfg, singles(time.Second, requests...))
	if err != nil {
		t.Fatal(err)
	}
	if clients := got.Timeouts[0]; clients.Held <= agents {
		t.Errorf("got %+v, want more queued tries than requests", clients)
	}
}

func TestAutoLosesNoRequestBehindAProxyWithAShortTimeout(t *testing.T) {
	got := playBatch(t, func(c *Config) { c.Timeouts = []Timeout{{After: 100 * time.Second, Named: 10 * time.Minute}} }).Timeouts[0]
	if got.Held == 0 || got.GaveUp == 0 || got.GaveUp > 32 || got.Failed > 0 {
		t.Errorf("got %+v, want each of 32 agents to leave once at most", got)
	}
}
