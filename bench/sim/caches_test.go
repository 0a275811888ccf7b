package sim

import (
	"testing"
	"time"

	"kvca/bench/engine"
	"kvca/bench/trace"
	"kvca/router"
)

func TestAllNodesLearnATierThatMetricsDoNotTell(t *testing.T) {
	const pause = 30 * time.Second
	cfg := Config{Policy: "cost", Nodes: 4, Profile: engine.Profile8B, CPUTier: 8, Mirror: GPUOnly, Delay: time.Millisecond}
	cfg.Profile.KVTokens = 20_000
	s, _ := play(t, cfg, pausingAgents(8, 8000, pause, pause, pause, pause))
	sizes := map[int]bool{}
	for _, l := range s.gate.(*productCluster).nodes {
		c := l.node.router.Capacity(l.node.members[0], model)
		sizes[c.Tokens.Value] = true
		if c.Kind.Value != router.CacheTiers || c.Tokens.Value < 8*8000 || len(sizes) > 1 {
			t.Errorf("%s has %+v; sizes so far: %v", l.name, c, sizes)
		}
	}
}

func TestCostBeatsLeastRequestOnSlots(t *testing.T) {
	chats := trace.Tenants(trace.TenantOptions{Seed: 1, SystemTokens: 2000, Rate: 0.05, Duration: 20 * time.Minute})
	cfg := Config{Policy: "least-request", Backends: 8, Profile: engine.Profile70B, Slots: 1}
	_, plain := play(t, cfg, chats)
	cfg.Policy = "cost"
	if _, cost := play(t, cfg, chats); cost.TTFT.Mean > 0.75*plain.TTFT.Mean {
		t.Errorf("mean TTFT is %.3f s, and %.3f s with least-request", cost.TTFT.Mean, plain.TTFT.Mean)
	}
}
