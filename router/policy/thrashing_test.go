package policy_test

import (
	"testing"

	"kvca/router/fleet"
	"kvca/router/routertest"
	"kvca/state/cbr"
)

func TestFollowUpLeavesAThrashingCacheOnlyForRoom(t *testing.T) {
	for name, c := range map[string]struct {
		here, elsewhere int64
		kind            fleet.CacheKind
		wantMove        bool
	}{
		"waiters overwrite it":  {here: 12, kind: fleet.CacheBlocks, wantMove: true},
		"running ones fill it":  {here: 8, kind: fleet.CacheBlocks, wantMove: true},
		"they leave it room":    {here: 7, kind: fleet.CacheBlocks},
		"the fleet is full too": {here: 14, elsewhere: 8, kind: fleet.CacheBlocks},
		"a tier keeps it":       {here: 12, kind: fleet.CacheTiers},
	} {
		g := routertest.New(t, 2, nil)
		g.DescribeAll(fleet.Capacity{Kind: fleet.Sourced[fleet.CacheKind]{Value: c.kind, From: fleet.FromEngine}, Tokens: fleet.Count(80_000, fleet.FromEngine), GPUTokens: 80_000})
		home, other := g.Members[0], g.Members[1]
		g.Start(routertest.Request(cbr.Bootstrap, routertest.Text(1, 40_000)), home).Close()
		home.SetUsage(1, 8)
		home.SetBypass(c.here)
		other.SetBypass(c.elsewhere)
		req := routertest.Request(cbr.FollowUp, routertest.Text(1, 40_000), routertest.Text(2, 200))
		req.MaxOutputTokens = 1
		if moved := g.Serve(req) != home.ID; moved != c.wantMove {
			t.Errorf("%s: moved is %v", name, moved)
		}
	}
}
