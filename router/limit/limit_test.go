package limit_test

import (
	"slices"
	"testing"
	"time"

	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/policy"
	"kvca/router/query"
	"kvca/router/queue/pace"
	"kvca/router/queue/room"
	"kvca/router/routertest"
	"kvca/router/ticket"
	"kvca/state/cbr"
)

func TestSlotsOfABackend(t *testing.T) {
	for name, c := range map[string]struct {
		told  fleet.Sourced[int]
		speed float64
		want  int
	}{
		"by its weight":          {speed: 2, want: 16},
		"a part counts as whole": {speed: 0.01, want: 1},
		"configured lower":       {fleet.Count(2, fleet.FromConfig), 2, 2},
		"configured higher":      {fleet.Count(20, fleet.FromConfig), 1, 20},
		"the engine has fewer":   {fleet.Count(4, fleet.FromEngine), 1, 4},
		"the engine has more":    {fleet.Count(40, fleet.FromEngine), 1, 8},
		"assumed":                {fleet.Count(1, fleet.FromDefault), 1, 8},
	} {
		g := routertest.New(t, 1, nil)
		b := g.Members[0]
		b.Describe(fleet.Capacity{Slots: c.told})
		b.SetSpeed(c.speed)
		for range 5 {
			b.ApplyScrape(routertest.QueueScrape(3, 1)) // a learned slot count is not a limit
		}
		if slots, _ := g.Slots(g.Members, 8); slots != c.want {
			t.Errorf("%s: %d slots, want %d", name, slots, c.want)
		}
	}
}

func TestEveryPolicyFillsEachSlotOnce(t *testing.T) {
	for _, policy := range policy.PolicyNames() {
		g := routertest.New(t, 3, func(c *router.Config) { c.Policy = policy })
		g.SetMaxActive(2)
		g.Members[2].SetBypass(40)
		for range 4 {
			defer g.MustRoute(routertest.NeedingSlot(routertest.Text(1, 40000))).Close()
		}
		if a, b := g.Active(g.Members[0]), g.Active(g.Members[1]); a != 2 || b != 2 {
			t.Errorf("%s: %d and %d requests, want 2 each", policy, a, b)
		}
		if full := g.FullError(routertest.NeedingSlot("hi")); full == nil || full.Backend != nil {
			t.Errorf("%s: a further request got %v, want a wait for any slot", policy, full)
		}
		if full := g.FullError(routertest.Request(cbr.Bootstrap, "hi")); full != nil {
			t.Errorf("%s: a request that needs no slot got %v", policy, full)
		}
	}
}

func TestRequestWaitsForItsCacheWhileThatIsSooner(t *testing.T) {
	for _, mayWait := range []bool{true, false} {
		g := routertest.New(t, 2, nil)
		g.SetMaxActive(1)
		running := g.MustRoute(routertest.NeedingSlot(routertest.Text(1, 160000)))
		running.Begin()
		req := routertest.NeedingSlot(routertest.Text(1, 160000))
		req.MayWait = mayWait
		full := g.FullError(req)
		if (full != nil) != mayWait || mayWait && (full.Backend != running.Backend || full.Saves <= 0) {
			t.Errorf("got %+v, want a wait for its backend: %v", full, mayWait)
		}
		running.Close()
	}
}

// gatherOnLast makes all backends look full of batch work, and the last one the backend on which
// chats are gathered.
func gatherOnLast(g *routertest.Rig) {
	for i, b := range g.Members {
		var s pace.State
		s.Loads[pace.Level(room.First)].Duty = float64(i) / 100
		s.Loads[pace.Level(room.Last)].Duty = 0.9
		b.Account().SetPaceState(s)
	}
}

// silenceLast gives the last backend two streams that have had no token for seconds. It returns the
// ticket of a batch request on that backend.
func silenceLast(g *routertest.Rig) *ticket.Ticket {
	job := routertest.OfPriority(room.Last, "job")
	job.Pin = g.Members[2]
	batch := g.MustRoute(job)
	g.Cleanup(batch.Close)
	chat := routertest.OfPriority(room.First, "hi")
	chat.Pin = g.Members[2]
	g.Decoding(chat)
	g.Decoding(chat).Units()
	g.Clock += 5 * time.Second
	return batch
}

func setLocksteps(g *routertest.Rig, names ...string) {
	for i, b := range g.Members {
		b.SetLockstep(names[i])
		b.ApplyScrape(fleet.Scrape{EngineMetrics: fleet.EngineMetrics{Known: true}})
	}
}

func TestExplainShowsWhereAStreamGathers(t *testing.T) {
	serveOnFirst := func(g *routertest.Rig, bytes int) {
		req := routertest.OfPriority(room.First, routertest.Text(1, 40_000)[:bytes])
		req.Pin = g.Members[0]
		g.Serve(req)
	}
	for name, c := range map[string]struct {
		change func(*routertest.Rig, *query.Request)
		left   []string
	}{
		"with the others":            {func(*routertest.Rig, *query.Request) {}, []string{"a", "b"}},
		"a short conversation moves": {func(g *routertest.Rig, _ *query.Request) { serveOnFirst(g, 4000) }, []string{"a", "b"}},
		"a long one stays":           {func(g *routertest.Rig, _ *query.Request) { serveOnFirst(g, 30_000) }, []string{"b"}},
		"in its own zone":            {func(g *routertest.Rig, _ *query.Request) { g.Members[2].SetRemote(true) }, []string{"a", "c"}},
		"where it starts at once": {func(g *routertest.Rig, _ *query.Request) {
			other := routertest.OfPriority(room.First, routertest.Text(2, 70_000))
			other.Pin = g.Members[2]
			g.Decoding(other)
		}, []string{"a", "c"}},
		"not on an engine that hangs": {func(g *routertest.Rig, _ *query.Request) {
			g.Members[2].ApplyScrape(fleet.Scrape{Work: 1})
			silenceLast(g).NoteTokens(0) // an SSE comment from the engine
			g.Members[2].ApplyScrape(fleet.Scrape{Work: 1})
		}, []string{"a", "c"}},
		"beside silent streams, if a batch's stream flows": {func(g *routertest.Rig, _ *query.Request) {
			silenceLast(g).NoteTokens(1)
		}, []string{"a", "b"}},
		"beside silent streams, if a batch is answered": {func(g *routertest.Rig, _ *query.Request) {
			silenceLast(g).Begin()
		}, []string{"a", "b"}},
		"beside silent streams, if the counters move": {func(g *routertest.Rig, _ *query.Request) {
			silenceLast(g)
			g.Members[2].ApplyScrape(fleet.Scrape{Work: 1})
		}, []string{"a", "b"}},
		"on all ranks that step together": {func(g *routertest.Rig, _ *query.Request) { setLocksteps(g, "", "x", "x") }, []string{"a"}},
		"not on a rank that has left them": {func(g *routertest.Rig, _ *query.Request) {
			setLocksteps(g, "", "x", "x")
			setLocksteps(g, "", "", "x")
		}, []string{"a", "b"}},
		"no stream": {func(_ *routertest.Rig, req *query.Request) { req.Unstreamed = true }, nil},
		"the batch": {func(_ *routertest.Rig, req *query.Request) { req.Priority = room.Last }, nil},
	} {
		g, req := routertest.NewAuto(t, 3), routertest.OfPriority(room.First, routertest.Text(1, 40_000))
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
