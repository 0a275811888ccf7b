package router

import (
	"slices"
	"testing"
	"time"

	"kvca/bench/simtest/longtest"
	"kvca/state/cbr"
	"kvca/state/session"
)

// agents are sessions of 72 kB, each with its last turn still running.
type agents struct {
	*rig
	turns   [][]string
	tickets []*Ticket
}

func (g *rig) startAgents(n int) *agents {
	a := &agents{rig: g, turns: make([][]string, n), tickets: make([]*Ticket, n)}
	for i := range n {
		a.turns[i] = []string{text(i, 72_000), "a", "b", "c", "d", "e"}
		a.tickets[i] = g.start(agentRequest(i+1, cbr.Bootstrap, a.turns[i][0]), nil)
	}
	return a
}

// round lets each session, in random order, take one turn, and returns how many moved.
func (a *agents) round() (moves int) {
	for _, i := range a.random.Perm(len(a.turns)) {
		last := a.tickets[i]
		last.Close()
		a.clock += 100 * time.Millisecond
		a.turns[i] = append(a.turns[i], text(len(a.turns[i]), 200))
		a.tickets[i] = a.start(agentRequest(i+1, cbr.FollowUp, a.turns[i]...), nil)
		if a.tickets[i].Backend != last.Backend {
			moves++
		}
	}
	return moves
}

func TestSessionsMoveToAddedBackendsAndStay(t *testing.T) {
	longtest.SkipIfShort(t)
	g := newRig(t, 4, nil)
	for _, b := range g.members[2:] {
		b.SetStanding(Starting)
	}
	a := g.startAgents(32)
	for range 4 {
		a.round()
	}
	for _, b := range g.members[2:] {
		b.SetStanding(Available)
	}
	moves := 0
	for range 20 {
		moves += a.round()
	}
	if got := g.running(); slices.Min(got) < 7 || moves > 17 {
		t.Errorf("the sessions run as %v after %d moves, want 7 or more on each after about 16", got, moves)
	}
}

func TestTwoSessionsOnOneBackendPartForAnIdleOne(t *testing.T) {
	g := newRig(t, 2, nil)
	g.members[1].SetStanding(Starting)
	g.teachAnswers(1000)
	a := g.startAgents(2)
	g.members[1].SetStanding(Available)
	moves := 0
	for range 60 {
		moves += a.round()
	}
	if got := g.running(); got[0] != 1 || moves != 1 {
		t.Errorf("the sessions run as %v after %d moves, want one on each after one move", got, moves)
	}
}

func TestSessionStaysUnlessRequestsAndSessionsBothDiffer(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, disturb := range map[string]func(*agents){
		"a passing burst": func(a *agents) { a.tickets[0].Backend.SetBypass(5) },
		"ended sessions": func(a *agents) {
			for i := range 20 {
				a.start(agentRequest(100+i, cbr.Bootstrap, text(100+i, 72_000)), a.tickets[0].Backend).Close()
			}
		},
	} {
		a := newRig(t, 2, nil).startAgents(8)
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
	g := newRig(t, 3, nil)
	g.members[1].SetStanding(Starting)
	g.members[2].SetStanding(Starting)
	a := g.startAgents(8)
	a.round()
	a.round()
	g.members[1].SetStanding(Available)
	g.members[2].SetStanding(Available)
	g.members[1].SetBypass(8)
	terms := g.terms(agentRequest(1, cbr.FollowUp, append(a.turns[0], "more")...))
	if busy, idle := terms[1].Session, terms[2].Session; busy < terms[0].Session || idle >= terms[0].Session {
		t.Errorf("later turns cost %v at home, %v on a busy backend and %v on an idle one", terms[0].Session, busy, idle)
	}
}

func TestCopyIsCreditedOnlyForALastingGain(t *testing.T) {
	prefill := func(running int64, full bool) float64 {
		g := newRig(t, 2, func(c *Config) { c.Cost.Busy = 0 })
		for user := range 12 {
			g.start(request(cbr.Bootstrap, text(0, 48_000), text(1+user, 600)), g.members[0])
		}
		if full {
			g.SetCache(g.members[1], 1280, 16)
			g.start(request(cbr.Bootstrap, text(50, 8000)), g.members[1]).Close()
			g.clock += pressureCacheTime
		}
		g.members[1].SetBypass(running)
		return g.terms(request(cbr.Bootstrap, text(0, 48_000), text(99, 600)))[1].Prefill
	}
	if idle := prefill(0, false); idle > 48_000 {
		t.Errorf("a copy to an idle backend costs %v", idle)
	}
	const discounted = 3 * 48_000
	stalls := DefaultCost().Interference * 48_000 * 6 / (1 + 9.0/8)
	if halfAsBusy := prefill(6, false); halfAsBusy < discounted+stalls {
		t.Errorf("a copy to a backend with half the load costs only %v", halfAsBusy)
	}
	if full := prefill(0, true); full < discounted {
		t.Errorf("a copy to a full cache costs only %v", full)
	}
}

func TestAgentThatLostItsCacheAvoidsResidentSessions(t *testing.T) {
	g := newRig(t, 2, nil)
	for i := range 6 {
		g.start(agentRequest(i+1, cbr.Bootstrap, text(i, 72_000)), g.members[0]).Close()
	}
	compacted := agentRequest(1, cbr.FollowUp, text(50, 20_000), "a", "b", "c", "d", "e", "f")
	if at := g.serve(compacted); at != "b" {
		t.Errorf("it stayed on %s beside five sessions", at)
	}
}

func TestYoungSessionCountsFewLaterTurns(t *testing.T) {
	longtest.SkipIfShort(t)
	for lastTurn, wantMany := range map[int]bool{200: true, 72_000: false} {
		g := newRig(t, 2, nil)
		g.members[1].SetStanding(Starting)
		a := g.startAgents(5)
		for range 100 {
			a.round()
		}
		g.members[1].SetStanding(Available)
		a.tickets[0].Close()
		terms := g.terms(agentRequest(1, cbr.FollowUp, append(a.turns[0], text(99, lastTurn))...))
		if turns := terms[0].Session / terms[0].Decode; turns > 2 != wantMany {
			t.Errorf("after a turn of %d bytes, about %.1f later turns count", lastTurn, turns)
		}
	}
}

func TestLastSessionsOfAStepLeaveForIdleBackends(t *testing.T) {
	for name, c := range map[string]struct {
		finish bool
		rounds int
	}{"the others say that they have ended": {true, 4}, "the others just stop": {false, 32}} {
		g := newRig(t, 2, nil)
		g.members[1].SetStanding(Starting)
		g.teachAnswers(1000)
		a := g.startAgents(8)
		for range 20 {
			a.round()
		}
		g.members[1].SetStanding(Available)
		for i := 100; i < 124; i++ {
			g.start(agentRequest(i, cbr.Bootstrap, text(i, 72_000)), g.members[1]).Close()
			if c.finish {
				g.FinishSession(session.Key(i))
			}
		}
		for range c.rounds {
			a.round()
		}
		if got := g.running(); got[1] < 2 {
			t.Errorf("%s: the sessions run as %v after %d turns", name, got, c.rounds)
		}
	}
}

func TestCopyIsNotCreditedBehindAQueueOfPrompts(t *testing.T) {
	prefill := func(queued int) float64 {
		g := newRig(t, 2, func(c *Config) { c.Cost.Busy = 0 })
		for user := range 12 {
			g.start(request(cbr.Bootstrap, text(0, 48_000), text(1+user, 600)), g.members[0])
		}
		other := request(cbr.Bootstrap, text(50, queued))
		other.Pin = g.members[1]
		other.Work = WorkPrompt
		defer g.route(other).Close()
		return g.terms(request(cbr.Bootstrap, text(0, 48_000), text(99, 600)))[1].Prefill
	}
	if short, long := prefill(600), prefill(1_200_000); short > 48_000 || long < 2*48_000 {
		t.Errorf("a copy costs %v behind a short prompt, and %v behind one of 30 seconds", short, long)
	}
}
