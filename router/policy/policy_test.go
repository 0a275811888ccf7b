package policy_test

import (
	"testing"

	"kvca/router"
	"kvca/router/plan"
	"kvca/router/policy"
	"kvca/router/routertest"
	"kvca/router/ticket"
	"kvca/state/cbr"
)

func TestFollowUpGoesToLeastLoadedReplica(t *testing.T) {
	g := routertest.New(t, 4, func(c *router.Config) { c.Policy = "two-phase" })
	prefix := routertest.Text(1, 4096)
	for _, b := range g.Members[1:3] { // two replicas
		g.Blocks.Learn(b.Number, g.Blocks.Generation(b.Number), routertest.Request(cbr.Bootstrap, prefix).Chain, 0)
	}
	busy := g.MustRoute(routertest.Request(cbr.FollowUp, prefix, routertest.Text(2, 600)))
	next := g.MustRoute(routertest.Request(cbr.FollowUp, prefix, routertest.Text(3, 600)))
	defer busy.Close()
	defer next.Close()
	got := busy.Backend.ID + next.Backend.ID
	if got != "bc" && got != "cb" {
		t.Errorf("follow-ups went to %s, want one to each of the replicas b and c", got)
	}
	if next.Decision.MatchedBlocks != 8 || next.Decision.Reason != plan.ReasonHit {
		t.Errorf("decision %+v", next.Decision)
	}
}

func TestFollowUpWithoutAKnownPrefixMayGoAnywhere(t *testing.T) {
	g := routertest.New(t, 4, func(c *router.Config) { c.Policy = "two-phase" })
	seen := map[string]bool{}
	for i := range 100 {
		ticket := g.MustRoute(routertest.Request(cbr.FollowUp, routertest.Text(i, 2000)))
		if ticket.Decision.Reason != plan.ReasonMiss {
			t.Fatalf("reason %s", ticket.Decision.Reason)
		}
		seen[ticket.Backend.ID] = true
		ticket.Close()
	}
	if len(seen) != 4 {
		t.Errorf("only %v were chosen", seen)
	}
}

func TestImbalanceGuardLetsLoadDecide(t *testing.T) {
	for _, name := range []string{"two-phase", "weighted"} {
		g := routertest.New(t, 2, func(c *router.Config) { c.Policy, c.Guard = name, policy.Guard{Absolute: 4, Relative: 1.5} })
		holder := g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(1, 4096)))
		var open []*ticket.Ticket
		for i := range 30 {
			open = append(open, g.MustRoute(routertest.Request(cbr.FollowUp, routertest.Text(1, 4096), routertest.Text(2, i))))
		}
		at := map[string]int{}
		for _, ticket := range open {
			at[ticket.Backend.ID]++
			ticket.Close()
		}
		if at[holder] < 15 || at[holder] == 30 {
			t.Errorf("%s: the holder took %d of 30, want most and not all", name, at[holder])
		}
	}
}
