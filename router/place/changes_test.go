package place_test

import (
	"slices"
	"testing"
	"time"

	"kvca/router/routertest"
	"kvca/state/session"
)

func TestSessionKeepsItsReservationWhenItsPoolIsRenamed(t *testing.T) {
	g := newPlaceRig(t, 1)
	var agents []*agent
	for range agentsThatEnter {
		agents = append(agents, g.agent(agentBytes))
		agents[len(agents)-1].turn()
	}
	g.pool = "m\tnext"
	agents[0].begin()
	if !g.agent(agentBytes).ask() {
		t.Fatal("a newcomer has entered a full cache")
	}
	agents[0].end()
	for _, a := range agents[1:] {
		a.turn()
	}
	if old, renamed := g.PlaceCounts("m"), g.PlaceCounts(g.pool); old.Residents != 0 || renamed.Residents != agentsThatEnter {
		t.Errorf("the old pool has %+v, and the new one %+v", old, renamed)
	}
}

func TestSessionWaitsForANewReservationOnOtherBackends(t *testing.T) {
	g := newPlaceRig(t, 2)
	both := g.Members
	g.Members = both[:1]
	moved := g.agent(agentBytes)
	moved.turn()
	g.Members = both[1:]
	g.pool = "m\tnext"
	g.fill()
	if !moved.ask() || g.PlaceCounts(g.pool).Waiters != 1 || g.PlaceCounts("m").Residents != 0 {
		t.Errorf("the old pool has %+v, and the new one %+v", g.PlaceCounts("m"), g.PlaceCounts(g.pool))
	}
}

func TestPoolOfAnyNameKnowsTheSpeedOfPrefill(t *testing.T) {
	g := newPlaceRig(t, 1)
	g.pool = "an adapter that no request names"
	a := g.agent(agentBytes)
	for range 100 { // prefill is so cheap that the pauses are long in comparison
		a.begin()
		a.ticket.ObservePrefill(50_000, time.Second)
		a.end()
		g.Clock += 600 * time.Millisecond
	}
	if g.CanHold(g.pool, g.Members) {
		t.Error("sessions are held by the default speed")
	}
}

// call sends a single turn with tools that has no follow-up, and reports whether it was queued.
func (g *placeRig) call(tenant session.Key, bytes int) (held bool) {
	a := g.agent(bytes)
	a.owner.Tenant = tenant
	if a.ask() {
		a.request.Place.Close(false)
		return true
	}
	a.run()
	a.end()
	return false
}

func TestSingleCallsOfOneTenantLeaveAdmissionOnForOthers(t *testing.T) {
	const caller = 7
	g := newPlaceRig(t, 1)
	for range 600 {
		g.call(caller, agentBytes)
		g.Clock += time.Minute
	}
	g.fill()
	if g.call(caller, agentBytes) {
		t.Error("a call is held as a session, although none of its tenant's has come back")
	}
	if !g.call(0, agentBytes) {
		t.Error("another tenant's session is not held")
	}
}

func TestManyCallsThatNeededNoRoomDoNotKeepACacheFull(t *testing.T) {
	for count, wantKept := range map[int]int{30: 30, 200: 0} {
		g := newPlaceRig(t, 1)
		common := routertest.Text(0, agentBytes)
		var calls []*agent
		for i := range count {
			a := g.agent(0)
			a.opening = routertest.Text(i+1, 1000)
			a.messages[0] = common + a.opening
			a.owner.Tenant = 7
			a.begin()
			calls = append(calls, a)
		}
		// The second batch ends after the first has shown that such calls have no follow-up.
		for batch := range slices.Chunk(calls, 100) {
			for _, a := range batch {
				a.end()
			}
			g.Clock += minIdle * 3 / 4
		}
		if kept := g.PlaceCounts("m").Residents; kept != wantKept {
			t.Errorf("%d of %d calls keep their place, want %d", kept, count, wantKept)
		}
	}
}

func TestTenantWhoseSessionsComeBackIsQueuedAgain(t *testing.T) {
	g := newPlaceRig(t, 1)
	for range 40 {
		g.call(0, agentBytes)
		g.Clock += time.Minute
	}
	for range 60 {
		a := g.agent(agentBytes)
		a.turn()
		g.Clock += time.Second
		a.turn()
		g.FinishSession(a.session.Key)
	}
	g.fill()
	if !g.call(0, agentBytes) {
		t.Error("a session is not held")
	}
}

func TestPausesAreWeightedBySessionSize(t *testing.T) {
	g := newPlaceRig(t, 1)
	large, small := g.agent(3*agentBytes), g.agent(agentBytes/4)
	for range 50 {
		for range 3 {
			g.Clock += 5 * time.Minute
			small.turn()
		}
		large.turn()
		g.Clock += time.Second / 4
		large.turn()
		g.Clock += time.Second / 4
		large.turn()
		g.FinishSession(large.session.Key)
	}
	if !g.CanHold("m", g.Members) {
		t.Error("three long pauses of small sessions outweigh two short ones of sessions twelve times their size")
	}
}

func TestLargeSessionThatYieldsMovesToAnEmptyCache(t *testing.T) {
	g := newPlaceRig(t, 2)
	both := g.Members
	g.Members = both[:1]
	first, second := g.agent(2*agentBytes), g.agent(2*agentBytes)
	first.turn()
	g.Clock += time.Second / 2
	second.turn()
	g.Members = both
	g.Clock += time.Second / 2
	second.messages = append(second.messages, routertest.Text(-1, 35_000))
	second.turn()
	first.messages = append(first.messages, routertest.Text(-2, agentBytes))
	if !first.ask() {
		t.Fatal("both stay in a cache that they have outgrown")
	}
	first.request.Place.Enter(both)
	first.run()
	defer first.end()
	if first.ticket.Backend != both[1] {
		t.Error("it goes back to the cache in which it has just made room")
	}
}
