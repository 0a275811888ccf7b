package router

import (
	"testing"

	"kvca/state/cbr"
)

func TestFollowUpLeavesAThrashingCacheOnlyForRoom(t *testing.T) {
	for name, c := range map[string]struct {
		here, elsewhere int64
		kind            CacheKind
		wantMove        bool
	}{
		"waiters overwrite it":  {here: 12, kind: CacheBlocks, wantMove: true},
		"no request waits":      {here: 8, kind: CacheBlocks},
		"the fleet is full too": {here: 14, elsewhere: 8, kind: CacheBlocks},
		"a tier keeps it":       {here: 12, kind: CacheTiers},
	} {
		g := newRig(t, 2, nil)
		g.describeAll(Capacity{Kind: Sourced[CacheKind]{c.kind, FromEngine}, Tokens: Count(80_000, FromEngine), GPUTokens: 80_000})
		home, other := g.members[0], g.members[1]
		g.start(request(cbr.Bootstrap, text(1, 40_000)), home).Close()
		home.SetUsage(1, 8)
		home.SetBypass(c.here)
		other.SetBypass(c.elsewhere)
		req := request(cbr.FollowUp, text(1, 40_000), text(2, 200))
		req.MaxOutputTokens = 1
		if moved := g.serve(req) != home.ID; moved != c.wantMove {
			t.Errorf("%s: moved is %v", name, moved)
		}
	}
}

func TestHitInAThrashingCacheRevealsNoTier(t *testing.T) {
	g := newRig(t, 2, nil)
	g.describeAll(Capacity{Tokens: Count(10_000, FromEngine), GPUTokens: 10_000})
	home := g.members[0]
	g.start(request(cbr.Bootstrap, text(3, 40_000)), home).Close()
	g.start(request(cbr.Bootstrap, text(1, 30_000)), home).Close()
	home.SetUsage(1, 1000)
	home.SetBypass(1200)
	g.members[1].SetSpeed(0.01)
	g.members[1].SetBypass(100)
	ticket := g.start(request(cbr.FollowUp, text(1, 30_000), text(2, 200)), nil)
	ticket.Observe(7550, 7500)
	if ticket.Backend != home || ticket.expectation.held > 20_000 || home.mayHaveTiers() {
		t.Errorf("on %s with %d bytes expected, tiers are %v", ticket.Backend.ID, ticket.expectation.held, home.mayHaveTiers())
	}
}

func TestEvictionCostsNothingInACacheThatThrashes(t *testing.T) {
	g := newRig(t, 2, func(c *Config) { c.Cost.Interference = 0 })
	for i, b := range g.members {
		g.SetCache(b, 1280, 16)
		g.start(request(cbr.Bootstrap, text(i, 8000)), b).Close()
		b.SetUsage(1, 5)
	}
	g.members[1].SetBypass(8)
	g.clock += pressureCacheTime
	terms := g.terms(agentRequest(1, cbr.Bootstrap, text(9, 400_000)))
	if !within(terms[0].Prefill/terms[1].Prefill, 1+DefaultCost().Evict, 0.01) {
		t.Errorf("new work costs %v in a cache that works, and %v in one that thrashes", terms[0].Prefill, terms[1].Prefill)
	}
}
