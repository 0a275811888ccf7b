package router

import (
	"math"
	"slices"
	"testing"

	"kvca/state/cbr"
	"kvca/state/ledger"
)

// start routes a request to b, or by the policy for nil, and leaves it running until the test ends.
func (g *rig) start(req *Request, b *Backend) *Ticket {
	req.Pin = b
	ticket := g.route(req)
	ticket.Begin()
	g.Cleanup(ticket.Close)
	return ticket
}

// running returns the number of requests on each backend.
func (g *rig) running() (counts []int64) {
	for _, b := range g.members {
		counts = append(counts, g.Active(b))
	}
	return counts
}

func TestSharedPromptSpreadsOnlyForLongAnswers(t *testing.T) {
	for output, want := range map[int64]int{2: 1, 2000: 4} {
		g := newRig(t, 4, nil)
		g.teachAnswers(output)
		for user := range 12 {
			g.start(request(cbr.Bootstrap, text(0, 48_000), text(1+user, 200)), nil)
		}
		if used := slices.DeleteFunc(g.running(), func(n int64) bool { return n == 0 }); len(used) != want {
			t.Errorf("answers of %d tokens run as %v, want them on %d backends", output, g.running(), want)
		}
	}
}

func TestSharedPromptSpreadsBeforeTheFirstAnswer(t *testing.T) {
	g := newRig(t, 2, nil)
	for user := range 8 {
		req := request(cbr.Bootstrap, text(0, 12_000), text(1+user, 600))
		req.MaxOutputTokens = 150
		ticket := g.route(req) // unstreamed, so none begins
		defer ticket.Close()
	}
	if got := g.running(); slices.Min(got) < 3 {
		t.Errorf("eight answers run as %v, want three or more on each backend", got)
	}
}

func TestRequestJoinsTheBatchWithLessContext(t *testing.T) {
	g := newRig(t, 2, nil)
	g.start(request(cbr.Bootstrap, text(1, 400_000)), g.members[0])
	for i := range 2 {
		g.start(request(cbr.Bootstrap, text(2+i, 2000)), g.members[1])
	}
	if at := g.serve(request(cbr.Bootstrap, text(9, 2000))); at != "b" {
		t.Errorf("it went to %s, whose one request has a context of 400 kB", at)
	}
}

func TestRequestsWithoutKnownContextsCountAsTheMean(t *testing.T) {
	g := newRig(t, 2, nil)
	for i := range 2 {
		g.start(request(cbr.Bootstrap, text(i, 100_000)), g.members[0])
	}
	g.ledger.SetRole(1, ledger.Follower)
	g.ledger.SetPeerLoad(1, 1, ledger.Load{Active: 3}) // as a node of 0.3.0 reports it
	defer g.ledger.Drop(1)
	d, _ := g.Explain(request(cbr.Bootstrap, text(9, 100_000)), g.members)
	if own, peers := d.Candidates[0].Terms.Decode, d.Candidates[1].Terms.Decode; !within(peers, 1.5*own, 0.01) {
		t.Errorf("three requests of a peer cost %v, two of this node %v", peers, own)
	}
}

func TestWaitersForASlotSlowNoSteps(t *testing.T) {
	g := newRig(t, 2, func(c *Config) { c.ActiveBytes = 0 })
	g.describeAll(Capacity{Slots: Count(2, FromEngine)})
	g.members[0].SetBypass(2)
	g.members[1].SetBypass(20)
	d, _ := g.Explain(request(cbr.Bootstrap, text(9, 100_000)), g.members)
	if full, queued := d.Candidates[0].Terms, d.Candidates[1].Terms; !within(queued.Decode, full.Decode, 0.01) || queued.Queue <= full.Queue {
		t.Errorf("with two running %+v, with 18 more waiting %+v", full, queued)
	}
}

func TestPrefillAvoidsStallingAnswers(t *testing.T) {
	g := newRig(t, 2, func(c *Config) { c.ActiveBytes = 0 })
	g.members[0].SetBypass(3)
	req := request(cbr.Bootstrap, text(9, 100_000))
	req.Work = WorkPrompt
	d, _ := g.Explain(req, g.members)
	if busy, idle := d.Candidates[0].Terms, d.Candidates[1].Terms; busy.Decode != 0 || busy.Prefill <= idle.Prefill {
		t.Errorf("beside three answers %+v, alone %+v", busy, idle)
	}
}

func TestTermsAddUpToWhatTheLedgerCompares(t *testing.T) {
	g := newRig(t, 3, nil)
	g.members[1].SetRemote(true)
	g.members[2].SetSpeed(0.5)
	g.members[2].Describe(Capacity{Slots: Count(1, FromEngine)})
	for i := range 7 {
		g.start(agentRequest(i+1, cbr.Bootstrap, text(i, 20_000*(1+i))), g.members[i%3])
	}
	defer g.route(request(cbr.Bootstrap, text(20, 9000))).Close()
	req := agentRequest(1, cbr.FollowUp, text(0, 20_000), text(30, 900))
	d, _ := g.Explain(req, g.members)
	q := g.newSelection(req, g.members)
	defer q.release()
	q.writeOrder(g.models.get("m").currentPolicy())
	for i, score := range g.ledger.Scores(&q.order, nil) {
		if c := d.Candidates[i]; math.Abs(c.Cost-score) > 1e-3 || c.Terms.sum() != c.Cost {
			t.Errorf("%s has the score %v, and is explained as %+v", c.Backend, score, c)
		}
	}
	if terms := d.Candidates[1].Terms; terms.Zone != DefaultCost().CrossZone {
		t.Errorf("a move to another zone has the terms %+v", terms)
	}
}

func TestLoadsWithoutBatchesStillSpreadLongAnswers(t *testing.T) {
	g := newRig(t, 2, nil)
	g.batches = batchesOf(struct{ Loads }{g.loads})
	g.teachAnswers(2000)
	for user := range 8 {
		g.start(request(cbr.Bootstrap, text(0, 48_000), text(1+user, 200)), nil)
	}
	if got := g.running(); got[0] != 4 {
		t.Errorf("eight answers run as %v, want four on each backend", got)
	}
}

func TestBusyFleetRaisesPrefillAndLowersEachStall(t *testing.T) {
	const bytes, largeBatch = 100_000, 8
	c := DefaultCost()
	g := newRig(t, 2, nil)
	g.members[0].SetBypass(2 * largeBatch)
	terms := g.terms(request(cbr.Bootstrap, text(9, bytes)))
	novel, stalls := (c.NovelFactor+c.Busy*largeBatch)*bytes, c.Interference*bytes*largeBatch
	if !within(terms[1].Prefill, novel, 0.001) || !within(terms[0].Prefill, novel+stalls, 0.001) {
		t.Errorf("prefill costs %v and %v, want %v and %v", terms[1].Prefill, terms[0].Prefill, novel, novel+stalls)
	}
}

// terms explains a request, and returns the terms of each backend.
func (g *rig) terms(req *Request) (terms []CostTerms) {
	d, err := g.Explain(req, g.members)
	if err != nil {
		g.Fatal(err)
	}
	for _, c := range d.Candidates {
		terms = append(terms, c.Terms)
	}
	return terms
}

func TestAbsurdLoadsOfPeersLeaveCostsFinite(t *testing.T) {
	g := newRig(t, 300, nil)
	defer g.ledger.Drop(1)
	for _, b := range g.members {
		g.ledger.SetRole(b.Slot, ledger.Follower)
		g.ledger.SetPeerBatch(1, b.Slot, ledger.Batch{Requests: 1, ContextBytes: math.MaxInt64}, 0)
		g.ledger.SetPeerLoad(1, b.Slot, ledger.Load{Active: math.MaxInt64})
	}
	g.start(request(cbr.Bootstrap, text(1, 20_000)), g.members[0]).Close()
	for _, terms := range g.terms(request(cbr.FollowUp, text(1, 20_000), text(2, 900))) {
		if cost := terms.sum(); !(cost > 0) || math.IsInf(cost, 0) {
			t.Fatalf("the terms are %+v", terms)
		}
	}
}
