package policy_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"kvca/router/estimate"
	"kvca/router/fleet"
	"kvca/router/policy"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/router/ticket"
	"kvca/state/cbr"
	"kvca/state/session"
)

func adapterRequest(adapter, seed int) *query.Request {
	req := routertest.Request(cbr.Bootstrap, routertest.Text(seed, 1200))
	req.Model = fmt.Sprint("adapter-", adapter)
	req.Adapter = session.AdapterKey(req.Model)
	return req
}

// runAdapters sends requests, concurrent at a time, and returns the tickets in order.
func runAdapters(g *routertest.Rig, requests, concurrent int, adapter func() int) (tickets []*ticket.Ticket) {
	for i := range requests + concurrent {
		if i >= concurrent {
			tickets[i-concurrent].Close()
		}
		if i < requests {
			t := g.MustRoute(adapterRequest(adapter(), i))
			t.IgnoreTimes()
			t.Begin()
			tickets = append(tickets, t)
		}
		g.Clock += 25 * time.Millisecond
	}
	return tickets
}

func TestAdaptersThatFitTheFleetAreRarelyLoaded(t *testing.T) {
	g := routertest.New(t, 4, nil)
	g.DescribeAll(fleet.Capacity{MaxAdapters: 4})
	memory, loads := map[*fleet.Backend][]int{}, 0
	var adapters []int
	draw := func() int {
		adapters = append(adapters, g.Random.IntN(16))
		return adapters[len(adapters)-1]
	}
	for i, ticket := range runAdapters(g, 1000, 8, draw) {
		others := slices.DeleteFunc(slices.Clone(memory[ticket.Backend]), func(m int) bool { return m == adapters[i] })
		if len(others) == len(memory[ticket.Backend]) {
			loads++
		}
		memory[ticket.Backend] = append(others[max(len(others)-3, 0):], adapters[i])
	}
	if loads > 150 {
		t.Errorf("%d of 1,000 requests loaded an adapter", loads)
	}
}

func TestHotAdapterSpreadsEvenIfNoSingleRequestPaysForTheLoad(t *testing.T) {
	g := routertest.New(t, 4, nil)
	served := map[*fleet.Backend]int{}
	for _, ticket := range runAdapters(g, 1000, 8, func() int { return 1 })[600:] {
		served[ticket.Backend]++
	}
	for _, b := range g.Members {
		if served[b] < 50 {
			t.Errorf("%s got %d of the last 400 requests", b.ID, served[b])
		}
	}
}

func TestAdapterEvictsTheOneThatIsIdleLongest(t *testing.T) {
	g := routertest.New(t, 8, nil)
	g.DescribeAll(fleet.Capacity{MaxAdapters: 1})
	var homes []string
	for adapter := range 16 {
		homes = append(homes, g.Serve(adapterRequest(adapter, adapter)))
		g.Clock += 10 * time.Second
	}
	if !slices.Equal(homes[:8], homes[8:]) || len(slices.Compact(slices.Sorted(slices.Values(homes)))) != 8 {
		t.Errorf("the adapters went to %v", homes)
	}
}

func TestAdapterCostsItsMeasuredLoadingTime(t *testing.T) {
	for took, seconds := range map[time.Duration]float64{0: policy.DefaultAdapterSeconds, 500 * time.Millisecond: 0.5, time.Minute: policy.MaxAdapterSeconds} {
		g := routertest.New(t, 2, nil)
		ticket := g.MustRoute(adapterRequest(1, 1))
		g.Clock += took
		ticket.Begin()
		ticket.Close()
		cost := func(work query.Work) float64 {
			req := adapterRequest(1, 2)
			req.Work = work
			terms := terms(g, req)
			return terms[0].Loading + terms[1].Loading
		}
		if want := seconds * estimate.DefaultPrefillRate; cost(query.WorkAnswer) != want || cost(query.WorkNone) != 0 {
			t.Errorf("after a load of %v the next costs %v, want %v, and without work %v", took, cost(query.WorkAnswer), want, cost(query.WorkNone))
		}
		g.Void(ticket.Backend)
		if want := 2 * seconds * estimate.DefaultPrefillRate; cost(query.WorkAnswer) != want {
			t.Errorf("after a restart two loads cost %v, want %v", cost(query.WorkAnswer), want)
		}
	}
}

func BenchmarkRouteAdapter(b *testing.B) {
	for _, adapter := range []bool{false, true} {
		b.Run(fmt.Sprint("adapter=", adapter), func(b *testing.B) {
			g := routertest.New(b, 4000, nil)
			req := adapterRequest(1, 1)
			if !adapter {
				req.Adapter = 0
			}
			b.ReportAllocs()
			for b.Loop() {
				g.MustRoute(req).Close()
			}
		})
	}
}
