package match_test

import (
	"testing"
	"time"

	"kvca/router"
	"kvca/router/estimate"
	"kvca/router/fleet"
	"kvca/router/plan"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/state/cbr"
	"kvca/state/session"
)

func TestTeamWithOneSystemPromptGetsItsWholeFleet(t *testing.T) {
	for _, size := range []int{30_000, 150_000} {
		for _, gap := range []time.Duration{0, 20 * time.Second} {
			g, system, seen := routertest.New(t, 4, nil), routertest.Text(0, size), map[string]bool{}
			for agent := 1; agent <= 4; agent++ {
				ticket := g.MustRoute(routertest.AgentRequest(agent, cbr.Bootstrap, system, routertest.Text(agent, 200)))
				defer ticket.Close()
				seen[ticket.Backend.ID] = true
				if g.Clock += gap; gap > 0 {
					ticket.Begin()
					ticket.Close()
				}
			}
			if len(seen) != 4 {
				t.Errorf("%d bytes, %v apart: four agents are on %v", size, gap, seen)
			}
		}
	}
}

func TestAgentsSpreadHoweverTheyOpen(t *testing.T) {
	system := routertest.Text(0, 50_000)
	for name, open := range map[string]func(g *routertest.Rig, agent int) string{
		"a title first": func(g *routertest.Rig, agent int) string {
			title := g.MustRoute(routertest.AgentRequest(agent, cbr.Bootstrap, routertest.Text(99, 2000), routertest.Text(agent, 200)))
			defer title.Close()
			defer title.Begin()
			return g.Serve(routertest.AgentRequest(agent, cbr.Bootstrap, system, routertest.Text(agent, 200)))
		},
		"without tools or a name": func(g *routertest.Rig, agent int) string {
			first := routertest.Request(cbr.Bootstrap, system, routertest.Text(agent, 200))
			second := routertest.Request(cbr.FollowUp, system, routertest.Text(agent, 200), routertest.Text(7, 900))
			first.Session.Key, second.Session.Key = session.Key(agent), session.Key(agent)
			g.Serve(first)
			return g.Serve(second)
		},
		"all titles first, by another model": func(g *routertest.Rig, agent int) string {
			for title := 0; agent == 1 && title < 3; title++ {
				g.Serve(routertest.AgentRequest(100+title, cbr.Bootstrap, routertest.Text(99, 2000), routertest.Text(title, 200)))
			}
			return g.Serve(routertest.AgentRequest(agent, cbr.Bootstrap, system, routertest.Text(agent, 200)))
		},
		"a made-up greeting": func(g *routertest.Rig, agent int) string {
			return g.Serve(routertest.AgentRequest(agent, cbr.FollowUp, system, routertest.Text(agent, 900), "Got it.", routertest.Text(agent, 200)))
		},
	} {
		g, seen := routertest.New(t, 4, nil), map[string]bool{}
		for agent := 1; agent <= 4; agent++ {
			seen[open(g, agent)] = true
		}
		if len(seen) != 4 {
			t.Errorf("%s: four agents are on %v", name, seen)
		}
	}
}

func TestSecondTeamSpreadsOverTheSameFleet(t *testing.T) {
	g := routertest.New(t, 4, nil)
	for team := 1; team <= 2; team++ {
		seen := map[string]bool{}
		for agent := 10 * team; agent < 10*team+4; agent++ {
			seen[g.Serve(routertest.AgentRequest(agent, cbr.Bootstrap, routertest.Text(team, 30_000), routertest.Text(agent, 200)))] = true
		}
		if len(seen) != 4 {
			t.Errorf("team %d is on %v", team, seen)
		}
	}
}

func TestBusyBackendWithoutSessionsAttractsNoAgent(t *testing.T) {
	g, system := routertest.New(t, 2, nil), routertest.Text(0, 30_000)
	home := g.Serve(routertest.AgentRequest(1, cbr.Bootstrap, system, routertest.Text(1, 200)))
	g.Members['b'-home[0]].SetBypass(3)
	if got := g.Serve(routertest.AgentRequest(2, cbr.Bootstrap, system, routertest.Text(2, 200))); got != home {
		t.Errorf("the system prompt was copied to the busy %s", got)
	}
}

func TestSingleQuestionsShareTheirDocumentsBackend(t *testing.T) {
	g, seen := routertest.New(t, 4, nil), map[string]bool{}
	for i := 1; i <= 8; i++ {
		r := routertest.AgentRequest(i, cbr.Bootstrap, routertest.Text(0, 30_000), routertest.Text(i, 200))
		r.Session.Agent = false
		seen[g.Serve(r)] = true
	}
	if len(seen) != 1 {
		t.Errorf("the document was computed on %v", seen)
	}
}

func TestNewSessionGoesToTheBackendWithTheLeastSessionBytes(t *testing.T) {
	g, smallest := routertest.New(t, 8, nil), ""
	for i := 1; i <= 8; i++ {
		smallest = g.Serve(routertest.AgentRequest(i, cbr.Bootstrap, routertest.Text(i, 100_000-10_000*i)))
	}
	if got := g.Serve(routertest.AgentRequest(9, cbr.Bootstrap, routertest.Text(9, 5000))); got != smallest {
		t.Errorf("it went to %s, want %s", got, smallest)
	}
}

func TestSessionReturnsAfterItsBlocksExpired(t *testing.T) {
	system, history := routertest.Text(0, 30_000), routertest.Text(1, 60_000)
	for name, c := range map[string]struct {
		meanwhile func(g *routertest.Rig, home *fleet.Backend)
		want      string
	}{
		"idle":      {func(*routertest.Rig, *fleet.Backend) {}, "kept"},
		"busy":      {func(_ *routertest.Rig, b *fleet.Backend) { b.SetBypass(2) }, "kept"},
		"swamped":   {func(_ *routertest.Rig, b *fleet.Backend) { b.SetBypass(2000) }, "moved"},
		"restarted": {func(g *routertest.Rig, b *fleet.Backend) { g.Void(b) }, "new"},
		"draining":  {func(_ *routertest.Rig, b *fleet.Backend) { b.SetStanding(fleet.Draining) }, "new"},
		"system prompt elsewhere": {func(g *routertest.Rig, b *fleet.Backend) {
			r := routertest.Request(cbr.Bootstrap, system, routertest.Text(5, 900))
			r.Tried = []*fleet.Backend{b}
			g.Serve(r)
		}, "kept"},
	} {
		t.Run(name, func(t *testing.T) {
			g := routertest.New(t, 16, nil)
			home := g.Serve(routertest.AgentRequest(1, cbr.Bootstrap, system, history))
			g.Serve(routertest.AgentRequest(1, cbr.Bootstrap, "a title, please"))
			g.Clock += 2 * time.Hour
			c.meanwhile(g, g.Members[home[0]-'a'])
			d, err := g.Explain(routertest.AgentRequest(1, cbr.FollowUp, system, history, routertest.Text(2, 900)), g.Members)
			if err != nil || d.Session != c.want || c.want == "kept" && d.Backend != home {
				t.Errorf("session %q on %s, error %v; want %q, it was on %s", d.Session, d.Backend, err, c.want, home)
			}
		})
	}
}

func TestMatchingBlocksBeatTheSessionHint(t *testing.T) {
	g := routertest.New(t, 4, nil)
	holder := g.Serve(routertest.AgentRequest(1, cbr.Bootstrap, routertest.Text(1, 1100)))
	g.Serve(routertest.AgentRequest(2, cbr.Bootstrap, routertest.Text(2, 90_000)))
	if got := g.Serve(routertest.AgentRequest(2, cbr.FollowUp, routertest.Text(1, 1100), routertest.Text(3, 100))); got != holder {
		t.Errorf("it went to %s, its blocks are on %s", got, holder)
	}
}

func TestSubagentsStayTogetherUntilWaitingCostsMore(t *testing.T) {
	subagent := func(key, bytes int) *query.Request {
		r := routertest.AgentRequest(key, cbr.Bootstrap, routertest.Text(key, bytes))
		r.Session.Parent = 1
		return r
	}
	for name, first := range map[string]*query.Request{"parent": routertest.AgentRequest(1, cbr.Bootstrap, routertest.Text(1, 9000)), "sibling": subagent(2, 9000)} {
		g := routertest.New(t, 8, nil)
		home := g.Serve(first)
		long := g.MustRoute(subagent(3, 100_000))
		if next := g.Serve(subagent(4, 9000)); long.Backend.ID != home || next == home {
			t.Errorf("%s on %s: a subagent went to %s, and one behind its long prefill to %s", name, home, long.Backend.ID, next)
		}
		long.Close()
	}
}

func TestConversationsThatOverwriteEachOtherGetAServerEach(t *testing.T) {
	for _, slots := range []int{1, 4} {
		g := routertest.New(t, 3, nil)
		g.DescribeAll(routertest.SlotCache(slots))
		system := routertest.Text(0, 20_000)
		chats := []*routertest.Chat{routertest.NewChat(1, system), routertest.NewChat(2, system), routertest.NewChat(3, system)}
		users := map[*fleet.Backend]*routertest.Chat{}
		for turn := range 8 {
			for _, c := range chats {
				b := g.Answer(c.Next(), -1)
				if turn > 2 && users[b] != c {
					t.Fatalf("%d slots, turn %d: user %d overwrites another on %s", slots, turn, c.User, b.ID)
				}
				users[b] = c
			}
		}
	}
}

func TestOverwrittenConversationStaysWhenItsKeyChanges(t *testing.T) {
	g := routertest.New(t, 2, nil)
	g.DescribeAll(routertest.SlotCache(1))
	var chats []*routertest.Chat
	for user := range 16 {
		chats = append(chats, routertest.NewChat(user+1, "system"))
	}
	homes := map[*routertest.Chat]*fleet.Backend{}
	for turn := range 4 {
		for _, c := range chats {
			req := c.Next()
			if turn == 3 { // as when a conversation without an ID gets long enough for its own key
				req.Conversation++
			}
			b := g.Answer(req, -1)
			if turn == 3 && b != homes[c] {
				t.Errorf("user %d moved to %s", c.User, b.ID)
			}
			homes[c] = b
		}
	}
}

func TestQuestionsAboutOneDocumentStayInItsSlot(t *testing.T) {
	g := routertest.New(t, 3, nil)
	g.DescribeAll(routertest.SlotCache(1))
	document := routertest.Text(0, 100_000)
	holder := g.Answer(routertest.NewChat(1, document).Next(), -1)
	for user := 2; user < 10; user++ {
		if b := g.Answer(routertest.NewChat(user, document).Next(), -1); b != holder {
			t.Fatalf("question %d went to %s", user, b.ID)
		}
	}
}

func TestResponsesShowWhetherOverwrittenPromptsSurvive(t *testing.T) {
	for _, saved := range []bool{false, true} {
		g := routertest.New(t, 2, nil)
		g.DescribeAll(routertest.SlotCache(1))
		g.Members[1].SetStanding(fleet.Unhealthy)
		chats := []*routertest.Chat{routertest.NewChat(1, "system"), routertest.NewChat(2, "system")}
		for turn := range 10 {
			req := chats[turn%2].Next()
			cached := int64(1)
			if saved {
				cached = (req.Bytes - 2000) / 4
			}
			g.Answer(req, cached)
		}
		g.Members[1].SetStanding(fleet.Available)
		if stays := g.Answer(chats[0].Next(), -1) == g.Members[0]; stays != saved {
			t.Errorf("saved is %v, stays is %v", saved, stays)
		}
	}
}

func TestPrefixInABusySlotIsNotAHit(t *testing.T) {
	g := routertest.New(t, 2, nil)
	g.DescribeAll(routertest.SlotCache(4))
	ask := func(n int) *query.Request {
		return routertest.Request(cbr.Bootstrap, routertest.Text(0, 20_000), routertest.Text(n, 100))
	}
	g.Serve(ask(1))
	first := g.MustRoute(ask(2))
	defer first.Close()
	if second := g.Serve(ask(3)); second == first.Backend.ID {
		t.Errorf("both went to %s", second)
	}
}

func TestSharedContextIsNotOverfilled(t *testing.T) {
	for tokens, wantMove := range map[int]bool{4096: true, 8192: false} {
		g := routertest.New(t, 2, nil)
		capacity := routertest.SlotCache(4)
		capacity.SharedContext = fleet.Count(tokens, fleet.FromDefault)
		g.DescribeAll(capacity)
		c := routertest.NewChat(1, routertest.Text(0, 4000))
		other := routertest.Request(cbr.Bootstrap, routertest.Text(9, 10_000))
		other.Pin = g.Answer(c.Next(), -1)
		running := g.MustRoute(other)
		running.Begin()
		if moved := g.Answer(c.Next(), -1) != other.Pin; moved != wantMove {
			t.Errorf("in a context of %d, moved is %v", tokens, moved)
		}
		running.Close()
	}
}

func TestEndedRequestLeavesTheSharedContext(t *testing.T) {
	g := routertest.New(t, 2, nil)
	capacity := routertest.SlotCache(4)
	capacity.SharedContext = fleet.Count(8192, fleet.FromDefault)
	g.DescribeAll(capacity)
	c := routertest.NewChat(1, routertest.Text(0, 4000))
	home := g.Answer(c.Next(), -1)
	ended := routertest.Request(cbr.Bootstrap, routertest.Text(8, 30_000))
	ended.Pin = home
	g.Serve(ended)
	other := routertest.Request(cbr.Bootstrap, routertest.Text(9, 10_000))
	other.Pin = home
	running := g.MustRoute(other)
	defer running.Close()
	running.Begin()
	if g.Answer(c.Next(), -1) != home {
		t.Error("the conversation left a context that has room for it")
	}
}

func TestModelIsLoadedOnlyWhenThatPaysOff(t *testing.T) {
	for name, c := range map[string]struct {
		loaded     []string
		noAutoload bool
		queue      int64
		wantLoad   bool
	}{
		"no queue":                 {},
		"a lasting queue":          {queue: 2, wantLoad: true},
		"it would unload another":  {loaded: []string{"other"}, queue: 2},
		"a queue longer than that": {loaded: []string{"other"}, queue: 100, wantLoad: true},
		"it would fail":            {noAutoload: true, queue: 100},
	} {
		g := routertest.New(t, 2, nil)
		capacity := routertest.SlotCache(1)
		g.Members[0].Describe(capacity)
		g.Members[0].SetBypass(c.queue)
		capacity.Loaded = fleet.Sourced[[]string]{Value: c.loaded, From: fleet.FromEngine}
		capacity.NoAutoload = c.noAutoload
		g.Members[1].Describe(capacity)
		loads := false
		for user := range 10 {
			loads = loads || g.Serve(routertest.NewChat(user, "system").Next()) == "b"
		}
		if loads != c.wantLoad || g.Members[1].HasLoaded("m") != loads {
			t.Errorf("%s: loads is %v", name, loads)
		}
	}
}

func TestOverwrittenPrefixIsNotAHitUnlessTheEngineSavesPrompts(t *testing.T) {
	for _, saves := range []bool{false, true} {
		g := routertest.New(t, 1, nil)
		capacity := routertest.SlotCache(2)
		capacity.SavesSlots = saves
		g.DescribeAll(capacity)
		ask := func(document, n int) *query.Request {
			return routertest.Request(cbr.Bootstrap, routertest.Text(document, 20_000), routertest.Text(100+n, 100))
		}
		for n, document := range []int{0, 1, 0, 2} { // the last request takes the slot of document 1
			g.Serve(ask(document, n))
		}
		for document, want := range []bool{true, saves, true} {
			if d, _ := g.Explain(ask(document, 9), g.Members); (d.Reason == plan.ReasonHit) != want {
				t.Errorf("saves is %v: document %d has the reason %s", saves, document, d.Reason)
			}
		}
	}
}

func TestPrefixInABusySlotIsNotAHitWhateverCameSince(t *testing.T) {
	g := routertest.New(t, 1, nil)
	g.DescribeAll(routertest.SlotCache(4))
	g.Start(routertest.Request(cbr.Bootstrap, routertest.Text(0, 20_000), routertest.Text(1, 100)), nil)
	g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(2, 20_000)))
	if d, _ := g.Explain(routertest.Request(cbr.Bootstrap, routertest.Text(0, 20_000), routertest.Text(3, 100)), g.Members); d.Reason != plan.ReasonMiss {
		t.Errorf("the reason is %s", d.Reason)
	}
}

func TestRequestOfAnotherNodeIsNotAssumedToOccupyEveryPrefix(t *testing.T) {
	g := routertest.New(t, 1, nil)
	g.DescribeAll(routertest.SlotCache(8))
	for document := range 6 {
		g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(document, 20_000), routertest.Text(100, 100)))
	}
	g.Members[0].SetBypass(1)
	if d, _ := g.Explain(routertest.Request(cbr.Bootstrap, routertest.Text(0, 20_000), routertest.Text(101, 100)), g.Members); d.Reason != plan.ReasonHit {
		t.Errorf("the reason is %s", d.Reason)
	}
}

func TestRequestThatWaitedForASlotOverwritesIt(t *testing.T) {
	g := routertest.New(t, 1, nil)
	g.DescribeAll(routertest.SlotCache(1))
	first := g.Start(routertest.Request(cbr.Bootstrap, routertest.Text(0, 20_000)), nil)
	second := g.MustRoute(routertest.Request(cbr.Bootstrap, routertest.Text(1, 20_000)))
	first.Close()
	second.Begin()
	second.Close()
	for document, want := range []plan.Reason{plan.ReasonMiss, plan.ReasonHit} {
		if d, _ := g.Explain(routertest.Request(cbr.Bootstrap, routertest.Text(document, 20_000), "and?"), g.Members); d.Reason != want {
			t.Errorf("document %d has the reason %s, want %s", document, d.Reason, want)
		}
	}
}

func TestFollowUpFindsItsSlotBeforeTheLastTurnIsClosed(t *testing.T) {
	g := routertest.New(t, 2, nil)
	g.DescribeAll(routertest.SlotCache(4))
	c := routertest.NewChat(1, routertest.Text(0, 20_000))
	last := g.Start(c.Next(), nil)
	if at := g.Answer(c.Next(), -1); at != last.Backend {
		t.Errorf("it left %s for %s", last.Backend.ID, at.ID)
	}
}

func TestOverwrittenSlotHoldsNothingUnderAnyPolicy(t *testing.T) {
	for _, policy := range []string{"cost", "weighted", "two-phase"} {
		g := routertest.New(t, 1, func(c *router.Config) { c.Policy = policy })
		g.DescribeAll(routertest.SlotCache(1))
		first := routertest.NewChat(1, routertest.Text(1, 8000))
		g.Answer(first.Next(), -1)
		g.Answer(routertest.NewChat(2, routertest.Text(2, 8000)).Next(), -1)
		if d, _ := g.Explain(first.Next(), g.Members); d.Reason != plan.ReasonMiss {
			t.Errorf("%s expects a %s in an overwritten slot", policy, d.Reason)
		}
	}
}

func TestOverwrittenConversationIsNotAHitAlthoughOneHasSurvived(t *testing.T) {
	g := routertest.New(t, 1, nil)
	g.DescribeAll(routertest.SlotCache(1))
	g.Fleet.Model("m").Survival[fleet.ByLackOfSlots].Add(estimate.Share, 0.4)
	ask := func(user int, phase cbr.Phase, messages ...string) plan.Reason {
		req := routertest.Request(phase, messages...)
		req.Conversation = session.Key(user)
		g.Clock += time.Second
		ticket := g.Decoding(req)
		ticket.Close()
		return ticket.Decision.Reason
	}
	opening := routertest.Text(1, 200) // shorter than a block
	ask(1, cbr.Bootstrap, opening)
	if got := ask(1, cbr.FollowUp, opening, "an answer", "more"); got != plan.ReasonHit {
		t.Errorf("in its slot: got %s", got)
	}
	ask(2, cbr.Bootstrap, routertest.Text(2, 200))
	if got := ask(1, cbr.FollowUp, opening, "an answer", "more", "an answer", "still more"); got != plan.ReasonMiss {
		t.Errorf("overwritten: got %s", got)
	}
}
