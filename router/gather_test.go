package router

import (
	"slices"
	"testing"
	"time"

	"kvca/internal/pace"
	"kvca/internal/room"
)

// gatherOnLast makes all backends seem full of a batch, and the last one the chats'.
func (g *rig) gatherOnLast() {
	for i, b := range g.members {
		var s pace.State
		s.Loads[pace.Level(room.First)].Duty = float64(i) / 100
		s.Loads[pace.Level(room.Last)].Duty = 0.9
		b.capacity.account.pace.state.Store(&s)
	}
}

func TestExplainShowsWhereAStreamGathers(t *testing.T) {
	serveOnFirst := func(g *rig, bytes int) {
		req := ofRank(room.First, text(1, 40_000)[:bytes])
		req.Pin = g.members[0]
		g.serve(req)
	}
	for name, c := range map[string]struct {
		change func(*rig, *Request)
		left   []string
	}{
		"with the others":            {func(*rig, *Request) {}, []string{"a", "b"}},
		"a short conversation moves": {func(g *rig, _ *Request) { serveOnFirst(g, 4000) }, []string{"a", "b"}},
		"a long one stays":           {func(g *rig, _ *Request) { serveOnFirst(g, 30_000) }, []string{"b"}},
		"in its own zone":            {func(g *rig, _ *Request) { g.members[2].remote.Store(true) }, []string{"a", "c"}},
		"where it starts at once": {func(g *rig, _ *Request) {
			other := ofRank(room.First, text(2, 70_000))
			other.Pin = g.members[2]
			g.decoding(other)
		}, []string{"a", "c"}},
		"not on an engine that hangs": {func(g *rig, _ *Request) {
			other := ofRank(room.First, "hi")
			other.Pin = g.members[2]
			g.decoding(other).Units()
			g.clock += 5 * time.Second
		}, []string{"a", "c"}},
		"no stream": {func(_ *rig, req *Request) { req.Unstreamed = true }, nil},
		"the batch": {func(_ *rig, req *Request) { req.Rank = room.Last }, nil},
	} {
		g, req := newAutoRig(t, 3), ofRank(room.First, text(1, 40_000))
		c.change(g, req)
		g.gatherOnLast()
		d, err := g.Explain(req, g.members)
		var left []string
		for _, candidate := range d.Candidates {
			if candidate.Why == "left to lower priorities" {
				left = append(left, candidate.Backend)
			}
		}
		if err != nil || !slices.Equal(left, c.left) || slices.Contains(left, g.serve(req)) {
			t.Errorf("%s: it leaves %v, want %v; error %v", name, left, c.left, err)
		}
	}
}
