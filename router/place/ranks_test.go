package place_test

import (
	"slices"
	"testing"

	"kvca/state/session"
)

const rankAgentBytes = 3 * agentBytes

// newRankPlaceRig has three ranks with capacity for one agent each. As a single cache, they would
// admit four.
func newRankPlaceRig(t *testing.T) *placeRig {
	g := newPlaceRig(t, 1)
	g.Members[0].SetRanks(0, make([]int64, 3))
	g.SetCache(g.Members[0], 3*placeRigTokens, 0)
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
		_, rank := g.BeginOnRank(a.request)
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
	b := g.Members[0]
	for rank := range 2 { // sessions that other nodes serve
		g.Config.Places.Record(session.Place{
			ID: uint64(rank), Model: session.NameKey("m"), Stage: session.Running, At: g.Clock,
			Cache: session.Cache{Backend: b.Number, Rank: rank}, Bytes: rankAgentBytes,
		})
	}
	b.SetRanks(0, []int64{0, 0, 2})
	a := g.agent(rankAgentBytes)
	a.ask()
	if _, rank := g.BeginOnRank(a.request); rank != 2 {
		t.Errorf("the session evicts another on rank %d", rank)
	}
}
