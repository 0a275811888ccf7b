package sim

import (
	"math"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/trace"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router"
	"kvca/router/reserve"
	"kvca/state/chain"
)

func TestMarksMatchThoseOfTheProductsHasher(t *testing.T) {
	var marks []trace.Mark
	for i := range 12 {
		marks = append(marks, trace.Mark{Name: uint64(i), Tokens: 64 * (i + 1)})
	}
	// With blocks of 512 bytes every other mark is at a block's end.
	got := marksOf(marks, 512)
	if len(got) != 6 || got[0] != (chain.Mark{Bytes: 256, Hash: 0}) || got[5] != (chain.Mark{Bytes: 2816, Hash: 10}) {
		t.Errorf("%v", got)
	}
	if got = marksOf(marks, 4096); len(got) != maxMarks || got[7].Hash != 11 {
		t.Errorf("%v", got)
	}
}

func TestSplitRequestIsComputedOnceAndWaitsForItsTransfer(t *testing.T) {
	cfg := Config{Policy: "cost", Backends: 2, PrefillEngines: 1, Profile: engine.Profile70B, Router: router.DefaultConfig()}
	_, alone := play(t, cfg, singles(0, prompt(1, 10_000)))
	cfg.Router.Split.Mode, cfg.Router.Split.TransferRate = reserve.SplitAlways, 10_000*320<<10 // one second
	s, r := play(t, cfg, singles(0, prompt(1, 10_000)))
	prefill, decode := s.engines.servers[0].computed, s.engines.servers[1].computed
	if alone.Split != 0 || r.Split != 1 || r.HitRate != 0 || prefill != 10_000 || decode != 1 {
		t.Errorf("%d and %d split, hit rate %v; the engines computed %d and %d tokens", alone.Split, r.Split, r.HitRate, prefill, decode)
	}
	if extra := r.TTFT.Mean - alone.TTFT.Mean; math.Abs(extra-1) > 0.05 {
		t.Errorf("the split took %.3f s longer, want the transfer's second", extra)
	}
}

func TestClusterReleasesTheLoadOfBothPrefillAndDecode(t *testing.T) {
	longtest.SkipIfShort(t)
	cfg := Config{Policy: "cost", Nodes: 4, Backends: 5, PrefillEngines: 2, Profile: engine.Profile70B, Delay: time.Millisecond}
	cfg.Router = router.DefaultConfig()
	cfg.Router.Split.TransferRate = 50e9
	if r, why := playAndSettle(t, cfg, tenants(1)); why != "" || r.Failed > 0 || r.Split == 0 {
		t.Errorf("%d split, %d failed; %s", r.Split, r.Failed, why)
	}
}
