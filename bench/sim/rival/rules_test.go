package rival

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim/engine"
)

func TestSMGSpillsWhereTheHolderIsFarAboveTheMean(t *testing.T) {
	for _, c := range []struct {
		name          string
		other, holder int
		want          int
	}{
		{"smg", 0, 8, 1}, // 4 above the mean
		{"smg", 0, 9, 0},
		{"smg", 2, 12, 1}, // 5 above the mean, and two standard deviations are 5.3
		{"smg", 2, 13, 0},
		{"smg", 100, 300, 1}, // 1.5 times the mean
		{"smg", 100, 301, 0},
		{"smg-library", 100, 121, 1}, // 1.1 times the mean, but within two standard deviations
		{"smg-library", 100, 145, 0},
	} {
		t.Run(fmt.Sprintf("%s/%d-%d", c.name, c.other, c.holder), func(t *testing.T) {
			r := newRig(t, c.name, 2)
			r.teach(prompt(1, 10), 1)
			r.load(0, c.other)
			r.load(1, c.holder)
			r.only(prompt(1, 10), c.want)
		})
	}
}

func TestSMGFollowsAMatchAboveItsThreshold(t *testing.T) {
	r := newRig(t, "smg", 3)
	r.teach(prompt(1, 10), 2)
	r.load(2, 5)
	r.load(1, 1)
	r.only(fork(1, 2, 3, 10), 0) // .3 is not more than .3
	r.only(fork(1, 2, 4, 10), 2)
}

func TestSMGTakesTheLeastLoadedHolderOfTheLongestPrefix(t *testing.T) {
	r := newRig(t, "smg", 4)
	r.teach(prompt(1, 4), 3)
	r.teach(prompt(1, 8), 1)
	r.load(1, 2)
	r.load(3, 1)
	r.only(prompt(1, 4), 3)
	r.only(prompt(1, 8), 1)
	r.Remove(3)
	r.only(prompt(1, 4), 1)
}

func TestSMGAvoidsOverloadedWorkersUntilItsNextScrape(t *testing.T) {
	r := newRig(t, "smg", 3)
	r.teach(prompt(1, 10), 0)
	r.load(0, 2)
	r.load(1, 1)
	after := func(wait time.Duration, want int) {
		t.Helper()
		r.now += wait
		r.Tick(r.now)
		r.only(prompt(1, 10), want)
	}
	r.engines[0].usage, r.engines[0].waiting = .79, 7
	after(0, 0)
	r.engines[0].usage = .8
	after(9*time.Second, 0)
	after(time.Second, 2)
	r.engines[2].waiting = 8
	after(10*time.Second, 1)
	r.engines[1].usage = 1
	after(10*time.Second, 2) // all are overloaded, and it has the fewest requests
}

func TestSMGTreeIsTrimmedPeriodically(t *testing.T) {
	r := newRig(t, "smg-library", 1) // 10,000 characters: 19 units
	r.route(prompt(1, 30))
	if n := r.gateways[0].belief.byName.Len(); n != 30 {
		t.Fatalf("%d units before the interval, want 30", n)
	}
	r.now = 31 * time.Second
	r.gateways[0].belief.age(r.now)
	b := r.gateways[0].belief
	match := make([]int, 1)
	if b.leading(prompt(1, 30).Names, match); match[0] != 19 {
		t.Errorf("%d units remain at the beginning, want 19", match[0])
	}
}

func TestLLMDSpreadsOnlyRequestsThatComeTogether(t *testing.T) {
	for gap, want := range map[time.Duration]int{0: 4, 5 * time.Millisecond: 1} {
		r := newRig(t, "llm-d", 4)
		pods := make(map[int]bool)
		for own := range uint64(40) {
			pods[r.route(fork(1, 2+own, 5, 10)).Backend] = true
			r.now += gap
		}
		if len(pods) != want {
			t.Errorf("requests that are %v apart went to %d pods, want %d", gap, len(pods), want)
		}
	}
}

func TestLLMDWeighsPrefixQueueAndUsage(t *testing.T) {
	r := newRig(t, "llm-d", 3)
	r.teach(prompt(1, 10), 0)
	set := func(waiting []int, usage []float64) {
		for i, e := range r.engines {
			e.waiting, e.usage = waiting[i], usage[i]
		}
		r.now += time.Second
		r.Tick(r.now)
	}
	set([]int{0, 0, 0}, []float64{0, 0, 0})
	r.only(prompt(1, 10), 0)
	r.among(prompt(2, 10), 0, 1, 2)
	// The longest queue costs the full weight of 2, even if it has only one request. The prefix
	// scores 3 x match against that.
	set([]int{1, 0, 0}, []float64{0, 0, 0})
	r.only(fork(1, 2, 7, 10), 0)
	r.among(fork(1, 2, 6, 10), 1, 2)
	// Queue and usage together outweigh a whole prompt.
	set([]int{4, 0, 3}, []float64{.6, 0, 0})
	r.only(prompt(1, 10), 1)
	set([]int{0, 0, 0}, []float64{.9, .5, .2})
	r.only(prompt(3, 10), 2)
}

func TestFiguresAreAsOldAsTheScrape(t *testing.T) {
	r := newRig(t, "llm-d", 2)
	r.Tick(0)
	r.engines[0].waiting = 5
	r.among(prompt(1, 1), 0, 1)
	r.Tick(49 * time.Millisecond)
	r.among(prompt(1, 1), 0, 1)
	r.Tick(50 * time.Millisecond)
	r.only(prompt(1, 1), 1)
}

func TestColdRequestsRotateInLRUOrder(t *testing.T) {
	r := newRig(t, "llm-d-no-hit-lru", 3)
	for i, want := range []int{0, 1, 2, 0, 1} {
		if got := r.route(prompt(uint64(i+1), 4)).Backend; got != want {
			t.Errorf("cold request %d went to %d, want %d", i, got, want)
		}
	}
	// A hit leaves the order as it is.
	r.now += time.Second
	r.only(prompt(1, 4), 0)
	r.route(prompt(1, 4))
	r.only(prompt(9, 4), 2)
}

func TestAffinityHoldsUntilThePenalty(t *testing.T) {
	r := newRig(t, "llm-d-affinity", 3)
	r.teach(prompt(1, 10), 0)
	r.teach(fork(1, 2, 7, 10), 1)
	r.books.book(0, 0, load{prefill: 286_704}, 0)
	r.only(prompt(1, 10), 0)
	r.only(fork(1, 3, 8, 10), 0) // 8 of 10 are enough
	r.only(fork(1, 3, 7, 10), 1) // 7 are not: 3 to compute against 10
	r.books.book(0, 0, load{prefill: 1}, 0)
	r.only(prompt(1, 10), 1) // its partial match still counts
	r.books.book(0, 1, load{prefill: 10*unit + 1}, 0)
	r.only(prompt(1, 10), 2)
	r.books.book(0, 2, load{prefill: 1}, 0)
	r.only(prompt(1, 10), 0) // the best other pod now has more tokens in flight
	r.only(prompt(2, 10), 2)
	if r.route(prompt(2, 10)); r.selection.match[2] != 0 {
		t.Error("the prompt was known before")
	}
	if got := r.books.own[0][2].prefill; got != 10*unit+1 {
		t.Errorf("%d tokens booked, want the tokens of the prompt and the one before", got)
	}
}

func TestLLMDKeepsTheBeginningsThatFitTheCache(t *testing.T) {
	r := newRig(t, "llm-d", 1, func(c *Config) { c.CacheTokens = 10 * unit })
	r.route(prompt(1, 8))
	r.route(prompt(2, 6))
	r.fillSelection(&r.gateways[0], 0, prompt(1, 8), time.Second)
	if got := r.selection.match[0]; got != 4 {
		t.Errorf("%d units match, want 4", got)
	}
}

func TestLLMDPassesOverSaturatedPods(t *testing.T) {
	for _, c := range []struct {
		name          string
		holder, other figure
		want          int
	}{
		{"llm-d", figure{4, .79}, figure{4, .7}, 0},
		{"llm-d", figure{5, .7}, figure{4, .7}, 1},
		{"llm-d", figure{4, .8}, figure{4, .7}, 1},
		{"llm-d", figure{5, .8}, figure{5, .7}, 0},
		{"llm-d-affinity", figure{5, .8}, figure{}, 0}, // its own filter has left only the holder
	} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			r := newRig(t, c.name, 2)
			r.teach(prompt(1, 10), 0)
			copy(r.selection.figures, []figure{c.holder, c.other})
			r.only(prompt(1, 10), c.want)
		})
	}
}

func TestLLMDGuidesChooseAmongHoldersByTheirOwnLoad(t *testing.T) {
	for name, want := range map[string]int{"llm-d-affinity": 0, "llm-d-precise": 0, "llm-d-requests": 1} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, name, 4)
			for holder := range 3 {
				r.hold(prompt(1, 10), holder)
				if !HasEvents(name) {
					r.teach(prompt(1, 10), holder)
				}
			}
			r.books.book(0, 0, load{requests: 2, prefill: 1}, 0)
			r.books.book(0, 1, load{requests: 1, prefill: 20 * unit}, 0)
			r.engines[2].usage = .8
			r.Tick(0)
			r.only(prompt(1, 10), want)
		})
	}
}

func TestPublishedEstimateCountsUnitsAfterAGap(t *testing.T) {
	r := newRig(t, "llm-d-73-estimated", 2)
	r.gateways[0].belief.units = 4
	r.teach(prompt(1, 6), 0) // has lost its first two units
	r.teach(prompt(1, 2), 1)
	r.fillSelection(&r.gateways[0], 0, prompt(1, 6), 0)
	if got := r.selection.match; got[0] != 4 || got[1] != 2 {
		t.Errorf("matches %v, want [4 2]", got)
	}
}

func TestPreciseFollowsTheEngines(t *testing.T) {
	for _, name := range []string{"llm-d-precise", "dynamo-events", "oracle"} {
		r := newRig(t, name, 3)
		q := prompt(1, 10)
		r.hold(q, 2)
		r.only(q, 2)
	}
}

// hold puts a prompt into an engine's cache.
func (r *rig) hold(q *Request, backend int) {
	for _, name := range q.Names {
		r.engines[backend].held[name] = true
	}
}

func TestPublishedPreciseScorerNormalizesMatches(t *testing.T) {
	r := newRig(t, "llm-d-73-precise", 3)
	hold := func(backend, units int) {
		clear(r.engines[backend].held)
		for _, name := range prompt(1, 10).Names[:units] {
			r.engines[backend].held[name] = true
		}
	}
	set := func(usage ...float64) {
		for i, u := range usage {
			r.engines[i].usage = u
		}
		r.now += time.Second
		r.Tick(r.now)
	}
	hold(0, 10)
	hold(1, 9)
	set(1, 0, 0)
	r.only(prompt(1, 10), 0) // 3 x 1 against 2 x 1: the nine count for nothing
	hold(1, 10)
	r.only(prompt(1, 10), 1)
	hold(0, 0)
	hold(1, 1)
	set(0, 1, 0)
	r.only(prompt(1, 10), 1) // the only match scores as a full one
}

func TestPublishedEstimateSeesTheBeginningOnly(t *testing.T) {
	r := newRig(t, "llm-d-73-estimated", 2)
	first := r.route(fork(1, 2, 32, 60)).Backend // 32 units are 16 KiB
	if n := r.gateways[0].belief.byName.Len(); n != 32 {
		t.Errorf("%d units learned, want 32", n)
	}
	for range 20 {
		if got := r.route(fork(1, 3, 32, 60)).Backend; got != first {
			t.Fatalf("went to %d, want %d: what differs lies behind", got, first)
		}
	}
}

func TestDynamoAddsPrefillAndDecodeBlocks(t *testing.T) {
	r := newRig(t, "dynamo", 2)
	first := r.route(prompt(1, 10))
	held, other := first.Backend, 1-first.Backend
	// At the holder: 10 + 10 - 10 blocks to prefill and 10 in use, so 20. Elsewhere: 10 + 10, also
	// 20.
	r.among(prompt(1, 10), 0, 1)
	first.Begin(0)
	// At the holder: 0 + 10. Elsewhere: 10 + 10.
	r.only(prompt(1, 10), held)
	// For another prompt, at the holder: 10 + 20. Elsewhere: 10 + 10.
	r.only(prompt(2, 10), other)
	first.End(0)
	r.only(prompt(1, 10), held)
	r.among(prompt(2, 10), 0, 1)
}

func TestDynamoWeightsMoveThePointAtWhichItLeavesTheHolder(t *testing.T) {
	for _, c := range []struct {
		name string
		most load // at which the holder of 100 units still wins
	}{
		{"dynamo-events", load{requests: 9, blocks: 99}},
		{"dynamo-prefill-4", load{requests: 9, blocks: 399}},
		{"dynamo-requests", load{requests: 1, blocks: 3}}, // a request weighs 96 units
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newRig(t, c.name, 2)
			r.hold(prompt(1, 100), 0)
			r.books.book(0, 0, c.most, 0)
			r.only(prompt(1, 100), 0)
			r.books.book(0, 0, load{blocks: 2}, 0)
			r.only(prompt(1, 100), 1)
		})
	}
}

func TestDynamoForgetsAfterItsTTL(t *testing.T) {
	r := newRig(t, "dynamo", 2)
	a := r.route(prompt(1, 10))
	a.Begin(0)
	a.End(0)
	r.now = 120 * time.Second
	r.only(prompt(1, 10), a.Backend)
	r.now++
	r.among(prompt(1, 10), 0, 1)
}

func TestAIBrixGuardsAgainstUnevenLoad(t *testing.T) {
	for _, c := range []struct {
		loads []int
		want  int
	}{
		{[]int{4, 4, 4, 4}, 0},
		{[]int{5, 3, 4, 4}, 3},    // mean 4, sigma .7: 5 is too much, then the next best match
		{[]int{12, 4, 12, 12}, 0}, // mean 10, sigma 3.5
		{[]int{9, 1, 5, 6}, 3},
		{[]int{10, 1, 5, 6}, 1}, // 9 more than the least
	} {
		t.Run(fmt.Sprint(c.loads), func(t *testing.T) {
			r := newRig(t, "aibrix", 4)
			r.teach(prompt(1, 10), 0)
			r.teach(fork(1, 2, 5, 10), 3)
			for b, n := range c.loads {
				r.load(b, n)
			}
			r.only(prompt(1, 10), c.want)
		})
	}
}

func TestAIBrixTakesTheIdlerOfEqualMatches(t *testing.T) {
	r := newRig(t, "aibrix", 3)
	r.teach(prompt(1, 10), 0)
	r.teach(prompt(1, 10), 1)
	r.load(0, 2)
	r.load(1, 1)
	r.only(prompt(1, 10), 1)
	r.only(prompt(2, 10), 2)
}

func TestSessionsStayWhateverTheLoad(t *testing.T) {
	r := newRig(t, "session-hash", 8)
	q := prompt(7, 3)
	home := r.route(q).Backend
	r.load(home, 1000)
	r.only(fork(9, 7, 1, 4), home)
	r.Remove((home + 1) % 8)
	r.only(q, home)
	r.Remove(home)
	away := r.route(q).Backend
	r.Restore(home)
	if r.only(q, home); away == home {
		t.Error("went to a backend that was removed")
	}
}

func TestTheRingSpillsAtItsBound(t *testing.T) {
	r := newRig(t, "bounded-hash-100", 4)
	q := prompt(1, 5)
	home := r.route(q).Backend
	r.only(fork(1, 2, 1, 9), home)
	*r.books = *newBooks(1, 4, false, 0)
	for b := range 4 {
		r.load(b, 4)
	}
	// 5 <= 1.25 x 17 / 4 = 5.3; then 6 > 1.25 x 18 / 4 = 5.6.
	r.only(q, home)
	r.load(home, 1)
	if n := r.counts(q, 1); n[home] != 0 {
		t.Error("stayed above the bound")
	}
	// If all backends are above the bound, the first on the ring is chosen.
	*r.books = *newBooks(1, 4, false, 0)
	for b := range 4 {
		r.load(b, 1)
	}
	r.only(q, home)
}

func TestLeastTokensCountsCachedOnesToo(t *testing.T) {
	r := newRig(t, "least-tokens", 2)
	a := r.route(prompt(1, 10))
	r.only(prompt(1, 10), 1-a.Backend)
	a.Begin(0)
	r.only(prompt(1, 10), 1-a.Backend)
	a.End(0)
	r.among(prompt(1, 10), 0, 1)
}

func TestOracleCountsPromptsStillInFlight(t *testing.T) {
	r := newRig(t, "oracle", 3, gateways(8, Nothing, time.Second))
	q := prompt(1, 20)
	a := r.Route(5, q, 0)
	r.only(prompt(1, 20), a.Backend) // 20 units and a request there against 4 x 20 elsewhere
	r.among(prompt(2, 20), (a.Backend+1)%3, (a.Backend+2)%3)
	a.End(0) // it has failed: nothing is there
	r.among(prompt(1, 20), 0, 1, 2)
}

func TestEventBasedRulesLeaveTheHolderAtTheirOwnThresholds(t *testing.T) {
	// 8,064 cached tokens outweigh seven requests of 1,024. The two-tier rule switches at 33
	// requests.
	for name, want := range map[string]int{"smg-prefill-cost": 8, "dynamo-two-tier": 33} {
		r, request := newRig(t, name, 2), prompt(1, 63)
		for _, unit := range request.Names {
			r.engines[1].held[unit] = true
		}
		got := 0
		for got < 100 && r.Route(0, request, 0).Backend == 1 {
			got++
		}
		if got != want {
			t.Errorf("%s sent %d requests to the holder, want %d", name, got, want)
		}
	}
}

func TestStickySessionMovesOnlyWhenItsWorkerIsDown(t *testing.T) {
	r := newRig(t, "dynamo-sessions", 4)
	home := r.Route(0, prompt(1, 100), 0).Backend
	if got := r.Route(0, fork(2, 1, 50, 50), time.Hour).Backend; got != home {
		t.Errorf("the session moved from %d to %d", home, got)
	}
	if r.Remove(home); r.Route(0, prompt(1, 100), time.Hour).Backend == home {
		t.Error("the session stayed on a worker that is down")
	}
}

// oracleRig is an oracle in front of two engines, whose steps the test counts.
type oracleRig struct {
	*rig
	steps [2]uint64
}

func newOracleRig(t *testing.T, first, second engine.Profile) *oracleRig {
	r := &oracleRig{}
	r.rig = newRig(t, "oracle", 2, func(c *Config) {
		for i, p := range []engine.Profile{first, second} {
			c.Internals = append(c.Internals, Internals{Profile: p, Steps: func() uint64 { return r.steps[i] }})
		}
	})
	return r
}

// decode routes a request to the given backend and starts its decoding.
func (r *oracleRig) decode(q *Request, backend int) *Ticket {
	r.Remove(1 - backend)
	defer r.Restore(1 - backend)
	ticket := r.route(q)
	ticket.BeginUnseen(r.now)
	return ticket
}

func answering(q *Request, tokens int) *Request {
	q.OutputTokens = tokens
	return q
}

func TestOracleLeavesABusyHolderOnlyForALongResponse(t *testing.T) {
	r := newOracleRig(t, engine.Profile32B, engine.Profile32B)
	var tickets []*Ticket
	for range 8 {
		tickets = append(tickets, r.decode(answering(prompt(1, 100), 2000), 0))
	}
	r.hold(prompt(1, 100), 0)
	r.only(answering(prompt(1, 100), 20), 0)
	r.only(answering(prompt(1, 100), 2000), 1)
	for _, ticket := range tickets {
		ticket.End(r.now)
	}
	r.only(answering(prompt(1, 100), 2000), 0)
}

func TestOraclePrefersTheEngineWhoseRequestEndsSooner(t *testing.T) {
	r := newOracleRig(t, engine.Profile32B, engine.Profile32B)
	r.decode(answering(prompt(1, 100), 2000), 0)
	r.decode(answering(prompt(2, 100), 1000), 1)
	r.only(answering(prompt(3, 10), 2000), 1)
	r.steps[0] = 1900
	r.only(answering(prompt(3, 10), 2000), 0)
}

func TestOracleKnowsTheEnginesSpeedsAndLimits(t *testing.T) {
	oneRequest, smallCache := engine.Profile8B, engine.Profile8B
	oneRequest.MaxSeqs = 1
	smallCache.KVTokens = 15 * unit
	for name, c := range map[string]struct {
		profile engine.Profile
		want    int
	}{"room": {engine.Profile8B, 0}, "no place": {oneRequest, 1}, "no cache": {smallCache, 1}} {
		t.Run(name, func(t *testing.T) {
			r := newOracleRig(t, c.profile, engine.Profile70B)
			r.decode(answering(prompt(1, 10), 500), 0)
			r.only(answering(prompt(2, 10), 100), c.want)
		})
	}
}

func TestOnlyTheOracleAndDynamoSeeTheFirstTokenOfANonStreamingRequest(t *testing.T) {
	for name, want := range map[string]int{"oracle": 0, "dynamo": 0, "llm-d-affinity": 10 * unit} {
		r := newRig(t, name, 1)
		r.route(prompt(1, 10)).BeginUnseen(0)
		loads := make([]load, 1)
		r.books.view(0, loads)
		if loads[0].prefill != want {
			t.Errorf("%s counts %d tokens to prefill, want %d", name, loads[0].prefill, want)
		}
	}
}

func TestNewRefusesIncompleteInternals(t *testing.T) {
	for _, internals := range [][]Internals{{}, {{}}} {
		_, err := New("oracle", Config{Engines: []Engine{&fakeEngine{}}, Internals: internals})
		if err == nil || !strings.Contains(err.Error(), "internals") {
			t.Errorf("%d internals without Steps: %v", len(internals), err)
		}
	}
}

func TestOracleWaitsAtTheHolderForUpToFourPrefills(t *testing.T) {
	p := engine.Profile{PerPromptToken: time.Microsecond, KVTokens: 1000 * unit}
	for ahead, want := range map[int]int{39: 0, 41: 1} {
		r := newOracleRig(t, p, p)
		r.Remove(1)
		r.route(prompt(2, ahead))
		r.Restore(1)
		r.hold(prompt(1, 10), 0)
		r.only(prompt(1, 10), want)
	}
}
