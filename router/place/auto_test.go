package place_test

import (
	"testing"
	"time"

	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/place"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/state/cbr"
	"kvca/state/session"
)

// newAutoRig has one backend, which always has a prompt to compute. edit may be nil.
func newAutoRig(t *testing.T, edit func(*router.Config)) *placeRig {
	g := &placeRig{Rig: routertest.New(t, 1, edit), pool: "m", auto: true}
	g.SetCache(g.Members[0], placeRigTokens, 0)
	t.Cleanup(g.MustRoute(&query.Request{Model: "m", Bytes: 5000}).Close)
	return g
}

// thrash runs count agents for some turns without session admission, with a pause after each round.
// edit changes each agent, and may be nil.
func (g *placeRig) thrash(count int, pause time.Duration, edit func(*agent)) {
	var agents []*agent
	for range count {
		agents = append(agents, g.agent(agentBytes))
		if edit != nil {
			edit(agents[len(agents)-1])
		}
	}
	for range 6 {
		for _, a := range agents {
			a.prepare()
			a.run()
			a.ticket.ObservePrefill(5000, time.Second)
			a.end()
		}
		g.Clock += pause
	}
	g.Clock += time.Second
}

const (
	tooManyAgents = 10
	shortPause    = 100 * time.Millisecond
)

// newTurnsRig returns a rig with a full cache, in which session admission is active.
func newTurnsRig(t *testing.T) (g *placeRig, residents []*agent) {
	g = newAutoRig(t, nil)
	g.thrash(tooManyAgents, shortPause, nil)
	return g, g.fill()
}

// hold returns a new agent whose first turn is queued.
func (g *placeRig) hold() *agent {
	g.Helper()
	a := g.agent(agentBytes)
	if !a.ask() {
		g.Fatal("a new agent does not wait")
	}
	return a
}

func (a *agent) leave() {
	a.request.Place.NoteClientLeft()
	a.request.Place.Close(false)
}

func TestThrashingBeginsAdmissionOnlyWhereAgentsWillWaitAndQueueingPays(t *testing.T) {
	for name, c := range map[string]struct {
		agents              int
		pause               time.Duration
		edit                func(*agent)
		begins, durationToo bool
	}{
		"they thrash":            {tooManyAgents, shortPause, nil, true, false},
		"they fit":               {agentsThatEnter, shortPause, nil, false, false},
		"they pause for long":    {tooManyAgents, 20 * time.Second, nil, false, false},
		"their timeout is short": {tooManyAgents, shortPause, func(a *agent) { a.timeout = place.MinAutoTimeout - 1 }, false, true},
		"they are no agents":     {tooManyAgents, shortPause, func(a *agent) { a.session.Agent = false }, false, true},
		"some will not wait":     {tooManyAgents, shortPause, func(a *agent) { a.timeout *= time.Duration(min(a.session.Key%4, 1)) }, true, true},
	} {
		t.Run(name, func(t *testing.T) {
			g := newAutoRig(t, nil)
			g.thrash(c.agents, c.pause, c.edit)
			if got := g.Turns("m"); g.MayHoldTurns("m") != c.begins || got.DurationHoldsMore != c.durationToo {
				t.Errorf("requests ask for places: %v, and status has %+v", g.MayHoldTurns("m"), got)
			}
		})
	}
}

func TestSingleCallsHideThrashingOnlyIfTheyAreMostOfThePrefill(t *testing.T) {
	for isOwnText, want := range map[bool]bool{false: true, true: false} {
		g := newAutoRig(t, nil)
		g.thrash(tooManyAgents, shortPause, nil)
		for i := range 300 {
			seed := -1
			if isOwnText {
				seed = -1 - i
			}
			g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(seed, agentBytes)))
		}
		if got := g.Fleet.Model("m").Thrashing(1, g.Clock); got.HoldingWouldCure != want || want && got.Holdable != 1 {
			t.Errorf("with own texts: %v, got %+v", isOwnText, got)
		}
	}
}

// untilDue returns how long a queued request waits if no cache frees up.
func (a *agent) untilDue() time.Duration {
	began := a.g.Clock
	for !a.request.Place.IsDue() {
		a.g.Clock += time.Second
	}
	return a.g.Clock - began
}

func TestRequestIsQueuedForNearlyAllOfItsTimeout(t *testing.T) {
	for timeout, want := range map[time.Duration]time.Duration{0: 0, time.Minute: 0, 2 * time.Minute: 92, 5 * time.Minute: 254, 10 * time.Minute: 524, time.Hour: 524} {
		g, _ := newTurnsRig(t)
		a := g.agent(agentBytes)
		a.timeout = timeout
		var got time.Duration
		if a.ask() {
			got = a.untilDue()
		}
		if (got - want*time.Second).Abs() > time.Second {
			t.Errorf("with a timeout of %v it waits for %v, want %d s", timeout, got, want)
		}
	}
}

func TestRequestsAreReleasedEvenlyAndEarliestDeadlineFirst(t *testing.T) {
	g, _ := newTurnsRig(t)
	patient := g.hold()
	var waiters []*agent
	for range 30 {
		g.Clock += time.Millisecond
		a := g.agent(agentBytes)
		a.timeout = 5 * time.Minute
		a.ask()
		waiters = append(waiters, a)
	}
	if waiters[0].request.Place.Urgency() < patient.request.Place.Urgency()+time.Minute {
		t.Error("an earlier deadline gives no head start for free room")
	}
	waiters[0].untilDue()
	if got := waiters[29].untilDue(); got < 28*time.Second || got > 31*time.Second || patient.request.Place.IsDue() {
		t.Errorf("30 prompts of a second each are released within %v, and the later deadline too: %v", got, patient.request.Place.IsDue())
	}
}

func TestPromptThatLeavesNoTimeToWaitIsNotQueued(t *testing.T) {
	g := newAutoRig(t, nil)
	g.SetCache(g.Members[0], 100*placeRigTokens, 0)
	g.thrash(1, shortPause, nil)
	g.beginUntilOneWaits(1000, nil)
	for bytes, want := range map[int]bool{agentBytes: true, 100 * agentBytes: false} {
		a := g.agent(bytes)
		a.timeout = place.MinAutoTimeout
		if got := a.ask(); got != want {
			t.Errorf("a prompt of %d bytes waits: %v", bytes, got)
		}
	}
}

func TestReleasedRequestAvoidsAnEngineWhereItWouldBeLate(t *testing.T) {
	g := newPlaceRig(t, 2)
	g.auto = true
	g.beginUntilOneWaits(2*agentsThatEnter, nil)
	a := g.hold()
	a.untilDue()
	a.request.Place.Enter(g.Members)
	work := func(i int) (novel, backlog int64) { return 0, int64(1-i) * 30 * agentBytes } // 30 s at the first engine
	if costs := a.request.Place.Evicted(nil, g.Members, false, work); costs[0] < 30*agentBytes || costs[1] > 0 {
		t.Errorf("the costs are %v, want one for the backlog alone", costs)
	}
}

func TestSessionThatLosesItsReservationEarlyGoesFirst(t *testing.T) {
	g, _ := newTurnsRig(t)
	a := g.hold()
	g.Clock += 4 * time.Minute
	a.request.Place.Enter(g.Members)
	a.run()
	a.end()
	a.grow(2 * agentBytes)
	if other := g.hold(); !a.ask() || a.request.Place.Urgency() < other.request.Place.Urgency()+3*time.Minute {
		t.Error("after one response, it waits as long as a newcomer again")
	}
}

func TestNothingIsQueuedWhileOthersTakeMostOfTheCache(t *testing.T) {
	for others, want := range map[int]bool{3: true, 4: false} {
		g, _ := newTurnsRig(t)
		for range others {
			a := g.agent(agentBytes)
			a.timeout = 0
			a.ask()
		}
		if got := g.agent(agentBytes).ask(); got != want || g.hasPlace() == want {
			t.Errorf("beside %d requests that can't be queued, an agent waits: %v", others, got)
		}
	}
}

func TestDisconnectChangesOnlyItsOwnSessionAndOnlyIfItLooksLikeATimeout(t *testing.T) {
	for after, wantHeld := range map[time.Duration]bool{time.Second: true, time.Minute: false, 10 * time.Minute: true} {
		g, _ := newTurnsRig(t)
		for range 10 {
			a := g.hold()
			g.Clock += after
			a.leave()
			if got := a.ask(); got != wantHeld {
				t.Fatalf("after a disconnect at %v, the next attempt waits: %v", after, got)
			}
			a.request.Place.Close(false)
		}
	}
}

func TestQueueingStopsWhileAdmittedSessionsMiss(t *testing.T) {
	for name, c := range map[string]struct {
		cached    int64 // as responses report it
		neverHits bool  // by the engine's counters
		wantStop  bool
	}{
		"responses show misses":              {1, false, true},
		"responses always report zero":       {0, false, false},
		"the engine's counters confirm that": {0, true, true},
	} {
		t.Run(name, func(t *testing.T) {
			g := newAutoRig(t, nil)
			a := g.fill()[0]
			waiter := g.hold()
			for range 70 {
				a.ticket.Observe(a.request.Bytes/4, c.cached)
				a.end()
				g.Clock += shortPause
				g.Members[0].ApplyScrape(fleet.Scrape{NeverHits: c.neverHits})
				a.begin()
			}
			g.Clock += time.Second
			if got := waiter.request.Place.TurnsHaveStopped(); got != c.wantStop || g.Turns("m").AdmittedMiss != got {
				t.Errorf("the queue is released: %v, and status has %+v", got, g.Turns("m"))
			}
			g.Clock += 10 * time.Minute
			if g.Turns("m").AdmittedMiss {
				t.Error("admission is not tried again")
			}
		})
	}
}

func TestNothingIsQueuedWithoutPrefixCaching(t *testing.T) {
	g := newAutoRig(t, nil)
	g.Members[0].Describe(fleet.Capacity{PrefixCachingOff: true})
	if got := len(g.beginUntilOneWaits(tooManyAgents, nil)); got != tooManyAgents {
		t.Errorf("only %d agents run", got)
	}
}

func TestGainGrowsWithTheWaiters(t *testing.T) {
	gainWith := func(waiters int) float64 {
		g := newAutoRig(t, nil)
		g.thrash(tooManyAgents, shortPause, nil)
		var residents []*agent
		for range agentsThatEnter {
			residents = append(residents, g.agent(agentBytes))
			residents[len(residents)-1].enter()
			residents[len(residents)-1].end()
		}
		for range waiters {
			g.hold()
		}
		for range 100 {
			g.Clock += time.Second
			for _, a := range residents {
				a.turn()
			}
		}
		return g.Turns("m").Gain
	}
	// Four prompts a second take four seconds to compute, and admitting four waiters would evict
	// half of them.
	if none, some := gainWith(0), gainWith(agentsThatEnter); none != 0 || !routertest.Within(some, 3, 0.1) {
		t.Errorf("the gain is %v without waiters and %v with them, want 0 and about 3", none, some)
	}
}

// withPeers is a table of session reservations whose peers may not follow this node's admission.
type withPeers struct {
	session.Places
	follow bool
}

func (p *withPeers) AllTakePlaces() bool { return p.follow }

func TestNodeFollowsAPeersMeasurementWhileAllPeersDo(t *testing.T) {
	sessions, places := new(session.Table), &withPeers{follow: true}
	share := func(cfg *router.Config) { cfg.Sessions, cfg.Places = sessions, places }
	measuring, idle := newAutoRig(t, share), newAutoRig(t, share)
	measuring.thrash(tooManyAgents, shortPause, nil)
	idle.Clock = measuring.Clock
	if !measuring.MayHoldTurns("m") || !idle.MayHoldTurns("m") || idle.MayHoldTurns("other") {
		t.Error("the nodes do not take turns on just that model")
	}
	places.follow = false
	if measuring.Clock += time.Second; measuring.Turns("m") != (place.Turns{DurationHoldsMore: true, PeerDiffers: true}) {
		t.Errorf("beside a peer that does not follow: %+v", measuring.Turns("m"))
	}
}

func TestSessionRotatesOnlyOnceItsResponsesHaveMadeUpForItsWait(t *testing.T) {
	g, residents := newTurnsRig(t)
	a := g.hold()
	g.hold()
	g.Clock += 8 * time.Minute
	residents[0].request.Place.Close(false)
	a.request.Place.Enter(g.Members)
	responses := 0
	for waits := false; !waits && responses < 100; waits = a.ask() {
		a.run()
		g.Clock += time.Minute
		a.end()
		responses++
	}
	if responses != 12 {
		t.Errorf("after a wait of 8 minutes it gets %d responses, want one for each 40 s", responses)
	}
}
