package router

import (
	"slices"
	"testing"

	"kvca/bench/simtest/longtest"
	"kvca/state/cbr"
	"kvca/state/session"
)

func newRankRig(t *testing.T, ranks int) *rig {
	g := newRig(t, 1, nil)
	g.members[0].SetRanks(0, make([]int64, ranks))
	return g
}

// beginOnRank routes a request, chooses its rank, and begins its answer.
func (g *rig) beginOnRank(req *Request) (*Ticket, int) {
	g.Helper()
	ticket := g.route(req)
	g.Cleanup(ticket.Close)
	rank, ok := ticket.ChooseRank(req)
	if !ok {
		g.Fatal("no rank was chosen")
	}
	ticket.Begin()
	return ticket, rank.Local
}

func (g *rig) serveOnRank(req *Request) int {
	g.Helper()
	ticket, rank := g.beginOnRank(req)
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
				chats[i] = []string{text(0, c.system), text(i+1, c.own)}
				ranks[i] = g.serveOnRank(request(cbr.Bootstrap, chats[i]...))
			}
			if used := len(slices.Compact(slices.Sorted(slices.Values(ranks)))); c.system == 0 && used != c.ranks {
				t.Errorf("%d of %d ranks are used", used, c.ranks)
			}
			for turn := range 3 {
				for i := range chats {
					chats[i] = append(chats[i], "answer", text(-i-turn, c.growth))
					if got := g.serveOnRank(request(cbr.FollowUp, chats[i]...)); got != ranks[i] {
						t.Fatalf("turn %d of chat %d went from rank %d to %d", turn+2, i, ranks[i], got)
					}
				}
			}
		})
	}
}

func TestNewWorkBehindOneSystemTextSpreadsOverTheRanks(t *testing.T) {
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
				req := request(c.phase, text(0, 12_000), text(i+1, 2000))
				req.Session = Session{Key: session.Key(i + 1), Agent: c.agent}
				ticket, rank := g.beginOnRank(req)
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
			rank := g.serveOnRank(request(cbr.Bootstrap, text(doc, 50_000), text(-question-1, 3000)))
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
		home := g.serveOnRank(request(cbr.Bootstrap, text(1, c.bytes)))
		requests := make([]int64, 2)
		requests[home] = c.requests
		g.members[0].SetRanks(0, requests)
		if got := g.serveOnRank(request(cbr.FollowUp, text(1, c.bytes), "a", "q")); (got == home) != c.stays {
			t.Errorf("%d bytes beside %d requests: went from rank %d to %d", c.bytes, c.requests, home, got)
		}
	}
}

func TestRankCountsARequestUntilItsTicketCloses(t *testing.T) {
	g := newRankRig(t, 2)
	b := g.members[0]
	ticket, rank := g.beginOnRank(request(cbr.Bootstrap, text(1, 2000)))
	b.SetRanks(4, []int64{3, 3})
	ticket.Close()
	ticket.Close()
	if got := b.RankRequests(); got[rank] != 2 || got[1-rank] != 3 {
		t.Errorf("requests by rank: %v, after one has ended on rank %d", got, rank)
	}
	next, rank := g.beginOnRank(request(cbr.Bootstrap, text(2, 2000)))
	if got, _ := next.Rank(); got != (Rank{Local: rank, Reported: rank + 4, Count: 2}) {
		t.Errorf("got %+v, want rank %d of 2, which the engine calls %d", got, rank, rank+4)
	}
	b.SetRanks(0, nil) // the engine has restarted with one rank
	req := request(cbr.FollowUp, text(2, 2000), "a", "q")
	last := g.route(req)
	defer last.Close()
	if got, ok := last.ChooseRank(req); ok {
		t.Errorf("%+v was chosen of a single rank", got)
	}
}

func TestStoredResponseGoesOnAtItsRank(t *testing.T) {
	g := newRankRig(t, 4)
	for i := range 20 {
		first, want := g.beginOnRank(request(cbr.Bootstrap, text(i, 2000)))
		first.NameResponse(session.Key(i + 1))
		first.Close()
		next := request(cbr.FollowUp, "go on")
		next.PartialPrompt, next.PreviousResponse = true, session.Key(i+1)
		if got := g.serveOnRank(next); got != want {
			t.Fatalf("response %d went from rank %d to %d", i, want, got)
		}
	}
}

func TestMissOnAnotherRankDoesNotShrinkTheCache(t *testing.T) {
	for _, named := range []bool{true, false} {
		g := newRankRig(t, 2)
		b := g.members[0]
		first, home := g.beginOnRank(request(cbr.Bootstrap, text(1, 8000)))
		first.Observe(2000, 1)
		first.Close()
		requests := make([]int64, 2)
		requests[home] = 100
		b.SetRanks(0, requests)
		req := request(cbr.FollowUp, text(1, 8000), "a", "q")
		next := g.route(req)
		if named {
			next.ChooseRank(req)
		}
		next.Begin()
		next.Observe(2000, 0)
		next.Close()
		if size := b.cacheTokens(); size.Value != 0 {
			t.Errorf("named %v: a size of %+v was learned", named, size)
		}
	}
}

const rankAgentBytes = 3 * agentBytes

// newRankPlaceRig has three ranks with room for one agent each. As one cache they would take four.
func newRankPlaceRig(t *testing.T) *placeRig {
	g := newPlaceRig(t, 1)
	g.members[0].SetRanks(0, make([]int64, 3))
	g.SetCache(g.members[0], 3*placeRigTokens, 0)
	return g
}

func TestSessionsWaitWhenNoRankHasRoomForThem(t *testing.T) {
	g := newRankPlaceRig(t)
	var ranks []int
	for range 3 {
		a := g.agent(rankAgentBytes)
		if a.ask() {
			t.Fatal("a session waits beside an empty rank")
		}
		_, rank := g.beginOnRank(a.request)
		ranks = append(ranks, rank)
	}
	if slices.Sort(ranks); !slices.Equal(ranks, []int{0, 1, 2}) {
		t.Errorf("the sessions are on ranks %v", ranks)
	}
	if !g.agent(rankAgentBytes).ask() {
		t.Error("a fourth session enters")
	}
}

func TestNewSessionTakesTheRankWithRoom(t *testing.T) {
	g := newRankPlaceRig(t)
	b := g.members[0]
	for rank := range 2 { // sessions that other nodes serve
		g.cfg.Places.Record(session.Place{
			ID: uint64(rank), Model: session.NameKey("m"), Stage: session.Running, At: g.clock,
			Cache: session.Cache{Slot: b.Slot, Rank: rank}, Bytes: rankAgentBytes,
		})
	}
	b.SetRanks(0, []int64{0, 0, 2})
	a := g.agent(rankAgentBytes)
	a.ask()
	if _, rank := g.beginOnRank(a.request); rank != 2 {
		t.Errorf("the session evicts another on rank %d", rank)
	}
}
