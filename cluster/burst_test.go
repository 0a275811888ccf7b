package cluster

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/ticket"
)

// startFronts starts nodes with the given network delay between them, each with a router.
func (w *world) startFronts(nodes, backends int, delay time.Duration) []*front {
	w.Net.SetStreams(delay*9/10, delay/5)
	w.start(nodes, 0, nil)
	w.Eventually("together", 20*time.Second, w.together)
	fronts := w.fronts(backends)
	time.Sleep(handover + time.Second)
	return fronts
}

// newPrompt returns a request with the given number of blocks, none of which another request has.
func (w *world) newPrompt(blocks int) *query.Request {
	w.ids++
	return &query.Request{Model: "m", Chain: path(w.ids, blocks), Bytes: int64(512 * blocks)}
}

func (f *front) route(req *query.Request, members []*fleet.Backend) *ticket.Ticket {
	ticket, err := f.router.Route(context.Background(), req, members)
	if err != nil {
		panic(err) // there is always a backend
	}
	return ticket
}

// routeTogether sends requests to the nodes in turn, gap apart, and counts them by backend.
func routeTogether(fronts []*front, requests []*query.Request, gap time.Duration) map[string]int {
	chosen := make(chan string, len(requests))
	for i, req := range requests {
		f := fronts[i%len(fronts)]
		go func() { chosen <- f.route(req, f.members).Backend.ID }()
		time.Sleep(gap)
	}
	counts := make(map[string]int)
	for range requests {
		counts[<-chosen]++
	}
	return counts
}

func TestBurstDoesNotHerdOnEmptyBackend(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, entries := range []int{16, 1} {
		inBubble(t, 80, func(w *world) {
			fronts := w.startFronts(16, 8, 500*time.Microsecond)
			for range 7 * 20 {
				fronts[0].route(w.newPrompt(7), fronts[0].members[:7])
			}
			time.Sleep(time.Second)
			var requests []*query.Request
			for range 164 {
				requests = append(requests, w.newPrompt(7))
			}
			counts := routeTogether(fronts[:entries], requests, 150*time.Microsecond)
			if got := counts["b7"]; got < 34 || got > 42 {
				t.Errorf("burst at %d nodes: the empty backend got %d requests, want about 38: %v", entries, got, counts)
			}
		})
	}
}

func TestRefusalsPerRequestStayBoundedAsTrafficGrows(t *testing.T) {
	longtest.SkipIfShort(t)
	checkRefusals(t, 500)
}

func TestStudyRefusalsPerRequestStayBoundedAsTrafficGrows(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	checkRefusals(t, 5000, 20000)
}

func checkRefusals(t *testing.T, rates ...int) {
	for _, perSecond := range rates {
		inBubble(t, 81, func(w *world) {
			fronts := w.startFronts(16, 64, 250*time.Microsecond)
			took := make([]time.Duration, min(perSecond/2, 4000))
			var clients sync.WaitGroup
			for i := range took {
				f, req := fronts[w.rng.IntN(len(fronts))], w.newPrompt(2+w.rng.IntN(13))
				prefill := time.Duration(50+w.rng.IntN(100)) * time.Millisecond
				clients.Go(func() {
					began := time.Now()
					ticket := f.route(req, f.members)
					took[i] = time.Since(began)
					time.Sleep(prefill)
					ticket.Begin()
					ticket.Close()
				})
				time.Sleep(time.Duration(w.rng.ExpFloat64() * 1e9 / float64(perSecond)))
			}
			clients.Wait()
			refusals := 0.0
			for _, f := range fronts {
				refusals += float64(f.loads.count.refused.Load()) / float64(len(took))
			}
			took = took[len(took)*2/3:] // skip the start, which is a burst
			slices.Sort(took)
			t.Logf("%d a second: %.2f refusals a request, decided within %v (p99)", perSecond, refusals, took[len(took)*99/100])
			if refusals > 2 {
				t.Error("want at most 2 refusals a request")
			}
		})
	}
}
