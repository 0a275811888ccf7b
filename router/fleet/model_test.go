package fleet_test

import (
	"fmt"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/router/tables"
	"kvca/router/ticket"
	"kvca/state/cbr"
)

func TestQueueingPaysOnlyIfPausesAreShortComparedToARefill(t *testing.T) {
	for pause, want := range map[time.Duration]bool{100 * time.Millisecond: true, 5 * time.Second: false} {
		g := routertest.New(t, 1, nil)
		g.SetCache(g.Members[0], 20_000, 0) // two seconds of prefill
		for turn := range 2 * fleet.MinRepeats {
			ticket := g.MustRoute(routertest.Request(cbr.FollowUp, routertest.Text(1, 20_000+100*turn)))
			g.Clock += time.Second
			ticket.Begin()
			g.Clock += time.Minute // the response time does not count as a pause
			ticket.Close()
			g.Clock += pause
		}
		if got := g.Overload("m"); got.HoldingPays != want {
			t.Errorf("pauses of %v: got %+v", pause, got)
		}
	}
}

func TestWaitInTheGatewayIsNotAPause(t *testing.T) {
	g := routertest.New(t, 1, nil)
	g.SetCache(g.Members[0], 20_000, 0)
	for turn := range 2 * fleet.MinRepeats {
		req := routertest.Request(cbr.FollowUp, routertest.Text(1, 20_000+100*turn))
		req.Waited = 5 * time.Second
		g.Clock += 100*time.Millisecond + req.Waited
		g.Serve(req)
	}
	if got := g.Overload("m"); !got.HoldingPays {
		t.Errorf("got %+v", got)
	}
}

// amongNodes is a load table for a cluster with the given number of nodes.
type amongNodes struct {
	tables.Loads
	nodes int
}

func (a amongNodes) NodeCount() int { return a.nodes }

func TestQueueingPaysThoughMostTurnsGoThroughOtherNodes(t *testing.T) {
	for pause, want := range map[time.Duration]bool{100 * time.Millisecond: true, 5 * time.Second: false} {
		g := routertest.NewOnLoads(t, 1, nil, func(l tables.Loads) tables.Loads { return amongNodes{l, 3} })
		g.SetCache(g.Members[0], 20_000, 0)
		for turn := range 4 * fleet.MinRepeats {
			ticket := g.MustRoute(routertest.Request(cbr.FollowUp, routertest.Text(1, 20_000+100*turn)))
			g.Clock += time.Second
			ticket.Begin()
			ticket.Close()
			g.Clock += pause + time.Duration(turn%3)*10*time.Second // time for turns at other nodes
		}
		if got := g.Overload("m"); got.HoldingPays != want {
			t.Errorf("pauses of %v: got %+v", pause, got)
		}
	}
}

func TestFewLongPausesOnManyNodesDoNotDisableQueueing(t *testing.T) {
	for _, nodes := range []int{2, 8, 64} {
		g := routertest.NewOnLoads(t, 1, nil, func(l tables.Loads) tables.Loads { return amongNodes{l, nodes} })
		g.SetCache(g.Members[0], 20_000, 0)
		holdingPaysAfter := func(turns int) bool {
			for range turns {
				g.Serve(routertest.Request(cbr.FollowUp, routertest.Text(1, 20_000)))
				g.Clock += 10 * time.Second
			}
			return g.Overload("m").HoldingPays
		}
		if !holdingPaysAfter(3 * fleet.MinRepeats / 2) {
			t.Errorf("%d nodes: a few pauses count as long, although each may have had a turn at another node", nodes)
		}
		if holdingPaysAfter(nodes * fleet.MinRepeats) {
			t.Errorf("%d nodes: holding pays after many long pauses", nodes)
		}
	}
}

func TestWaitInAnOverfullEngineWithoutMetricsIsNotPrefill(t *testing.T) {
	g := routertest.New(t, 1, nil)
	b := g.Members[0]
	g.SetCache(b, 20_000, 0)
	begin := func(seed int, after time.Duration) *ticket.Ticket {
		ticket := g.MustRoute(routertest.Request(cbr.Bootstrap, routertest.Text(seed, 30_000)))
		g.Clock += after
		ticket.Begin()
		g.Clock += after
		return ticket
	}
	for seed := range 10 {
		begin(seed, 100*time.Millisecond).Close()
	}
	defer begin(10, 100*time.Millisecond).Close()
	defer begin(11, 100*time.Millisecond).Close()
	for seed := range 10 {
		begin(12+seed, 10*time.Second).Close()
	}
	if got := g.Capacity(b, "m").Prefill; got.Value < 50_000 {
		t.Errorf("the speed of prefill is %+v, want that of the requests that had room", got)
	}
}

func TestOverloadNeedsRecentPromptsThatABusyFleetComputesAgain(t *testing.T) {
	longtest.SkipIfShort(t)
	type traffic struct {
		cacheTokens int
		pause       time.Duration // after a round
		busy        bool
		queued      bool // turns come from the gateway's queue, and overlap another response
		changes     bool // each turn has a different first line
		questions   int  // single-turn requests per turn
	}
	for _, c := range []struct {
		name string
		traffic
		want bool
	}{
		{"the sessions exceed the cache", traffic{cacheTokens: 20_000, busy: true}, true},
		{"the gateway's queue keeps the engine's empty", traffic{cacheTokens: 20_000, queued: true}, true},
		{"they fit", traffic{cacheTokens: 200_000, busy: true}, false},
		{"the fleet has time", traffic{cacheTokens: 20_000}, false},
		{"they pause for long", traffic{cacheTokens: 20_000, busy: true, pause: time.Hour}, false},
		{"their prompts change", traffic{cacheTokens: 20_000, busy: true, changes: true}, false},
		{"most work is new", traffic{cacheTokens: 20_000, busy: true, questions: 4}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := routertest.New(t, 1, nil)
			g.SetCache(g.Members[0], c.cacheTokens, 0)
			if c.busy {
				defer g.MustRoute(&query.Request{Model: "m", Bytes: 5000}).Close()
			}
			if c.queued {
				g.Decoding(&query.Request{Model: "m", Bytes: 5000})
			}
			for turn := range 5 {
				g.Clock += c.pause
				for s := range 10 {
					prompt := routertest.Text(s, 20_000+2000*turn)
					if c.changes {
						prompt = fmt.Sprint(turn) + prompt
					}
					req := routertest.Request(cbr.FollowUp, prompt)
					req.WasQueued = c.queued
					g.Serve(req)
					for i := range c.questions {
						g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(1000*(turn+1)+10*s+i, 20_000)))
					}
				}
			}
			if got := g.Overload("m"); got.Overloaded != c.want {
				t.Errorf("got %+v", got)
			}
			if g.Clock += fleet.RepeatsValidFor + time.Second; g.Overload("m") != (fleet.Overload{}) {
				t.Error("the finding outlasts the traffic")
			}
		})
	}
}
