package router_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/plan"
	"kvca/router/routertest"
	"kvca/router/ticket"
	"kvca/state/cbr"
	"kvca/state/ledger"
)

func TestBootstrapRequestsSpreadOverTheLeastLoaded(t *testing.T) {
	for _, policy := range []string{"cost", "two-phase", "least-request", "round-robin", "weighted", "bounded-hash"} {
		t.Run(policy, func(t *testing.T) {
			g := routertest.New(t, 4, func(c *router.Config) { c.Policy = policy })
			var open []*ticket.Ticket
			seen := map[string]int{}
			for i := range 40 {
				ticket := g.MustRoute(routertest.Request(cbr.Bootstrap, routertest.Text(i, 2000)))
				open = append(open, ticket)
				seen[ticket.Backend.ID]++
			}
			least, most := 8, 12
			if policy == "bounded-hash" {
				least, most = 5, 13 // at most 25 % above the mean
			}
			for _, b := range g.Members {
				if n := seen[b.ID]; n < least || n > most {
					t.Errorf("%s got %d of 40 requests at once: %v", b.ID, n, seen)
				}
			}
			for _, ticket := range open {
				ticket.Close()
			}
		})
	}
}

// A burst with one prefix that is routed before any response must not scatter, because prompts in
// flight count as cached.
func TestABurstStaysTogetherBeforeTheFirstAnswer(t *testing.T) {
	g := routertest.New(t, 8, nil)
	prefix := routertest.Text(1, 60_000)
	var open []*ticket.Ticket
	at := map[string]int{}
	for i := range 3 {
		ticket := g.MustRoute(routertest.Request(cbr.Bootstrap, prefix, routertest.Text(10+i, 500)))
		open, at[ticket.Backend.ID] = append(open, ticket), at[ticket.Backend.ID]+1
	}
	for _, ticket := range open {
		ticket.Close()
	}
	if len(at) != 1 {
		t.Errorf("three requests with one 60 kB prefix went to %v", at)
	}
}

func TestAPrefixWhoseBackendIsBusyIsComputedElsewhere(t *testing.T) {
	g := routertest.New(t, 2, nil)
	prefix := routertest.Text(1, 4096)
	holder := g.Serve(routertest.Request(cbr.Bootstrap, prefix))
	var open []*ticket.Ticket
	for i := range 2 { // two long prefills, one on each
		open = append(open, g.MustRoute(routertest.Request(cbr.Bootstrap, routertest.Text(50+i, 400_000))))
	}
	for _, ticket := range open {
		if ticket.Backend.ID != holder {
			ticket.Close()
		}
	}
	req := routertest.Request(cbr.FollowUp, prefix, routertest.Text(2, 100))
	ticket := g.MustRoute(req)
	if ticket.Backend.ID == holder || ticket.Decision.Reason != plan.ReasonLoadOverride {
		t.Errorf("went to %s for %s; %s holds the prefix behind a 400 kB prefill", ticket.Backend.ID, ticket.Decision.Reason, holder)
	}
	ticket.Close()
	for _, ticket := range open {
		ticket.Close()
	}
}

func TestSpeedAndBypassCount(t *testing.T) {
	g := routertest.New(t, 2, nil)
	g.Members[0].SetSpeed(3)
	var open []*ticket.Ticket
	at := map[string]int{}
	for i := range 40 {
		ticket := g.MustRoute(routertest.Request(cbr.Bootstrap, routertest.Text(i, 2000)))
		open, at[ticket.Backend.ID] = append(open, ticket), at[ticket.Backend.ID]+1
	}
	if at["a"] < 28 || at["a"] > 32 {
		t.Errorf("a backend three times as fast got %d of 40", at["a"])
	}
	for _, ticket := range open {
		ticket.Close()
	}
	g.Members[0].SetSpeed(1)
	g.Members[0].SetBypass(5)
	if id := g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(99, 2000))); id != "b" {
		t.Errorf("went to %s, which runs five requests of somebody else", id)
	}
}

func TestExplainHasNoSideEffects(t *testing.T) {
	g := routertest.New(t, 3, nil)
	holder := g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(1, 4096)))
	g.Members[0].SetStanding(fleet.Draining)
	if holder == "a" {
		g.Members[0].SetStanding(fleet.Available)
		g.Members[1].SetStanding(fleet.Draining)
	}
	before := g.Blocks.Stats()
	req := routertest.Request(cbr.FollowUp, routertest.Text(1, 4096), routertest.Text(2, 1000))
	var last plan.Decision
	for range 20 {
		d, err := g.Explain(req, g.Members)
		if err != nil {
			t.Fatal(err)
		}
		last = d
	}
	if last.Backend != holder || last.MatchedBlocks != 8 || len(last.Candidates) != 3 {
		t.Errorf("decision %+v", last)
	}
	for _, c := range last.Candidates {
		want := map[string]string{holder: "chosen"}[c.Backend]
		if want == "" && !c.Eligible {
			want = "draining"
		} else if want == "" {
			want = "costs more"
		}
		if c.Why != want {
			t.Errorf("%s: %q, want %q", c.Backend, c.Why, want)
		}
	}
	if g.Blocks.Stats() != before || g.Ledger.Held() != 0 || g.Ledger.Counters().Granted != 1 {
		t.Errorf("explaining changed something: %+v, %+v", g.Blocks.Stats(), g.Ledger.Counters())
	}
}

func TestReusedBackendNumberInheritsNothing(t *testing.T) {
	g := routertest.New(t, 1, nil)
	old := g.Members[0]
	req := routertest.Request(cbr.Bootstrap, routertest.Text(1, 4096))
	ticket := g.MustRoute(req)
	ticket.Begin()
	g.Remove(old)
	next, err := g.Add("next")
	if err != nil {
		t.Fatal(err)
	}
	if next.Number != old.Number {
		t.Fatalf("slot %d, want the free one, %d", next.Number, old.Number)
	}
	next.SetStanding(fleet.Available)
	g.Members = []*fleet.Backend{next}
	ticket.Close()
	d, err := g.Explain(req, g.Members)
	if err != nil || d.MatchedBlocks != 0 || g.Ledger.Load(next.Number) != (ledger.Load{}) {
		t.Errorf("the new backend inherited: %+v, %+v, %v", d, g.Ledger.Load(next.Number), err)
	}
}

// An image becomes a few hundred to many thousand tokens, regardless of the request's size in
// bytes.
func TestBytesPerTokenIsNotLearnedFromPromptsWithMedia(t *testing.T) {
	g := routertest.New(t, 1, nil)
	b := g.Members[0]
	g.SetCache(b, 1280, 16)
	held := func() int { return g.Blocks.Held(b.Number) }
	for i := range 20 {
		g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(i, 2100)))
	}
	before := held()
	for _, tokens := range []int64{100, 10_000} {
		req := routertest.Request(cbr.Bootstrap, routertest.Text(99, 2100))
		req.Media = true
		ticket := g.MustRoute(req)
		ticket.Begin()
		ticket.Observe(tokens, 0)
		ticket.Close()
	}
	if got := held(); got != before || before == 0 {
		t.Errorf("%d locations after pictures, %d before", got, before)
	}
}

func TestPoliciesPerModel(t *testing.T) {
	g := routertest.New(t, 2, func(c *router.Config) { c.Policies = map[string]string{"m": "round-robin"} })
	one, two := g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(1, 600))), g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(1, 600)))
	if one == two {
		t.Errorf("round-robin took %s twice", one)
	}
	if g.PolicyOf("other") != "cost" {
		t.Errorf("the other model has %s", g.PolicyOf("other"))
	}
}

func TestConfigurationErrorsAreReportedAllAtOnce(t *testing.T) {
	c := router.DefaultConfig()
	c.BlockSize, c.Policy, c.Policies = 12, "best", map[string]string{"m": "worst"}
	err := c.Validate()
	for _, want := range []string{"12", `"best"`, `"worst"`} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v does not name %s", err, want)
		}
	}
}

// Forty concurrent requests over eight idle backends must give five each, in any interleaving.
func TestChoosingABackendIsAtomic(t *testing.T) {
	g := routertest.New(t, 8, func(c *router.Config) { c.Rand = locked(c.Rand) })
	tickets := make([]*ticket.Ticket, 40)
	var wg sync.WaitGroup
	for i := range tickets {
		wg.Go(func() { tickets[i] = g.MustRoute(routertest.Request(cbr.Bootstrap, routertest.Text(i, 2000))) })
	}
	wg.Wait()
	at := map[string]int{}
	for _, ticket := range tickets {
		at[ticket.Backend.ID]++
		ticket.Close()
	}
	for _, b := range g.Members {
		if at[b.ID] != 5 {
			t.Errorf("%v: want five each", at)
			break
		}
	}
}

func locked(f func() uint64) func() uint64 {
	var mu sync.Mutex
	return func() uint64 {
		mu.Lock()
		defer mu.Unlock()
		return f()
	}
}

func TestRunVacuumsUntilItsContextEnds(t *testing.T) {
	longtest.SkipIfShort(t)
	g := routertest.New(t, 1, func(c *router.Config) { c.Now = func() time.Duration { return time.Hour } })
	g.Blocks.Learn(0, g.Blocks.Generation(0), []uint64{1, 2, 3}, 0)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { g.Run(ctx); close(done) }()
	for end := time.Now().Add(10 * time.Second); g.Blocks.Stats().Locations > 0; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("expired locations stay")
		}
	}
	cancel()
	simtest.Receive(t, done)
}

func BenchmarkRoute(b *testing.B) {
	for _, backends := range []int{8, 1000, 4000} {
		for _, hot := range []bool{false, true} {
			b.Run(fmt.Sprintf("backends=%d/hot=%v", backends, hot), func(b *testing.B) {
				g := routertest.New(b, backends, nil)
				prefix := routertest.Text(1, 32<<10)
				if hot { // every backend holds the prefix
					chain := routertest.Request(cbr.Bootstrap, prefix).Chain
					for _, m := range g.Members {
						g.Blocks.Learn(m.Number, g.Blocks.Generation(m.Number), chain, 0)
					}
				}
				req := routertest.Request(cbr.FollowUp, prefix, routertest.Text(2, 300))
				b.ReportAllocs()
				for b.Loop() {
					t, err := g.Route(context.Background(), req, g.Members)
					if err != nil {
						b.Fatal(err)
					}
					t.Begin()
					t.Observe(8000, 4000)
					t.Account(8000, 4000, 0)
					t.Close()
				}
			})
		}
	}
}

// BenchmarkRouteBusy decides among backends that all have requests and a mirror.
func BenchmarkRouteBusy(b *testing.B) {
	g := routertest.New(b, 1000, nil)
	for i, m := range g.Members {
		g.SetCache(m, 100_000, 0)
		for k := range 1 + i%3 {
			g.Start(routertest.Request(cbr.Bootstrap, routertest.Text(10*i+k, 2000)), m)
		}
	}
	req := routertest.Request(cbr.FollowUp, routertest.Text(1, 32<<10), routertest.Text(2, 300))
	b.ReportAllocs()
	for b.Loop() {
		g.Serve(req)
	}
}
