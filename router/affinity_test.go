package router_test

import (
	"container/heap"
	"fmt"
	"slices"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router/routertest"
	"kvca/router/ticket"
	"kvca/state/cbr"
)

// conversation is the state of one multi-turn conversation.
type conversation struct {
	seed, turn int
	history    []string
	last       string
	at         time.Duration // when its next event is due
	ticket     *ticket.Ticket
}

// agenda orders sessions by their next event.
type agenda []*conversation

func (a agenda) Len() int           { return len(a) }
func (a agenda) Less(i, j int) bool { return a[i].at < a[j].at }
func (a agenda) Swap(i, j int)      { a[i], a[j] = a[j], a[i] }
func (a *agenda) Push(x any)        { *a = append(*a, x.(*conversation)) }
func (a *agenda) Pop() any          { s := (*a)[len(*a)-1]; *a = (*a)[:len(*a)-1]; return s }

// converse runs conversations of five turns in virtual time, atOnce at a time, on backends that
// respond in 30 ms ± 10 %. kept is the fraction of follow-ups that went to the previous turn's
// backend. most is the busiest backend's request count divided by the mean.
func converse(g *routertest.Rig, conversations, atOnce, shared, turn int) (kept, most float64) {
	const turns = 5
	prompt := routertest.Text(0, shared)
	served := map[string]int{}
	stayed, next := 0, 0
	var due agenda
	begin := func(at time.Duration) {
		if next++; next <= conversations {
			heap.Push(&due, &conversation{seed: next, history: []string{prompt}, at: at})
		}
	}
	for i := range atOnce {
		begin(time.Duration(i) * time.Millisecond / 10)
	}
	for len(due) > 0 {
		s := heap.Pop(&due).(*conversation)
		g.Clock = s.at
		if s.ticket == nil {
			s.history = append(s.history, routertest.Text(s.seed*100+s.turn, turn))
			phase := cbr.Bootstrap
			if s.turn > 0 {
				phase = cbr.FollowUp
			}
			s.ticket = g.MustRoute(routertest.Request(phase, s.history...))
			s.at += 27*time.Millisecond + time.Duration(g.Random.Int64N(int64(6*time.Millisecond)))
			heap.Push(&due, s)
			continue
		}
		s.ticket.Begin()
		s.ticket.Close()
		at := s.ticket.Backend.ID
		served[at]++
		if at == s.last {
			stayed++
		}
		s.last, s.ticket = at, nil
		s.history = append(s.history, "an answer")
		if s.turn++; s.turn < turns {
			s.at += time.Millisecond
			heap.Push(&due, s)
		} else {
			begin(g.Clock)
		}
	}
	busiest := 0
	for _, n := range served {
		busiest = max(busiest, n)
	}
	return float64(stayed) / float64(conversations*(turns-1)), float64(busiest*len(g.Members)) / float64(conversations*turns)
}

// This table is the usual comparison of routers' affinity. Without any header from the client,
// follow-ups must stay on the previous turn's backend and load must spread. That holds with and
// without a shared system prompt, and for turns shorter and longer than a block.
//
// At light load, a shared prefix is copied late, because the one backend that has it can serve all
// requests. That is intended, and the table bounds the resulting imbalance.
func TestConversationsStayAndSpreadAtAnyTurnSize(t *testing.T) {
	longtest.SkipIfShort(t)
	longtest.SkipIfRaced(t)
	for _, c := range []struct {
		atOnce, shared, turn int
		kept, most           float64
	}{
		{8, 0, 60, 0.98, 1.1},
		{8, 0, 800, 0.98, 1.1},
		{8, 4096, 300, 0.98, 2},
		{32, 0, 60, 0.98, 1.1},
		{32, 0, 300, 0.98, 1.1},
		{32, 0, 800, 0.98, 1.1},
		{32, 0, 3000, 0.98, 1.1},
		{32, 4096, 60, 0.98, 1.1},
		{32, 4096, 300, 0.98, 1.1},
		{32, 4096, 800, 0.98, 1.1},
		{32, 4096, 3000, 0.98, 1.1},
		{64, 4096, 300, 0.98, 1.1},
	} {
		t.Run(fmt.Sprintf("%d at once, %d shared, turns of %d", c.atOnce, c.shared, c.turn), func(t *testing.T) {
			var kept, most []float64
			for range 5 {
				k, m := converse(routertest.New(t, 4, nil), 200, c.atOnce, c.shared, c.turn)
				kept, most = append(kept, k), append(most, m)
			}
			slices.Sort(kept)
			slices.Sort(most)
			t.Logf("kept %.3f, max/mean %.2f (medians of 5)", kept[2], most[2])
			if kept[2] < c.kept || most[2] > c.most {
				t.Errorf("kept %v, want %v or more; max/mean %v, want %v at most", kept, c.kept, most, c.most)
			}
		})
	}
}
