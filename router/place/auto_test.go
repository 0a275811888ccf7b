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

// newAutoRig has one backend, which always has a prompt to compute. edit may be nil.
func newAutoRig(t *testing.T, edit func(*router.Config)) *placeRig {
	g := &placeRig{Rig: routertest.New(t, 1, edit), pool: "m", auto: true}
	g.SetCache(g.Members[0], placeRigTokens, 0)
	g.teachUsualGrowth()
	t.Cleanup(g.MustRoute(&query.Request{Model: "m", Bytes: 5000}).Close)
	return g
}

// thrash lets so many agents have some turns without places, with a pause after each round. edit changes each agent, and may be nil.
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

// newTurnsRig has a full cache, and its agents take turns.
func newTurnsRig(t *testing.T) (g *placeRig, residents []*agent) {
	g = newAutoRig(t, nil)
	g.thrash(tooManyAgents, shortPause, nil)
	return g, g.fill()
}

// hold returns a new agent whose turn waits.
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

func TestThrashingBeginsTurnsOnlyWhereAgentsWillWaitAndHoldingPays(t *testing.T) {
	for name, c := range map[string]struct {
		agents int
		pause  time.Duration
		edit   func(*agent)
		policy string
		want   place.Turns
	}{
		"they thrash":              {tooManyAgents, shortPause, nil, "cost", place.Turns{Active: true}},
		"they fit":                 {agentsThatEnter, shortPause, nil, "cost", place.Turns{}},
		"they pause for long":      {tooManyAgents, 20 * time.Second, nil, "cost", place.Turns{}},
		"their timeout is short":   {tooManyAgents, shortPause, func(a *agent) { a.timeout = place.MinAutoTimeout - 1 }, "cost", place.Turns{DurationHoldsMore: true}},
		"they are no agents":       {tooManyAgents, shortPause, func(a *agent) { a.session.Agent = false }, "cost", place.Turns{DurationHoldsMore: true}},
		"the policy has no places": {tooManyAgents, shortPause, nil, "least-request", place.Turns{}},
		"some will not wait": {
			tooManyAgents, shortPause, func(a *agent) { a.timeout *= time.Duration(min(a.session.Key%4, 1)) }, "cost",
			place.Turns{Active: true, DurationHoldsMore: true},
		},
	} {
		t.Run(name, func(t *testing.T) {
			g := newAutoRig(t, func(cfg *router.Config) { cfg.Policy = c.policy })
			g.thrash(c.agents, c.pause, c.edit)
			if got := g.Turns("m"); got != c.want {
				t.Errorf("got %+v, want %+v", got, c.want)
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

func TestTurnsLastForAnHourAfterTheLastHold(t *testing.T) {
	g, _ := newTurnsRig(t)
	g.Clock += 50 * time.Minute
	g.hold().request.Place.Close(false)
	if g.Clock += 59 * time.Minute; !g.TakesTurns("m") {
		t.Error("the turns have ended early")
	}
	if g.Clock += time.Minute; g.TakesTurns("m") {
		t.Error("the turns go on")
	}
}

func TestOnlyAgentsThatWillWaitAreHeldAndWithinTheirTimeout(t *testing.T) {
	g, _ := newTurnsRig(t)
	for timeout, want := range map[time.Duration]time.Duration{0: 0, time.Minute: 0, 5 * time.Minute: 2 * time.Minute, 10 * time.Minute: 4 * time.Minute, time.Hour: 4 * time.Minute} {
		a := g.agent(agentBytes)
		a.timeout = timeout
		if waits := a.ask(); waits != (want > 0) || waits && a.request.Place.MaxWait() != want {
			t.Errorf("with a timeout of %v it waits: %v, for %v; want %v", timeout, waits, a.request.Place.MaxWait(), want)
		}
		a.request.Place.Close(false)
	}
}

func TestTurnsStopForAWhileWhenOthersTakeThePlaces(t *testing.T) {
	for others, wantStop := range map[int]bool{agentsThatEnter - 1: false, agentsThatEnter + 1: true} {
		g, _ := newTurnsRig(t)
		for range others {
			a := g.agent(agentBytes)
			a.timeout = 0
			a.ask()
		}
		waiter := g.hold()
		g.Clock += 29 * time.Second
		g.hold()
		if g.Clock += time.Second; !g.TakesTurns("m") {
			t.Errorf("%d others: the turns have stopped at once", others)
		}
		g.hold()
		g.Clock += time.Second
		if stops := waiter.request.Place.MaxWait() == 0; stops != wantStop || g.TakesTurns("m") == wantStop {
			t.Errorf("%d others: the turns have stopped: %v", others, stops)
		}
		if g.Clock += 10 * time.Minute; g.TakesTurns("m") == wantStop {
			t.Errorf("%d others: want turns after a stop only once the engines thrash", others)
		}
		if g.thrash(tooManyAgents, shortPause, nil); !g.TakesTurns("m") {
			t.Errorf("%d others: the turns do not begin again", others)
		}
	}
}

func TestClientThatHasLeftAHoldIsNotHeldAgain(t *testing.T) {
	g, _ := newTurnsRig(t)
	a := g.hold()
	a.leave()
	if a.ask() {
		t.Error("its next try waits")
	}
	g.hold()
}

func TestTurnsStopWhenHeldClientsKeepLeaving(t *testing.T) {
	for name, c := range map[string]struct {
		between  func(*placeRig)
		timeout  time.Duration
		wantStop bool
	}{
		"one after the other":  {func(g *placeRig) { g.Clock += time.Minute }, time.Hour, true},
		"all at once":          {func(*placeRig) {}, time.Hour, false},
		"they were never held": {func(g *placeRig) { g.Clock += 3 * time.Second }, 0, false},
		"among many that stay": {func(g *placeRig) {
			g.Clock += time.Minute
			for range 100 {
				a := g.hold()
				a.request.Place.Enter(g.Members)
				a.run()
				a.end()
				g.FinishSession(a.session.Key)
			}
		}, time.Hour, false},
	} {
		t.Run(name, func(t *testing.T) {
			g, _ := newTurnsRig(t)
			for range 3 {
				c.between(g)
				a := g.agent(agentBytes)
				a.timeout = c.timeout
				a.ask()
				a.leave()
			}
			if g.Clock += time.Second; g.TakesTurns("m") == c.wantStop {
				t.Errorf("the turns have stopped: %v", !c.wantStop)
			}
		})
	}
}

func TestMissesLowerTheResidentsShareOnlyOnceTheTurnsHaveSettled(t *testing.T) {
	for after, wantLower := range map[time.Duration]bool{0: false, 5 * time.Minute: true} {
		g := newAutoRig(t, nil)
		g.thrash(tooManyAgents, shortPause, nil)
		g.TakesTurns("m")
		g.Clock += after
		a := g.agent(agentBytes)
		for turn := range 20 {
			a.begin()
			a.ticket.Observe(a.request.Bytes/4, int64(turn%2)*a.request.Bytes/4)
			a.end()
			g.Clock += shortPause
		}
		if share := g.Config.Places.Model(session.NameKey("m"), 0, g.Clock).Share; (share < 1) != wantLower {
			t.Errorf("after %v the share is %v", after, share)
		}
	}
}

func TestGainGrowsWithTheWaiters(t *testing.T) {
	gainWith := func(waiters int) float64 {
		g := newAutoRig(t, nil)
		g.thrash(tooManyAgents, shortPause, nil)
		var residents []*agent
		for range agentsThatEnter {
			residents = append(residents, g.agent(agentBytes))
			residents[len(residents)-1].turn()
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
	// Four prompts a second take four seconds to compute, and as many waiters would evict half of them.
	if none, some := gainWith(0), gainWith(agentsThatEnter); none != 0 || !routertest.Within(some, 3, 0.1) {
		t.Errorf("the gain is %v without waiters and %v with them, want 0 and about 3", none, some)
	}
}

// withPeers is a table of places whose peers may not follow.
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
	if !measuring.TakesTurns("m") || !idle.TakesTurns("m") || idle.TakesTurns("other") {
		t.Error("the nodes do not take turns on just that model")
	}
	places.follow = false
	if measuring.Clock += time.Second; measuring.Turns("m") != (place.Turns{DurationHoldsMore: true, PeerDiffers: true}) {
		t.Errorf("beside a peer that does not follow: %+v", measuring.Turns("m"))
	}
}
