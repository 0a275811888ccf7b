package match_test

import (
	"testing"
	"time"

	"kvca/router"
	"kvca/router/internal/routertest"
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

func TestBusyBackendWithoutSessionsDrawsNoAgent(t *testing.T) {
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

func TestNewSessionGoesWhereLeastLives(t *testing.T) {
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
		meanwhile func(g *routertest.Rig, home *router.Backend)
		want      string
	}{
		"idle":      {func(*routertest.Rig, *router.Backend) {}, "kept"},
		"busy":      {func(_ *routertest.Rig, b *router.Backend) { b.SetBypass(2) }, "kept"},
		"swamped":   {func(_ *routertest.Rig, b *router.Backend) { b.SetBypass(2000) }, "moved"},
		"restarted": {func(g *routertest.Rig, b *router.Backend) { g.Void(b) }, "new"},
		"draining":  {func(_ *routertest.Rig, b *router.Backend) { b.SetStanding(router.Draining) }, "new"},
		"system prompt elsewhere": {func(g *routertest.Rig, b *router.Backend) {
			r := routertest.Request(cbr.Bootstrap, system, routertest.Text(5, 900))
			r.Tried = []*router.Backend{b}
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
	subagent := func(key, bytes int) *router.Request {
		r := routertest.AgentRequest(key, cbr.Bootstrap, routertest.Text(key, bytes))
		r.Session.Parent = 1
		return r
	}
	for name, first := range map[string]*router.Request{"parent": routertest.AgentRequest(1, cbr.Bootstrap, routertest.Text(1, 9000)), "sibling": subagent(2, 9000)} {
		g := routertest.New(t, 8, nil)
		home := g.Serve(first)
		long := g.MustRoute(subagent(3, 100_000))
		if next := g.Serve(subagent(4, 9000)); long.Backend.ID != home || next == home {
			t.Errorf("%s on %s: a subagent went to %s, and one behind its long prefill to %s", name, home, long.Backend.ID, next)
		}
		long.Close()
	}
}
