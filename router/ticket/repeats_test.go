package ticket_test

import (
	"testing"
	"time"

	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/router/ticket"
)

func TestMissIsAttributedToTheTemplateOnlyWithoutCounterEvidence(t *testing.T) {
	const size, system = 1 << 20, 4000
	type turn struct{ lateSystem, endsLoop, hits, repeats bool }
	moved := turn{lateSystem: true}
	for name, c := range map[string]struct {
		turns  []turn
		want   ticket.RewriteCause
		evicts bool
	}{
		"a late system message":     {[]turn{moved}, ticket.MovedSystemText, false},
		"the end of a tool loop":    {[]turn{{endsLoop: true}}, ticket.DroppedReasoning, false},
		"a hit":                     {[]turn{{lateSystem: true, hits: true}}, "", false},
		"after such a hit":          {[]turn{{lateSystem: true, hits: true}, moved}, "", true},
		"after the hit of a repeat": {[]turn{moved, {lateSystem: true, hits: true, repeats: true}, moved}, ticket.MovedSystemText, false},
		"beside evictions":          {[]turn{{}, {}, {}, moved}, "", true},
	} {
		g := routertest.New(t, 1, nil)
		g.DescribeAll(fleet.Capacity{Tokens: fleet.Count(size, fleet.FromEngine)})
		chat := routertest.NewChat(1, routertest.Text(1, 40_000))
		req := chat.Next()
		g.Answer(req, 16)
		var got ticket.Rewrite
		for _, turn := range c.turns {
			cached := int64(system)
			if turn.hits {
				cached = req.Bytes
			}
			if !turn.repeats {
				req = chat.Next()
			}
			req.EndsToolLoop = turn.endsLoop
			if turn.lateSystem {
				req.SystemTextEnd = system
			}
			g.Clock += time.Second
			ticket := g.Decoding(req)
			ticket.Observe(req.Bytes/4, cached/4)
			got = ticket.Rewrite
		}
		if evictions := g.Fleet.Model("m").Evictions.Or(0); got.Cause != c.want || evictions > 0 != c.evicts {
			t.Errorf("%s: %+v, and %.2f of the follow-ups count as evicted", name, got, evictions)
		}
	}
}

func TestMissAfterAToolChoiceIsARewriteUntilSuchATurnHits(t *testing.T) {
	g := routertest.New(t, 1, nil)
	talk := routertest.NewChat(0, routertest.Text(0, 20_000))
	g.Answer(talk.Next(), 16)
	narrowed := func(isHit bool) ticket.RewriteCause {
		req := talk.Next()
		req.NarrowsTools = true
		cached := int64(0)
		if isHit {
			cached = (req.Bytes - 2000) / 4
		}
		ticket := g.MustRoute(req)
		defer ticket.Close()
		ticket.Begin()
		ticket.Observe(req.Bytes/4, cached)
		return ticket.Rewrite.Cause
	}
	if first, hit, later := narrowed(false), narrowed(true), narrowed(false); first != ticket.DroppedTools || hit != "" || later != "" {
		t.Errorf("the causes are %q, %q and %q", first, hit, later)
	}
}

func TestMissesAroundAFirstTurnThatForcesAToolCountAsChanged(t *testing.T) {
	for _, isForced := range []bool{true, false} {
		g := routertest.New(t, 1, nil)
		system := routertest.Text(0, 20_000)
		miss := func(req *query.Request) ticket.Account {
			ticket := g.MustRoute(req)
			defer ticket.Close()
			ticket.Begin()
			ticket.Observe(req.Bytes/4, 16)
			return ticket.Account(req.Bytes/4, 16, 0)
		}
		miss(routertest.NewChat(0, system).Next())
		talk := routertest.NewChat(1, system)
		opening := talk.Next()
		opening.NarrowsTools = isForced
		for turn, a := range []ticket.Account{miss(opening), miss(talk.Next())} {
			if (a.Missed() == 0) != isForced || (a.Changed > 4000) != isForced {
				t.Errorf("with a forced tool %v, turn %d has the account %+v", isForced, turn, a)
			}
		}
		if a := miss(talk.Next()); a.Changed > 0 {
			t.Errorf("with a forced tool %v, the third turn has the account %+v", isForced, a)
		}
	}
}
