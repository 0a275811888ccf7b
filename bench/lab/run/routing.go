package main

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/bench/lab/report"
	"kvca/bench/sim/load"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/tables"
	"kvca/router/ticket"
	"kvca/state/blockmap"
	"kvca/state/cbr"
	"kvca/state/ledger"
)

const (
	// chainBlocks is the length of a prompt, and hotBlocks the length of a prefix which every
	// backend holds.
	chainBlocks, hotBlocks = 64, 16
	// decisions are timed in each round.
	decisions = 6000
)

// routingSizes are fleets, and the goal for the p99 of a decision in each.
var routingSizes = []struct {
	backends int
	most     time.Duration
}{{1000, 200 * time.Microsecond}, {4000, 300 * time.Microsecond}}

// routingKind is a kind of request. known returns the part of its chain that the map has.
type routingKind struct {
	name  string
	phase cbr.Phase
	known func(*routingFleet) []uint64
}

var routingKinds = []routingKind{
	{"new prompt", cbr.Bootstrap, func(*routingFleet) []uint64 { return nil }},
	{"follow-up", cbr.FollowUp, func(f *routingFleet) []uint64 { return f.chains[rand.IntN(len(f.chains))][:chainBlocks-2] }},
	{"prefix on every backend", cbr.FollowUp, func(f *routingFleet) []uint64 { return f.hot }},
}

// routing measures a decision alone: walk, choose and reserve, on a real router, block map and
// ledger, without HTTP, encoding and hashing. Its limits are goals, since on a shared machine a p99
// may be the scheduler's.
func routing(f *flag.FlagSet) scenario {
	blocks := f.Int("blocks", 1<<20, "blocks in the map at the start")
	return func(ctx context.Context, r *rig) error {
		t := &report.Table{Header: []string{"backends", "goroutines", "request", "p50, us", "p99, us", "goal for p99", ""}}
		for _, size := range routingSizes {
			for _, goroutines := range []int{1, 2} {
				fleet, err := newRoutingFleet(size.backends, *blocks)
				if err != nil {
					return err
				}
				for _, kind := range routingKinds {
					h, err := fleet.medianRound(ctx, kind, goroutines)
					if err != nil {
						return err
					}
					p99 := h.Quantile(0.99)
					t.Add(size.backends, goroutines, kind.name, h.Quantile(0.5).Microseconds(), p99.Microseconds(), size.most, report.Distance(p99.Seconds(), size.most.Seconds()))
				}
			}
		}
		r.Printf("one decision for a prompt of %d blocks, %d blocks in the map at the start\n\n%s", chainBlocks, *blocks, t)
		return nil
	}
}

// routingFleet is a router with its defaults and a filled map.
type routingFleet struct {
	router   *router.Router
	backends []*fleet.Backend
	// chains are each on one backend, and hot is on all.
	chains [][]uint64
	hot    []uint64
}

func newRoutingFleet(backends, blocks int) (*routingFleet, error) {
	locations, err := blockmap.New(blockmap.Config{MaxBytes: 1 << 30, TTL: time.Hour}) // so that nothing is evicted
	if err != nil {
		return nil, fmt.Errorf("make block map: %w", err)
	}
	f, cfg := &routingFleet{hot: extendChain(nil)[:hotBlocks]}, router.DefaultConfig()
	cfg.Registerer = prometheus.NewRegistry()
	if f.router, err = router.New(cfg, tables.LocalLoads(ledger.New(), "node"), locations); err != nil {
		return nil, fmt.Errorf("make router: %w", err)
	}
	for i := range backends {
		b, err := f.router.Add("backend-" + strconv.Itoa(i))
		if err != nil {
			return nil, err
		}
		b.SetStanding(fleet.Available)
		f.backends = append(f.backends, b)
		locations.Learn(b.Number, locations.Generation(b.Number), f.hot, cfg.Now())
	}
	for i := range max(blocks/chainBlocks, 1) {
		f.chains = append(f.chains, extendChain(nil))
		number := f.backends[rand.IntN(backends)].Number
		locations.Learn(number, locations.Generation(number), f.chains[i], cfg.Now())
	}
	return f, nil
}

// extendChain returns a chain that goes on from prefix with random blocks.
func extendChain(prefix []uint64) []uint64 {
	chain := make([]uint64, chainBlocks)
	for i := copy(chain, prefix); i < len(chain); i++ {
		chain[i] = rand.Uint64()
	}
	return chain
}

func (f *routingFleet) request(kind routingKind) *query.Request {
	return &query.Request{Model: model, Phase: kind.phase, Chain: extendChain(kind.known(f)), Bytes: int64(chainBlocks * f.router.BlockSize())}
}

// medianRound returns the one of three rounds that has the middle p99.
func (f *routingFleet) medianRound(ctx context.Context, kind routingKind, goroutines int) (_ *load.Histogram, err error) {
	var rounds [3]*load.Histogram
	for i := range rounds {
		if rounds[i], err = f.measure(ctx, kind, goroutines, decisions); err != nil {
			return nil, err
		}
	}
	slices.SortFunc(rounds[:], func(a, b *load.Histogram) int { return cmp.Compare(a.Quantile(0.99), b.Quantile(0.99)) })
	return rounds[1], nil
}

// measure times count decisions. As many requests as there are backends are open at any time, so
// that loads are not all zero.
//
// The router walks a prompt's chain through the block map, chooses a backend, and reserves the request there. Ticket.Begin stands
// for the first output, at which the map learns the chain, and Close for the end of the request.
func (f *routingFleet) measure(ctx context.Context, kind routingKind, goroutines, count int) (*load.Histogram, error) {
	results := make([]load.Result, goroutines)
	var running sync.WaitGroup
	for i := range results {
		running.Go(func() { results[i] = f.decide(ctx, kind, count/goroutines, len(f.backends)/goroutines) })
	}
	running.Wait()
	var total load.Result
	for i := range results {
		total.Merge(&results[i])
	}
	return &total.Latency, cmp.Or(total.Err, ctx.Err())
}

func (f *routingFleet) decide(ctx context.Context, kind routingKind, count, maxOpen int) (res load.Result) {
	var open []*ticket.Ticket
	for range count {
		request := f.request(kind)
		began := time.Now()
		ticket, err := f.router.Route(ctx, request, f.backends)
		res.Latency.Add(time.Since(began))
		if res.Err = err; err != nil {
			break
		}
		ticket.Begin()
		if open = append(open, ticket); len(open) > maxOpen {
			open[0].Close()
			open = open[1:]
		}
	}
	for _, ticket := range open {
		ticket.Close()
	}
	return res
}
