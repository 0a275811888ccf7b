package policy_test

import (
	"math"
	"slices"
	"testing"

	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/plan"
	"kvca/router/policy"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/router/tables"
	"kvca/state/cbr"
	"kvca/state/ledger"
)

// running returns the number of requests on each backend.
func running(g *routertest.Rig) (counts []int64) {
	for _, b := range g.Members {
		counts = append(counts, g.Active(b))
	}
	return counts
}

func TestSharedPromptSpreadsOnlyForLongAnswers(t *testing.T) {
	for output, want := range map[int64]int{2: 1, 2000: 4} {
		g := routertest.New(t, 4, nil)
		g.TeachAnswers(output)
		for user := range 12 {
			g.Start(routertest.Request(cbr.Bootstrap, routertest.Text(0, 48_000), routertest.Text(1+user, 200)), nil)
		}
		if used := slices.DeleteFunc(running(g), func(n int64) bool { return n == 0 }); len(used) != want {
			t.Errorf("answers of %d tokens run as %v, want them on %d backends", output, running(g), want)
		}
	}
}

func TestSharedPromptSpreadsBeforeTheFirstAnswer(t *testing.T) {
	g := routertest.New(t, 2, nil)
	for user := range 8 {
		req := routertest.Request(cbr.Bootstrap, routertest.Text(0, 12_000), routertest.Text(1+user, 600))
		req.MaxOutputTokens = 150
		ticket := g.MustRoute(req) // non-streaming, so no response begins
		defer ticket.Close()
	}
	if got := running(g); slices.Min(got) < 3 {
		t.Errorf("eight answers run as %v, want three or more on each backend", got)
	}
}

func TestRequestJoinsTheBatchWithLessContext(t *testing.T) {
	g := routertest.New(t, 2, nil)
	g.Start(routertest.Request(cbr.Bootstrap, routertest.Text(1, 400_000)), g.Members[0])
	for i := range 2 {
		g.Start(routertest.Request(cbr.Bootstrap, routertest.Text(2+i, 2000)), g.Members[1])
	}
	if at := g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(9, 2000))); at != "b" {
		t.Errorf("it went to %s, whose one request has a context of 400 kB", at)
	}
}

func TestRequestsWithoutKnownContextsCountAsTheMean(t *testing.T) {
	g := routertest.New(t, 2, nil)
	for i := range 2 {
		g.Start(routertest.Request(cbr.Bootstrap, routertest.Text(i, 100_000)), g.Members[0])
	}
	g.Ledger.SetRole(1, ledger.Follower)
	g.Ledger.SetPeerLoad(1, 1, ledger.Load{Active: 3}) // as a node of 0.3.0 reports it
	defer g.Ledger.Drop(1)
	d, _ := g.Explain(routertest.Request(cbr.Bootstrap, routertest.Text(9, 100_000)), g.Members)
	if own, peers := d.Candidates[0].Terms.Decode, d.Candidates[1].Terms.Decode; !routertest.Within(peers, 1.5*own, 0.01) {
		t.Errorf("three requests of a peer cost %v, two of this node %v", peers, own)
	}
}

func TestWaitersForASlotSlowNoSteps(t *testing.T) {
	g := routertest.New(t, 2, func(c *router.Config) { c.ActiveBytes = 0 })
	g.DescribeAll(fleet.Capacity{Slots: fleet.Count(2, fleet.FromEngine)})
	g.Members[0].SetBypass(2)
	g.Members[1].SetBypass(20)
	d, _ := g.Explain(routertest.Request(cbr.Bootstrap, routertest.Text(9, 100_000)), g.Members)
	if full, queued := d.Candidates[0].Terms, d.Candidates[1].Terms; !routertest.Within(queued.Decode, full.Decode, 0.01) || queued.Queue <= full.Queue {
		t.Errorf("with two running %+v, with 18 more waiting %+v", full, queued)
	}
}

func TestPrefillAvoidsStallingAnswers(t *testing.T) {
	g := routertest.New(t, 2, func(c *router.Config) { c.ActiveBytes = 0 })
	g.Members[0].SetBypass(3)
	req := routertest.Request(cbr.Bootstrap, routertest.Text(9, 100_000))
	req.Work = query.WorkPrompt
	d, _ := g.Explain(req, g.Members)
	if busy, idle := d.Candidates[0].Terms, d.Candidates[1].Terms; busy.Decode != 0 || busy.Prefill <= idle.Prefill {
		t.Errorf("beside three answers %+v, alone %+v", busy, idle)
	}
}

func TestTermsAddUpToWhatTheLedgerCompares(t *testing.T) {
	var peeked peekedOrder
	g := routertest.NewOnLoads(t, 3, nil, func(l tables.Loads) tables.Loads {
		peeked.Loads = l
		return &peeked
	})
	g.Members[1].SetRemote(true)
	g.Members[2].SetSpeed(0.5)
	g.Members[2].Describe(fleet.Capacity{Slots: fleet.Count(1, fleet.FromEngine)})
	for i := range 7 {
		g.Start(routertest.AgentRequest(i+1, cbr.Bootstrap, routertest.Text(i, 20_000*(1+i))), g.Members[i%3])
	}
	defer g.MustRoute(routertest.Request(cbr.Bootstrap, routertest.Text(20, 9000))).Close()
	req := routertest.AgentRequest(1, cbr.FollowUp, routertest.Text(0, 20_000), routertest.Text(30, 900))
	d, _ := g.Explain(req, g.Members)
	if len(peeked.order.Candidates) != 3 {
		t.Fatalf("the order has the candidates %+v, want three", peeked.order.Candidates)
	}
	for i, score := range g.Ledger.Scores(&peeked.order, nil) {
		if c := d.Candidates[i]; math.Abs(c.Cost-score) > 1e-3 || sum(c.Terms) != c.Cost {
			t.Errorf("%s has the score %v, and is explained as %+v", c.Backend, score, c)
		}
	}
	if terms := d.Candidates[1].Terms; terms.Zone != policy.DefaultCost().CrossZone {
		t.Errorf("a move to another zone has the terms %+v", terms)
	}
}

func TestBusyFleetRaisesPrefillAndLowersEachStall(t *testing.T) {
	const bytes, largeBatch = 100_000, 8
	c := policy.DefaultCost()
	g := routertest.New(t, 2, nil)
	g.Members[0].SetBypass(2 * largeBatch)
	terms := terms(g, routertest.Request(cbr.Bootstrap, routertest.Text(9, bytes)))
	novel, stalls := (c.NovelFactor+c.Busy*largeBatch)*bytes, c.Interference*bytes*largeBatch
	if !routertest.Within(terms[1].Prefill, novel, 0.001) || !routertest.Within(terms[0].Prefill, novel+stalls, 0.001) {
		t.Errorf("prefill costs %v and %v, want %v and %v", terms[1].Prefill, terms[0].Prefill, novel, novel+stalls)
	}
}

// terms explains a request, and returns the terms of each backend.
func terms(g *routertest.Rig, req *query.Request) (terms []plan.CostTerms) {
	d, err := g.Explain(req, g.Members)
	if err != nil {
		g.Fatal(err)
	}
	for _, c := range d.Candidates {
		terms = append(terms, c.Terms)
	}
	return terms
}

func TestAbsurdLoadsOfPeersLeaveCostsFinite(t *testing.T) {
	g := routertest.New(t, 300, nil)
	defer g.Ledger.Drop(1)
	for _, b := range g.Members {
		g.Ledger.SetRole(b.Number, ledger.Follower)
		g.Ledger.SetPeerBatch(1, b.Number, ledger.Batch{Requests: 1, ContextBytes: math.MaxInt64}, 0)
		g.Ledger.SetPeerLoad(1, b.Number, ledger.Load{Active: math.MaxInt64})
	}
	g.Start(routertest.Request(cbr.Bootstrap, routertest.Text(1, 20_000)), g.Members[0]).Close()
	for _, terms := range terms(g, routertest.Request(cbr.FollowUp, routertest.Text(1, 20_000), routertest.Text(2, 900))) {
		if cost := sum(terms); !(cost > 0) || math.IsInf(cost, 0) {
			t.Fatalf("the terms are %+v", terms)
		}
	}
}

func sum(t plan.CostTerms) float64 {
	return t.Queue + t.Prefill + t.Decode + t.Session + t.Loading + t.Zone
}

// peekedOrder keeps the last order that was explained.
type peekedOrder struct {
	tables.Loads
	order ledger.Order
}

func (p *peekedOrder) Peek(o *ledger.Order) ledger.Grant {
	p.order = *o
	p.order.Candidates = slices.Clone(o.Candidates)
	return p.Loads.Peek(o)
}
