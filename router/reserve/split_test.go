package reserve_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/queue/room"
	"kvca/router/reserve"
	"kvca/router/routertest"
	"kvca/router/tables"
	"kvca/state/cbr"
	"kvca/state/ledger"
)

// newPair makes the prefill engine a and the decode engine b.
func newPair(t *testing.T, transfer fleet.Transfer, edit func(*router.Config)) *routertest.Rig {
	g := routertest.New(t, 2, edit)
	g.Members[0].SetRole(fleet.RolePrefill, transfer)
	g.Members[1].SetRole(fleet.RoleDecode, transfer)
	return g
}

func splittable(messages ...string) *query.Request {
	r := routertest.Request(cbr.FollowUp, messages...)
	r.MaySplit = true
	return r
}

func TestRequestIsSplitWhereThePairIsCheaper(t *testing.T) {
	for name, c := range map[string]struct {
		bytes, answers, atPrefill int
		edit                      func(*router.Config)
		want                      string
	}{
		"long prompt, many answers": {100_000, 30, 0, nil, "a"},
		"another policy":            {100_000, 30, 0, func(c *router.Config) { c.Policy = "round-robin" }, "a"},
		"idle decode engine":        {100_000, 0, 0, nil, ""},
		"short prompt":              {200, 30, 0, nil, ""},
		"busy prefill engine":       {100_000, 30, 2000, nil, ""},
		"slow network":              {100_000, 30, 0, func(c *router.Config) { c.Split.TransferRate = 1e8 }, ""},
		"longer than the lease":     {900_000, 30, 0, nil, ""},
		"never":                     {100_000, 30, 0, func(c *router.Config) { c.Split.Mode = reserve.SplitNever }, ""},
		"always":                    {200, 0, 0, func(c *router.Config) { c.Split.Mode = reserve.SplitAlways }, "a"},
	} {
		g, req := newPair(t, fleet.Transfer{Group: "nixl"}, c.edit), splittable(routertest.Text(1, c.bytes))
		g.Members[0].SetBypass(int64(c.atPrefill))
		g.Members[1].SetBypass(int64(c.answers))
		explained, _ := g.Explain(req, g.Members)
		ticket := g.MustRoute(req)
		if d := ticket.Decision; d.Backend != "b" || d.Prefill != c.want || explained.Prefill != c.want {
			t.Errorf("%s: decode on %s, prefill on %q, explained as %q; want %q", name, d.Backend, d.Prefill, explained.Prefill, c.want)
		}
		ticket.Close()
	}
}

func TestBatchUsesThePrefillEngineBeforeItWaits(t *testing.T) {
	for mode, want := range map[reserve.SplitMode]string{reserve.SplitByCost: "whole split waits ", reserve.SplitNever: "whole waits waits "} {
		g := newPair(t, fleet.Transfer{Group: "nixl"}, func(c *router.Config) {
			c.Split.Mode = mode
			c.Split.TransferRate = 1e9 // so that no pair is cheaper
		})
		g.SetMaxActive(fleet.AutoMaxActive)
		got := ""
		for i := range 3 {
			req := routertest.OfPriority(room.Last, routertest.Text(i+1, 20_000))
			req.MaySplit = true
			switch ticket, err := g.Route(t.Context(), req, g.Members); {
			case err != nil:
				got += "waits "
			case ticket.Prefill != nil:
				got += "split "
				t.Cleanup(ticket.Close)
			default:
				got += "whole "
				t.Cleanup(ticket.Close)
			}
		}
		if got != want {
			t.Errorf("split %s: got %q, want %q", mode, got, want)
		}
	}
}

func TestPrefillRequestIsPendingUntilItIsClearlyLate(t *testing.T) {
	g := newPair(t, fleet.Transfer{Group: "nixl"}, func(c *router.Config) { c.Split.Mode = reserve.SplitAlways })
	g.SetMaxActive(fleet.AutoMaxActive)
	req := routertest.OfPriority(room.Last, routertest.Text(1, 20_000)) // 0.5 s at the assumed speed
	req.MaySplit = true
	defer g.MustRoute(req).Close()
	for _, isPending := range []bool{true, false} {
		g.Clock += 700 * time.Millisecond
		g.EndDuePrefills()
		if novel := g.Ledger.Occupancy(0).Novel; (novel > 0) != isPending {
			t.Errorf("after %v the prefill engine has %d bytes to compute", g.Clock, novel)
		}
	}
}

func TestRequestThatFillsTheMemoryUsesAFreePrefillEngine(t *testing.T) {
	for name, c := range map[string]struct {
		priority     room.Priority
		memory       int
		transferRate float64
		atPrefill    int // bytes
		want         bool
	}{
		"the last of the memory": {room.Alone, 28_000, 2e9, 0, true},
		"busy prefill engine":    {room.Alone, 28_000, 2e9, 42_000, false},
		"memory to spare":        {room.Alone, 100_000, 2e9, 0, false},
		"slow network":           {room.Alone, 28_000, 1e8, 0, false},
		"a chat":                 {room.First, 28_000, 2e9, 0, false},
	} {
		g := newPair(t, fleet.Transfer{Group: "nixl"}, func(cfg *router.Config) { cfg.Split.TransferRate = c.transferRate })
		g.SetMaxActive(fleet.AutoMaxActive)
		g.DescribeAll(fleet.Capacity{GPUTokens: c.memory})
		for i := range 5 {
			g.Decoding(routertest.OfPriority(c.priority, routertest.Text(i+1, 20_000)))
		}
		if c.atPrefill > 0 {
			pending := routertest.OfPriority(c.priority, routertest.Text(8, c.atPrefill))
			pending.Pin = g.Members[0]
			t.Cleanup(g.MustRoute(pending).Close)
		}
		req := routertest.OfPriority(c.priority, routertest.Text(9, 20_000))
		req.MaySplit = true
		ticket := g.MustRoute(req)
		if got := ticket.Prefill != nil; got != c.want {
			t.Errorf("%s: split is %v", name, got)
		}
		ticket.Close()
	}
}

// All decode engines share the prefill engine's queue, so joining it costs more than the wait
// alone. By the wait alone, the prompt would be split once the decode engine runs 14 responses.
func TestSplitJoinsAPrefillQueueOnlyForAClearGain(t *testing.T) {
	g := newPair(t, fleet.Transfer{Group: "nixl"}, nil)
	g.Members[1].SetBypass(100)
	queued := g.MustRoute(splittable(routertest.Text(2, 100_000)))
	defer queued.Close()
	for answers, want := range map[int64]string{17: "", 25: "a"} {
		g.Members[1].SetBypass(answers)
		if d, _ := g.Explain(splittable(routertest.Text(1, 20_000)), g.Members); d.Prefill != want {
			t.Errorf("beside %d answers: prefill on %q, want %q", answers, d.Prefill, want)
		}
	}
}

func TestPrefillAndDecodeHaveTheirOwnLoadAndBothLearn(t *testing.T) {
	g := newPair(t, fleet.Transfer{Group: "nixl"}, nil)
	g.Members[1].SetBypass(30)
	expect := func(prefill, decode ledger.Load) {
		t.Helper()
		if p, d := g.Ledger.Load(0), g.Ledger.Load(1); p != prefill || d != decode {
			t.Errorf("loads %+v and %+v, want %+v and %+v", p, d, prefill, decode)
		}
	}
	ticket := g.MustRoute(splittable(routertest.Text(1, 51_200)))
	expect(ledger.Load{Novel: 51_200, Active: 1}, ledger.Load{Active: 1})
	ticket.Prefill.Begin()
	ticket.Prefill.Close()
	expect(ledger.Load{}, ledger.Load{Active: 1})
	ticket.Begin()
	ticket.Close()
	d, _ := g.Explain(splittable(routertest.Text(1, 51_200), routertest.Text(2, 200)), g.Members)
	if d.Prefill != "" || d.Candidates[0].MatchedBlocks != 100 || d.Candidates[1].MatchedBlocks != 100 {
		t.Errorf("the next turn: %v", &d)
	}
}

func TestEngineWithoutItsPartner(t *testing.T) {
	always := func(c *router.Config) { c.Split.Mode = reserve.SplitAlways }
	for lost := range 2 {
		g := newPair(t, fleet.Transfer{Group: "nixl"}, always)
		g.Members[lost].SetStanding(fleet.Unhealthy)
		if d, err := g.Explain(splittable("a"), g.Members); err != nil || d.Backend != routertest.BackendName(1-lost) || d.Prefill != "" {
			t.Errorf("without %s: %v, %v", routertest.BackendName(lost), &d, err)
		}
		g = newPair(t, fleet.Transfer{Group: "sglang", Required: true}, nil)
		g.Members[lost].SetStanding(fleet.Unhealthy)
		if _, err := g.Explain(splittable("a"), g.Members); !errors.Is(err, router.ErrNoBackend) {
			t.Errorf("without %s an engine that needs it gave %v", routertest.BackendName(lost), err)
		}
	}
	g := newPair(t, fleet.Transfer{Group: "one version"}, always)
	g.Members[0].SetRole(fleet.RolePrefill, fleet.Transfer{Group: "another"})
	if d, _ := g.Explain(splittable("a"), g.Members); d.Backend != "b" || d.Prefill != "" {
		t.Errorf("engines of two groups: %v", &d)
	}
}

// busierAtOwner grants backend number 0 at a score that this node did not know of.
type busierAtOwner struct{ tables.Loads }

func (l busierAtOwner) Reserve(ctx context.Context, o *ledger.Order) ledger.Grant {
	g := l.Loads.Reserve(ctx, o)
	if o.Candidates[g.Index].Backend == 0 {
		g.Score += 1e9
	}
	return g
}

// The queue counts only the decode engines' slots, so nothing would limit such requests on a
// prefill engine.
func TestUnsplitRequestPrefersTheDecodeEngineOfAPair(t *testing.T) {
	for _, standing := range []fleet.Standing{fleet.Available, fleet.Broken} {
		g := newPair(t, fleet.Transfer{Group: "sglang", Required: true}, nil)
		prefill, decode := g.Members[0], g.Members[1]
		prefill.SetStanding(standing)
		decode.SetStanding(standing)
		for i := range 4 {
			ticket := g.MustRoute(routertest.Request(cbr.Bootstrap, routertest.Text(i, 2000)))
			t.Cleanup(ticket.Close)
			if ticket.Backend != decode {
				t.Errorf("%v: request %d went to the prefill engine", standing, i)
			}
		}
		retry := routertest.Request(cbr.Bootstrap, routertest.Text(0, 2000))
		retry.Tried = []*fleet.Backend{decode}
		if at := g.Serve(retry); at != prefill.ID {
			t.Errorf("%v: a retry went to %s, want the prefill engine", standing, at)
		}
	}
}

func TestDecodeIsReleasedWhenPrefillIsRejected(t *testing.T) {
	g := routertest.NewOnLoads(t, 2, nil, func(l tables.Loads) tables.Loads { return busierAtOwner{l} })
	g.Members[0].SetRole(fleet.RolePrefill, fleet.Transfer{Group: "nixl"})
	g.Members[1].SetRole(fleet.RoleDecode, fleet.Transfer{Group: "nixl"})
	g.Members[1].SetBypass(30)
	ticket := g.MustRoute(splittable(routertest.Text(1, 100_000)))
	defer ticket.Close()
	if load := g.Ledger.Load(1); ticket.Prefill != nil || g.Ledger.Held() != 1 || load != (ledger.Load{Novel: 100_000, Active: 1}) {
		t.Errorf("%v, with %d reservations and %+v on the decode engine", &ticket.Decision, g.Ledger.Held(), load)
	}
}

func TestSessionsSpreadOverPrefillEngines(t *testing.T) {
	g := routertest.New(t, 4, nil)
	transfer := fleet.Transfer{Group: "sglang", Required: true}
	for _, b := range g.Members {
		b.SetRole(fleet.RolePrefill, transfer)
	}
	g.Members[3].SetRole(fleet.RoleDecode, transfer)
	seen := map[string]bool{}
	for agent := 1; agent <= 3; agent++ {
		req := routertest.AgentRequest(agent, cbr.Bootstrap, routertest.Text(0, 60_000), routertest.Text(agent, 200))
		req.MaySplit = true
		ticket := g.MustRoute(req)
		ticket.Prefill.Begin()
		ticket.Begin()
		ticket.Close()
		seen[ticket.Decision.Prefill] = true
	}
	if len(seen) != 3 {
		t.Errorf("three agents with one system prompt are computed on %v", seen)
	}
}
