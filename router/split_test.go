package router

import (
	"context"
	"errors"
	"testing"

	"kvca/state/cbr"
	"kvca/state/ledger"
)

// newPair makes the prefill engine a and the decode engine b.
func newPair(t *testing.T, transfer Transfer, edit func(*Config)) *rig {
	g := newRig(t, 2, edit)
	g.members[0].SetRole(RolePrefill, transfer)
	g.members[1].SetRole(RoleDecode, transfer)
	return g
}

func splittable(messages ...string) *Request {
	r := request(cbr.FollowUp, messages...)
	r.MaySplit = true
	return r
}

func TestRequestIsSplitWhereThePairIsCheaper(t *testing.T) {
	for name, c := range map[string]struct {
		bytes, answers, atPrefill int
		edit                      func(*Config)
		want                      string
	}{
		"long prompt, many answers": {100_000, 30, 0, nil, "a"},
		"another policy":            {100_000, 30, 0, func(c *Config) { c.Policy = "round-robin" }, "a"},
		"idle decode engine":        {100_000, 0, 0, nil, ""},
		"short prompt":              {200, 30, 0, nil, ""},
		"busy prefill engine":       {100_000, 30, 2000, nil, ""},
		"slow network":              {100_000, 30, 0, func(c *Config) { c.Split.TransferRate = 1e8 }, ""},
		"longer than the lease":     {900_000, 30, 0, nil, ""},
		"never":                     {100_000, 30, 0, func(c *Config) { c.Split.Mode = SplitNever }, ""},
		"always":                    {200, 0, 0, func(c *Config) { c.Split.Mode = SplitAlways }, "a"},
	} {
		g, req := newPair(t, Transfer{Group: "nixl"}, c.edit), splittable(text(1, c.bytes))
		g.members[0].SetBypass(int64(c.atPrefill))
		g.members[1].SetBypass(int64(c.answers))
		explained, _ := g.Explain(req, g.members)
		ticket := g.route(req)
		if d := ticket.Decision; d.Backend != "b" || d.Prefill != c.want || explained.Prefill != c.want {
			t.Errorf("%s: decode on %s, prefill on %q, explained as %q; want %q", name, d.Backend, d.Prefill, explained.Prefill, c.want)
		}
		ticket.Close()
	}
}

// All decode engines share the prefill engine's queue, so it costs more than its own length. By its length alone,
// the prompt would be split from 14 answers on.
func TestSplitJoinsAPrefillQueueOnlyForAClearGain(t *testing.T) {
	g := newPair(t, Transfer{Group: "nixl"}, nil)
	g.members[1].SetBypass(100)
	queued := g.route(splittable(text(2, 100_000)))
	defer queued.Close()
	for answers, want := range map[int64]string{17: "", 25: "a"} {
		g.members[1].SetBypass(answers)
		if d, _ := g.Explain(splittable(text(1, 20_000)), g.members); d.Prefill != want {
			t.Errorf("beside %d answers: prefill on %q, want %q", answers, d.Prefill, want)
		}
	}
}

func TestEachLegHasItsOwnLoadAndBothLearn(t *testing.T) {
	g := newPair(t, Transfer{Group: "nixl"}, nil)
	g.members[1].SetBypass(30)
	expect := func(prefill, decode ledger.Load) {
		t.Helper()
		if p, d := g.ledger.Load(0), g.ledger.Load(1); p != prefill || d != decode {
			t.Errorf("loads %+v and %+v, want %+v and %+v", p, d, prefill, decode)
		}
	}
	ticket := g.route(splittable(text(1, 51_200)))
	expect(ledger.Load{Novel: 51_200, Active: 1}, ledger.Load{Active: 1})
	ticket.Prefill.Begin()
	ticket.Prefill.Close()
	expect(ledger.Load{}, ledger.Load{Active: 1})
	ticket.Begin()
	ticket.Close()
	d, _ := g.Explain(splittable(text(1, 51_200), text(2, 200)), g.members)
	if d.Prefill != "" || d.Candidates[0].MatchedBlocks != 100 || d.Candidates[1].MatchedBlocks != 100 {
		t.Errorf("the next turn: %v", &d)
	}
}

func TestEngineWithoutItsPartner(t *testing.T) {
	always := func(c *Config) { c.Split.Mode = SplitAlways }
	for lost := range 2 {
		g := newPair(t, Transfer{Group: "nixl"}, always)
		g.members[lost].SetStanding(Unhealthy)
		if d, err := g.Explain(splittable("a"), g.members); err != nil || d.Backend != name(1-lost) || d.Prefill != "" {
			t.Errorf("without %s: %v, %v", name(lost), &d, err)
		}
		g = newPair(t, Transfer{Group: "sglang", Required: true}, nil)
		g.members[lost].SetStanding(Unhealthy)
		if _, err := g.Explain(splittable("a"), g.members); !errors.Is(err, ErrNoBackend) {
			t.Errorf("without %s an engine that needs it gave %v", name(lost), err)
		}
	}
	g := newPair(t, Transfer{Group: "one version"}, always)
	g.members[0].SetRole(RolePrefill, Transfer{Group: "another"})
	if d, _ := g.Explain(splittable("a"), g.members); d.Backend != "b" || d.Prefill != "" {
		t.Errorf("engines of two groups: %v", &d)
	}
}

// busierAtOwner grants the backend in slot 0 at a score that this node did not know of.
type busierAtOwner struct{ Loads }

func (l busierAtOwner) Reserve(ctx context.Context, o *ledger.Order) ledger.Grant {
	g := l.Loads.Reserve(ctx, o)
	if o.Candidates[g.Index].Slot == 0 {
		g.Score += 1e9
	}
	return g
}

// The queue counts only the decode engines' slots, so nothing would limit such requests on a prefill engine.
func TestUnsplitRequestPrefersTheDecodeEngineOfAPair(t *testing.T) {
	for _, standing := range []Standing{Available, Broken} {
		g := newPair(t, Transfer{Group: "sglang", Required: true}, nil)
		prefill, decode := g.members[0], g.members[1]
		prefill.SetStanding(standing)
		decode.SetStanding(standing)
		for i := range 4 {
			ticket := g.route(request(cbr.Bootstrap, text(i, 2000)))
			t.Cleanup(ticket.Close)
			if ticket.Backend != decode {
				t.Errorf("%v: request %d went to the prefill engine", standing, i)
			}
		}
		retry := request(cbr.Bootstrap, text(0, 2000))
		retry.Tried = []*Backend{decode}
		if at := g.serve(retry); at != prefill.ID {
			t.Errorf("%v: a retry went to %s, want the prefill engine", standing, at)
		}
	}
}

func TestDecodeIsGivenBackWhenPrefillIsRefused(t *testing.T) {
	g := newPair(t, Transfer{Group: "nixl"}, nil)
	g.loads = busierAtOwner{g.loads}
	g.members[1].SetBypass(30)
	ticket := g.route(splittable(text(1, 100_000)))
	defer ticket.Close()
	if load := g.ledger.Load(1); ticket.Prefill != nil || g.ledger.Held() != 1 || load != (ledger.Load{Novel: 100_000, Active: 1}) {
		t.Errorf("%v, with %d reservations and %+v on the decode engine", &ticket.Decision, g.ledger.Held(), load)
	}
}

func TestSessionsSpreadOverPrefillEngines(t *testing.T) {
	g := newRig(t, 4, nil)
	transfer := Transfer{Group: "sglang", Required: true}
	for _, b := range g.members {
		b.SetRole(RolePrefill, transfer)
	}
	g.members[3].SetRole(RoleDecode, transfer)
	seen := map[string]bool{}
	for agent := 1; agent <= 3; agent++ {
		req := agentRequest(agent, cbr.Bootstrap, text(0, 60_000), text(agent, 200))
		req.MaySplit = true
		ticket := g.route(req)
		ticket.Prefill.Begin()
		ticket.Begin()
		ticket.Close()
		seen[ticket.Decision.Prefill] = true
	}
	if len(seen) != 3 {
		t.Errorf("three agents with one system prompt are computed on %v", seen)
	}
}
