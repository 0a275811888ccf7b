package limit_test

import (
	"slices"
	"testing"
	"time"

	"kvca/internal/pace"
	"kvca/internal/room"
	"kvca/router"
	"kvca/router/internal/fleet"
	"kvca/router/internal/routertest"
)

// gatherOnLast makes all backends seem full of a batch, and the last one the chats'.
func gatherOnLast(g *routertest.Rig) {
	for i, b := range g.Members {
		var s pace.State
		s.Loads[pace.Level(room.First)].Duty = float64(i) / 100
		s.Loads[pace.Level(room.Last)].Duty = 0.9
		fleet.AccountOf(b).SetPaceState(s)
	}
}

// silenceLast gives the last backend two streams that have got nothing for seconds. It returns a batch's request there.
func silenceLast(g *routertest.Rig) *router.Ticket {
	job := routertest.OfRank(room.Last, "job")
	job.Pin = g.Members[2]
	batch := g.MustRoute(job)
	g.Cleanup(batch.Close)
	chat := routertest.OfRank(room.First, "hi")
	chat.Pin = g.Members[2]
	g.Decoding(chat)
	g.Decoding(chat).Units()
	g.Clock += 5 * time.Second
	return batch
}

func setLocksteps(g *routertest.Rig, names ...string) {
	for i, b := range g.Members {
		b.SetLockstep(names[i])
		g.LearnRoom(b, router.EngineMetrics{Known: true})
	}
}

func TestExplainShowsWhereAStreamGathers(t *testing.T) {
	serveOnFirst := func(g *routertest.Rig, bytes int) {
		req := routertest.OfRank(room.First, routertest.Text(1, 40_000)[:bytes])
		req.Pin = g.Members[0]
		g.Serve(req)
	}
	for name, c := range map[string]struct {
		change func(*routertest.Rig, *router.Request)
		left   []string
	}{
		"with the others":            {func(*routertest.Rig, *router.Request) {}, []string{"a", "b"}},
		"a short conversation moves": {func(g *routertest.Rig, _ *router.Request) { serveOnFirst(g, 4000) }, []string{"a", "b"}},
		"a long one stays":           {func(g *routertest.Rig, _ *router.Request) { serveOnFirst(g, 30_000) }, []string{"b"}},
		"in its own zone":            {func(g *routertest.Rig, _ *router.Request) { g.Members[2].SetRemote(true) }, []string{"a", "c"}},
		"where it starts at once": {func(g *routertest.Rig, _ *router.Request) {
			other := routertest.OfRank(room.First, routertest.Text(2, 70_000))
			other.Pin = g.Members[2]
			g.Decoding(other)
		}, []string{"a", "c"}},
		"not on an engine that hangs": {func(g *routertest.Rig, _ *router.Request) {
			g.Members[2].ApplyScrape(router.Scrape{Work: 1})
			router.NoteTokens(silenceLast(g), 0) // a comment of the engine
			g.Members[2].ApplyScrape(router.Scrape{Work: 1})
		}, []string{"a", "c"}},
		"beside silent streams, if a batch's stream flows": {func(g *routertest.Rig, _ *router.Request) {
			router.NoteTokens(silenceLast(g), 1)
		}, []string{"a", "b"}},
		"beside silent streams, if a batch is answered": {func(g *routertest.Rig, _ *router.Request) {
			silenceLast(g).Begin()
		}, []string{"a", "b"}},
		"beside silent streams, if the counters move": {func(g *routertest.Rig, _ *router.Request) {
			silenceLast(g)
			g.Members[2].ApplyScrape(router.Scrape{Work: 1})
		}, []string{"a", "b"}},
		"on all ranks that step together": {func(g *routertest.Rig, _ *router.Request) { setLocksteps(g, "", "x", "x") }, []string{"a"}},
		"not on a rank that has left them": {func(g *routertest.Rig, _ *router.Request) {
			setLocksteps(g, "", "x", "x")
			setLocksteps(g, "", "", "x")
		}, []string{"a", "b"}},
		"no stream": {func(_ *routertest.Rig, req *router.Request) { req.Unstreamed = true }, nil},
		"the batch": {func(_ *routertest.Rig, req *router.Request) { req.Rank = room.Last }, nil},
	} {
		g, req := routertest.NewAuto(t, 3), routertest.OfRank(room.First, routertest.Text(1, 40_000))
		c.change(g, req)
		gatherOnLast(g)
		d, err := g.Explain(req, g.Members)
		var left []string
		for _, candidate := range d.Candidates {
			if candidate.Why == "left to lower priorities" {
				left = append(left, candidate.Backend)
			}
		}
		if err != nil || !slices.Equal(left, c.left) || slices.Contains(left, g.Serve(req)) {
			t.Errorf("%s: it leaves %v, want %v; error %v", name, left, c.left, err)
		}
	}
}
