package place_test

import (
	"testing"

	"kvca/router/fleet"
	"kvca/router/queue/room"
	"kvca/router/routertest"
	"kvca/state/ledger"
)

func TestSessionsEnterByTheMemoryThatAutoHasBooked(t *testing.T) {
	foreign := func(usage float64) func(*placeRig) {
		return func(g *placeRig) {
			b := g.Members[0]
			b.ApplyScrape(fleet.Scrape{EngineMetrics: fleet.EngineMetrics{Known: true, Running: 1}, KVUsage: usage, Bypass: 1})
		}
	}
	for name, c := range map[string]struct {
		load func(*placeRig)
		want int
	}{
		"running turns count once": {func(*placeRig) {}, agentsThatEnter},
		"short prompts": {func(g *placeRig) {
			for i := range 20 {
				g.Decoding(routertest.OfPriority(room.Alone, routertest.Text(100+i, 1000)))
			}
		}, agentsThatEnter - 1},
		"a peer's requests":     {func(g *placeRig) { g.Ledger.SetPeerMemory(1, 0, ledger.Memory{Prompts: agentBytes}) }, agentsThatEnter - 1},
		"foreign requests":      {foreign(0.2), agentsThatEnter - 1},
		"a batch in most of it": {foreign(0.8), agentsThatEnter - 1},
	} {
		g := newPlaceRig(t, 1)
		g.SetMaxActive(fleet.AutoMaxActive)
		g.Members[0].Describe(fleet.Capacity{GPUTokens: placeRigTokens})
		c.load(g)
		entered := 0
		for ; entered <= agentsThatEnter && g.hasPlace(); entered++ {
			a := g.agent(agentBytes)
			a.begin()
			t.Cleanup(a.end)
		}
		if entered != c.want {
			t.Errorf("%s: %d sessions have entered, want %d", name, entered, c.want)
		}
	}
}
