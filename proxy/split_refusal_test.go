package proxy

import (
	"net/http"
	"testing"

	"kvca/bench/sim/engine"
)

func lacksPath(w http.ResponseWriter, r *http.Request, _ http.Handler) { http.NotFound(w, r) }

func countPrefillLegs(calls []*engineCall) (legs int) {
	for _, c := range calls {
		if c.kind() == "P" {
			legs++
		}
	}
	return legs
}

func TestPrefillEngineWithoutThePathIsAvoided(t *testing.T) {
	for name, protocol := range protocols {
		t.Run(name, func(t *testing.T) {
			g := newSplitRig(t, protocol, "p0 p1 d0")
			g.fail([]fault{lacksPath}, nil)
			g.expect(200, chatPath, splitChat(1, true))
			g.settle()
			if lacking := g.pool.BackendsWithoutPath(chatPath); len(lacking) != 1 || lacking[0].ID == "d0" {
				t.Errorf("backends without the path: %v, want one prefill engine", lacking)
			}
		})
	}
}

func TestPairWithoutThePathGivesTheEnginesRefusalAfterOneLeg(t *testing.T) {
	g := newSplitRig(t, engine.SGLangRooms, "p0 d0")
	for seed := range 2 {
		g.fail([]fault{lacksPath, lacksPath}, nil)
		g.expect(404, chatPath, splitChat(seed, true))
		if legs := countPrefillLegs(g.settle()); legs != 1 {
			t.Errorf("request %d had %d prefill legs, want 1", seed, legs)
		}
	}
}
