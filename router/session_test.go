package router

import (
	"testing"
	"time"

	"kvca/state/cbr"
	"kvca/state/session"
)

func agentRequest(key int, phase cbr.Phase, messages ...string) *Request {
	r := request(phase, messages...)
	r.Session = Session{Key: session.Key(key), Agent: true}
	return r
}

func TestTeamWithOneSystemPromptGetsItsWholeFleet(t *testing.T) {
	for _, size := range []int{30_000, 150_000} {
		for _, gap := range []time.Duration{0, 20 * time.Second} {
			g, system, seen := newRig(t, 4, nil), text(0, size), map[string]bool{}
			for agent := 1; agent <= 4; agent++ {
				ticket := g.route(agentRequest(agent, cbr.Bootstrap, system, text(agent, 200)))
				defer ticket.Close()
				seen[ticket.Backend.ID] = true
				if g.clock += gap; gap > 0 {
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
	system := text(0, 50_000)
	for name, open := range map[string]func(g *rig, agent int) string{
		"a title first": func(g *rig, agent int) string {
			title := g.route(agentRequest(agent, cbr.Bootstrap, text(99, 2000), text(agent, 200)))
			defer title.Close()
			defer title.Begin()
			return g.serve(agentRequest(agent, cbr.Bootstrap, system, text(agent, 200)))
		},
		"without tools or a name": func(g *rig, agent int) string {
			first := request(cbr.Bootstrap, system, text(agent, 200))
			second := request(cbr.FollowUp, system, text(agent, 200), text(7, 900))
			first.Session.Key, second.Session.Key = session.Key(agent), session.Key(agent)
			g.serve(first)
			return g.serve(second)
		},
		"all titles first, by another model": func(g *rig, agent int) string {
			for title := 0; agent == 1 && title < 3; title++ {
				g.serve(agentRequest(100+title, cbr.Bootstrap, text(99, 2000), text(title, 200)))
			}
			return g.serve(agentRequest(agent, cbr.Bootstrap, system, text(agent, 200)))
		},
		"a made-up greeting": func(g *rig, agent int) string {
			return g.serve(agentRequest(agent, cbr.FollowUp, system, text(agent, 900), "Got it.", text(agent, 200)))
		},
	} {
		g, seen := newRig(t, 4, nil), map[string]bool{}
		for agent := 1; agent <= 4; agent++ {
			seen[open(g, agent)] = true
		}
		if len(seen) != 4 {
			t.Errorf("%s: four agents are on %v", name, seen)
		}
	}
}

func TestSecondTeamSpreadsOverTheSameFleet(t *testing.T) {
	g := newRig(t, 4, nil)
	for team := 1; team <= 2; team++ {
		seen := map[string]bool{}
		for agent := 10 * team; agent < 10*team+4; agent++ {
			seen[g.serve(agentRequest(agent, cbr.Bootstrap, text(team, 30_000), text(agent, 200)))] = true
		}
		if len(seen) != 4 {
			t.Errorf("team %d is on %v", team, seen)
		}
	}
}

func TestBusyBackendWithoutSessionsDrawsNoAgent(t *testing.T) {
	g, system := newRig(t, 2, nil), text(0, 30_000)
	home := g.serve(agentRequest(1, cbr.Bootstrap, system, text(1, 200)))
	g.members['b'-home[0]].SetBypass(3)
	if got := g.serve(agentRequest(2, cbr.Bootstrap, system, text(2, 200))); got != home {
		t.Errorf("the system prompt was copied to the busy %s", got)
	}
}

func TestSingleQuestionsShareTheirDocumentsBackend(t *testing.T) {
	g, seen := newRig(t, 4, nil), map[string]bool{}
	for i := 1; i <= 8; i++ {
		r := agentRequest(i, cbr.Bootstrap, text(0, 30_000), text(i, 200))
		r.Session.Agent = false
		seen[g.serve(r)] = true
	}
	if len(seen) != 1 {
		t.Errorf("the document was computed on %v", seen)
	}
}

func TestNewSessionGoesWhereLeastLives(t *testing.T) {
	g, smallest := newRig(t, 8, nil), ""
	for i := 1; i <= 8; i++ {
		smallest = g.serve(agentRequest(i, cbr.Bootstrap, text(i, 100_000-10_000*i)))
	}
	if got := g.serve(agentRequest(9, cbr.Bootstrap, text(9, 5000))); got != smallest {
		t.Errorf("it went to %s, want %s", got, smallest)
	}
}

func TestSessionReturnsAfterItsBlocksExpired(t *testing.T) {
	system, history := text(0, 30_000), text(1, 60_000)
	for name, c := range map[string]struct {
		meanwhile func(g *rig, home *Backend)
		want      string
	}{
		"idle":      {func(*rig, *Backend) {}, "kept"},
		"busy":      {func(_ *rig, b *Backend) { b.SetBypass(2) }, "kept"},
		"swamped":   {func(_ *rig, b *Backend) { b.SetBypass(2000) }, "moved"},
		"restarted": {func(g *rig, b *Backend) { g.Void(b) }, "new"},
		"draining":  {func(_ *rig, b *Backend) { b.SetStanding(Draining) }, "new"},
		"system prompt elsewhere": {func(g *rig, b *Backend) {
			r := request(cbr.Bootstrap, system, text(5, 900))
			r.Tried = []*Backend{b}
			g.serve(r)
		}, "kept"},
	} {
		t.Run(name, func(t *testing.T) {
			g := newRig(t, 16, nil)
			home := g.serve(agentRequest(1, cbr.Bootstrap, system, history))
			g.serve(agentRequest(1, cbr.Bootstrap, "a title, please"))
			g.clock += 2 * time.Hour
			c.meanwhile(g, g.members[home[0]-'a'])
			d, err := g.Explain(agentRequest(1, cbr.FollowUp, system, history, text(2, 900)), g.members)
			if err != nil || d.Session != c.want || c.want == "kept" && d.Backend != home {
				t.Errorf("session %q on %s, error %v; want %q, it was on %s", d.Session, d.Backend, err, c.want, home)
			}
		})
	}
}

func TestMatchingBlocksBeatTheSessionHint(t *testing.T) {
	g := newRig(t, 4, nil)
	holder := g.serve(agentRequest(1, cbr.Bootstrap, text(1, 1100)))
	g.serve(agentRequest(2, cbr.Bootstrap, text(2, 90_000)))
	if got := g.serve(agentRequest(2, cbr.FollowUp, text(1, 1100), text(3, 100))); got != holder {
		t.Errorf("it went to %s, its blocks are on %s", got, holder)
	}
}

func TestSubagentsStayTogetherUntilWaitingCostsMore(t *testing.T) {
	subagent := func(key, bytes int) *Request {
		r := agentRequest(key, cbr.Bootstrap, text(key, bytes))
		r.Session.Parent = 1
		return r
	}
	for name, first := range map[string]*Request{"parent": agentRequest(1, cbr.Bootstrap, text(1, 9000)), "sibling": subagent(2, 9000)} {
		g := newRig(t, 8, nil)
		home := g.serve(first)
		long := g.route(subagent(3, 100_000))
		if next := g.serve(subagent(4, 9000)); long.Backend.ID != home || next == home {
			t.Errorf("%s on %s: a subagent went to %s, and one behind its long prefill to %s", name, home, long.Backend.ID, next)
		}
		long.Close()
	}
}
