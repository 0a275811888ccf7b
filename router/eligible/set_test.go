package eligible_test

import (
	"context"
	"errors"
	"testing"

	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/plan"
	"kvca/router/policy"
	"kvca/router/routertest"
	"kvca/state/cbr"
)

func TestOnlyEligibleBackendsAreChosen(t *testing.T) {
	for _, policy := range policy.PolicyNames() {
		t.Run(policy, func(t *testing.T) {
			g := routertest.New(t, 5, func(c *router.Config) { c.Policy = policy })
			for i, s := range []fleet.Standing{fleet.Starting, fleet.Unhealthy, fleet.Broken, fleet.Draining} {
				g.Members[i].SetStanding(s)
			}
			for i := range 50 {
				if id := g.Serve(routertest.Request(cbr.FollowUp, routertest.Text(i%3, 2000))); id != "e" {
					t.Fatalf("%s is %v and was chosen", id, g.Members[id[0]-'a'].Standing())
				}
			}
		})
	}
}

func TestWithNoBackendLeftOneIsTriedAnyway(t *testing.T) {
	g := routertest.New(t, 3, nil)
	g.Members[0].SetStanding(fleet.Unhealthy)
	g.Members[1].SetStanding(fleet.Draining)
	g.Members[2].SetStanding(fleet.Broken)
	req := routertest.Request(cbr.Bootstrap, routertest.Text(1, 2000))
	for range 2 {
		ticket := g.MustRoute(req)
		if ticket.Backend.ID == "b" || ticket.Decision.Reason != plan.ReasonLastResort {
			t.Errorf("tried %s for %s", ticket.Backend.ID, ticket.Decision.Reason)
		}
		ticket.Close()
		req.Tried = append(req.Tried, ticket.Backend)
	}
	if _, err := g.Route(context.Background(), req, g.Members); !errors.Is(err, router.ErrNoBackend) {
		t.Errorf("with all tried or draining: %v", err)
	}
}
