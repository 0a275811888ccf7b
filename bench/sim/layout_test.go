package sim

import (
	"net/http/httptest"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/trace"
	"kvca/proxy/backend"
	"kvca/router/fleet"
)

// hybrids are the configurations of hybrid models, whose caches have checkpoints.
var hybrids = map[string]Config{
	"linear":           {Layout: LinearAttention},
	"window":           {Layout: SlidingWindow},
	"linear on SGLang": {Layout: LinearAttention, SGLang: true},
}

func TestHitsEndOnTheProfilesStateBlockBoundaries(t *testing.T) {
	text := names(1, 100)
	first := trace.Request{After: -1, PromptTokens: 1300, OutputTokens: 1100, Names: text[:10], Answer: text[10:18]}
	second := trace.Request{After: 0, PromptTokens: 2500, OutputTokens: 1, Names: text[:19], FollowUp: true}
	tr := &trace.Trace{Sessions: []trace.Session{{Requests: []trace.Request{first, second}}}}
	for blockTokens, want := range map[int]int{544: 2176, 784: 2352, 1056: 2112, 4000: 0} {
		for _, precise := range []bool{false, true} {
			cfg, got := Config{Policy: "cost", Profile: round, Layout: LinearAttention, Backends: 2, Precise: precise}, 0
			cfg.Profile.States.BlockTokens = blockTokens
			cfg.OnAnswer = func(a Answer) { got = a.CachedTokens }
			if play(t, cfg, tr); got != want {
				t.Errorf("blocks of %d, precise %v: the second turn hits %d tokens, want %d", blockTokens, precise, got, want)
			}
		}
	}
}

func TestFollowUpHitsThePreviousResponseAsEachLayoutAllows(t *testing.T) {
	text := names(1, 100)
	first := trace.Request{After: -1, PromptTokens: 1300, OutputTokens: 1100, Names: text[:10], Answer: text[10:18]}
	second := trace.Request{After: 0, PromptTokens: 2500, OutputTokens: 1, Names: text[:19], FollowUp: true}
	tr := &trace.Trace{Sessions: []trace.Session{{Requests: []trace.Request{first, second}}}}
	for name, want := range map[string]int{"full": 2304, "linear": 2048, "window": 1280, "linear on SGLang": 2304} {
		cfg, got := hybrids[name], 0
		cfg.Policy, cfg.Profile = "cost", round
		cfg.OnAnswer = func(a Answer) { got = a.CachedTokens }
		if play(t, cfg, tr); got != want {
			t.Errorf("%s: the second turn hits %d tokens, want %d", name, got, want)
		}
	}
}

func TestUnrepeatedResponseStillFillsAHybridCache(t *testing.T) {
	for name, cfg := range hybrids {
		cfg.Policy, cfg.Profile = "cost", round
		s, _ := play(t, cfg, singles(0, answered(1, 2000)))
		if got := s.engines.servers[0].CachedBlocks() * s.cfg.layout().blockTokens(); got < 2048 {
			t.Errorf("%s: %d tokens are cached", name, got)
		}
	}
}

func TestTierRaisesTheHitsOfAHybrid(t *testing.T) {
	for name, cfg := range hybrids {
		cfg.Policy, cfg.Profile = "cost", round
		cfg.Profile.KVTokens = 12_800
		_, without := play(t, cfg, talks(1, 60))
		cfg.CPUTier = 8
		if _, with := play(t, cfg, talks(1, 60)); with.Failed+without.Failed > 0 || with.HitRate < without.HitRate+0.05 {
			t.Errorf("%s: a hit rate of %.2f with a tier and %.2f without; %d failed", name, with.HitRate, without.HitRate, with.Failed+without.Failed)
		}
	}
}

// plainSlots hides what a router learns, so that a backend's status has only what its engine
// reports.
type plainSlots struct{ backend.Registry }

// scrapedCapacity returns what the gateway reads from the metrics of a simulated server.
func scrapedCapacity(t *testing.T, cfg engine.ServerConfig) fleet.Capacity {
	t.Helper()
	s := engine.NewServer(cfg)
	s.Start(t.Context())
	defer s.Close()
	server := httptest.NewServer(s)
	defer server.Close()
	sim, _ := play(t, Config{Policy: "cost", Profile: round}, singles(0, prompt(1, 100)))
	pool, err := backend.NewPool(backend.PoolConfig{}, plainSlots{sim.gate.(*product).node.router})
	if err != nil {
		t.Fatal(err)
	}
	defer pool.Close()
	if err := pool.Add(backend.Config{ID: "scraped", URL: server.URL}); err != nil {
		t.Fatal(err)
	}
	for deadline := time.Now().Add(20 * time.Second); time.Now().Before(deadline); time.Sleep(5 * time.Millisecond) {
		if c := pool.Get("scraped").Status().Capacity; c.GPUTokens > 0 {
			return c
		}
	}
	t.Fatal("no size was read within 20 s")
	return fleet.Capacity{}
}

// A test in package engine checks the simulated server's metrics against a real vLLM's metrics.
func TestSimulatedCapacityMatchesWhatAGatewayScrapes(t *testing.T) {
	for name, cfg := range hybrids {
		for _, size := range []struct {
			tokens int
			tier   float64
		}{{400_000, 0}, {400_000, 0.5}, {400_000, 4}, {8192, 0}, {30_720, 2}} {
			cfg.Profile = engine.Profile{KVTokens: size.tokens, BlockTokens: trace.UnitTokens}
			cfg.CPUTier = size.tier
			server := engine.ServerConfig{Profile: cfg.Profile, Attention: engine.Attention(cfg.Layout), CPUTier: size.tier}
			if cfg.SGLang {
				server.SGLang = new(engine.SGLang)
			}
			run := cfg.withDefaults()
			got, want := run.capacity(), scrapedCapacity(t, server)
			if got.Kind != want.Kind || got.Tokens != want.Tokens || got.GPUTokens != want.GPUTokens || got.Layout != want.Layout || !got.Layout.Checkpoints {
				t.Errorf("%s, %+v: nodes are told\n%+v, and a gateway reads\n%+v", name, size, got, want)
			}
		}
	}
}
