package sim

import (
	"math"
	"testing"
	"time"

	"kvca/bench/engine"
	"kvca/bench/simtest/longtest"
	"kvca/router"
)

func TestSplitRequestIsComputedOnceAndWaitsForItsTransfer(t *testing.T) {
	cfg := Config{Policy: "cost", Backends: 2, PrefillEngines: 1, Profile: engine.Profile70B, Router: router.DefaultConfig()}
	_, alone := play(t, cfg, singles(0, prompt(1, 10_000)))
	cfg.Router.Split.Mode, cfg.Router.Split.TransferRate = router.SplitAlways, 10_000*320<<10 // one second
	s, r := play(t, cfg, singles(0, prompt(1, 10_000)))
	prefill, decode := s.engines.servers[0].computed, s.engines.servers[1].computed
	if alone.Split != 0 || r.Split != 1 || r.HitRate != 0 || prefill != 10_000 || decode != 1 {
		t.Errorf("%d and %d split, hit rate %v; the engines computed %d and %d tokens", alone.Split, r.Split, r.HitRate, prefill, decode)
	}
	if extra := r.TTFT.Mean - alone.TTFT.Mean; math.Abs(extra-1) > 0.05 {
		t.Errorf("the split took %.3f s longer, want the transfer's second", extra)
	}
}

func TestClusterLeavesNoLoadOfEitherLeg(t *testing.T) {
	longtest.SkipIfShort(t)
	cfg := Config{Policy: "cost", Nodes: 4, Backends: 5, PrefillEngines: 2, Profile: engine.Profile70B, Delay: time.Millisecond}
	cfg.Router = router.DefaultConfig()
	cfg.Router.Split.TransferRate = 50e9
	if r, why := playAndSettle(t, cfg, tenants(1)); why != "" || r.Failed > 0 || r.Split == 0 {
		t.Errorf("%d split, %d failed; %s", r.Split, r.Failed, why)
	}
}
