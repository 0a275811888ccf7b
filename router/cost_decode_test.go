package router

import (
	"math"
	"slices"
	"testing"
	"time"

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
		g.generate(request(cbr.Bootstrap, "a question"), output)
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
	if got := g.running(); got[0] != 4 {
		t.Errorf("eight answers run as %v, want four on each backend", got)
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
	if terms := d.Candidates[1].Terms; terms.Zone != DefaultCost().CrossZone || terms.Session < DefaultCost().Move {
		t.Errorf("a move to another zone has the terms %+v", terms)
	}
}

func TestLoadsWithoutBatchesStillSpreadLongAnswers(t *testing.T) {
	g := newRig(t, 2, nil)
	g.batches = batchesOf(struct{ Loads }{g.loads})
	g.generate(request(cbr.Bootstrap, "a question"), 2000)
	for user := range 8 {
		g.start(request(cbr.Bootstrap, text(0, 48_000), text(1+user, 200)), nil)
	}
	if got := g.running(); got[0] != 4 {
		t.Errorf("eight answers run as %v, want four on each backend", got)
	}
}

// agents are sessions of 72 kB, each with its last turn still running.
type agents struct {
	*rig
	turns   [][]string
	tickets []*Ticket
}

func (g *rig) startAgents(n int) *agents {
	a := &agents{rig: g, turns: make([][]string, n), tickets: make([]*Ticket, n)}
	for i := range n {
		a.turns[i] = []string{text(i, 72_000), "a", "b", "c", "d", "e"}
		a.tickets[i] = g.start(agentRequest(i+1, cbr.Bootstrap, a.turns[i][0]), nil)
	}
	return a
}

// round lets each session, in random order, take one turn, and returns how many moved.
func (a *agents) round() (moves int) {
	for _, i := range a.random.Perm(len(a.turns)) {
		last := a.tickets[i]
		last.Close()
		a.clock += 100 * time.Millisecond
		a.turns[i] = append(a.turns[i], text(len(a.turns[i]), 200))
		a.tickets[i] = a.start(agentRequest(i+1, cbr.FollowUp, a.turns[i]...), nil)
		if a.tickets[i].Backend != last.Backend {
			moves++
		}
	}
	return moves
}

func TestSessionsMoveToAddedBackendsAndStay(t *testing.T) {
	g := newRig(t, 4, nil)
	for _, b := range g.members[2:] {
		b.SetStanding(Starting)
	}
	a := g.startAgents(32)
	for range 4 {
		a.round()
	}
	for _, b := range g.members[2:] {
		b.SetStanding(Available)
	}
	moves := 0
	for range 20 {
		moves += a.round()
	}
	if got := g.running(); slices.Min(got) < 7 || moves > 17 {
		t.Errorf("the sessions run as %v after %d moves, want 7 or more on each after about 16", got, moves)
	}
}

func TestSessionStaysUnlessRequestsAndSessionsBothDiffer(t *testing.T) {
	for name, disturb := range map[string]func(*agents){
		"a passing burst": func(a *agents) { a.tickets[0].Backend.SetBypass(5) },
		"ended sessions": func(a *agents) {
			for i := range 20 {
				a.start(agentRequest(100+i, cbr.Bootstrap, text(100+i, 72_000)), a.tickets[0].Backend).Close()
			}
		},
	} {
		a := newRig(t, 2, nil).startAgents(8)
		for range 40 {
			a.round()
		}
		disturb(a)
		if moves := a.round(); moves > 0 {
			t.Errorf("%s moved %d sessions", name, moves)
		}
	}
}

func TestFollowUpLeavesAThrashingCacheOnlyForRoom(t *testing.T) {
	for name, c := range map[string]struct {
		here, elsewhere int64
		kind            CacheKind
		wantMove        bool
	}{
		"waiters overwrite it":  {here: 12, kind: CacheBlocks, wantMove: true},
		"no request waits":      {here: 8, kind: CacheBlocks},
		"the fleet is full too": {here: 14, elsewhere: 8, kind: CacheBlocks},
		"a tier keeps it":       {here: 12, kind: CacheTiers},
	} {
		g := newRig(t, 2, nil)
		g.describeAll(Capacity{Kind: Sourced[CacheKind]{c.kind, FromEngine}, Tokens: Count(80_000, FromEngine), GPUTokens: 80_000})
		home, other := g.members[0], g.members[1]
		g.start(request(cbr.Bootstrap, text(1, 40_000)), home).Close()
		home.SetUsage(1, 8)
		home.SetBypass(c.here)
		other.SetBypass(c.elsewhere)
		req := request(cbr.FollowUp, text(1, 40_000), text(2, 200))
		req.MaxOutputTokens = 1
		if moved := g.serve(req) != home.ID; moved != c.wantMove {
			t.Errorf("%s: moved is %v", name, moved)
		}
	}
}

func TestHitInAThrashingCacheRevealsNoTier(t *testing.T) {
	g := newRig(t, 2, nil)
	g.describeAll(Capacity{Tokens: Count(10_000, FromEngine), GPUTokens: 10_000})
	home := g.members[0]
	g.start(request(cbr.Bootstrap, text(3, 40_000)), home).Close()
	g.start(request(cbr.Bootstrap, text(1, 30_000)), home).Close()
	home.SetUsage(1, 1000)
	home.SetBypass(1200)
	g.members[1].SetSpeed(0.01)
	g.members[1].SetBypass(100)
	ticket := g.start(request(cbr.FollowUp, text(1, 30_000), text(2, 200)), nil)
	ticket.Observe(7550, 7500)
	if ticket.Backend != home || ticket.expectation.held > 20_000 || home.mayHaveTiers() {
		t.Errorf("on %s with %d bytes expected, tiers are %v", ticket.Backend.ID, ticket.expectation.held, home.mayHaveTiers())
	}
}
