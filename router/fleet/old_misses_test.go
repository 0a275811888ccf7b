package fleet_test

import (
	"testing"
	"time"

	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/state/blockmap"
	"kvca/state/cbr"
)

func TestFirstMissesOfOldPromptsShowAnUnnoticedRestart(t *testing.T) {
	const prompts, tokens = 10, 2000
	type answer struct{ prompt, cached int }
	for name, c := range map[string]struct {
		pause     time.Duration
		answers   []answer
		wantKnown string // one character for each prompt
	}{
		"three misses":               {time.Hour, []answer{{2, 0}, {6, 0}, {4, 0}}, "..x.x.xxxx"},
		"and a hit of a later one":   {time.Hour, []answer{{2, 0}, {6, 0}, {8, tokens}, {4, 0}}, "..x.x.xxxx"},
		"two misses":                 {time.Hour, []answer{{2, 0}, {6, 0}}, "xxxxxxxxxx"},
		"an older one has survived":  {time.Hour, []answer{{2, 0}, {6, 0}, {1, tokens}, {4, 0}}, "xxxxxxxxxx"},
		"short hits":                 {time.Hour, []answer{{2, 1500}, {6, 1500}, {4, 1500}}, "xxxxxxxxxx"},
		"the prompts were just used": {time.Second, []answer{{2, 0}, {6, 0}, {4, 0}}, "xxxxxxxxxx"},
	} {
		g := routertest.NewOnMap(t, 1, blockmap.Config{MaxBytes: blockmap.MinBytes, TTL: 24 * time.Hour})
		g.DescribeAll(fleet.Capacity{GPUTokens: 1_000_000, Tokens: fleet.Count(1_000_000, fleet.FromEngine)})
		request := func(i int) *query.Request { return routertest.Request(cbr.Bootstrap, routertest.Text(i, 4*tokens)) }
		serve := func(prompt, cached int) { g.Answer(request(prompt), int64(cached)) }
		serve(prompts, 16) // the engine reports hits
		for i := range prompts {
			serve(i, 0)
		}
		g.Clock += c.pause
		for _, a := range c.answers {
			serve(a.prompt, a.cached)
		}
		known := ""
		for i := range prompts {
			var walk blockmap.Walk
			g.Blocks.Walk(request(i).Chain, g.Clock, &walk)
			known += map[bool]string{true: "x", false: "."}[walk.Divergence > 0]
		}
		if known != c.wantKnown {
			t.Errorf("%s: the map has the prompts %s, want %s", name, known, c.wantKnown)
		}
	}
}

func TestSessionReturnsToItsEngineAfterAFullMapHasDroppedIt(t *testing.T) {
	g := routertest.NewOnMap(t, 8, blockmap.Config{MaxBytes: blockmap.MinBytes, TTL: 24 * time.Hour})
	var homes []*fleet.Backend
	for agent := range 8 {
		homes = append(homes, g.Answer(routertest.AgentRequest(agent+1, cbr.Bootstrap, routertest.Text(agent, 40_000)), -1))
	}
	g.Clock += time.Hour
	for i := range 25 {
		g.Answer(routertest.Request(cbr.Bootstrap, routertest.Text(100+i, 500_000)), -1)
	}
	for agent, home := range homes {
		turn := routertest.AgentRequest(agent+1, cbr.FollowUp, routertest.Text(agent, 40_000), "an answer", "go on")
		turn.Session.Agent = false // an agent stays on an idle engine in any case
		ticket := g.MustRoute(turn)
		if ticket.Close(); ticket.Decision.MatchedBlocks > 0 || ticket.Backend != home {
			t.Errorf("agent %d lives on %s, and got %+v", agent, home.ID, ticket.Decision)
		}
	}
}
