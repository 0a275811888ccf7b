package ticket_test

import (
	"testing"
	"time"

	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/router/ticket"
	"kvca/state/cbr"
	"kvca/state/session"
)

// usedEngine is a single backend whose cache of 100,000 tokens has filled long ago.
type usedEngine struct{ *routertest.Rig }

func newUsedEngine(t *testing.T, layout fleet.Layout) usedEngine {
	e := usedEngine{routertest.New(t, 1, nil)}
	e.DescribeAll(fleet.Capacity{Tokens: fleet.Count(100_000, fleet.FromConfig), Layout: layout})
	e.flood(1)
	return e
}

func (e usedEngine) serve(req *query.Request, prompt, cached int64) ticket.Account {
	e.Clock += time.Second
	return answer(e.MustRoute(req), prompt, cached)
}

// flood evicts all prompts.
func (e usedEngine) flood(seed int) {
	e.serve(routertest.Request(cbr.Bootstrap, routertest.Text(-seed, 800_000)), 200_000, 0)
}

// storeResponse serves a first turn that has 5,000 tokens with its answer.
func (e usedEngine) storeResponse(key session.Key) {
	first := e.MustRoute(routertest.Request(cbr.Bootstrap, routertest.Text(int(key), 19_200)))
	first.NameResponse(key)
	first.ObserveOutput(200)
	answer(first, 4800, 0)
}

// storedTurn adds 400 bytes to a stored response.
func storedTurn(previous session.Key) *query.Request {
	req := routertest.Request(cbr.FollowUp, routertest.Text(2, 400))
	req.PartialPrompt = true
	req.AddedBytes = 400
	req.PreviousResponse = previous
	return req
}

// instructions have 1,200 tokens.
var instructions = routertest.Text(1, 6000)

// question returns the instructions with a new record of 4,000 bytes.
func question(n int) *query.Request {
	return routertest.Request(cbr.Bootstrap, instructions, routertest.Text(100+n, 4000))
}

func TestDenseTextAfterAHitIsNotAnEviction(t *testing.T) {
	for name, c := range map[string]struct {
		recordTokens int64
		isMedia      bool
	}{"prose": {800, false}, "JSON": {2000, false}, "CSV": {4000, false}, "a scanned page": {3800, true}, "a thumbnail": {64, true}} {
		e := newUsedEngine(t, fleet.Layout{BlockTokens: 16})
		ask := func(n int, cached int64) ticket.Account {
			req := question(n)
			req.Media = c.isMedia
			return e.serve(req, 1200+c.recordTokens, cached)
		}
		ask(0, 0)
		for n := 1; n < 5; n++ {
			if got := ask(n, 1200); got.Missed() != 0 {
				t.Errorf("%s, hit %d: got %+v", name, n, got)
			}
		}
		e.flood(2)
		if got := ask(5, 0); got.Evicted != 1200 {
			t.Errorf("%s, after an eviction: got %+v, want 1200 evicted", name, got)
		}
	}
}

func TestBytesPerTokenOfOnePrefixAppliesToAnother(t *testing.T) {
	e := newUsedEngine(t, fleet.Layout{BlockTokens: 16})
	other := func(n int) *query.Request {
		return routertest.Request(cbr.Bootstrap, routertest.Text(2, 6000), routertest.Text(200+n, 4000))
	}
	e.serve(other(0), 3200, 0)
	e.flood(2)
	e.serve(question(0), 3200, 0)
	e.serve(question(1), 3200, 1200)
	if got := e.serve(other(1), 3200, 0); !routertest.Within(float64(got.Evicted), 1200, 0.05) {
		t.Errorf("got %+v, want about 1200 evicted", got)
	}
}

func TestHitOnTheSystemTextAloneShowsThatTheDocumentIsMissed(t *testing.T) {
	e := newUsedEngine(t, fleet.Layout{BlockTokens: 16})
	e.serve(question(0), 2000, 0)
	e.serve(question(1), 2000, 1200)
	again := routertest.Request(cbr.Bootstrap, instructions, routertest.Text(101, 4000), routertest.Text(7, 600))
	if got := e.serve(again, 2120, 1200); got.Missed() != 800 {
		t.Errorf("got %+v, want 800 missed", got)
	}
}

// A node that has just started does not know everything that the engine has cached.
func TestOneLongerHitDoesNotMakeLaterHitsEvictions(t *testing.T) {
	e := newUsedEngine(t, fleet.Layout{BlockTokens: 16})
	e.Clock += time.Minute
	for n, cached := range []int64{0, 2400, 1200, 1200} {
		if got := e.serve(question(n), 3200, cached); got.Missed() != 0 {
			t.Errorf("request %d: got %+v", n, got)
		}
	}
}

func TestMissIsRoundedDownToWholeBlocks(t *testing.T) {
	first := []string{routertest.Text(1, 4000)}
	second := append(first, "an answer", routertest.Text(2, 600))
	for cached, missed := range map[int64]int64{528: 0, 0: 528} {
		e := newUsedEngine(t, fleet.Layout{BlockTokens: 528})
		e.serve(routertest.Request(cbr.Bootstrap, first...), 1000, 0)
		if got := e.serve(routertest.Request(cbr.FollowUp, second...), 1152, cached); got.Missed() != missed {
			t.Errorf("%d cached: got %+v, want %d missed", cached, got, missed)
		}
	}
}

func TestMissingCheckpointIsNotAnEviction(t *testing.T) {
	e := newUsedEngine(t, fleet.Layout{BlockTokens: 528, Checkpoints: true})
	e.Clock += time.Minute
	e.Members[0].SetUsage(1, 0) // so the cache may be full
	e.serve(question(0), 2000, 0)
	for n := 1; n < 4; n++ {
		if got := e.serve(question(n), 2000, 0); got.Evicted != 0 || got.Lost == 0 {
			t.Errorf("question %d: got %+v", n, got)
		}
	}
}

func TestNewInstructionsBeforeAStoredHistoryAreNotAnEviction(t *testing.T) {
	e := newUsedEngine(t, fleet.Layout{})
	next := storedTurn(1 << 50)
	next.HasNewHead = true
	if got := e.serve(next, 5100, 0); got.Changed != 5000 || got.Missed() != 0 {
		t.Errorf("got %+v", got)
	}
}

func TestStoredHistoryCountsAsSentBefore(t *testing.T) {
	for name, c := range map[string]struct {
		previous                session.Key
		prompt, cached, evicted int64
	}{
		"a hit":                           {1, 5100, 5000, 0},
		"a hit before a large image":      {1, 9000, 5000, 0},
		"an eviction":                     {1, 9000, 1000, 4000},
		"a hit after another node's turn": {2, 5200, 5000, 0},
		"an eviction after that":          {2, 5100, 1000, 4000},
	} {
		e := newUsedEngine(t, fleet.Layout{BlockTokens: 8})
		e.storeResponse(1 << 50)
		if got := e.serve(storedTurn(c.previous<<50), c.prompt, c.cached); got.Evicted != c.evicted || got.Missed() != c.evicted {
			t.Errorf("%s: got %+v, want %d evicted", name, got, c.evicted)
		}
	}
}
