package place_test

import (
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/place"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/router/ticket"
	"kvca/state/cbr"
	"kvca/state/session"
)

// Each cache of a placeRig holds five agents' prompts, and admits four new agents.
const (
	agentBytes      = 20_000
	placeRigTokens  = 28_000
	agentsThatEnter = 4
	placeRigRefill  = 5600 * time.Millisecond
)

// These constants repeat the guarantees of package holding.
const (
	minIdle = time.Second
	minStay = 4
	maxStay = 512
)

// placeRig is a rig for session admission that has learned that sessions return after 1.2 s.
type placeRig struct {
	*routertest.Rig
	pool   string
	agents int
	// auto says that the session wait is router.AutoSessionWait.
	auto bool
}

// agent is a session whose prompt grows by a few bytes a turn.
type agent struct {
	g        *placeRig
	messages []string
	session  query.Session
	owner    session.Owner
	opening  string // distinguishes its conversation from others with the same start
	timeout  time.Duration
	request  *query.Request
	ticket   *ticket.Ticket
}

func newPlaceRig(t *testing.T, backends int) *placeRig {
	g := &placeRig{Rig: routertest.New(t, backends, nil), pool: "m"}
	for _, b := range g.Members {
		g.SetCache(b, placeRigTokens, 0)
	}
	teacher := g.agent(agentBytes)
	for range 50 {
		teacher.begin()
		teacher.ticket.ObservePrefill(5000, time.Second)
		teacher.end()
		g.Clock += 1200 * time.Millisecond
	}
	g.FinishSession(teacher.session.Key)
	return g
}

func (g *placeRig) agent(bytes int) *agent {
	g.agents++
	return &agent{
		g: g, messages: []string{routertest.Text(g.agents, bytes)}, owner: session.Owner{Weight: 1},
		session: query.Session{Key: session.Key(g.agents), Agent: true}, timeout: 10 * time.Minute,
	}
}

// fill starts the turns of as many agents as one backend admits, and ends them with the test.
func (g *placeRig) fill() (running []*agent) {
	for range agentsThatEnter {
		a := g.agent(agentBytes)
		a.enter()
		running = append(running, a)
		g.Cleanup(func() { a.ticket.Close() })
	}
	return running
}

// prepare makes the next turn's request.
func (a *agent) prepare() {
	phase := cbr.FollowUp
	if len(a.messages) == 1 {
		phase = cbr.Bootstrap
	}
	a.request = routertest.Request(phase, a.messages...)
	a.request.Session, a.request.Conversation = a.session, session.NameKey(a.messages[0][:100]+a.opening)
	a.request.FirstTokenTimeout = a.timeout
	a.messages = append(a.messages, "a", "q")
}

// ask requests admission for the next turn, and reports whether the turn has to wait.
func (a *agent) ask() (waits bool) {
	a.prepare()
	if !a.g.auto || !a.g.SkipPlace(a.request, a.g.Members, func() session.Owner { return a.owner }) {
		a.request.Place = a.g.AskPlace(a.request, a.g.Members, router.Applicant{Pool: a.g.pool, Owner: a.owner, Auto: a.g.auto})
	}
	return a.request.Place != nil && a.request.Place.Waits()
}

func (a *agent) begin() {
	a.g.Helper()
	if a.ask() {
		a.g.Fatalf("turn %d of agent %d waits", len(a.messages)/2, a.session.Key)
	}
	a.run()
}

// enter is like begin, but also takes space that is kept for the growth of a model's first
// sessions.
func (a *agent) enter() {
	if a.ask() {
		a.request.Place.Enter(a.g.Members)
	}
	a.run()
}

func (a *agent) run() {
	a.ticket = a.g.MustRoute(a.request)
	a.ticket.Begin()
}

func (a *agent) end() {
	a.ticket.Close()
	a.request.Place.Close(true)
}

func (a *agent) turn() {
	a.g.Helper()
	a.begin()
	a.end()
}

// addUntoldTier gives each backend an offloaded CPU cache whose size it does not report.
func (g *placeRig) addUntoldTier() {
	tiers := fleet.Sourced[fleet.CacheKind]{Value: fleet.CacheTiers, From: fleet.FromEngine}
	for _, b := range g.Members {
		b.Describe(fleet.Capacity{Kind: tiers, Tokens: fleet.Count(placeRigTokens, fleet.FromEngine), GPUTokens: placeRigTokens})
		g.SetCache(b, placeRigTokens, 0)
	}
}

// giveSlots gives the first backend the given number of slots instead of a shared cache.
func (g *placeRig) giveSlots(slots int) {
	g.Members[0].Describe(fleet.Capacity{Kind: fleet.Sourced[fleet.CacheKind]{Value: fleet.CacheSlots, From: fleet.FromEngine}, Slots: fleet.Count(slots, fleet.FromEngine)})
}

func (g *placeRig) hasPlace() bool { return g.HasPlace("m", g.Members, agentBytes) }

func TestNewSessionWaitsUntilAResidentFreesItsReservation(t *testing.T) {
	for name, free := range map[string]func(*placeRig, *agent){
		"it stays away": func(g *placeRig, a *agent) {
			a.end()
			if g.Clock += time.Second; g.hasPlace() {
				g.Error("a session lost its place in a usual pause")
			}
			g.Clock += time.Second
		},
		"it is finished":             func(g *placeRig, a *agent) { a.end(); g.FinishSession(a.session.Key) },
		"it is finished as it runs":  func(g *placeRig, a *agent) { g.FinishSession(a.session.Key); a.end() },
		"its client leaves":          func(_ *placeRig, a *agent) { a.request.Place.Close(false) },
		"its backend is not in use":  func(g *placeRig, _ *agent) { g.Members[0].SetStanding(fleet.Unhealthy) },
		"the cache turns out larger": func(g *placeRig, _ *agent) { g.SetCache(g.Members[0], 2*placeRigTokens, 0) },
	} {
		t.Run(name, func(t *testing.T) {
			g := newPlaceRig(t, 1)
			residents := g.fill()
			g.hold() // two waiters don't fit into the space for growth
			if !g.agent(agentBytes).ask() || g.hasPlace() {
				t.Fatal("a full cache takes another session")
			}
			g.Clock += time.Minute
			if got, want := g.PlaceCounts("m"), (place.PlaceCounts{Residents: agentsThatEnter, Waiters: 2, LongestWait: time.Minute}); got != want {
				t.Errorf("got %+v, want %+v", got, want)
			}
			if free(g, residents[0]); !g.hasPlace() {
				t.Error("there is no place")
			}
		})
	}
}

func TestNewSessionDoesNotOvertakeAWaiter(t *testing.T) {
	g := newPlaceRig(t, 1)
	residents := g.fill()
	g.agent(agentBytes).ask()
	residents[0].request.Place.Close(false)
	if !g.agent(agentBytes).ask() {
		t.Error("it took the waiter's place")
	}
}

func TestOnlyLongSessionsAreQueued(t *testing.T) {
	g := newPlaceRig(t, 1)
	residents := g.fill()
	question, short := g.agent(agentBytes), g.agent(3000)
	question.session = query.Session{}
	question.turn()
	short.turn()
	if !question.ask() {
		t.Error("a second turn got in by its first")
	}
	sharer := g.agent(0)
	sharer.messages[0] = residents[0].messages[0] + routertest.Text(-1, 1000)
	if sharer.ask() {
		t.Error("a short prompt behind a resident's prefix is held")
	}
}

func TestFirstQuestionKeepsAReservationIfMostAreFollowedUp(t *testing.T) {
	g := newPlaceRig(t, 1)
	question := func() *agent {
		a := g.agent(agentBytes)
		a.session = query.Session{}
		a.turn()
		return a
	}
	first := question()
	if n := g.PlaceCounts("m").Residents; n != 0 {
		t.Errorf("%d places are kept before any question was followed up", n)
	}
	first.turn()
	g.Clock += time.Minute
	for range agentsThatEnter {
		question().turn()
	}
	fits, tooMany := question(), question()
	if !g.agent(agentBytes).ask() || !tooMany.ask() || fits.ask() {
		t.Error("want the place kept for one question, since the cache holds five sessions")
	}
}

func TestSessionsWithOneSystemPromptCountItOnce(t *testing.T) {
	g := newPlaceRig(t, 1)
	for system := range 3 {
		for range 2 {
			a := g.agent(4000)
			a.messages[0] = routertest.Text(-1-system, agentBytes) + a.messages[0]
			a.turn()
			a.turn()
		}
	}
}

func TestResidentStaysWithItsPromptInAFullCache(t *testing.T) {
	g := newPlaceRig(t, 2)
	g.Members[1].SetStanding(fleet.Unhealthy)
	residents := g.fill()
	for _, a := range residents {
		a.end()
	}
	grown, a := residents[0], residents[1]
	grown.messages = append(grown.messages, routertest.Text(0, agentBytes*5/4))
	grown.turn()
	g.Members[1].SetStanding(fleet.Available)
	if a.turn(); a.ticket.Backend != g.Members[0] {
		t.Error("it computes its prompt again")
	}
}

func TestNothingIsQueuedWhereQueueingCannotPay(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, prepare := range map[string]func(*placeRig){
		"sessions do not come back": func(g *placeRig) {
			for range 100 {
				g.agent(agentBytes).turn()
				g.Clock += time.Minute
			}
		},
		"they pause for minutes": func(g *placeRig) {
			for a := g.agent(agentBytes); len(a.messages) < 200; g.Clock += 5 * time.Minute {
				a.turn()
			}
		},
		"prefill is cheap": func(g *placeRig) {
			a := g.agent(agentBytes)
			for range 100 {
				a.begin()
				a.ticket.ObservePrefill(12_000, time.Second)
				a.end()
				g.Clock += 1200 * time.Millisecond
			}
		},
		"the size of the cache is unknown": func(g *placeRig) { g.SetCache(g.Members[0], 0, 0) },
		"the engine saves its slots": func(g *placeRig) {
			g.Members[0].Describe(fleet.Capacity{Kind: fleet.Sourced[fleet.CacheKind]{Value: fleet.CacheSlots, From: fleet.FromEngine}, Slots: fleet.Count(2, fleet.FromEngine), Tokens: fleet.Count(placeRigTokens, fleet.FromEngine), SavesSlots: true})
			g.SetCache(g.Members[0], placeRigTokens, 0)
		},
	} {
		t.Run(name, func(t *testing.T) {
			g := newPlaceRig(t, 1)
			prepare(g)
			g.fill()
			g.fill()
		})
	}
}

func TestSessionTakesOneSlotWhateverItsSize(t *testing.T) {
	g := newPlaceRig(t, 1)
	g.giveSlots(8)
	g.fill()
	g.fill()
	if g.hasPlace() {
		t.Error("eight slots take a ninth session")
	}
}

func TestOffloadedCacheCountsWithItsWholeSize(t *testing.T) {
	for _, from := range []fleet.Origin{fleet.FromConfig, fleet.FromEngine} {
		g := newPlaceRig(t, 1)
		tiers := fleet.Sourced[fleet.CacheKind]{Value: fleet.CacheTiers, From: fleet.FromEngine}
		g.Members[0].Describe(fleet.Capacity{Kind: tiers, Tokens: fleet.Count(4*placeRigTokens, from), GPUTokens: placeRigTokens})
		g.SetCache(g.Members[0], 4*placeRigTokens, 0)
		if got := len(g.beginUntilOneWaits(100, nil)); got < 4*agentsThatEnter || got > 5*agentsThatEnter {
			t.Errorf("with a size from %q, %d sessions run", from, got)
		}
	}
}

func TestSamplesOfOnePromptThatArriveTogetherCountItOnce(t *testing.T) {
	g := newPlaceRig(t, 1)
	prompt := routertest.Text(-1, agentBytes)
	for i := range 3 * agentsThatEnter {
		sample := g.agent(0)
		if sample.messages[0] = prompt; sample.ask() {
			t.Fatalf("sample %d waits", i)
		}
	}
}

func TestQuickGrowthLeavesMoreSpaceUntilARequestHasWaited(t *testing.T) {
	g := newPlaceRig(t, 1)
	for range 30 {
		a := g.agent(agentBytes / 2)
		a.turn()
		a.grow(agentBytes / 2)
		a.turn()
		g.FinishSession(a.session.Key)
	}
	if entered := len(g.beginUntilOneWaits(tooManyAgents, nil)); entered != 2 {
		t.Fatalf("%d sessions enter, want half of the cache left for their growth", entered)
	}
	for range tooManyAgents {
		g.hold()
	}
	if g.Clock += 2 * placeRigRefill; !g.hasPlace() {
		t.Error("the space stays unused while requests wait")
	}
}

func TestShortPromptLeavesTheQueueFirst(t *testing.T) {
	g := newPlaceRig(t, 1)
	g.fill()
	long, short := g.agent(2*agentBytes), g.agent(agentBytes)
	if !long.ask() || !short.ask() {
		t.Fatal("want both queued")
	}
	if lead := short.request.Place.Urgency() - long.request.Place.Urgency(); lead < 5*time.Second || lead > time.Minute {
		t.Errorf("the short prompt overtakes by %v, want some seconds", lead)
	}
}

func TestSpaceForGrowthIsUsedIfAllWaitersThenFit(t *testing.T) {
	for waiters, want := range map[int]bool{1: true, 2: false} {
		g := newPlaceRig(t, 1)
		g.fill()
		for range waiters {
			g.hold()
		}
		if g.hasPlace() {
			t.Errorf("one of %d waiters enters at once, although a burst may follow", waiters)
		}
		if g.Clock += 2 * placeRigRefill; g.hasPlace() != want {
			t.Errorf("one of %d waiters enters after a while: %t", waiters, !want)
		}
	}
}

func TestIdleBackendTakesASession(t *testing.T) {
	g := newPlaceRig(t, 1)
	for _, a := range g.fill() {
		a.end()
	}
	if g.Clock += minIdle * 9 / 10; g.hasPlace() {
		t.Error("a short lull lets a session in")
	}
	if g.Clock += minIdle * 2 / 10; g.HasPlace("m", g.Members, 3*agentBytes) {
		t.Error("the lull is shorter than the prefill that a large session would cause")
	}
	if !g.hasPlace() || g.PlaceCounts("m").Residents != agentsThatEnter {
		t.Errorf("the backend stays idle, or for another reason: %+v", g.PlaceCounts("m"))
	}
}

// grow adds the given number of bytes to the agent's next prompt.
func (a *agent) grow(bytes int) {
	a.messages = append(a.messages, routertest.Text(-100-a.g.agents, bytes))
}

func TestOnlyTheResidentThatWasEvictedYields(t *testing.T) {
	g := newPlaceRig(t, 1)
	residents := g.fill()
	for _, a := range residents {
		a.end()
	}
	residents[0].turn()
	residents[2].turn()
	residents[3].grow(2 * agentBytes)
	g.Clock += 100 * time.Millisecond
	residents[0].turn()
	residents[2].turn()
	residents[3].turn()
	residents[0].turn() // in an overfull cache
	if !residents[1].ask() {
		t.Error("the least recently used session computes its prompt again, and evicts the next one")
	}
}

// An engine never evicts the prompt of a running request, although the block map does if enough
// other prompts follow.
func TestResidentThatSeemsEvictedLeavesTheQueueFirst(t *testing.T) {
	g := newPlaceRig(t, 1)
	slow := g.agent(agentBytes)
	slow.begin()
	for range 3 * agentsThatEnter {
		g.Clock += time.Second
		a := g.agent(agentBytes)
		a.turn()
		g.FinishSession(a.session.Key)
	}
	for range agentsThatEnter - 1 {
		a := g.agent(agentBytes)
		a.begin()
		defer a.end()
	}
	slow.end()
	other := g.hold()
	if !slow.ask() || slow.request.Place.Urgency() < other.request.Place.Urgency()+time.Minute {
		t.Error("want the next turn queued ahead of a new session, since the engine has just released its prompt")
	}
}

func TestResidentYieldsIfRunningRequestsWouldOverwriteIt(t *testing.T) {
	g := newPlaceRig(t, 1)
	residents := g.fill()
	paused, grown := residents[0], residents[1]
	paused.end()
	grown.end()
	grown.grow(2 * agentBytes)
	if grown.ask() || !paused.ask() {
		t.Error("want the request queued whose prompt is cached, but does not fit beside the running ones")
	}
}

func TestEndlessSessionEventuallyYieldsToAWaiter(t *testing.T) {
	longtest.SkipIfShort(t)
	g := newPlaceRig(t, 1)
	a := g.fill()[0]
	g.agent(agentBytes).ask()
	for turns := 1; turns < maxStay; turns++ {
		a.end()
		a.begin()
	}
	a.end()
	if !a.ask() || !g.hasPlace() {
		t.Error("the session does not go to the end of the line")
	}
}

func TestResidentYieldsToATenantWithLessThanItsShare(t *testing.T) {
	for _, c := range []struct {
		name   string
		waiter session.Owner
		yields bool
	}{
		{"the same tenant", session.Owner{Class: 5, Weight: 1}, false},
		{"an equal one", session.Owner{Tenant: 1, Class: 5, Weight: 1}, true},
		{"one of little weight", session.Owner{Tenant: 1, Class: 5, Weight: 0.25}, false},
		{"one of little weight and an earlier class", session.Owner{Tenant: 1, Class: 4, Weight: 0.25}, true},
		{"one of a later class", session.Owner{Tenant: 1, Class: 6, Weight: 9}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := newPlaceRig(t, 1)
			var a *agent
			for range agentsThatEnter {
				a = g.agent(agentBytes)
				a.owner.Class = 5
				a.turn()
			}
			waiter := g.agent(agentBytes)
			waiter.owner = c.waiter
			waiter.ask()
			for range minStay - 1 {
				a.turn()
			}
			if a.ask() != c.yields {
				t.Errorf("want yields=%v", c.yields)
			}
		})
	}
}

func TestSessionGoesToTheBackendThatHasRoom(t *testing.T) {
	g := newPlaceRig(t, 2)
	g.Members[1].SetStanding(fleet.Unhealthy)
	for _, a := range g.fill() {
		a.end()
	}
	g.Members[1].SetStanding(fleet.Available)
	defer g.MustRoute(&query.Request{Model: "m", Bytes: agentBytes, Pin: g.Members[1]}).Close()
	a := g.agent(agentBytes)
	if a.turn(); a.ticket.Backend != g.Members[1] {
		t.Error("it evicts the residents of the idle backend")
	}
}

func TestRequestThatLeavesTheQueueGoesToTheCacheWithRoom(t *testing.T) {
	g := newPlaceRig(t, 2)
	restarted := g.Members[1]
	restarted.SetStanding(fleet.Unhealthy)
	g.fill()
	a := g.hold()
	restarted.SetStanding(fleet.Available)
	restarted.SetSpeed(0.01) // its slow start, which multiplies its load
	restarted.SetBypass(40)
	a.request.Place.Enter(g.Members)
	a.run()
	defer a.end()
	if a.ticket.Backend != restarted {
		t.Error("it evicts the residents, and the room stays free for the next waiter")
	}
}

func TestEmptyBackendTakesASessionOfAnySize(t *testing.T) {
	g := newPlaceRig(t, 1)
	g.agent(10 * agentBytes).turn()
}

// missRepeatedly runs the given number of turns, each with almost no cached tokens.
func (a *agent) missRepeatedly(turns int) {
	for i := range turns {
		a.begin()
		a.ticket.Observe(a.request.Bytes/4, int64(i+1))
		a.end()
	}
}

func TestMissesLowerOnlyASizeThatIsAnEstimate(t *testing.T) {
	for _, hasCheckpoints := range []bool{false, true} {
		g := newPlaceRig(t, 1)
		g.Members[0].Describe(fleet.Capacity{Layout: fleet.Layout{Checkpoints: hasCheckpoints}})
		g.agent(agentBytes).missRepeatedly(30)
		for range 2 {
			g.agent(agentBytes).turn()
		}
		if g.hasPlace() == hasCheckpoints {
			t.Errorf("with checkpoints: %v, the cache takes a fourth session: %v", hasCheckpoints, g.hasPlace())
		}
	}
}

func TestEvictionsFromOneCacheOfAnUnreportedSizeLimitTheOthers(t *testing.T) {
	g := newPlaceRig(t, 2)
	g.addUntoldTier()
	g.agent(agentBytes).missRepeatedly(5)
	if got := len(g.beginUntilOneWaits(100, nil)); got > 2*tooManyAgents {
		t.Errorf("%d sessions run", got)
	}
}
