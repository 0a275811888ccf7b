package router

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"kvca/router/internal/estimate"
	"kvca/state/cbr"
	"kvca/state/session"
)

func adapterRequest(adapter, seed int) *Request {
	req := request(cbr.Bootstrap, text(seed, 1200))
	req.Model = fmt.Sprint("adapter-", adapter)
	req.Adapter = session.AdapterKey(req.Model)
	return req
}

// runAdapters sends requests, of which concurrent run at a time, and returns the tickets in order.
func (g *rig) runAdapters(requests, concurrent int, adapter func() int) (tickets []*Ticket) {
	for i := range requests + concurrent {
		if i >= concurrent {
			tickets[i-concurrent].Close()
		}
		if i < requests {
			t := g.route(adapterRequest(adapter(), i))
			t.IgnoreTimes()
			t.Begin()
			tickets = append(tickets, t)
		}
		g.clock += 25 * time.Millisecond
	}
	return tickets
}

func TestAdaptersThatFitTheFleetAreRarelyLoaded(t *testing.T) {
	g := newRig(t, 4, nil)
	g.describeAll(Capacity{MaxAdapters: 4})
	memory, loads := map[*Backend][]*model{}, 0
	for _, ticket := range g.runAdapters(1000, 8, func() int { return g.random.IntN(16) }) {
		others := slices.DeleteFunc(slices.Clone(memory[ticket.Backend]), func(m *model) bool { return m == ticket.model })
		if len(others) == len(memory[ticket.Backend]) {
			loads++
		}
		memory[ticket.Backend] = append(others[max(len(others)-3, 0):], ticket.model)
	}
	if loads > 150 {
		t.Errorf("%d of 1,000 requests loaded an adapter", loads)
	}
}

func TestHotAdapterSpreadsEvenIfNoSingleRequestPaysForTheLoad(t *testing.T) {
	g := newRig(t, 4, nil)
	served := map[*Backend]int{}
	for _, ticket := range g.runAdapters(1000, 8, func() int { return 1 })[600:] {
		served[ticket.Backend]++
	}
	for _, b := range g.members {
		if served[b] < 50 {
			t.Errorf("%s got %d of the last 400 requests", b.ID, served[b])
		}
	}
}

func TestAdapterEvictsTheOneThatIsIdleLongest(t *testing.T) {
	g := newRig(t, 8, nil)
	g.describeAll(Capacity{MaxAdapters: 1})
	var homes []string
	for adapter := range 16 {
		homes = append(homes, g.serve(adapterRequest(adapter, adapter)))
		g.clock += 10 * time.Second
	}
	if !slices.Equal(homes[:8], homes[8:]) || len(slices.Compact(slices.Sorted(slices.Values(homes)))) != 8 {
		t.Errorf("the adapters went to %v", homes)
	}
}

func TestAdapterCostsItsMeasuredLoadingTime(t *testing.T) {
	for took, seconds := range map[time.Duration]float64{0: defaultAdapterSeconds, 500 * time.Millisecond: 0.5, time.Minute: maxAdapterSeconds} {
		g := newRig(t, 2, nil)
		ticket := g.route(adapterRequest(1, 1))
		g.clock += took
		ticket.Begin()
		ticket.Close()
		cost := func(work Work) float64 {
			req := adapterRequest(1, 2)
			req.Work = work
			terms := g.terms(req)
			return terms[0].Loading + terms[1].Loading
		}
		if want := seconds * estimate.DefaultPrefillRate; cost(WorkAnswer) != want || cost(WorkNone) != 0 {
			t.Errorf("after a load of %v the next costs %v, want %v, and without work %v", took, cost(WorkAnswer), want, cost(WorkNone))
		}
		g.Void(ticket.Backend)
		if want := 2 * seconds * estimate.DefaultPrefillRate; cost(WorkAnswer) != want {
			t.Errorf("after a restart two loads cost %v, want %v", cost(WorkAnswer), want)
		}
	}
}

func BenchmarkRouteAdapter(b *testing.B) {
	for _, adapter := range []bool{false, true} {
		b.Run(fmt.Sprint("adapter=", adapter), func(b *testing.B) {
			g := newBench(b, 4000)
			req := adapterRequest(1, 1)
			if !adapter {
				req.Adapter = 0
			}
			b.ReportAllocs()
			for b.Loop() {
				g.route(req).Close()
			}
		})
	}
}
