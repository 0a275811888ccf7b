package match_test

import (
	"testing"

	"kvca/router"
	"kvca/router/plan"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/state/cbr"
	"kvca/state/chain"
	"kvca/state/kvindex"
)

// indexed builds a KV index for the rig's backends. held has the number of the prompt's blocks that
// each backend holds in each tier, and a nil map means that the backend publishes no events.
// checkpoints are block numbers, counted from 1.
func indexed(g *routertest.Rig, p *kvindex.Prompt, held []map[kvindex.Tier]int, checkpoints ...uint64) *query.IndexAnswer {
	g.Helper()
	x, err := kvindex.New(kvindex.Config{Key: chain.Key{K0: 1, K1: 2}, MaxBytes: 1 << 20})
	if err != nil {
		g.Fatal(err)
	}
	for i, tiers := range held {
		b := g.Members[i]
		b.SetPrecise(true)
		if tiers == nil {
			continue
		}
		s, err := x.Open(kvindex.Origin{Backend: b.Number})
		if err != nil {
			g.Fatal(err)
		}
		s.SetLive(true)
		first := 0
		for _, t := range []kvindex.Tier{kvindex.GPU, kvindex.CPU, kvindex.SSD} {
			n := tiers[t]
			e := kvindex.Stored{Tokens: p.Tokens[16*first : 16*(first+n)], BlockSize: 16, Tier: t}
			for k := range n {
				e.Hashes = append(e.Hashes, uint64(first+k+1))
			}
			if e.Parent, e.HasParent = uint64(first), first > 0; n > 0 {
				if err := s.Store(&e); err != nil {
					g.Fatal(err)
				}
			}
			first += n
		}
		for _, block := range checkpoints {
			s.SetCheckpoint(block, true)
		}
	}
	a := &query.IndexAnswer{Held: new(kvindex.Result), Tokens: len(p.Tokens), Whole: true}
	x.Lookup(p, a.Held)
	return a
}

func promptOf(tokens int) *kvindex.Prompt {
	p := &kvindex.Prompt{}
	for i := range tokens {
		p.Tokens = append(p.Tokens, uint32(1000+i))
	}
	return p
}

func TestIndexOverridesTheBlockMap(t *testing.T) {
	for _, policy := range []string{"cost", "weighted", "two-phase"} {
		g := routertest.New(t, 3, func(c *router.Config) { c.Policy = policy })
		req := routertest.Request(cbr.FollowUp, routertest.Text(1, 8192))
		req.Pin = g.Members[0]
		g.Serve(req) // the block map now has the prompt on a
		req.Pin = nil
		if at := g.Serve(req); at != "a" {
			t.Fatalf("%s without the index: %s, want a, which is believed to hold it", policy, at)
		}
		req.Index = indexed(g, promptOf(2048), []map[kvindex.Tier]int{{}, {kvindex.GPU: 127}, nil})
		ticket := g.MustRoute(req)
		d := ticket.Decision
		if d.Backend != "b" || d.Reason != plan.ReasonHit || d.BlockUnit != "tokens" || d.ChainBlocks != 128 || d.MatchedBlocks != 127 || d.PredictedTokens != 127*16 || d.Index != "whole" {
			t.Errorf("%s: %+v, want b with 127 of 128 blocks of tokens", policy, d)
		}
		if tokens, ok := ticket.Predicted(); !ok || tokens != 127*16 {
			t.Errorf("%s: predicted %d, %v", policy, tokens, ok)
		}
		ticket.Close()
	}
}

func TestBlocksWithoutACheckpointAttractARequestButPredictNoHit(t *testing.T) {
	g := routertest.New(t, 2, nil)
	g.Members[1].SetBypass(1)
	req := routertest.Request(cbr.Bootstrap, routertest.Text(1, 8192))
	req.Index = indexed(g, promptOf(2048), []map[kvindex.Tier]int{{kvindex.GPU: 1}, {kvindex.GPU: 100}}, 1)
	ticket := g.MustRoute(req)
	defer ticket.Close()
	if d := ticket.Decision; d.Backend != "b" || d.PredictedTokens != 16 {
		t.Errorf("%+v, want b with 16 tokens", d)
	}
}

func TestPromptWithoutAnyCheckpointIsNotAHit(t *testing.T) {
	g := routertest.New(t, 1, nil)
	req := routertest.Request(cbr.Bootstrap, routertest.Text(1, 8192))
	req.Index = indexed(g, promptOf(2048), []map[kvindex.Tier]int{{kvindex.GPU: 100}}, 1)
	if d := g.Decoding(req).Decision; d.Reason != plan.ReasonHit {
		t.Errorf("with a checkpoint: %+v", d)
	}
	beginning := promptOf(2048)
	// The engine holds the longer prompt, with a checkpoint at its end.
	beginning.Tokens = beginning.Tokens[:800]
	req.Index = indexed(g, beginning, []map[kvindex.Tier]int{{kvindex.GPU: 100}}, 100)
	if d := g.Decoding(req).Decision; d.Reason != plan.ReasonMiss || d.MatchedBlocks != 0 {
		t.Errorf("without one: %+v", d)
	}
}

func TestBackendThatTheIndexDoesNotCoverUsesTheBlockMap(t *testing.T) {
	g := routertest.New(t, 2, nil)
	req := routertest.Request(cbr.FollowUp, routertest.Text(1, 8192))
	req.Pin = g.Members[1]
	g.Serve(req)
	req.Pin = nil
	req.Index = indexed(g, promptOf(2048), []map[kvindex.Tier]int{{kvindex.GPU: 3}})
	if at := g.Serve(req); at != "b" {
		t.Errorf("went to %s, want b: the map says that it holds all, the index that a holds three blocks", at)
	}
	req.LoadOnly = true
	if at := g.Serve(req); at != "a" {
		t.Errorf("went to %s, want a, where nothing is to be believed", at)
	}
}

func TestFallbackIsReportedAndDecidedByTheBlockMap(t *testing.T) {
	g := routertest.New(t, 2, nil)
	req := routertest.Request(cbr.FollowUp, routertest.Text(1, 8192))
	g.Members[0].SetPrecise(true)
	req.Pin = g.Members[0]
	g.Serve(req)
	req.Pin, req.Fallback = nil, "deadline"
	ticket := g.MustRoute(req)
	defer ticket.Close()
	if d := ticket.Decision; d.Backend != "a" || d.Index != "fallback" || d.Fallback != "deadline" || d.BlockUnit != "cbr" {
		t.Errorf("%+v, want a by the map, with its reason", d)
	}
	if _, ok := ticket.Predicted(); ok {
		t.Error("a prediction where the index was not asked")
	}
}

func TestSlowerTiersCountForLess(t *testing.T) {
	g := routertest.New(t, 2, nil)
	req := routertest.Request(cbr.FollowUp, routertest.Text(1, 8192))
	req.Index = indexed(g, promptOf(2048), []map[kvindex.Tier]int{{kvindex.GPU: 20, kvindex.SSD: 100}, {kvindex.GPU: 80}})
	if at := g.Serve(req); at != "b" {
		t.Errorf("went to %s, want b: 80 blocks on the GPU are more than 20 and 100 at 0.4", at)
	}
	req.Index = indexed(g, promptOf(2048), []map[kvindex.Tier]int{{kvindex.GPU: 20, kvindex.CPU: 100}, {kvindex.GPU: 80}})
	if at := g.Serve(req); at != "a" {
		t.Errorf("went to %s, want a: 20 and 100 at 0.7 are more than 80", at)
	}
}

// The index knows which backends hold an earlier turn's tokens. The length of the rest of the
// prompt is estimated from the model's bytes per token.
func TestIndexIsUsedForAPartlyTokenizedPrompt(t *testing.T) {
	g := routertest.New(t, 2, nil)
	req := routertest.Request(cbr.FollowUp, routertest.Text(1, 8192))
	req.Index = indexed(g, promptOf(1024), []map[kvindex.Tier]int{{}, {kvindex.GPU: 63}})
	req.Index.Whole = false
	ticket := g.MustRoute(req)
	defer ticket.Close()
	if d := ticket.Decision; d.Backend != "b" || d.Index != "beginning" || d.ChainBlocks != 128 || d.MatchedBlocks != 63 {
		t.Errorf("%+v, want b with 63 of about 128 blocks", d)
	}
	if _, ok := ticket.Predicted(); ok {
		t.Error("a prediction of a prompt that was not known whole")
	}
}

func TestPromptInFlightCountsBeforeTheEngineReportsIt(t *testing.T) {
	g := routertest.New(t, 4, nil)
	index := indexed(g, promptOf(4096), []map[kvindex.Tier]int{{}, {}, {}, {}})
	first := routertest.Request(cbr.Bootstrap, routertest.Text(1, 16384))
	first.Index = index
	open := g.MustRoute(first)
	defer open.Close()
	next := routertest.Request(cbr.FollowUp, routertest.Text(1, 16384))
	next.Index = index
	if at := g.Serve(next); at != open.Backend.ID {
		t.Errorf("the same prompt went to %s while %s computes it", at, open.Backend.ID)
	}
}

func TestExplainReportsTheSourceOfItsMatch(t *testing.T) {
	g := routertest.New(t, 3, nil)
	req := routertest.Request(cbr.FollowUp, routertest.Text(1, 8192))
	req.Index = indexed(g, promptOf(2048), []map[kvindex.Tier]int{{kvindex.GPU: 9}, nil})
	d, err := g.Explain(req, g.Members)
	if err != nil {
		t.Fatal(err)
	}
	for i, want := range []string{"index", "unheard", "map"} {
		if got := d.Candidates[i].Index; got != want {
			t.Errorf("candidate %d: %q, want %q", i, got, want)
		}
	}
	if d.Candidates[0].MatchedBlocks != 9 {
		t.Errorf("%+v", d.Candidates[0])
	}
}

// The weighted score must equal the sum in its documentation.
func TestWeightedScoreMatchesItsFormula(t *testing.T) {
	g := routertest.New(t, 2, func(c *router.Config) { c.Policy = "weighted" })
	g.Members[0].SetUsage(0.5, 1)
	req := routertest.Request(cbr.FollowUp, routertest.Text(1, 8192))
	req.Index = indexed(g, promptOf(2048), []map[kvindex.Tier]int{{kvindex.GPU: 64}, {}})
	d, err := g.Explain(req, g.Members)
	if err != nil {
		t.Fatal(err)
	}
	// Both backends are idle. The first has half of the prompt (weight 0.5), all of that on the GPU
	// (0.3), and half of its cache free (0.2). The second only has its whole cache free.
	if a, b := -d.Candidates[0].Cost, -d.Candidates[1].Cost; a < 0.6499 || a > 0.6501 || b < 0.1999 || b > 0.2001 {
		t.Errorf("scores %v and %v, want 0.65 and 0.2", a, b)
	}
}

// Concurrent requests spread out, although each sees the same caches.
func TestConcurrentWeightedRequestsSpread(t *testing.T) {
	g := routertest.New(t, 4, func(c *router.Config) { c.Policy = "weighted" })
	at := make(map[string]int)
	for i := range 40 {
		ticket := g.MustRoute(routertest.Request(cbr.Bootstrap, routertest.Text(i, 2048)))
		defer ticket.Close()
		at[ticket.Backend.ID]++
	}
	for id, n := range at {
		if n < 9 || n > 11 {
			t.Errorf("%s has %d of 40, want about ten each: %v", id, n, at)
		}
	}
}
