package sim

import (
	"testing"
	"time"

	"kvca/bench/sim/engine"
)

func TestSharedTierRaisesHitsAndLoadsAtItsOwnSpeed(t *testing.T) {
	const pause = 30 * time.Second
	agents := pausingAgents(5, 8000, pause, pause, pause)
	cfg := Config{Policy: "round-robin", Backends: 8, Profile: engine.Profile70B, CPUTier: 2}
	_, apart := play(t, cfg, agents)
	cfg.SharedTierRate = 50e9
	_, fast := play(t, cfg, agents)
	cfg.SharedTierRate = 5e9
	_, slow := play(t, cfg, agents)
	if fast.HitRate < apart.HitRate+0.4 || slow.TTFT.Mean < fast.TTFT.Mean+0.1 {
		t.Errorf("hit rates: %.2f apart, %.2f shared; mean TTFT: %.2f s at 50 GB/s, %.2f s at 5", apart.HitRate, fast.HitRate, fast.TTFT.Mean, slow.TTFT.Mean)
	}
}

func TestRivalWithEventsKeepsAgentsWhereTheirTierHasThem(t *testing.T) {
	const pause = 30 * time.Second
	profile := engine.Profile70B
	profile.KVTokens = 12_000 // room for one agent
	_, r := play(t, Config{Policy: "llm-d-precise", Backends: 2, Profile: profile, CPUTier: 20}, pausingAgents(12, 8000, pause, pause, pause))
	if r.Kept < 1 {
		t.Errorf("%.2f of the turns stayed on their engine", r.Kept)
	}
}
