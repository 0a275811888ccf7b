package policy_test

import (
	"slices"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router"
	"kvca/router/estimate"
	"kvca/router/fleet"
	"kvca/router/policy"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/router/ticket"
	"kvca/state/cbr"
	"kvca/state/session"
)

// agents are sessions of 72 kB, each with its last turn still running.
type agents struct {
	*routertest.Rig
	turns   [][]string
	tickets []*ticket.Ticket
}

func startAgents(g *routertest.Rig, n int) *agents {
	a := &agents{Rig: g, turns: make([][]string, n), tickets: make([]*ticket.Ticket, n)}
	for i := range n {
		a.turns[i] = []string{routertest.Text(i, 72_000), "a", "b", "c", "d", "e"}
		a.tickets[i] = g.Start(routertest.AgentRequest(i+1, cbr.Bootstrap, a.turns[i][0]), nil)
	}
	return a
}

// round lets each session, in random order, take one turn, and returns how many moved.
func (a *agents) round() (moves int) {
	for _, i := range a.Random.Perm(len(a.turns)) {
		last := a.tickets[i]
		last.Close()
		a.Clock += 100 * time.Millisecond
		a.turns[i] = append(a.turns[i], routertest.Text(len(a.turns[i]), 200))
		a.tickets[i] = a.Start(routertest.AgentRequest(i+1, cbr.FollowUp, a.turns[i]...), nil)
		if a.tickets[i].Backend != last.Backend {
			moves++
		}
	}
	return moves
}

func TestSessionsMoveToAddedBackendsAndStay(t *testing.T) {
	longtest.SkipIfShort(t)
	g := routertest.New(t, 4, nil)
	for _, b := range g.Members[2:] {
		b.SetStanding(fleet.Starting)
	}
	a := startAgents(g, 32)
	for range 4 {
		a.round()
	}
	for _, b := range g.Members[2:] {
		b.SetStanding(fleet.Available)
	}
	moves := 0
	for range 20 {
		moves += a.round()
	}
	if got := running(g); slices.Min(got) < 7 || moves > 17 {
		t.Errorf("the sessions run as %v after %d moves, want 7 or more on each after about 16", got, moves)
	}
}

func TestTwoSessionsOnOneBackendSpreadToAnIdleOne(t *testing.T) {
	g := routertest.New(t, 2, nil)
	g.Members[1].SetStanding(fleet.Starting)
	g.TeachAnswers(1000)
	a := startAgents(g, 2)
	g.Members[1].SetStanding(fleet.Available)
	moves := 0
	for range 60 {
		moves += a.round()
	}
	if got := running(g); got[0] != 1 || moves != 1 {
		t.Errorf("the sessions run as %v after %d moves, want one on each after one move", got, moves)
	}
}

func TestSessionStaysUnlessRequestsAndSessionsBothDiffer(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, disturb := range map[string]func(*agents){
		"a passing burst": func(a *agents) { a.tickets[0].Backend.SetBypass(5) },
		"ended sessions": func(a *agents) {
			for i := range 20 {
				a.Start(routertest.AgentRequest(100+i, cbr.Bootstrap, routertest.Text(100+i, 72_000)), a.tickets[0].Backend).Close()
			}
		},
	} {
		a := startAgents(routertest.New(t, 2, nil), 8)
		for range 40 {
			a.round()
		}
		disturb(a)
		if moves := a.round(); moves > 0 {
			t.Errorf("%s moved %d sessions", name, moves)
		}
	}
}

func TestLaterTurnsGainNothingOnABackendThatIsAsBusy(t *testing.T) {
	g := routertest.New(t, 3, nil)
	g.Members[1].SetStanding(fleet.Starting)
	g.Members[2].SetStanding(fleet.Starting)
	a := startAgents(g, 8)
	a.round()
	a.round()
	g.Members[1].SetStanding(fleet.Available)
	g.Members[2].SetStanding(fleet.Available)
	g.Members[1].SetBypass(8)
	terms := terms(g, routertest.AgentRequest(1, cbr.FollowUp, append(a.turns[0], "more")...))
	if busy, idle := terms[1].Session, terms[2].Session; busy < terms[0].Session || idle >= terms[0].Session {
		t.Errorf("later turns cost %v at home, %v on a busy backend and %v on an idle one", terms[0].Session, busy, idle)
	}
}

func TestCopyIsCreditedOnlyForALastingGain(t *testing.T) {
	prefill := func(running int64, full bool) float64 {
		g := routertest.New(t, 2, func(c *router.Config) { c.Cost.Busy = 0 })
		for user := range 12 {
			g.Start(routertest.Request(cbr.Bootstrap, routertest.Text(0, 48_000), routertest.Text(1+user, 600)), g.Members[0])
		}
		if full {
			g.SetCache(g.Members[1], 1280, 16)
			g.Start(routertest.Request(cbr.Bootstrap, routertest.Text(50, 8000)), g.Members[1]).Close()
			g.Clock += pressureCacheTime
		}
		g.Members[1].SetBypass(running)
		return terms(g, routertest.Request(cbr.Bootstrap, routertest.Text(0, 48_000), routertest.Text(99, 600)))[1].Prefill
	}
	if idle := prefill(0, false); idle > 48_000 {
		t.Errorf("a copy to an idle backend costs %v", idle)
	}
	const discounted = 3 * 48_000
	stalls := policy.DefaultCost().Interference * 48_000 * 6 / (1 + 9.0/8)
	if halfAsBusy := prefill(6, false); halfAsBusy < discounted+stalls {
		t.Errorf("a copy to a backend with half the load costs only %v", halfAsBusy)
	}
	if full := prefill(0, true); full < discounted {
		t.Errorf("a copy to a full cache costs only %v", full)
	}
}

func TestAgentThatLostItsCacheAvoidsResidentSessions(t *testing.T) {
	g := routertest.New(t, 2, nil)
	for i := range 6 {
		g.Start(routertest.AgentRequest(i+1, cbr.Bootstrap, routertest.Text(i, 72_000)), g.Members[0]).Close()
	}
	compacted := routertest.AgentRequest(1, cbr.FollowUp, routertest.Text(50, 20_000), "a", "b", "c", "d", "e", "f")
	if at := g.Serve(compacted); at != "b" {
		t.Errorf("it stayed on %s beside five sessions", at)
	}
}

func TestYoungSessionCountsFewLaterTurns(t *testing.T) {
	longtest.SkipIfShort(t)
	for lastTurn, wantMany := range map[int]bool{200: true, 72_000: false} {
		g := routertest.New(t, 2, nil)
		g.Members[1].SetStanding(fleet.Starting)
		a := startAgents(g, 5)
		for range 100 {
			a.round()
		}
		g.Members[1].SetStanding(fleet.Available)
		a.tickets[0].Close()
		terms := terms(g, routertest.AgentRequest(1, cbr.FollowUp, append(a.turns[0], routertest.Text(99, lastTurn))...))
		if turns := terms[0].Session / terms[0].Decode; turns > 2 != wantMany {
			t.Errorf("after a turn of %d bytes, about %.1f later turns count", lastTurn, turns)
		}
	}
}

func TestLastSessionsOfARolloutStepMoveToIdleBackends(t *testing.T) {
	for name, c := range map[string]struct {
		finish bool
		rounds int
	}{"the others say that they have ended": {true, 4}, "the others just stop": {false, 32}} {
		g := routertest.New(t, 2, nil)
		g.Members[1].SetStanding(fleet.Starting)
		g.TeachAnswers(1000)
		a := startAgents(g, 8)
		for range 20 {
			a.round()
		}
		g.Members[1].SetStanding(fleet.Available)
		for i := 100; i < 124; i++ {
			g.Start(routertest.AgentRequest(i, cbr.Bootstrap, routertest.Text(i, 72_000)), g.Members[1]).Close()
			if c.finish {
				g.FinishSession(session.Key(i))
			}
		}
		for range c.rounds {
			a.round()
		}
		if got := running(g); got[1] < 2 {
			t.Errorf("%s: the sessions run as %v after %d turns", name, got, c.rounds)
		}
	}
}

// Samples of one prompt hit the checkpoint at its end, and their rate does not depend on when their
// system prompt was last used.
func TestCopyOfASampledPromptCostsTheSameAfterAPauseAndOnAHybridModel(t *testing.T) {
	copyCost := func(hasCheckpoints bool, pause time.Duration) float64 {
		g := routertest.New(t, 2, nil)
		g.DescribeAll(fleet.Capacity{Layout: fleet.Layout{Checkpoints: hasCheckpoints}})
		g.Fleet.Model("m").AddStep(estimate.StepSample{Tokens: 200, Seconds: 0.02, Contexts: 50_000})
		g.Start(routertest.Request(cbr.Bootstrap, routertest.Text(0, 8000), "a question"), g.Members[0]).Close()
		g.Clock += pause
		sample := func() *query.Request {
			return routertest.Request(cbr.Bootstrap, routertest.Text(0, 8000), routertest.Text(1, 40_000))
		}
		for range 7 {
			req := sample()
			req.Pin = g.Members[0]
			t.Cleanup(g.MustRoute(req).Close)
		}
		return terms(g, sample())[1].Prefill
	}
	if usual, hybrid, late := copyCost(false, 0), copyCost(true, 0), copyCost(false, time.Minute); hybrid != usual || late != usual {
		t.Errorf("a copy costs %v, but %v on a hybrid model, and %v after a pause", usual, hybrid, late)
	}
}
