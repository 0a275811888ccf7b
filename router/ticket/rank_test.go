package ticket_test

import (
	"slices"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/router/ticket"
	"kvca/state/cbr"
	"kvca/state/session"
)

func newRankRig(t *testing.T, ranks int) *routertest.Rig {
	g := routertest.New(t, 1, nil)
	g.Members[0].SetRanks(0, make([]int64, ranks))
	return g
}

func serveOnRank(g *routertest.Rig, req *query.Request) int {
	g.Helper()
	ticket, rank := g.BeginOnRank(req)
	ticket.Close()
	return rank
}

func TestFollowUpReachesTheRankOfItsLastTurn(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, c := range map[string]struct{ ranks, system, own, growth int }{
		"long chats":                     {4, 0, 8000, 1000},
		"chats without a complete block": {4, 0, 100, 50},
		"short chats behind one system":  {4, 6000, 100, 50},
		"more ranks than one entry has":  {70, 0, 2000, 1000},
	} {
		t.Run(name, func(t *testing.T) {
			g := newRankRig(t, c.ranks)
			chats, ranks := make([][]string, 12*c.ranks), make([]int, 12*c.ranks)
			for i := range chats {
				chats[i] = []string{routertest.Text(0, c.system), routertest.Text(i+1, c.own)}
				ranks[i] = serveOnRank(g, routertest.Request(cbr.Bootstrap, chats[i]...))
			}
			if used := len(slices.Compact(slices.Sorted(slices.Values(ranks)))); c.system == 0 && used != c.ranks {
				t.Errorf("%d of %d ranks are used", used, c.ranks)
			}
			for turn := range 3 {
				for i := range chats {
					chats[i] = append(chats[i], "answer", routertest.Text(-i-turn, c.growth))
					if got := serveOnRank(g, routertest.Request(cbr.FollowUp, chats[i]...)); got != ranks[i] {
						t.Fatalf("turn %d of chat %d went from rank %d to %d", turn+2, i, ranks[i], got)
					}
				}
			}
		})
	}
}

func TestNewWorkWithOneSystemPromptSpreadsOverTheRanks(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, c := range map[string]struct {
		phase       cbr.Phase
		agent, open bool
		requests    int
	}{
		"agents, one at a time":   {cbr.Bootstrap, true, false, 8},
		"chats, one at a time":    {cbr.Bootstrap, false, false, 200},
		"chats, all at once":      {cbr.Bootstrap, false, true, 40},
		"rollouts, one at a time": {cbr.FollowUp, false, false, 200},
	} {
		t.Run(name, func(t *testing.T) {
			g := newRankRig(t, 4)
			counts := make([]int, 4)
			for i := range c.requests {
				req := routertest.Request(c.phase, routertest.Text(0, 12_000), routertest.Text(i+1, 2000))
				req.Session = query.Session{Key: session.Key(i + 1), Agent: c.agent}
				ticket, rank := g.BeginOnRank(req)
				counts[rank]++
				if !c.open {
					ticket.Close()
				}
			}
			if slices.Min(counts) < c.requests/4*3/4 {
				t.Errorf("requests by rank: %v", counts)
			}
		})
	}
}

func TestQuestionsAboutADocumentGoToItsRank(t *testing.T) {
	g := newRankRig(t, 4)
	var ranks []int
	for question := range 3 {
		for doc := range 12 {
			rank := serveOnRank(g, routertest.Request(cbr.Bootstrap, routertest.Text(doc, 50_000), routertest.Text(-question-1, 3000)))
			if question == 0 {
				ranks = append(ranks, rank)
			} else if rank != ranks[doc] {
				t.Errorf("document %d is on rank %d, and its question went to %d", doc, ranks[doc], rank)
			}
		}
	}
}

func TestShortConversationsLeaveAnOverloadedRankFirst(t *testing.T) {
	for _, c := range []struct {
		bytes    int
		requests int64
		stays    bool
	}{{2000, 4, true}, {2000, 6, false}, {200_000, 30, true}, {200_000, 60, false}} {
		g := newRankRig(t, 2)
		home := serveOnRank(g, routertest.Request(cbr.Bootstrap, routertest.Text(1, c.bytes)))
		requests := make([]int64, 2)
		requests[home] = c.requests
		g.Members[0].SetRanks(0, requests)
		if got := serveOnRank(g, routertest.Request(cbr.FollowUp, routertest.Text(1, c.bytes), "a", "q")); (got == home) != c.stays {
			t.Errorf("%d bytes beside %d requests: went from rank %d to %d", c.bytes, c.requests, home, got)
		}
	}
}

func TestRankCountsARequestUntilItsTicketCloses(t *testing.T) {
	g := newRankRig(t, 2)
	b := g.Members[0]
	booked, rank := g.BeginOnRank(routertest.Request(cbr.Bootstrap, routertest.Text(1, 2000)))
	b.SetRanks(4, []int64{3, 3})
	booked.Close()
	booked.Close()
	if got := b.RankRequests(); got[rank] != 2 || got[1-rank] != 3 {
		t.Errorf("requests by rank: %v, after one has ended on rank %d", got, rank)
	}
	next, rank := g.BeginOnRank(routertest.Request(cbr.Bootstrap, routertest.Text(2, 2000)))
	if got, _ := next.Rank(); got != (ticket.Rank{Local: rank, Reported: rank + 4, Count: 2}) {
		t.Errorf("got %+v, want rank %d of 2, which the engine calls %d", got, rank, rank+4)
	}
	b.SetRanks(0, nil) // the engine has restarted with one rank
	req := routertest.Request(cbr.FollowUp, routertest.Text(2, 2000), "a", "q")
	last := g.MustRoute(req)
	defer last.Close()
	if got, ok := last.ChooseRank(req); ok {
		t.Errorf("%+v was chosen of a single rank", got)
	}
}

func TestStoredResponseContinuesOnItsRank(t *testing.T) {
	g := newRankRig(t, 4)
	for i := range 20 {
		first, want := g.BeginOnRank(routertest.Request(cbr.Bootstrap, routertest.Text(i, 2000)))
		first.NameResponse(session.Key(i + 1))
		first.Close()
		next := routertest.Request(cbr.FollowUp, "go on")
		next.PartialPrompt, next.PreviousResponse = true, session.Key(i+1)
		if got := serveOnRank(g, next); got != want {
			t.Fatalf("response %d went from rank %d to %d", i, want, got)
		}
	}
}

func TestMissOnAnotherRankDoesNotShrinkTheCache(t *testing.T) {
	for _, named := range []bool{true, false} {
		g := newRankRig(t, 2)
		b := g.Members[0]
		first, home := g.BeginOnRank(routertest.Request(cbr.Bootstrap, routertest.Text(1, 8000)))
		first.Observe(2000, 1)
		first.Close()
		requests := make([]int64, 2)
		requests[home] = 100
		b.SetRanks(0, requests)
		req := routertest.Request(cbr.FollowUp, routertest.Text(1, 8000), "a", "q")
		next := g.MustRoute(req)
		if named {
			next.ChooseRank(req)
		}
		next.Begin()
		next.Observe(2000, 0)
		if got := next.Account(2000, 0, 0); named && got.Cause() != ticket.MissElsewhere {
			t.Errorf("the move to another rank has the account %+v", got)
		}
		next.Close()
		if size := b.CacheTokens(); size.Value != 0 {
			t.Errorf("named %v: a size of %+v was learned", named, size)
		}
	}
}
