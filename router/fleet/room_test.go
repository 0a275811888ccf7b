package fleet_test

import (
	"slices"
	"testing"
	"time"

	"kvca/router/estimate"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/queue/pace"
	"kvca/router/queue/room"
	"kvca/router/routertest"
	"kvca/router/ticket"
	"kvca/state/cbr"
	"kvca/state/ledger"
)

func TestAutoCountsASharedPrefixOnceUntilItsLastRequestEnds(t *testing.T) {
	g := routertest.NewAuto(t, 1)
	var tickets []*ticket.Ticket
	for i := range 10 {
		tickets = append(tickets, g.Decoding(routertest.OfPriority(room.Last, routertest.Text(0, 50_000)+routertest.Text(i+1, 1000))))
	}
	if first, last := tickets[0].Units(), tickets[9].Units(); first != last || last < 600 || last > 750 {
		t.Errorf("the first request pays %d units, and the tenth %d, want a question and a tenth of the document", first, last)
	}
	if begun, grown := tickets[0].UnitsAt(1), tickets[0].UnitsAt(10_000); begun != tickets[0].UnitsAt(500) || grown < begun+900 {
		t.Errorf("a request pays %d units at its first token, and %d after 10 kB", begun, grown)
	}
	for i, ticket := range tickets {
		if g.FullError(routertest.OfPriority(room.Last, routertest.Text(99, 40_000))) == nil {
			t.Fatalf("another document has room after %d ends", i)
		}
		ticket.Close()
	}
	left := g.Ledger.Occupancy(0)
	left.Work.ByPriority[pace.Level(room.Last)].Prefill = 0 // a cumulative counter, which never returns to 0
	if left != (ledger.Occupancy{}) {
		t.Errorf("%+v is left", left)
	}
}

func TestAutoEndsASilentPrefillByItsTime(t *testing.T) {
	withAndWithoutStream(t, func(t *testing.T, isUnstreamed bool) {
		g := routertest.NewAuto(t, 1)
		req := routertest.OfPriority(room.Last, routertest.Text(1, 40_000)) // one second at the assumed speed
		req.Unstreamed = isUnstreamed
		defer g.MustRoute(req).Close()
		for _, want := range []bool{false, true} {
			g.Clock += 600 * time.Millisecond
			if free := g.RoomForNeed(&query.Request{}, g.Members, room.Need{Priority: room.Last}); (free > 0) != want {
				t.Errorf("after %v there is room for %d", g.Clock, free)
			}
		}
	})
}

func TestEqualRequestsGetEqualPrefillEstimatesWhileTheSpeedIsLearned(t *testing.T) {
	g := routertest.NewAuto(t, 1)
	g.Serve(routertest.NeedingSlot("a"))
	before := g.Estimate(routertest.NeedingSlot(routertest.Text(1, 40_000)), g.Members).Prefill
	g.Fleet.Model("m").AddPrefill(estimate.PrefillSample{Bytes: 40_000, OwnBytes: 40_000, Seconds: 0.1})
	if after := g.Estimate(routertest.NeedingSlot(routertest.Text(2, 40_000)), g.Members).Prefill; after != before || after == 0 {
		t.Errorf("%v at first, and then %v", before, after)
	}
}

func TestAutoFollowsTheGauge(t *testing.T) {
	g := routertest.NewAuto(t, 1)
	b := g.Members[0]
	b.ApplyScrape(fleet.Scrape{EngineMetrics: fleet.EngineMetrics{Known: true, Running: 3}, KVUsage: 0.85, Bypass: 3})
	if g.FullError(routertest.OfPriority(room.Last, routertest.Text(1, 90_000))) != nil {
		t.Error("foreign requests shut the gateway out")
	}
	g.Decoding(routertest.OfPriority(room.Last, routertest.Text(2, 30_000)))
	if g.FullError(routertest.OfPriority(room.Last, routertest.Text(3, 10_000))) == nil || g.FullError(routertest.OfPriority(room.First, "b")) != nil {
		t.Error("want room only for the first class beside foreign requests")
	}
	if s := g.RoomStatus(b, room.Last); s.Limit != "memory" || !s.Full || *s.Memory != 1.15 {
		t.Errorf("status is %+v", s)
	}
}

func TestAutoQueuesACachedPromptInItsEngineOnlyWhileAnotherHasRoom(t *testing.T) {
	g := routertest.NewAuto(t, 2)
	home := g.Decoding(routertest.NeedingSlot(routertest.Text(1, 110_000))).Backend
	cached := routertest.NeedingSlot(routertest.Text(1, 110_000) + routertest.Text(2, 1000))
	if got := g.Serve(cached); got != home.ID {
		t.Errorf("it went to %s, want %s", got, home.ID)
	}
	g.Decoding(routertest.NeedingSlot(routertest.Text(3, 110_000)))
	if g.FullError(cached) == nil {
		t.Error("it was booked in a full fleet")
	}
}

func TestSequencesCountInputsUntilTheirRequestEnds(t *testing.T) {
	g := routertest.New(t, 1, nil)
	ticket := g.MustRoute(&query.Request{Model: "m", Sequences: 64})
	during := g.Sequences(g.Members[0])
	ticket.Close()
	if after := g.Sequences(g.Members[0]); during != 64 || after != 0 {
		t.Errorf("%d sequences and then %d, want 64 and 0", during, after)
	}
}

func TestSilentPeersRequestsKeepTheirSlotsWhereMetricsShowThem(t *testing.T) {
	for running, want := range map[int64]int{3: 1, 0: 4} {
		g := routertest.New(t, 1, nil)
		g.Ledger.SetPeerLoad(1, 0, ledger.Load{Active: 3})
		g.Members[0].ApplyScrape(routertest.QueueScrape(running, 0))
		g.Ledger.Drop(1)
		if got := g.Room(g.Members, 4); got != want {
			t.Errorf("with %d running in the metrics, %d slots are free, want %d", running, got, want)
		}
	}
}

// A scrape may have begun before the silent peer's lease ended, or at a node where the lease ends
// later. Such a scrape counts the peer's requests as reserved.
func TestSilentPeersRequestsKeepTheirSlotsUntilAScrapeShowsTheirEnd(t *testing.T) {
	type step struct {
		// booked is a peer's load at the time of the scrape. running and bypass come from the
		// scrape. free is how many of the 8 slots are free afterwards.
		booked, running, bypass int64
		free                    int
	}
	for name, steps := range map[string][]step{
		"they go on":           {{0, 4, 1, 4}, {0, 4, 1, 4}, {0, 4, 4, 4}},
		"they end one by one":  {{0, 3, 0, 5}, {0, 1, 0, 7}, {0, 0, 0, 8}},
		"the peer has died":    {{0, 1, -2, 7}, {0, 4, 1, 7}},
		"the peer is back":     {{3, 4, 1, 3}, {3, 4, 1, 4}, {0, 4, 1, 7}},
		"one is on its way":    {{4, 7, 3, 0}, {4, 8, 4, 0}, {4, 7, 3, 0}, {4, 8, 4, 0}},
		"one has ended":        {{4, 7, 3, 0}, {4, 7, 3, 1}},
		"others come past too": {{0, 6, 6, 2}, {0, 6, 3, 4}},
	} {
		g := routertest.New(t, 1, nil)
		scrape := func(running, bypass int64) {
			g.Members[0].ApplyScrape(fleet.Scrape{EngineMetrics: fleet.EngineMetrics{Known: true, Running: running}, Bypass: bypass})
		}
		g.Ledger.SetRole(0, ledger.Follower)
		g.Ledger.SetPeerLoad(1, 0, ledger.Load{Active: 3})
		scrape(4, 1)
		g.Ledger.Drop(1)
		for i, s := range steps {
			g.Ledger.SetPeerLoad(1, 0, ledger.Load{Active: s.booked})
			scrape(s.running, s.bypass)
			if got := g.Room(g.Members, 8); got != s.free {
				t.Errorf("%s: %d slots are free after scrape %d, want %d", name, got, i+1, s.free)
			}
		}
		g.Ledger.Drop(1)
	}
}

func TestRequestsBookedDuringAScrapeEndNoRequestOfASilentPeer(t *testing.T) {
	g := routertest.New(t, 1, nil)
	g.Ledger.SetRole(0, ledger.Follower)
	g.Ledger.SetPeerLoad(1, 0, ledger.Load{Active: 3})
	g.Members[0].ApplyScrape(routertest.QueueScrape(3, 0))
	g.Ledger.Drop(1)
	g.Ledger.SetPeerLoad(2, 0, ledger.Load{Active: 5})
	defer g.Ledger.Drop(2)
	g.Members[0].ApplyScrape(fleet.Scrape{EngineMetrics: fleet.EngineMetrics{Known: true, Running: 5}, BookedSince: 3})
	if got := g.Room(g.Members, 8); got != 0 {
		t.Errorf("%d of 8 slots are free beside 5 requests and the silent peer's 3", got)
	}
}

func TestSilentPeersRequestsKeepAllTheirSlotsUnderAuto(t *testing.T) {
	g := routertest.New(t, 1, nil)
	g.SetMaxActive(fleet.AutoMaxActive)
	b := g.Members[0]
	g.DescribeAll(fleet.Capacity{Slots: fleet.Count(16, fleet.FromEngine)})
	freeAfterScrape := func(running, bypass int64) int {
		b.ApplyScrape(fleet.Scrape{EngineMetrics: fleet.EngineMetrics{Known: true, Running: min(running, 16), Waiting: max(running-16, 0)}, Bypass: bypass})
		return g.Room(g.Members, fleet.AutoMaxActive)
	}
	besideForeign := freeAfterScrape(16, 16)
	g.Ledger.SetRole(0, ledger.Follower)
	g.Ledger.SetPeerLoad(1, 0, ledger.Load{Active: 16})
	freeAfterScrape(32, 16)
	g.Ledger.Drop(1)
	if hanging, ended := freeAfterScrape(32, 32), freeAfterScrape(16, 16); besideForeign == 0 || hanging != 0 || ended != besideForeign {
		t.Errorf("%d slots are free beside foreign requests, %d while a peer hangs too, and %d once its requests have ended", besideForeign, hanging, ended)
	}
}

// afterQuestions makes each document a shared prefix after one system prompt of 10 kB. It returns a
// function that builds questions about the documents.
func afterQuestions(g *routertest.Rig, documents int) (question func(document, number int) *query.Request) {
	question = func(document, number int) *query.Request {
		return routertest.OfPriority(room.Last, routertest.Text(0, 10_000)+routertest.Text(document+1, 20_000)+routertest.Text(100*document+number+100, 1000))
	}
	for document := range documents {
		for number := range 3 {
			g.Serve(question(document, 50+number))
		}
	}
	return question
}

// copyMemoryToPeer makes a peer report the same memory usage on the first backend as this node.
func copyMemoryToPeer(g *routertest.Rig, peer ledger.Holder) {
	g.Ledger.Changes(nil)
	g.Ledger.SetPeerMemory(peer, 0, g.Ledger.SentMemory(0))
}

func TestAutoCountsAPrefixOnceOverAllNodes(t *testing.T) {
	g := routertest.NewAuto(t, 1)
	question := afterQuestions(g, 2)
	g.Decoding(question(0, 0))
	g.Decoding(question(1, 0))
	alone := g.Ledger.Occupancy(0).Prompts
	copyMemoryToPeer(g, 1)
	copyMemoryToPeer(g, 2)
	if added := g.Ledger.Occupancy(0).Prompts - alone; added < 4000 || added > 6000 {
		t.Errorf("the peers add %d bytes, want those of their four questions", added)
	}
	if shared := g.Fleet.ReadRoom(g.Members[0]).Shared; shared < 49_000 || shared > 50_000 {
		t.Errorf("%d bytes are shared, want the system prompt and both documents", shared)
	}
	g.Ledger.Drop(1)
	g.Ledger.ClearPeerLoads(2)
	if left := g.Ledger.Occupancy(0).Prompts; left != alone {
		t.Errorf("%d bytes are left without the peers, want %d", left, alone)
	}
}

func TestPrefixThatAPeerRunsNeedsNoRoomAndCostsHalf(t *testing.T) {
	g := routertest.NewAuto(t, 1)
	question := afterQuestions(g, 1)
	first := g.Decoding(question(0, 0))
	alone := first.Units()
	copyMemoryToPeer(g, 1)
	first.Close()
	if e := g.Estimate(question(0, 1), g.Members); e.Least.Prompt > 2000 {
		t.Errorf("the estimate is %+v, want the need of a question", e)
	}
	if share := float64(g.Decoding(question(0, 1)).Units()) / float64(alone); share < 0.5 || share > 0.6 {
		t.Errorf("it pays %.2f of the price without a peer", share)
	}
}

func TestQuestionWaitsForTheEngineThatRunsItsDocument(t *testing.T) {
	g := routertest.NewAuto(t, 2)
	home := g.Decoding(routertest.NeedingSlot(routertest.Text(1, 95_000))).Backend
	g.Decoding(routertest.NeedingSlot(routertest.Text(2, 50_000)))
	for document, want := range map[int]*fleet.Backend{1: home, 3: nil} {
		question := routertest.OfPriority(room.Last, routertest.Text(document, 95_000)+routertest.Text(9, 1000))
		question.MayWait = true
		if full := g.FullError(question); full == nil || full.Backend != want {
			t.Errorf("document %d: got %v", document, full)
		}
	}
}

func TestSlotsAreLearnedFromASteadyQueue(t *testing.T) {
	type readings = [][2]int64 // running, waiting
	for name, c := range map[string]struct {
		readings readings
		want     int32
	}{
		"no queue":            {readings{{4, 0}, {4, 0}}, 0},
		"once":                {readings{{4, 9}}, 0},
		"steady, then idle":   {readings{{4, 9}, {4, 2}, {0, 0}}, 4},
		"more ran later":      {readings{{4, 9}, {4, 2}, {5, 0}}, 0},
		"long prompts":        {readings{{30, 0}, {2, 5}, {2, 5}}, 0},
		"not confirmed":       {append(readings{{4, 9}, {4, 2}}, slices.Repeat(readings{{4, 0}}, 60)...), 0},
		"confirmed":           {slices.Repeat(append(readings{{4, 9}, {4, 2}}, slices.Repeat(readings{{3, 0}}, 40)...), 2), 4},
		"set up anew":         {append(readings{{30, 0}}, slices.Repeat(readings{{2, 5}}, 300)...), 2},
		"one waiter, briefly": {readings{{4, 1}, {4, 1}}, 0},
		"one waiter for long": {slices.Repeat(readings{{4, 1}}, 6), 4},
	} {
		b := fleet.NewBackend("a", 0)
		for _, r := range c.readings {
			b.ApplyScrape(routertest.QueueScrape(r[0], r[1]))
		}
		if got := int32(b.SlotCount()); got != c.want {
			t.Errorf("%s: %d slots, want %d", name, got, c.want)
		}
	}
}

func TestSlotsAreNotLearnedFromAQueueForAFullCache(t *testing.T) {
	for _, c := range []struct {
		usage   float64
		running int64
		want    int32
	}{{0.98, 35, 0}, {0.75, 3, 0}, {0.75, 35, 35}} {
		b := fleet.NewBackend("a", 0)
		for range 2 {
			b.ApplyScrape(fleet.Scrape{EngineMetrics: fleet.EngineMetrics{Known: true, Running: c.running, Waiting: 10}, KVUsage: c.usage})
		}
		if got := int32(b.SlotCount()); got != c.want {
			t.Errorf("%+v: %d slots", c, got)
		}
	}
}

func TestPrefixIsCopiedWhenWaitingTakesLonger(t *testing.T) {
	for answerTime, wantCopy := range map[time.Duration]bool{200 * time.Millisecond: false, 30 * time.Second: true} {
		g, document := routertest.New(t, 3, nil), routertest.Text(0, 120_000)
		take := func(i int, d time.Duration) *fleet.Backend {
			ticket := g.MustRoute(routertest.Request(cbr.Bootstrap, document, routertest.Text(i, 100)))
			g.Clock += d
			ticket.Begin()
			ticket.Close()
			return ticket.Backend
		}
		holder := take(1, 2*time.Second) // the prefill
		holder.ApplyScrape(routertest.QueueScrape(1, 2))
		holder.ApplyScrape(routertest.QueueScrape(1, 2))
		take(2, answerTime)
		holder.SetBypass(2)
		if copied := take(3, 0) != holder; copied != wantCopy {
			t.Errorf("behind two answers of %v, with a prefill of 2 s: copied is %v", answerTime, copied)
		}
	}
}

func TestSlotsAreLearnedOnceUnderEachLimit(t *testing.T) {
	queue := fleet.EngineMetrics{Known: true, Running: 16, Waiting: 9}
	for _, limit := range []int{0, 32, fleet.AutoMaxActive} {
		g := routertest.New(t, 1, nil)
		b := g.Members[0]
		g.SetMaxActive(limit)
		if got := b.SlotCount(); got != max(limit, 0) {
			t.Errorf("limit %d stands for %d slots", limit, got)
		}
		for range 2 {
			g.Clock += time.Second
			b.ApplyScrape(fleet.Scrape{EngineMetrics: queue})
			g.Fleet.LearnFromAnswers(true)
		}
		if got := b.SlotCount(); got != 16 {
			t.Errorf("under limit %d: decisions go by %d slots, want 16", limit, got)
		}
		if status := g.RoomStatus(b, room.Last); status != nil && status.Slots != 16 {
			t.Errorf("admission goes by %d slots, want 16", status.Slots)
		}
	}
}

func TestSlotsAreNotLearnedFromAQueueBehindALongPrompt(t *testing.T) {
	for bytes, want := range map[int]int{4000: 16, 120_000: 0} {
		g := routertest.New(t, 1, nil)
		g.DescribeAll(fleet.Capacity{Tokens: fleet.Count(100_000, fleet.FromEngine), GPUTokens: 100_000})
		g.Decoding(routertest.NeedingSlot(routertest.Text(1, bytes)))
		for range 2 {
			g.Members[0].ApplyScrape(fleet.Scrape{EngineMetrics: fleet.EngineMetrics{Known: true, Running: 16, Waiting: 9}, KVUsage: 0.8})
		}
		if got := g.Members[0].SlotCount(); got != want {
			t.Errorf("with a fifth of the memory free, and a prompt of %d bytes: %d slots, want %d", bytes, got, want)
		}
	}
}

func TestKeptShareFollowsRepeatedPrompts(t *testing.T) {
	for hits, isKept := range map[float64]bool{1: true, 0: false} {
		g, talk := routertest.New(t, 1, nil), routertest.NewChat(0, routertest.Text(1, 40_000))
		g.Answer(talk.Next(), 16)
		for range 30 {
			req := talk.Next()
			g.Answer(req, max(int64(hits*float64(req.Bytes)/4), 16))
		}
		if got := g.Members[0].KeptShare(); got > 0.5 != isKept {
			t.Errorf("with a hit rate of %v, the kept share is %.2f", hits, got)
		}
	}
}

func TestSlotsAreNotLearnedFromFrozenMetrics(t *testing.T) {
	for work, wantFrozen := range map[float64]bool{0: false, 5000: true} {
		b := fleet.NewBackend("a", 0)
		for range 10 {
			b.NoteComputed()
			b.ApplyScrape(fleet.Scrape{EngineMetrics: fleet.EngineMetrics{Known: true, Running: 4, Waiting: 1}, Work: work})
		}
		if b.HasFrozenMetrics() != wantFrozen || (b.SlotCount() == 0) != wantFrozen {
			t.Errorf("with a counter at %v: frozen is %v, with %d slots", work, b.HasFrozenMetrics(), b.SlotCount())
		}
	}
}

func TestSlotsAreNotLearnedFromAQueueOfSeveralModels(t *testing.T) {
	for perModel, want := range map[bool]int{false: 6, true: 0} {
		b := fleet.NewBackend("a", 0)
		b.Describe(fleet.Capacity{SlotsPerModel: perModel})
		for range 3 {
			b.ApplyScrape(fleet.Scrape{EngineMetrics: fleet.EngineMetrics{Known: true, Running: 6, Waiting: 9}})
		}
		if got := b.SlotCount(); got != want {
			t.Errorf("with slots for each model (%v): %d slots, want %d", perModel, got, want)
		}
	}
}

// newHybrid has a backend with 400 kB of memory, whose blocks have 4 kB and whose states take 12
// kB.
func newHybrid(t *testing.T) *routertest.Rig {
	g := routertest.NewAuto(t, 1)
	g.Members[0].Describe(fleet.Capacity{GPUTokens: 100_000, Layout: fleet.Layout{BlockTokens: 1000, Checkpoints: true, CheckpointTokens: 3000}})
	return g
}

func TestShortPromptOnAHybridTakesItsOwnBlockAndState(t *testing.T) {
	g := newHybrid(t)
	request := func(i int) *query.Request {
		return routertest.OfPriority(room.Equal, routertest.Text(0, 2000)+routertest.Text(i+1, 400))
	}
	var last *ticket.Ticket
	for i := range 10 {
		last = g.Decoding(request(i))
	}
	if booked := g.Ledger.Occupancy(0).Prompts; booked != 160_000 {
		t.Errorf("ten prompts take %d bytes, want 160,000", booked)
	}
	if begun, grown := last.UnitsAt(0), last.UnitsAt(1000); begun != 400 || grown != 400 {
		t.Errorf("a request pays %d units, and %d with an answer within its block; want 400", begun, grown)
	}
	if n := g.Estimate(routertest.OfPriority(room.Equal, routertest.Text(99, 2400)), g.Members).Least; n.IsMostlyCached() {
		t.Errorf("a new prompt with the need %+v counts as cached", n)
	}
}

func TestRunningLengthLeavesOutStates(t *testing.T) {
	const prompt = 20_000
	g := routertest.NewAuto(t, 1)
	g.DescribeAll(checkpointCache(100_000, fleet.Layout{BlockTokens: 512, CheckpointTokens: 5000}))
	req := routertest.NeedingSlot(routertest.Text(1, prompt))
	req.MaxOutputTokens = 1
	g.Decoding(req)
	if got := g.Fleet.RunningLength(g.Members[0]); !routertest.Within(float64(got), prompt, 0.1) {
		t.Errorf("a prompt of %d bytes counts as %d", prompt, got)
	}
}
