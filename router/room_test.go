package router_test

import (
	"slices"
	"testing"

	"kvca/router/fleet"
	"kvca/router/queue/pace"
	"kvca/router/queue/room"
	"kvca/router/routertest"
	"kvca/router/ticket"
	"kvca/state/queuemsg"
)

func TestSlotCounterFollowsTheLoads(t *testing.T) {
	for _, most := range []int{2, fleet.AutoMaxActive} {
		g := routertest.New(t, 40, nil)
		g.SetMaxActive(most)
		g.Members[0].SetStanding(fleet.Unhealthy)
		counter := g.NewSlotCounter("m", g.Members[:30], most)
		var tickets []*ticket.Ticket
		for i := range 90 {
			if i%3 == 2 {
				tickets[i/3].Close()
			} else {
				tickets = append(tickets, g.MustRoute(routertest.NeedingSlot(routertest.Text(i, 8000))))
			}
			slots, free := counter.Slots()
			if wantSlots, wantFree := g.ModelSlots("m", g.Members[:30], most); slots != wantSlots || free != wantFree {
				t.Fatalf("under %d, step %d: %d of %d are free, want %d of %d", most, i, free, slots, wantFree, wantSlots)
			}
		}
		for _, ticket := range tickets {
			ticket.Close()
		}
	}
}

func TestDemandSaysWhetherAnAgentAsks(t *testing.T) {
	g := routertest.NewAuto(t, 2)
	for _, isAgent := range []bool{true, false} {
		req := routertest.OfPriority(room.Alone, routertest.Text(1, 2000))
		req.Session.Agent = isAgent
		if got := g.Estimate(req, g.Members).Demand.Need.IsAgent; got != isAgent {
			t.Errorf("an agent asks: %t, but the demand says %t", isAgent, got)
		}
	}
}

func TestFavoritesAreTheEnginesThatRoutingWouldChoose(t *testing.T) {
	for name, prefer := range map[string]func(b *fleet.Backend, isFavorite bool){
		"of its zone": func(b *fleet.Backend, isFavorite bool) { b.SetRemote(!isFavorite) },
		"on which streams gather": func(b *fleet.Backend, isFavorite bool) {
			var s pace.State
			if !isFavorite {
				s.Loads[pace.Level(room.Last)].Duty = 0.9
			}
			b.Account().SetPaceState(s)
		},
	} {
		g, req := routertest.NewAuto(t, 100), routertest.OfPriority(room.First, routertest.Text(1, 2000))
		for i, b := range g.Members {
			prefer(b, i >= 60)
		}
		homes := g.WithFavorites(g.Estimate(req, g.Members).Demand, req, g.Members).Homes
		isOther := func(h queuemsg.Home) bool { return slices.Index(g.Members, g.Fleet.ByKey(h.Key)) < 60 || h.Saves != 0 }
		if len(homes) != 8 || slices.ContainsFunc(homes, isOther) {
			t.Errorf("got the homes %v, want eight engines %s that save nothing", homes, name)
		}
		req.MayWait = true
		if got := g.Decoding(req).Backend; slices.Index(g.Members, got) < 60 {
			t.Errorf("without a scheduler it runs on %s, want an engine %s", got.ID, name)
		}
	}
}

func TestFollowUpFindsItsHomeInALargeFleetWithoutAScheduler(t *testing.T) {
	g, chat := routertest.NewAuto(t, 100), routertest.NewChat(1, routertest.Text(1, 40_000))
	serve := func() string {
		req := chat.Next()
		req.NeedsSlot, req.MayWait = true, true
		return g.Serve(req)
	}
	if first, second := serve(), serve(); first != second {
		t.Errorf("its turns run on %s and %s", first, second)
	}
}
