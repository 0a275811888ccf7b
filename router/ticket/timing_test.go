package ticket_test

import (
	"slices"
	"testing"
	"time"

	"kvca/router/estimate"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/router/ticket"
	"kvca/state/cbr"
)

// taught returns the names of the model m's estimates that differ from their defaults.
func taught(g *routertest.Rig) (names []string) {
	m, b := g.Fleet.Model("m"), g.Members[0]
	_, knowsOutput := m.Answers.Mean()
	for name, learned := range map[string]bool{
		"ratio":      m.BytesPerToken() != estimate.DefaultBytesPerToken,
		"prefill":    m.PrefillSpeed().From != fleet.FromDefault,
		"loading":    m.LoadSeconds.Known(),
		"departures": b.SlotSeconds().Known(),
		"output":     knowsOutput,
		"step":       m.StepSeconds() > 0,
	} {
		if learned {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

func TestEstimatesLearnOnlyFromRequestsThatMeasureThem(t *testing.T) {
	slots := fleet.Capacity{Slots: fleet.Count(4, fleet.FromEngine)}
	unloaded := routertest.SlotCache(4)
	unloaded.Loaded = fleet.Sourced[[]string]{Value: []string{"other"}, From: fleet.FromEngine}
	for name, c := range map[string]struct {
		edit     func(*query.Request)
		capacity fleet.Capacity
		receipt  bool
		want     []string
	}{
		"a stream":       {func(*query.Request) {}, slots, false, []string{"departures", "output", "prefill", "ratio", "step"}},
		"unstreamed":     {func(r *query.Request) { r.Unstreamed = true }, slots, false, []string{"departures", "output", "ratio", "step"}},
		"a stored turn":  {func(r *query.Request) { r.PartialPrompt = true }, slots, false, []string{"departures", "output"}},
		"media":          {func(r *query.Request) { r.Media = true }, slots, false, []string{"departures", "output", "step"}},
		"embeddings":     {func(r *query.Request) { r.Work, r.Unstreamed = query.WorkPrompt, true }, slots, false, []string{"departures", "prefill", "ratio"}},
		"counting":       {func(r *query.Request) { r.Work = query.WorkNone }, slots, false, nil},
		"a receipt":      {func(*query.Request) {}, slots, true, []string{"output", "ratio"}},
		"a load":         {func(*query.Request) {}, unloaded, false, []string{"loading", "output", "ratio"}},
		"a load, whole":  {func(r *query.Request) { r.Unstreamed = true }, unloaded, false, []string{"output", "ratio"}},
		"a load, unseen": {func(*query.Request) {}, unloaded, true, []string{"output", "ratio"}},
		"no load":        {func(r *query.Request) { r.Work = query.WorkNone }, unloaded, false, nil},
	} {
		g := routertest.New(t, 1, nil)
		g.DescribeAll(c.capacity)
		prefix := routertest.Request(cbr.Bootstrap, routertest.Text(1, 8000))
		g.Blocks.Learn(0, g.Blocks.Generation(0), prefix.Chain, 0)
		g.Members[0].CountHit(1, 1)
		req := routertest.Request(cbr.Bootstrap, routertest.Text(1, 8000), routertest.Text(2, 32_000))
		c.edit(req)
		ticket := g.MustRoute(req)
		if c.receipt {
			ticket.IgnoreTimes()
		}
		g.Clock += time.Second
		ticket.Begin()
		g.Clock += time.Minute
		ticket.Observe(20_000, 0)
		if req.Work == query.WorkAnswer {
			ticket.ObserveOutput(500)
		}
		ticket.Close()
		if got := taught(g); !slices.Equal(got, c.want) {
			t.Errorf("%s taught %v, want %v", name, got, c.want)
		}
	}
}

func TestConcurrentNonStreamingRequestsAreNotAPrefillQueue(t *testing.T) {
	g := routertest.New(t, 1, nil)
	whole := routertest.Request(cbr.Bootstrap, routertest.Text(1, 400_000))
	whole.Unstreamed = true
	defer g.MustRoute(whole).Close()
	g.Clock += time.Minute
	ticket := g.MustRoute(routertest.Request(cbr.Bootstrap, routertest.Text(2, 40_000)))
	g.Clock += time.Second
	ticket.Begin()
	ticket.Close()
	if speed := g.Fleet.Model("m").PrefillSpeed(); speed.From != fleet.FromDefault {
		t.Errorf("learned %v from a prefill that was long over", speed)
	}
}

func TestBothSpeedsAreLearnedFromNonStreamingResponses(t *testing.T) {
	const output = 101
	for _, engine := range []struct{ base, perContext, perPrefill float64 }{{0.005, 1.2e-6, 150e-6}, {0.001, 8e-9, 2.5e-6}} {
		g := routertest.New(t, 1, nil)
		m := g.Fleet.Model("m")
		for i := range 60 {
			known := routertest.Text(i%5, 10_000*(1+i%5))
			req := routertest.Request(cbr.Bootstrap, known, routertest.Text(100+i, 1+(i*7919)%40_000))
			req.Unstreamed, req.MaxOutputTokens = true, output
			ticket := g.MustRoute(req)
			novel := float64(g.Ledger.Load(0).Novel)
			seconds := engine.perPrefill*novel + (output-1)*(engine.base+engine.perContext*float64(req.Bytes))
			g.Clock += time.Duration(seconds * float64(time.Second))
			ticket.Begin()
			ticket.ObserveOutput(output)
			ticket.Close()
			if speed := m.PrefillSpeed(); speed.From != fleet.FromDefault && (speed.Value > 2/engine.perPrefill || speed.Value < 0.5/engine.perPrefill) {
				t.Fatalf("%+v: after %d answers the prefill is %v", engine, i+1, speed)
			}
		}
		speed := m.PrefillSpeed()
		share := m.Snapshot().ContextShare
		if !routertest.Within(speed.Value, 1/engine.perPrefill, 0.15) || !routertest.Within(share, engine.perContext/engine.perPrefill, 0.3) {
			t.Errorf("%+v: learned a prefill of %v and a share of %v", engine, speed, share)
		}
	}
}

// The engine has cached three quarters of what the gateway considers new text, as after a restart
// of the gateway.
func TestCachedTokensOfNonStreamingResponsesAreNotPrefill(t *testing.T) {
	const output, rate, step = 101, 20_000, 5 * time.Millisecond
	for _, together := range []int{1, 2} {
		g := routertest.New(t, 1, nil)
		for i := range 60 {
			known, bytes := 40_000*(1+i%5), 4*(1000+i*7919%20_000)
			var tickets []*ticket.Ticket
			for k := range together {
				req := routertest.Request(cbr.Bootstrap, routertest.Text(i%5, known), routertest.Text(100+2*i+k, bytes))
				req.Unstreamed, req.MaxOutputTokens = true, output
				tickets = append(tickets, g.MustRoute(req))
			}
			g.Clock += time.Duration(together*bytes/4)*time.Second/rate + (output-1)*step
			for _, ticket := range tickets {
				ticket.Begin()
				ticket.ObserveOutput(output)
				ticket.Observe(int64(known+bytes)/4, int64(known+bytes*3/4)/4)
				ticket.Close()
			}
		}
		// The second of two requests also waits for the first one's prefill, which makes the engine
		// seem slower.
		if speed := g.Fleet.Model("m").PrefillSpeed(); speed.Value > 1.15*rate || speed.Value < 0.85*rate/float64(together) {
			t.Errorf("%d at a time: learned a prefill speed of %v, want %d", together, speed, rate)
		}
	}
}

// The engine computes one prompt after the other, so the first answers of a burst end before most
// of its prefill.
func TestBurstOfNonStreamingResponsesGivesNoFalseSpeed(t *testing.T) {
	const output, rate, decoding = 129, 480_000, 100 * time.Millisecond
	g := routertest.New(t, 1, nil)
	seeds := 0
	send := func(prompts, known, bytes int) {
		var tickets []*ticket.Ticket
		for range prompts {
			seeds++
			req := routertest.Request(cbr.Bootstrap, routertest.Text(0, known), routertest.Text(seeds, bytes))
			req.Unstreamed, req.MaxOutputTokens = true, output
			tickets = append(tickets, g.MustRoute(req))
		}
		g.Clock += decoding
		for _, ticket := range tickets {
			g.Clock += time.Duration(bytes) * time.Second / rate
			ticket.Begin()
			ticket.ObserveOutput(output)
			ticket.Close()
		}
	}
	send(12, 1, 38_000)
	for i := range 300 {
		send(1, 20_000*(1+i%3), []int{1000, 1000, 2000, 38_000}[i%4])
	}
	if speed := g.Fleet.Model("m").PrefillSpeed(); !routertest.Within(speed.Value, rate, 0.2) {
		t.Errorf("learned a prefill of %v, want %d", speed, rate)
	}
}

func TestCapacityShowsWhatWasLearnedFromResponses(t *testing.T) {
	g := routertest.New(t, 1, nil)
	if c := g.Capacity(g.Members[0], "m"); c.AnswerTokens != fleet.Count(300, fleet.FromDefault) || c.ContextPerPrefill != fleet.Count(1000, fleet.FromDefault) {
		t.Errorf("at first %+v and %+v", c.AnswerTokens, c.ContextPerPrefill)
	}
	g.TeachAnswers(2000)
	g.Generate(routertest.Request(cbr.Bootstrap, routertest.Text(1, 600)), 1e15)
	if c := g.Capacity(g.Members[0], "m"); c.ContextPerPrefill != fleet.Count(1000, fleet.FromDefault) {
		t.Errorf("without a measured prefill, the ratio is %+v", c.ContextPerPrefill)
	}
	g.Fleet.Model("m").AddPrefill(estimate.PrefillSample{Bytes: 10_000, OwnBytes: 10_000, Seconds: 1})
	if c := g.Capacity(g.Members[0], "m"); c.AnswerTokens != fleet.Count(2000, fleet.FromTraffic) || c.ContextPerPrefill.From != fleet.FromTraffic {
		t.Errorf("after an answer %+v and %+v", c.AnswerTokens, c.ContextPerPrefill)
	}
}

func TestStepTimeIsNotLearnedFromResponsesThatWaited(t *testing.T) {
	for name, prepare := range map[string]func(*fleet.Backend){
		"for a slot": func(b *fleet.Backend) { b.Describe(fleet.Capacity{Slots: fleet.Count(2, fleet.FromEngine)}) },
		"for room":   func(b *fleet.Backend) { b.SetUsage(1, 2) },
	} {
		g := routertest.New(t, 1, nil)
		prepare(g.Members[0])
		g.Members[0].SetBypass(5)
		g.Generate(routertest.Request(cbr.Bootstrap, routertest.Text(1, 4000)), 500)
		if slices.Contains(taught(g), "step") {
			t.Errorf("an answer that waited %s taught the time of a step", name)
		}
	}
}

func TestLowLimitsShortenOnlyTheirOwnAnswers(t *testing.T) {
	g := routertest.New(t, 1, nil)
	g.TeachAnswers(2000)
	probe := routertest.Request(cbr.Bootstrap, routertest.Text(1, 600))
	probe.MaxOutputTokens = 1
	for range 50 {
		g.Generate(probe, 1)
	}
	unlimited, _ := g.QueryOf(&query.Request{Bytes: probe.Bytes}).ExpectedAnswer()
	limited, _ := g.QueryOf(probe).ExpectedAnswer()
	if !routertest.Within(unlimited, 2000, 0.001) || limited != 1 {
		t.Errorf("expected %v tokens without a limit and %v with one, want 2,000 and 1", unlimited, limited)
	}
}

func TestStepTimeIsNotLearnedFromHiddenTokens(t *testing.T) {
	for perToken, want := range map[time.Duration]bool{0: false, 500 * time.Millisecond: false, 20 * time.Millisecond: true} {
		g := routertest.New(t, 1, nil)
		booked := g.Decoding(routertest.Request(cbr.Bootstrap, routertest.Text(1, 4000)))
		g.Clock += time.Second
		booked.ObserveOutput(500)
		booked.ObserveTimePerToken(perToken)
		booked.Close()
		if slices.Contains(taught(g), "step") != want {
			t.Errorf("a second at %v a token taught %v", perToken, taught(g))
		}
	}
}

func TestPrefillIsLearnedFromFirstOutputUnlessHiddenTokensDominate(t *testing.T) {
	for _, c := range []struct {
		tokens   int64
		perToken time.Duration
		want     bool
	}{{30, 10 * time.Millisecond, true}, {90, 10 * time.Millisecond, false}, {30, 0, false}} {
		g := routertest.New(t, 1, nil)
		booked := g.MustRoute(routertest.Request(cbr.Bootstrap, routertest.Text(1, 20_000)))
		g.Clock += time.Second
		booked.Begin()
		g.Clock += 100 * time.Millisecond
		booked.ObserveOutput(c.tokens)
		booked.ObserveTimePerToken(c.perToken)
		booked.Close()
		if slices.Contains(taught(g), "prefill") != c.want {
			t.Errorf("%d tokens at %v taught %v", c.tokens, c.perToken, taught(g))
		}
	}
}

func TestStepTimeIsNotLearnedDuringSlowStart(t *testing.T) {
	g := routertest.New(t, 1, nil)
	g.Members[0].SetSpeed(0.1)
	ticket := g.MustRoute(routertest.Request(cbr.Bootstrap, routertest.Text(1, 4000)))
	ticket.Begin()
	g.Clock += 10 * time.Second
	g.Members[0].SetSpeed(1)
	ticket.ObserveOutput(500)
	ticket.Close()
	if slices.Contains(taught(g), "step") {
		t.Error("an answer during a slow start taught the time of a step")
	}
}

func TestPromptsThatWereNearlyDoneRaiseNoPrefillSpeed(t *testing.T) {
	const bytesPerSecond = 40_000
	g := routertest.New(t, 1, nil)
	for i := range 30 {
		long := g.MustRoute(routertest.Request(cbr.Bootstrap, routertest.Text(2*i, 2*bytesPerSecond)))
		g.Clock += 1900 * time.Millisecond
		var short []*ticket.Ticket
		for k := range 8 {
			short = append(short, g.MustRoute(routertest.Request(cbr.Bootstrap, routertest.Text(1000+8*i+k, bytesPerSecond/10))))
		}
		g.Clock += 100 * time.Millisecond
		long.Begin()
		for _, ticket := range short {
			g.Clock += 100 * time.Millisecond
			ticket.Begin()
		}
		g.Clock += time.Second
		for _, ticket := range append(short, long) {
			ticket.Close()
		}
	}
	if speed := g.Fleet.Model("m").PrefillSpeed().Value; !routertest.Within(speed, bytesPerSecond, 0.05) {
		t.Errorf("learned %.0f bytes a second, want %d", speed, bytesPerSecond)
	}
}

// An agent's first turn has 16,000 bytes, and its next request ends with a question of 8,000. The
// engine has more or less cached than the router expects.
func TestPrefillSpeedUsesWhatTheEngineActuallyComputed(t *testing.T) {
	const bytesPerSecond = 40_000
	first, question := routertest.Text(1, 16_000), routertest.Text(3, 8000)
	followUp := func(answerBytes int) *query.Request {
		return routertest.AgentRequest(1, cbr.FollowUp, first, routertest.Text(2, answerBytes), question)
	}
	opaque := routertest.AgentRequest(1, cbr.FollowUp, routertest.Text(4, 16_000), routertest.Text(2, 100), question)
	opaque.Session.Opaque = true
	for name, c := range map[string]struct {
		next        *query.Request
		isDropped   bool // the block map has dropped the first turn
		cachedBytes int64
		needsCount  bool
	}{
		"a hit":                 {followUp(100), false, 16_100, false},
		"a dropped turn hits":   {followUp(100), true, 16_100, true},
		"a dropped prefix hits": {routertest.Request(cbr.Bootstrap, first, question), true, 16_000, true},
		"a long answer hits":    {followUp(12_000), false, 28_000, true},
		"a long answer misses":  {followUp(12_000), false, 0, true},
		"an opaque turn hits":   {opaque, false, 16_100, true},
	} {
		for _, isCounted := range []bool{true, false} {
			g := routertest.New(t, 1, nil)
			g.DescribeAll(fleet.Capacity{Tokens: fleet.Count(20_000, fleet.FromConfig), Layout: fleet.Layout{BlockTokens: 1}})
			g.Members[0].CountHit(1, 1)
			earlier := []*query.Request{routertest.AgentRequest(1, cbr.Bootstrap, first)}
			if c.isDropped {
				earlier = append(earlier, routertest.Request(cbr.Bootstrap, routertest.Text(9, 200_000)))
			}
			for _, req := range earlier {
				untimed := g.MustRoute(req)
				untimed.IgnoreTimes()
				answer(untimed, req.Bytes/4, 0)
				g.Clock += time.Second
			}
			timed := g.MustRoute(c.next)
			g.Clock += time.Duration(c.next.Bytes-c.cachedBytes) * time.Second / bytesPerSecond
			timed.Begin()
			g.Clock += time.Second
			if isCounted {
				timed.Observe(c.next.Bytes/4, c.cachedBytes/4)
			}
			timed.Close()
			rate, isLearned := g.Fleet.Model("m").PrefillRate()
			if isLearned != (isCounted || !c.needsCount) || !routertest.Within(rate, bytesPerSecond, 0.05) {
				t.Errorf("%s, counted: %v: the speed is %.0f bytes a second, learned: %v", name, isCounted, rate, isLearned)
			}
		}
	}
}

// Without a default prefill speed, a short prompt's wait inside an engine would count as its
// prefill.
func TestUsualPaceBoundsAPromptBeforeAnyAnswer(t *testing.T) {
	g := routertest.New(t, 1, nil)
	pace := g.Decoding(routertest.Request(cbr.Bootstrap, routertest.Text(1, 40))).UsualPace()
	if pace.Prompt <= 0 || 10*pace.Prompt > time.Second || pace.Output != 0 {
		t.Errorf("the pace is %+v, want up to a second for ten tokens of a prompt, and none for an answer", pace)
	}
}
