package ticket_test

import (
	"testing"
	"time"

	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/router/ticket"
	"kvca/state/cbr"
)

// timed serves a new prompt on b, or on the policy's choice if b is nil. The backend slow takes
// eight times as long as the others.
func timed(g *routertest.Rig, work query.Work, b, slow *fleet.Backend) *fleet.Backend {
	req := routertest.Request(cbr.Bootstrap, routertest.Text(g.Random.Int(), 9000))
	req.Work = work
	req.Pin = b
	ticket := g.MustRoute(req)
	factor := time.Duration(1)
	if ticket.Backend == slow {
		factor = 8
	}
	g.Clock += factor * 100 * time.Millisecond
	ticket.Begin()
	if work == query.WorkAnswer {
		g.Clock += factor * time.Second
		ticket.ObserveOutput(200)
	}
	ticket.Close()
	return ticket.Backend
}

// share sends 60 requests one at a time, and returns the fraction that b gets.
func share(g *routertest.Rig, work query.Work, b, slow *fleet.Backend) float64 {
	got := 0.0
	for range 60 {
		if timed(g, work, nil, slow) == b {
			got++
		}
	}
	return got / 60
}

func TestSlowBackendGetsLessWorkUntilItRecovers(t *testing.T) {
	for _, work := range []query.Work{query.WorkAnswer, query.WorkPrompt} {
		g := routertest.New(t, 2, nil)
		slow := g.Members[1]
		for i := range 40 {
			timed(g, work, g.Members[i%2], slow)
		}
		if share := share(g, work, slow, slow); share > 0 {
			t.Errorf("work %d: the slow backend gets %.2f of the requests beside an idle one", work, share)
		}
		g.Clock += 15 * time.Minute
		if share := share(g, work, slow, nil); share < 0.2 {
			t.Errorf("work %d: it gets %.2f after it has recovered", work, share)
		}
	}
}

func TestShortEmbeddingsShowOnlyABackendThatIsReallySlow(t *testing.T) {
	for factor, want := range map[float64][2]int{1: {70, 130}, 8: {0, 10}} {
		g := routertest.New(t, 2, nil)
		second, got := g.Members[1], 0
		for i := range 300 {
			size := 40 << g.Random.IntN(7)
			req := routertest.Request(cbr.Bootstrap)
			req.Work, req.Unstreamed, req.Bytes = query.WorkPrompt, true, int64(size)
			ticket := g.MustRoute(req)
			seconds := (0.02 + float64(size)/50_000) * (0.7 + 0.6*g.Random.Float64())
			if ticket.Backend == second {
				seconds *= factor
			}
			if ticket.Backend == second && i >= 100 {
				got++
			}
			g.Clock += time.Duration(seconds * float64(time.Second))
			ticket.Begin()
			ticket.Close()
		}
		if got < want[0] || got > want[1] {
			t.Errorf("a backend that takes %v times as long got %d of 200 requests", factor, got)
		}
	}
}

// The estimate for an ordinary backend adapts over hundreds of responses, but each backend's own
// estimate over tens.
func TestAFleetThatSlowsDownHasNoSlowBackend(t *testing.T) {
	g := routertest.New(t, 2, nil)
	for i := range 200 {
		timed(g, query.WorkAnswer, g.Members[i%2], nil)
	}
	for i := range 60 {
		timed(g, query.WorkAnswer, g.Members[i%2], g.Members[i%2])
	}
	for _, b := range g.Members {
		if got := g.Capacity(b, "m").Slowness; got != 0 {
			t.Errorf("%s is as fast as the other, and has the slowness %.1f", b.ID, got)
		}
	}
}

func TestWeightOutranksALearnedSpeed(t *testing.T) {
	g := routertest.New(t, 2, nil)
	slow := g.Members[1]
	slow.SetSpeed(2)
	for i := range 40 {
		timed(g, query.WorkAnswer, g.Members[i%2], slow)
	}
	if got := g.Fleet.Model("m").SlownessOf(slow, g.Clock); got != 0.5 {
		t.Errorf("the slowness is %v, want that of the weight 2", got)
	}
}

func TestWaitingForCapacityIsNotPrefill(t *testing.T) {
	for name, fill := range map[string]func(*routertest.Rig, *fleet.Backend){
		"the metrics show it": func(_ *routertest.Rig, b *fleet.Backend) {
			b.SetUsage(1, 2)
			b.SetBypass(5)
		},
		"they do not yet": func(g *routertest.Rig, b *fleet.Backend) {
			g.SetCache(b, 10_000, 0)
			g.Start(routertest.Request(cbr.Bootstrap, routertest.Text(1, 36_000)), b)
		},
	} {
		g := routertest.New(t, 1, nil)
		fill(g, g.Members[0])
		timed(g, query.WorkAnswer, nil, nil)
		if speed := g.Fleet.Model("m").PrefillSpeed(); speed.From != fleet.FromDefault {
			t.Errorf("%s: learned %v from a request that waited for room", name, speed)
		}
	}
}

// The first answers of a model come from one crowded backend, so nothing shows yet what a smaller
// batch saves.
func TestEqualBackendsAreNotSlowAfterAnUnevenStart(t *testing.T) {
	g := routertest.New(t, 2, nil)
	for i, batch := range []int{12, 3} {
		var tickets []*ticket.Ticket
		for range batch {
			req := routertest.Request(cbr.Bootstrap, routertest.Text(0, 4096), routertest.Text(g.Random.Int(), 200))
			req.Pin = g.Members[i]
			req.Unstreamed = true
			tickets = append(tickets, g.MustRoute(req))
		}
		g.Clock += 40 * time.Millisecond
		for _, ticket := range tickets {
			ticket.Begin()
			ticket.ObserveOutput(160)
			ticket.Close()
		}
	}
	if got := g.Capacity(g.Members[1], "m").Slowness; got != 0 {
		t.Errorf("a backend that took as long as the other has the slowness %.2f", got)
	}
}
