package policy_test

import (
	"strings"
	"testing"
	"time"

	"kvca/router"
	"kvca/router/estimate"
	"kvca/router/fleet"
	"kvca/router/policy"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/router/ticket"
	"kvca/state/cbr"
)

// If the queues are equal, new conversations go where they evict the least.
func TestNovelWorkGoesWhereThereIsRoom(t *testing.T) {
	g := routertest.New(t, 2, nil)
	full, roomy := g.Members[0], g.Members[1]
	g.SetCache(full, 1280, 16)
	g.SetCache(roomy, 1_000_000, 16)
	roomy.SetStanding(fleet.Unhealthy)
	for i := range 4 {
		g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(i, 2100)))
	}
	roomy.SetStanding(fleet.Available)
	g.Clock += pressureCacheTime
	if _, isFull := g.Blocks.Age(full.Number, g.Clock); !isFull {
		t.Fatal("the first backend's cache has room")
	}
	for i := range 20 {
		if at := g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(50+i, 2100))); at != roomy.ID {
			t.Fatalf("conversation %d went to %s, whose cache is full", i, at)
		}
	}
}

// A request leaves its cached prefix to avoid a queue if other backends are idle. If all are busy,
// it stays, because saved prefill is what the fleet needs most.
func TestAPrefixIsWorthMoreWhereAllAreBusy(t *testing.T) {
	const backlog, lead, prompt = 30, 40_000, 8192
	leaves := func(everywhere int) bool {
		g := routertest.New(t, 2, func(c *router.Config) { c.ActiveBytes = 0 })
		req := routertest.Request(cbr.Bootstrap, routertest.Text(1, prompt))
		holder := g.Serve(req)
		var open []*ticket.Ticket
		busy := func(b *fleet.Backend, bytes int) {
			req := routertest.Request(cbr.Bootstrap, routertest.Text(100+len(open), bytes))
			req.Pin = b
			open = append(open, g.MustRoute(req))
		}
		for _, b := range g.Members {
			for range everywhere {
				busy(b, 1000)
			}
			if b.ID == holder {
				busy(b, lead)
			}
		}
		at := g.Serve(req)
		for _, ticket := range open {
			ticket.Close()
		}
		return at != holder
	}
	if !leaves(0) {
		t.Errorf("%d bytes of prefix were kept behind a queue of %d, with the other backend idle", prompt, lead)
	}
	if leaves(backlog) {
		t.Errorf("%d bytes of prefix were computed again with %d requests everywhere", prompt, backlog)
	}
}

// Of two idle backends, a new conversation goes to the faster one. A follow-up still goes to the
// backend that has it cached.
func TestAnIdleFasterBackendIsPreferred(t *testing.T) {
	g := routertest.New(t, 2, nil)
	g.Members[0].SetSpeed(0.5)
	for i := range 10 {
		if at := g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(i, 2100))); at != g.Members[1].ID {
			t.Fatalf("conversation %d went to the slower backend", i)
		}
	}
	g.Members[1].SetStanding(fleet.Unhealthy)
	g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(50, 2100)))
	g.Members[1].SetStanding(fleet.Available)
	if at := g.Serve(routertest.Request(cbr.FollowUp, routertest.Text(50, 2100), routertest.Text(51, 300))); at != g.Members[0].ID {
		t.Error("a follow-up left the slower backend, which holds it")
	}
}

// If running requests fill an engine's KV cache, the next request has to wait.
func TestNewWorkAvoidsACacheFullOfRequests(t *testing.T) {
	g := routertest.New(t, 2, nil)
	crowded := g.Members[0]
	req := routertest.Request(cbr.Bootstrap, routertest.Text(1, 2100))
	req.Pin = crowded
	var open []*ticket.Ticket
	for range 10 {
		open = append(open, g.MustRoute(req))
		open[len(open)-1].Begin()
	}
	crowded.SetUsage(0.95, 10) // the cache fits nine requests
	g.Members[1].SetBypass(9)  // otherwise equally loaded
	for i := range 10 {
		if at := g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(10+i, 2100))); at == crowded.ID {
			t.Fatalf("conversation %d went to the full one", i)
		}
	}
	crowded.SetUsage(0.3, 10)
	if room := factsOf(crowded).Room; room != 0 {
		t.Errorf("room for %d requests in a cache that is mostly free", room)
	}
	for _, ticket := range open {
		ticket.Close()
	}
}

// Of equal backends, the one in the gateway's zone is chosen. A cached prefix in the other zone, or
// a queue in this one, outweighs the distance.
func TestTheOwnZoneComesFirstWhereTheCostAllows(t *testing.T) {
	g := routertest.New(t, 2, nil)
	far, near := g.Members[0], g.Members[1]
	far.SetRemote(true)
	for i := range 10 {
		if at := g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(i, 2100))); at != near.ID {
			t.Fatalf("conversation %d went to the other zone", i)
		}
	}
	near.SetStanding(fleet.Unhealthy)
	g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(50, 4200)))
	near.SetStanding(fleet.Available)
	if at := g.Serve(routertest.Request(cbr.FollowUp, routertest.Text(50, 4200), routertest.Text(51, 300))); at != far.ID {
		t.Error("a follow-up left the backend of the other zone, which holds it")
	}
	near.SetBypass(20)
	if at := g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(60, 2100))); at != far.ID {
		t.Error("a queue of 20 at home is dearer than the way")
	}
}

func TestZonesCountNothingWhereTheyAreSwitchedOff(t *testing.T) {
	g := routertest.New(t, 2, func(c *router.Config) { c.Cost.CrossZone = 0 })
	g.Members[0].SetRemote(true)
	served := map[string]int{}
	for i := range 50 {
		served[g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(i, 2100)))]++
	}
	if len(served) != 2 {
		t.Errorf("served by %v, want both", served)
	}
}

func TestOnlyAKnownRuleCanBeDisabled(t *testing.T) {
	c := router.DefaultConfig()
	c.Cost.Without = "queues"
	if err := c.Validate(); err == nil || !strings.Contains(err.Error(), "queue, ") {
		t.Errorf("error %v, want one that lists the rules", err)
	}
}

// A non-streaming request counts as queued prefill until it ends, so the backends' queues differ by
// chance, as their request counts do.
func TestAFollowUpStaysWhileQueuesDifferByChance(t *testing.T) {
	for _, c := range []struct {
		loads []int
		stays bool
	}{{[]int{6, 2, 4, 4}, true}, {[]int{12, 1, 2, 1}, false}} {
		g := routertest.New(t, 4, nil)
		prompt, question := routertest.Text(0, 4096), routertest.Text(1, 200)
		g.Generate(routertest.Request(cbr.Bootstrap, "a question"), 100)
		for i, b := range g.Members {
			g.Start(routertest.Request(cbr.Bootstrap, prompt, routertest.Text(10+i, 600)), b).Close()
		}
		g.Start(routertest.Request(cbr.Bootstrap, prompt, question), g.Members[0]).Close()
		for i, b := range g.Members {
			for range c.loads[i] {
				other := routertest.Request(cbr.Bootstrap, prompt, routertest.Text(g.Random.Int(), 1000))
				other.Pin = b
				t.Cleanup(g.MustRoute(other).Close)
			}
		}
		at := g.Serve(routertest.Request(cbr.FollowUp, prompt, question, routertest.Text(2, 700), routertest.Text(3, 200)))
		if stays := at == g.Members[0].ID; stays != c.stays {
			t.Errorf("with the loads %v a follow-up of the first backend went to %s", c.loads, at)
		}
	}
}

func factsOf(b *fleet.Backend) fleet.Facts {
	facts, _ := fleet.ReadFacts(nil, []*fleet.Backend{b})
	return facts[0]
}

// pressureCacheTime is how long it takes until routing sees a change in cache pressure.
const pressureCacheTime = 250 * time.Millisecond

func TestRequestWithoutInferenceNeitherPaysForNorCountsAsAModelLoad(t *testing.T) {
	g := routertest.New(t, 1, nil)
	capacity := routertest.SlotCache(1)
	capacity.Loaded = fleet.Sourced[[]string]{Value: []string{"other"}, From: fleet.FromEngine}
	g.DescribeAll(capacity)
	show := &query.Request{Model: "m", Work: query.WorkNone}
	d, err := g.Explain(show, g.Members)
	if err != nil || d.Candidates[0].Cost > 1000 {
		t.Errorf("decision %v, error %v: want no cost for loading", &d, err)
	}
	g.Serve(show)
	if g.Members[0].HasLoaded("m") {
		t.Error("the model counts as loaded")
	}
}

func TestModelLoadResetsTheWaitingTimeThatJustifiedIt(t *testing.T) {
	g := routertest.New(t, 3, nil)
	empty := routertest.SlotCache(1)
	empty.Loaded = fleet.Sourced[[]string]{Value: nil, From: fleet.FromEngine}
	g.DescribeAll(empty)
	g.Members[0].Describe(routertest.SlotCache(1))
	g.Members[0].SetBypass(2)
	loaded := "a"
	for user := 0; loaded == "a" && user < 10; user++ {
		loaded = g.Serve(routertest.NewChat(user, "system").Next())
	}
	d, err := g.Explain(routertest.NewChat(99, "system").Next(), g.Members)
	if err != nil || loaded == "a" {
		t.Fatalf("no second server has loaded the model: %v", err)
	}
	for _, c := range d.Candidates {
		if whole := policy.DefaultLoadSeconds * estimate.DefaultPrefillRate; c.Backend != "a" && c.Backend != loaded && float64(c.Cost) < whole {
			t.Errorf("the third server costs %v, want at least a whole load, %v", c.Cost, whole)
		}
	}
}
