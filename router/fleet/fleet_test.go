package fleet_test

import (
	"testing"
	"time"

	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/queue/room"
	"kvca/router/routertest"
)

func TestTokenCounterEndsAPrefillBeforeItsTimer(t *testing.T) {
	withAndWithoutStream(t, func(t *testing.T, isUnstreamed bool) {
		g := routertest.NewAuto(t, 1)
		b, req := g.Members[0], routertest.OfPriority(room.Last, routertest.Text(1, 60_000))
		b.ApplyScrape(fleet.Scrape{EngineMetrics: fleet.EngineMetrics{Known: true}})
		req.Unstreamed = isUnstreamed
		defer g.MustRoute(req).Close()
		for _, tokens := range []float64{0, 15_000} {
			g.Clock += 200 * time.Millisecond
			b.ApplyScrape(fleet.Scrape{EngineMetrics: fleet.EngineMetrics{Known: true, Running: 1, CountsPrefill: true, ComputedTokens: tokens}})
			if o := g.Ledger.Occupancy(0); (o.Novel+o.PendingSequences == 0) != (tokens > 0) {
				t.Errorf("after %v tokens: %+v", tokens, o)
			}
		}
	})
}

func TestLateChatHoldsTheBatchBackOnAnEngineWithoutMetrics(t *testing.T) {
	g := routertest.NewAuto(t, 1)
	hasRoom := func() bool {
		g.Clock += time.Second
		g.Fleet.LearnFromAnswers(true)
		return g.RoomForNeed(&query.Request{}, g.Members, room.Need{Priority: room.Last}) > 0
	}
	chat := g.MustRoute(routertest.OfPriority(room.First, "a"))
	defer chat.Close()
	if hasRoom() {
		t.Error("the batch has room beside a late chat")
	}
	chat.Begin()
	if !hasRoom() {
		t.Error("the batch has no room after the chat's first token")
	}
	defer g.MustRoute(routertest.OfPriority(room.First, "b")).Close()
	if !hasRoom() {
		t.Error("a chat is late after the time of the engine's quickest")
	}
}

func TestTenantsAndPrioritiesHaveTheirOwnOutputLengths(t *testing.T) {
	g := routertest.NewAuto(t, 1)
	of := func(tenant string, priority room.Priority) *query.Request {
		req := routertest.OfPriority(priority, "a")
		req.Tenant = tenant
		return req
	}
	ticket := g.Decoding(of("a", room.Equal))
	ticket.ObserveOutput(10)
	ticket.Close()
	for req, want := range map[*query.Request]int64{of("a", room.Equal): 40, of("b", room.Equal): 1200, of("a", room.Last): 1200} {
		if got := g.Estimate(req, g.Members).Least.Answer; got != want {
			t.Errorf("%s at rank %d: %d bytes, want %d", req.Tenant, req.Priority, got, want)
		}
	}
}

func TestQuestionFollowsItsDocumentWhileThatIsComputed(t *testing.T) {
	g := routertest.NewAuto(t, 2)
	first := g.MustRoute(routertest.OfPriority(room.Last, routertest.Text(1, 60_000)+routertest.Text(2, 500)))
	defer first.Close()
	if got := g.Serve(routertest.OfPriority(room.Last, routertest.Text(1, 60_000)+routertest.Text(3, 500))); got != first.Backend.ID {
		t.Errorf("it went to %s, want %s", got, first.Backend.ID)
	}
}

func TestChoicesUseTheRemaindersOfSeveralEngines(t *testing.T) {
	g := routertest.NewAuto(t, 2)
	for _, b := range g.Members {
		b.Describe(fleet.Capacity{Slots: fleet.Count(4, fleet.FromEngine)})
	}
	req := routertest.OfPriority(room.Last, "a")
	req.Sequences = 2
	for range 3 {
		g.Decoding(req)
	}
	if g.FullError(req) == nil {
		t.Error("the batch has taken the last two slots")
	}
}

func TestNewPromptAvoidsARankThatComputesOne(t *testing.T) {
	g := routertest.NewAuto(t, 1)
	g.Members[0].SetRanks(0, []int64{0, 8})
	for want := range 2 {
		req := routertest.OfPriority(room.Last, routertest.Text(want, 4000))
		ticket := g.MustRoute(req)
		defer ticket.Close()
		if rank, _ := ticket.ChooseRank(req); rank.Local != want {
			t.Errorf("prompt %d has rank %d", want, rank.Local)
		}
	}
}

func TestMetricsThatStayFrozenDespiteResponsesAreIgnored(t *testing.T) {
	g := routertest.NewAuto(t, 1)
	b := g.Members[0]
	g.Decoding(routertest.OfPriority(room.Last, routertest.Text(1, 10_000)))
	usedAfter := func(tokens float64, answers bool) float64 {
		for range 90 {
			g.Clock += time.Second
			if answers {
				g.Serve(&query.Request{Model: "m"})
			}
			b.ApplyScrape(fleet.Scrape{EngineMetrics: fleet.EngineMetrics{Known: true, Running: 1, CountsPrefill: true, ComputedTokens: tokens}, KVUsage: 0.99})
			g.Fleet.LearnFromAnswers(true)
		}
		return *g.RoomStatus(b, room.Last).Memory
	}
	if silent, stuck, moving := usedAfter(0, false), usedAfter(0, true), usedAfter(1, true); silent < 0.9 || stuck > 0.2 || moving < 0.9 {
		t.Errorf("the memory in use is %v without answers, %v beside them, and %v once the counter moves", silent, stuck, moving)
	}
}

func TestUnusuallyLongAnswerIsLateOnlyBriefly(t *testing.T) {
	g := routertest.NewAuto(t, 1)
	req := routertest.OfPriority(room.Last, "a")
	req.Unstreamed = true
	defer g.MustRoute(req).Close() // while it runs, output lengths count as unknown
	short := g.Decoding(req)
	short.ObserveOutput(2)
	short.Close()
	defer g.MustRoute(req).Close()
	for _, want := range []int64{1, 0} {
		g.Clock += 3 * time.Second
		g.Fleet.LearnFromAnswers(false)
		if late := g.Ledger.Occupancy(0).LateRequests; late != want {
			t.Errorf("%d are late after %v", late, g.Clock)
		}
	}
}

func withAndWithoutStream(t *testing.T, test func(t *testing.T, isUnstreamed bool)) {
	t.Run("streamed", func(t *testing.T) { test(t, false) })
	t.Run("unstreamed", func(t *testing.T) { test(t, true) })
}

func TestOvertakenStreamIsNotLateAndGivesNoSpeedSample(t *testing.T) {
	for _, isOvertaken := range []bool{false, true} {
		g := routertest.NewAuto(t, 1)
		silent := g.MustRoute(routertest.OfPriority(room.First, routertest.Text(1, 20_000)))
		if isOvertaken {
			g.Decoding(routertest.OfPriority(room.First, "b"))
		}
		g.Clock += 3 * time.Second
		g.Fleet.LearnFromAnswers(false)
		if late := g.Ledger.Occupancy(0).LateRequests; (late == 0) != isOvertaken {
			t.Errorf("overtaken %t: %d requests are late", isOvertaken, late)
		}
		silent.Begin()
		g.Clock += 3 * time.Second
		silent.Close()
		if rate, isLearned := g.Fleet.Model("m").PrefillRate(); isLearned == isOvertaken {
			t.Errorf("overtaken %t: the speed of prefill is %.0f bytes a second", isOvertaken, rate)
		}
	}
}

func TestStreamsWithHiddenTokensGiveNoSpeedSampleAndAreNotLate(t *testing.T) {
	for tokens, wroteUnseen := range map[int64]bool{100: false, 500: true} {
		g := routertest.NewAuto(t, 1)
		first := g.MustRoute(routertest.OfPriority(room.Equal, routertest.Text(1, 20_000)))
		g.Clock += time.Second
		first.Begin()
		g.Clock += time.Second
		first.ObserveOutput(tokens)
		first.ObserveTimePerToken(10 * time.Millisecond)
		first.Close()
		if rate, _ := g.Fleet.Model("m").PrefillRate(); (rate == 20_000) == wroteUnseen {
			t.Errorf("after 100 visible tokens of %d, the speed of prefill is %.0f bytes a second", tokens, rate)
		}
		t.Cleanup(g.MustRoute(routertest.OfPriority(room.Equal, routertest.Text(2, 20_000))).Close)
		g.Clock += 4 * time.Second
		g.Fleet.LearnFromAnswers(false)
		if late := g.Ledger.Occupancy(0).LateRequests; (late == 0) != wroteUnseen {
			t.Errorf("after 100 visible tokens of %d, %d streams are late", tokens, late)
		}
	}
}

func TestSilenceDoesNotSlowTheNextBurstOnAnEngineWithoutMetrics(t *testing.T) {
	g := routertest.NewAuto(t, 1)
	wait := func(seconds int) {
		for range seconds {
			g.Clock += time.Second
			g.Fleet.LearnFromAnswers(true)
		}
	}
	silent := g.MustRoute(routertest.OfPriority(room.Equal, routertest.Text(1, 20_000)))
	wait(10)
	silent.Begin()
	silent.Close() // without a count of its tokens
	wait(2)
	defer g.MustRoute(routertest.OfPriority(room.Equal, routertest.Text(2, 20_000))).Close()
	wait(1)
	if g.FullError(routertest.OfPriority(room.Equal, "b")) != nil {
		t.Error("a prompt of 5,000 tokens keeps another user out for over a second")
	}
}
