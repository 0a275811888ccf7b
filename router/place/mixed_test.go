package place_test

import (
	"testing"
	"time"

	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/place"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/state/session"
)

// question returns a client that sends no session ID.
func (g *placeRig) question() *agent {
	a := g.agent(agentBytes)
	a.session = query.Session{}
	return a
}

func TestNewGatewayQueuesItsFirstBatch(t *testing.T) {
	g := &placeRig{Rig: routertest.New(t, 1, nil)}
	g.SetCache(g.Members[0], placeRigTokens, 0)
	residents := g.beginUntilOneWaits(tooManyAgents, nil)
	if len(residents) != agentsThatEnter/2 {
		t.Fatalf("%d sessions have entered, want room for their growth", len(residents))
	}
	for _, a := range residents {
		a.end()
	}
	if g.hasPlace() {
		t.Error("sessions lose their places in their first pause")
	}
}

func TestPrefixOfAGroupTakesRoomOnce(t *testing.T) {
	g := newPlaceRig(t, 1)
	sample := func(group int) *agent {
		a := g.agent(500)
		a.messages[0] = routertest.Text(-1-group, agentBytes) + a.messages[0]
		return a
	}
	for group := range agentsThatEnter {
		for range 3 {
			a := sample(group)
			a.turn()
			a.turn()
		}
	}
	first, second := sample(agentsThatEnter), sample(agentsThatEnter)
	if !first.ask() || !second.ask() || second.request.Place.NeedsNoRoom() {
		t.Fatal("a full cache takes another group")
	}
	if first.request.Place.Enter(g.Members); !second.request.Place.NeedsNoRoom() {
		t.Error("a sample needs room for the prompt that its group has brought")
	}
}

func TestSessionBackFromALongPausePaysOnlyForWhatItComputes(t *testing.T) {
	g := newPlaceRig(t, 1)
	person := g.question()
	person.turn()
	g.Clock += time.Minute
	g.fill()
	person.ask()
	fleet := place.ReadFleet(person.request.Place, g.Members)
	if cost := place.TurnOf(person.request.Place).EvictionCost(fleet, &fleet.Caches[0], 100); cost > 200 {
		t.Errorf("it is charged for evicting with %v bytes, and computes 100", cost)
	}
}

func TestSessionBackFromALongPauseIsNotQueued(t *testing.T) {
	g := newPlaceRig(t, 1)
	person, coder, lessImportant := g.question(), g.agent(agentBytes), g.agent(agentBytes)
	lessImportant.owner = session.Owner{Tenant: 1, Class: 9, Weight: 1}
	for _, a := range []*agent{person, coder, lessImportant} {
		a.turn()
	}
	g.Clock += time.Minute
	g.fill()
	g.agent(agentBytes).ask()
	person.turn()
	coder.turn()
	if !lessImportant.ask() {
		t.Error("it passes a waiter of an earlier class")
	}
}

func TestQuestionsPassWaitersOnlyWithinTheirShareAndClass(t *testing.T) {
	g := newPlaceRig(t, 1)
	g.fill()
	g.agent(agentBytes).ask()
	lessImportant := g.question()
	lessImportant.owner = session.Owner{Tenant: 1, Class: 9, Weight: 1}
	if !lessImportant.ask() {
		t.Error("a question passes a waiter of an earlier class")
	}
	first, second, third := g.question(), g.question(), g.question()
	if first.ask() || second.ask() || !third.ask() {
		t.Error("want two questions in a quarter of the cache")
	}
}

func TestQuestionsDoNotWaitOnceNoSessionIsLeft(t *testing.T) {
	g := newPlaceRig(t, 1)
	for range 2 * agentsThatEnter {
		g.question().ask()
	}
	q := g.question()
	if q.ask(); place.TurnOf(q.request.Place).Pays() {
		t.Error("a question is charged for evicting other questions")
	}
	waiter := g.agent(agentBytes)
	if !waiter.ask() || !g.question().ask() || g.hasPlace() {
		t.Fatal("questions do not fill the cache")
	}
	if waiter.request.Place.Close(false); !g.hasPlace() {
		t.Error("a question waits for other questions")
	}
}

func TestUnqueuedQuestionsLeaveCapacityForOneSession(t *testing.T) {
	g := newPlaceRig(t, 1)
	call := g.question()
	call.messages[0] = routertest.Text(-1, 4*agentBytes+agentBytes/2)
	call.begin()
	defer call.end()
	first, second := g.agent(agentBytes), g.agent(agentBytes)
	if !first.ask() || !second.ask() || !g.hasPlace() {
		t.Fatal("a question keeps all sessions out")
	}
	if first.request.Place.Enter(g.Members); g.hasPlace() {
		t.Error("a second session enters the full cache")
	}
}

func TestHugePromptBlocksNoWaiter(t *testing.T) {
	const cacheBytes = 4 * placeRigTokens
	g := newPlaceRig(t, 1)
	g.agent(agentBytes).turn()
	if !g.HasPlace("m", g.Members, cacheBytes*9/10) {
		t.Error("a long prompt waits for an empty cache")
	}
	if g.agent(2 * agentBytes).turn(); g.agent(2 * cacheBytes).ask() {
		t.Error("a prompt waits that no cache can hold")
	}
}

func TestSessionWithoutMessagesIsFoundAmongMany(t *testing.T) {
	g := newPlaceRig(t, 1)
	g.SetCache(g.Members[0], 1<<30, 0)
	system := routertest.Text(-1, 8*agentBytes)
	turn := func(n, bytes int) {
		req := routertest.Request(0, system+routertest.Text(n, bytes))
		place := g.AskPlace(req, g.Members, router.Applicant{Pool: "m", Owner: session.Owner{Weight: 1}})
		req.Place = place
		g.Serve(req)
		place.Close(true)
	}
	const sessions = 200
	holder := g.agent(0)
	holder.messages[0] = system
	holder.begin()
	defer holder.end()
	for _, bytes := range []int{4000, 5000} {
		for n := range sessions {
			turn(n, bytes)
		}
	}
	if s := g.Config.Places.Model(session.NameKey("m"), 0, g.Clock); s.Residents.Sessions != sessions+1 {
		t.Errorf("%d residents, want %d and the one that holds the system prompt", s.Residents.Sessions, sessions)
	}
}

func TestMissAfterAFlushLeavesTheCapacityAlone(t *testing.T) {
	g := newPlaceRig(t, 1)
	a := g.agent(agentBytes)
	for i := range 10 {
		a.begin()
		a.ticket.Observe(a.request.Bytes/4, int64(i+1))
		if i%2 == 0 { // a flush during a turn makes the next turn miss too
			g.Void(g.Members[0])
		}
		a.end()
	}
	if capacity := g.Config.Places.Usages(nil, []session.Cache{{}}, g.Clock)[0].Capacity; capacity != (session.Capacity{}) {
		t.Errorf("the capacity is %+v", capacity)
	}
}

func TestReservationsAreOnThePrefillEngineIfItComputesAllPrompts(t *testing.T) {
	g := newPlaceRig(t, 2)
	pair := fleet.Transfer{Group: "pair", Required: true}
	g.Members[0].SetRole(fleet.RolePrefill, pair)
	g.Members[1].SetRole(fleet.RoleDecode, pair)
	g.SetCache(g.Members[1], 0, 0)
	for range agentsThatEnter {
		a := g.agent(agentBytes)
		a.ask()
		a.request.MaySplit = true
		a.run()
		defer a.ticket.Close()
	}
	if !g.agent(agentBytes).ask() {
		t.Error("the prefill engine's full cache takes another session")
	}
}
