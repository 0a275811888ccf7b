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
		"running ones fill it":  {here: 8, kind: CacheBlocks, wantMove: true},
		"they leave it room":    {here: 7, kind: CacheBlocks},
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
