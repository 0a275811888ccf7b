package ticket_test

import (
	"testing"

	"kvca/router/routertest"
	"kvca/state/cbr"
	"kvca/state/ledger"
)

func TestBlocksAreLearnedOnlyOnceTheResponseBegins(t *testing.T) {
	g := routertest.New(t, 2, nil)
	failed := g.MustRoute(routertest.Request(cbr.Bootstrap, routertest.Text(1, 2000)))
	failed.Close()
	failed.Begin() // too late: the client is gone
	if n := g.Blocks.Stats().Locations; n != 0 {
		t.Fatalf("%d locations were learned from a request that was never answered", n)
	}
	served := g.MustRoute(routertest.Request(cbr.Bootstrap, routertest.Text(1, 2000)))
	if load := g.Ledger.Load(served.Backend.Number); load != (ledger.Load{Novel: 2000, Active: 1}) {
		t.Errorf("routed: %+v", load)
	}
	served.Begin()
	served.Begin()
	if load := g.Ledger.Load(served.Backend.Number); load != (ledger.Load{Active: 1}) {
		t.Errorf("begun: %+v", load)
	}
	if n := g.Blocks.Stats().Locations; n != 4 { // three blocks and the mark
		t.Errorf("%d locations", n)
	}
	served.Close()
	served.Close()
}

func TestNothingIsLearnedFromRequestsThatSkipTheCache(t *testing.T) {
	g := routertest.New(t, 2, nil)
	g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(1, 2000)))
	before := g.Blocks.Stats().Locations
	req := routertest.Request(cbr.Bootstrap, routertest.Text(1, 2000))
	req.SkipsCache = true
	ticket := g.MustRoute(req)
	if ticket.Decision.MatchedBlocks != 0 || g.Ledger.Load(ticket.Backend.Number).Novel != 2000 {
		t.Errorf("decision %+v, load %+v", ticket.Decision, g.Ledger.Load(ticket.Backend.Number))
	}
	ticket.Begin()
	ticket.Close()
	if now := g.Blocks.Stats().Locations; now != before {
		t.Errorf("%d locations, %d before", now, before)
	}
}
