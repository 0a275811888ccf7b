package router

import (
	"testing"
	"time"

	"kvca/state/cbr"
)

// timed serves a new prompt on b, or by the policy for nil. The backend slow takes eight times as long as the others.
func (g *rig) timed(work Work, b, slow *Backend) *Backend {
	req := request(cbr.Bootstrap, text(g.random.Int(), 9000))
	req.Work = work
	req.Pin = b
	ticket := g.route(req)
	factor := time.Duration(1)
	if ticket.Backend == slow {
		factor = 8
	}
	g.clock += factor * 100 * time.Millisecond
	ticket.Begin()
	if work == WorkAnswer {
		g.clock += factor * time.Second
		ticket.ObserveOutput(200)
	}
	ticket.Close()
	return ticket.Backend
}

// share is the part of 60 requests that b gets, one at a time.
func (g *rig) share(work Work, b, slow *Backend) float64 {
	got := 0.0
	for range 60 {
		if g.timed(work, nil, slow) == b {
			got++
		}
	}
	return got / 60
}

func TestSlowBackendGetsLessWorkUntilItRecovers(t *testing.T) {
	for _, work := range []Work{WorkAnswer, WorkPrompt} {
		g := newRig(t, 2, nil)
		slow := g.members[1]
		for i := range 40 {
			g.timed(work, g.members[i%2], slow)
		}
		if share := g.share(work, slow, slow); share > 0 {
			t.Errorf("work %d: the slow backend gets %.2f of the requests beside an idle one", work, share)
		}
		g.clock += 15 * time.Minute
		if share := g.share(work, slow, nil); share < 0.2 {
			t.Errorf("work %d: it gets %.2f after it has recovered", work, share)
		}
	}
}

// The time of an ordinary backend follows over hundreds of answers, and each backend's own over tens.
func TestAFleetThatSlowsDownHasNoSlowBackend(t *testing.T) {
	g := newRig(t, 2, nil)
	for i := range 200 {
		g.timed(WorkAnswer, g.members[i%2], nil)
	}
	for i := range 60 {
		g.timed(WorkAnswer, g.members[i%2], g.members[i%2])
	}
	for _, b := range g.members {
		if got := g.Capacity(b, "m").Slowness; got != 0 {
			t.Errorf("%s is as fast as the other, and has the slowness %.1f", b.ID, got)
		}
	}
}

func TestWeightOutranksALearnedSpeed(t *testing.T) {
	g := newRig(t, 2, nil)
	slow := g.members[1]
	slow.SetSpeed(2)
	for i := range 40 {
		g.timed(WorkAnswer, g.members[i%2], slow)
	}
	if got := g.models.get("m").slownessOf(slow, g.clock); got != 0.5 {
		t.Errorf("the slowness is %v, want that of the weight 2", got)
	}
}

func TestWaitingForRoomIsNoPrefill(t *testing.T) {
	for name, fill := range map[string]func(*rig, *Backend){
		"the metrics show it": func(_ *rig, b *Backend) {
			b.SetUsage(1, 2)
			b.SetBypass(5)
		},
		"they do not yet": func(g *rig, b *Backend) {
			g.SetCache(b, 10_000, 0)
			g.start(request(cbr.Bootstrap, text(1, 36_000)), b)
		},
	} {
		g := newRig(t, 1, nil)
		fill(g, g.members[0])
		g.timed(WorkAnswer, nil, nil)
		if speed := g.models.get("m").prefillSpeed(); speed.From != FromDefault {
			t.Errorf("%s: learned %v from a request that waited for room", name, speed)
		}
	}
}

// The first answers of a model come from one crowded backend, so nothing shows yet what a smaller batch saves.
func TestEqualBackendsAreNotSlowAfterAnUnevenStart(t *testing.T) {
	g := newRig(t, 2, nil)
	for i, batch := range []int{12, 3} {
		var tickets []*Ticket
		for range batch {
			req := request(cbr.Bootstrap, text(0, 4096), text(g.random.Int(), 200))
			req.Pin = g.members[i]
			req.Unstreamed = true
			tickets = append(tickets, g.route(req))
		}
		g.clock += 40 * time.Millisecond
		for _, ticket := range tickets {
			ticket.Begin()
			ticket.ObserveOutput(160)
			ticket.Close()
		}
	}
	if got := g.Capacity(g.members[1], "m").Slowness; got != 0 {
		t.Errorf("a backend that took as long as the other has the slowness %.2f", got)
	}
}
