package place_test

import (
	"testing"
	"time"

	"kvca/router"
	"kvca/router/place"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/state/cbr"
	"kvca/state/session"
)

// beginUntilOneWaits starts new agents until one is queued or most have started, and returns those
// that run. edit may be nil.
func (g *placeRig) beginUntilOneWaits(most int, edit func(*agent)) (running []*agent) {
	for range most {
		a := g.agent(agentBytes)
		if edit != nil {
			edit(a)
		}
		if a.ask() {
			break
		}
		a.run()
		running = append(running, a)
		g.Cleanup(func() { a.ticket.Close() })
	}
	return running
}

func TestAdmissionBeginsBeforeTheFirstEviction(t *testing.T) {
	for name, c := range map[string]struct {
		config func(*router.Config)
		edit   func(*agent)
		begin  bool
	}{
		"agents that will wait":    {begin: true},
		"their timeout is short":   {edit: func(a *agent) { a.timeout = time.Minute }},
		"few of them will wait":    {edit: func(a *agent) { a.timeout *= time.Duration(a.session.Key / 8) }},
		"few of them are agents":   {edit: func(a *agent) { a.session.Agent = a.session.Key >= 8 }},
		"the policy has no places": {config: func(cfg *router.Config) { cfg.Policy = "least-request" }},
		"a peer does not follow":   {config: func(cfg *router.Config) { cfg.Places = new(withPeers) }},
	} {
		t.Run(name, func(t *testing.T) {
			g, want := newAutoRig(t, c.config), tooManyAgents
			if c.begin {
				want = agentsThatEnter - 1 // their growth is not known yet
			}
			if got := len(g.beginUntilOneWaits(tooManyAgents, c.edit)); got != want || g.Turns("m").Active != c.begin {
				t.Errorf("%d agents run, want %d; turns are taken: %v", got, want, g.Turns("m").Active)
			}
		})
	}
}

func TestReservationsAreRecordedOnlyOnceTheCachesFill(t *testing.T) {
	g := newAutoRig(t, nil)
	g.SetCache(g.Members[0], 10*placeRigTokens, 0)
	g.agent(agentBytes).turn()
	first := g.beginUntilOneWaits(agentsThatEnter, nil)
	if got := g.PlaceCounts("m"); got != (place.PlaceCounts{}) {
		t.Errorf("a cache with room has the places %+v", got)
	}
	for _, a := range first {
		clear(a.request.Chain) // the gateway reuses this memory once the response has begun
	}
	later := g.beginUntilOneWaits(30, nil)
	if got := g.Config.Places.Model(session.NameKey("m"), 0, g.Clock).Residents; got.Sessions != len(first)+len(later) || got.Bytes < int64(got.Sessions)*agentBytes {
		t.Errorf("the residents are %+v, want all %d that run", got, len(first)+len(later))
	}
	first[0].end()
	first[0].turn()
	first[1].request.Place.Close(false)
	if got, want := g.PlaceCounts("m").Residents, len(first)+len(later)-1; got != want {
		t.Errorf("%d residents after one has gone on and one has left, want %d", got, want)
	}
}

func TestRecordingEndsWhereSessionsOnlySeemToFillTheCaches(t *testing.T) {
	g := newAutoRig(t, nil)
	shared := routertest.Text(-1, agentBytes)
	var agents []*agent
	for range tooManyAgents {
		a := g.agent(200)
		a.messages[0] = shared + a.messages[0]
		a.opening = a.messages[0]
		agents = append(agents, a)
	}
	recorded := 0
	for range 120 {
		g.Clock += 2 * time.Second
		for _, a := range agents {
			a.turn()
		}
		recorded = max(recorded, g.PlaceCounts("m").Residents)
	}
	if left := g.PlaceCounts("m").Residents; recorded == 0 || left > 0 {
		t.Errorf("%d places were recorded, and %d still are", recorded, left)
	}
}

func TestSkipPlaceAllocatesNothingForANonAgentRequest(t *testing.T) {
	g := newAutoRig(t, nil)
	request := routertest.Request(cbr.Bootstrap, routertest.Text(1, agentBytes))
	if n := testing.AllocsPerRun(10, func() { g.Clock += time.Second; g.SkipPlace(request, g.Members, nil) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

func TestCacheOfAnUnreportedSizeQueuesOnlyAfterEvictions(t *testing.T) {
	for _, auto := range []bool{true, false} {
		for evicted, wantHold := range map[int]bool{0: false, 1: false, 4: true} {
			g := newAutoRig(t, nil)
			g.auto = auto
			g.addUntoldTier()
			const many = 5 * tooManyAgents // ten times the GPU's cache
			agents := g.beginUntilOneWaits(many, nil)
			if len(agents) != many {
				t.Fatalf("auto is %v: only %d agents run", auto, len(agents))
			}
			for _, a := range agents { // a second turn shows that they hardly grow
				a.end()
				a.begin()
			}
			for _, a := range agents[many-evicted:] {
				a.ticket.Observe(a.request.Bytes/4, 1)
				a.end()
			}
			if got := g.agent(agentBytes / 2).ask(); got != wantHold {
				t.Errorf("auto is %v: after %d evictions a new agent waits: %v", auto, evicted, got)
			}
		}
	}
}

func TestOneResidentMakesRoomForARequestThatHasWaitedLong(t *testing.T) {
	for name, c := range map[string]struct {
		waited  time.Duration
		class   uint8
		auto    bool
		rotates bool
	}{
		"it has waited long":           {225 * time.Second, 0, true, true},
		"it has waited less":           {219500 * time.Millisecond, 0, true, false},
		"the waiter has a later class": {225 * time.Second, 1, true, false},
		"the wait is a duration":       {225 * time.Second, 0, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			g := newAutoRig(t, nil)
			g.auto = c.auto
			residents := g.fill()
			waiter := g.agent(agentBytes)
			waiter.owner.Class = c.class
			waiter.ask()
			next := func(a *agent) (waits bool) {
				a.end()
				if waits = a.ask(); !waits {
					a.run()
				}
				return waits
			}
			for range minStay {
				for _, a := range residents {
					next(a)
				}
			}
			g.Clock += c.waited
			left := 0
			for _, a := range residents {
				if next(a) {
					left++
					waiter.request.Place.Enter(g.Members)
				}
			}
			if (left == 1) != c.rotates || left > 1 {
				t.Errorf("%d residents have left", left)
			}
		})
	}
}

// BenchmarkSkipPlace measures what --session-wait auto costs an agent's turn on a fleet with free
// capacity.
func BenchmarkSkipPlace(b *testing.B) {
	g := routertest.New(b, 64, nil)
	for _, backend := range g.Members {
		g.SetCache(backend, 500_000, 0)
	}
	request := routertest.Request(cbr.FollowUp, routertest.Text(1, 100_000), "a", "q")
	request.Session, request.FirstTokenTimeout = query.Session{Key: 1, Agent: true}, time.Hour
	b.ReportAllocs()
	for b.Loop() {
		g.Clock += 10 * time.Millisecond
		if !g.SkipPlace(request, g.Members, func() session.Owner { return session.Owner{Weight: 1} }) {
			b.Fatal("places are recorded")
		}
		request.Place.Close(false)
	}
}
