package router

import (
	"testing"

	"kvca/internal/room"
	"kvca/state/ledger"
)

func TestSessionsEnterByTheMemoryThatAutoHasBooked(t *testing.T) {
	foreign := func(usage float64) func(*placeRig) {
		return func(g *placeRig) {
			b := g.members[0]
			b.SetUsage(usage, 1)
			b.SetBypass(1)
			g.CorrectRoom(b, 0)
		}
	}
	for name, c := range map[string]struct {
		load func(*placeRig)
		want int
	}{
		"running turns count once": {func(*placeRig) {}, agentsThatEnter},
		"short prompts": {func(g *placeRig) {
			for i := range 20 {
				g.decoding(ofRank(room.Alone, text(100+i, 1000)))
			}
		}, agentsThatEnter - 1},
		"a peer's requests":     {func(g *placeRig) { g.ledger.SetPeerMemory(1, 0, ledger.Memory{Prompts: agentBytes}) }, agentsThatEnter - 1},
		"foreign requests":      {foreign(0.2), agentsThatEnter - 1},
		"a batch in most of it": {foreign(0.8), agentsThatEnter - 1},
	} {
		g := newPlaceRig(t, 1)
		g.SetMaxActive(AutoMaxActive)
		g.members[0].Describe(Capacity{GPUTokens: placeRigTokens})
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
