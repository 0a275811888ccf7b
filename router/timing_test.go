package router

import (
	"slices"
	"testing"
	"time"

	"kvca/router/internal/estimate"
	"kvca/state/cbr"
)

// taught names the estimates of the model m that have left their defaults.
func (g *rig) taught() (names []string) {
	m, b := g.models.get("m"), g.members[0]
	_, knowsOutput := m.Answers.Mean()
	for name, learned := range map[string]bool{
		"ratio":      m.BytesPerToken() != estimate.DefaultBytesPerToken,
		"prefill":    m.prefillSpeed().From != FromDefault,
		"loading":    m.LoadSeconds.Known(),
		"departures": b.queue.secondsPerSlot.Known(),
		"size":       b.capacity.size.learned.Load() != 0,
		"output":     knowsOutput,
		"step":       m.KnowsSteps(),
	} {
		if learned {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

func TestEstimatesLearnOnlyFromRequestsThatMeasureThem(t *testing.T) {
	slots := Capacity{Slots: Count(4, FromEngine)}
	unloaded := slotCache(4)
	unloaded.Loaded = Sourced[[]string]{[]string{"other"}, FromEngine}
	for name, c := range map[string]struct {
		edit     func(*Request)
		capacity Capacity
		receipt  bool
		want     []string
	}{
		"a stream":       {func(*Request) {}, slots, false, []string{"departures", "output", "prefill", "ratio", "size", "step"}},
		"unstreamed":     {func(r *Request) { r.Unstreamed = true }, slots, false, []string{"departures", "output", "ratio", "size", "step"}},
		"a stored turn":  {func(r *Request) { r.PartialPrompt = true }, slots, false, []string{"departures", "output"}},
		"media":          {func(r *Request) { r.Media = true }, slots, false, []string{"departures", "output", "step"}},
		"embeddings":     {func(r *Request) { r.Work, r.Unstreamed = WorkPrompt, true }, slots, false, []string{"departures", "prefill", "ratio", "size"}},
		"counting":       {func(r *Request) { r.Work = WorkNone }, slots, false, nil},
		"a receipt":      {func(*Request) {}, slots, true, []string{"output", "ratio", "size"}},
		"a load":         {func(*Request) {}, unloaded, false, []string{"loading", "output", "ratio"}},
		"a load, whole":  {func(r *Request) { r.Unstreamed = true }, unloaded, false, []string{"output", "ratio"}},
		"a load, unseen": {func(*Request) {}, unloaded, true, []string{"output", "ratio"}},
		"no load":        {func(r *Request) { r.Work = WorkNone }, unloaded, false, nil},
	} {
		g := newRig(t, 1, nil)
		g.describeAll(c.capacity)
		prefix := request(cbr.Bootstrap, text(1, 8000))
		g.blocks.Learn(0, g.blocks.Generation(0), prefix.Chain, 0)
		g.members[0].capacity.countsCached.Store(true)
		req := request(cbr.Bootstrap, text(1, 8000), text(2, 32_000))
		c.edit(req)
		ticket := g.route(req)
		if c.receipt {
			ticket.IgnoreTimes()
		}
		g.clock += time.Second
		ticket.Begin()
		g.clock += time.Minute
		ticket.Observe(20_000, 0)
		if req.Work == WorkAnswer {
			ticket.ObserveOutput(500)
		}
		ticket.Close()
		if got := g.taught(); !slices.Equal(got, c.want) {
			t.Errorf("%s taught %v, want %v", name, got, c.want)
		}
	}
}

func TestUnstreamedNeighboursAreNoPrefillQueue(t *testing.T) {
	g := newRig(t, 1, nil)
	whole := request(cbr.Bootstrap, text(1, 400_000))
	whole.Unstreamed = true
	defer g.route(whole).Close()
	g.clock += time.Minute
	ticket := g.route(request(cbr.Bootstrap, text(2, 40_000)))
	g.clock += time.Second
	ticket.Begin()
	ticket.Close()
	if speed := g.models.get("m").prefillSpeed(); speed.From != FromDefault {
		t.Errorf("learned %v from a prefill that was long over", speed)
	}
}

func TestUnstreamedAnswersTeachBothSpeeds(t *testing.T) {
	const output = 101
	for _, engine := range []struct{ base, perContext, perPrefill float64 }{{0.005, 1.2e-6, 150e-6}, {0.001, 8e-9, 2.5e-6}} {
		g := newRig(t, 1, nil)
		m := g.models.get("m")
		for i := range 60 {
			known := text(i%5, 10_000*(1+i%5))
			req := request(cbr.Bootstrap, known, text(100+i, 1+(i*7919)%40_000))
			req.Unstreamed, req.MaxOutputTokens = true, output
			ticket := g.route(req)
			novel := float64(g.ledger.Load(0).Novel)
			seconds := engine.perPrefill*novel + (output-1)*(engine.base+engine.perContext*float64(req.Bytes))
			g.clock += time.Duration(seconds * float64(time.Second))
			ticket.Begin()
			ticket.ObserveOutput(output)
			ticket.Close()
			if speed := m.prefillSpeed(); speed.From != FromDefault && (speed.Value > 2/engine.perPrefill || speed.Value < 0.5/engine.perPrefill) {
				t.Fatalf("%+v: after %d answers the prefill is %v", engine, i+1, speed)
			}
		}
		speed := m.prefillSpeed()
		share := m.Snapshot().ContextShare
		if !within(speed.Value, 1/engine.perPrefill, 0.15) || !within(share, engine.perContext/engine.perPrefill, 0.3) {
			t.Errorf("%+v: learned a prefill of %v and a share of %v", engine, speed, share)
		}
	}
}

// The engine computes one prompt after the other, so the first answers of a burst end before most of its prefill.
func TestBurstOfUnstreamedAnswersTeachesNoFalseSpeed(t *testing.T) {
	const output, rate, decoding = 129, 480_000, 100 * time.Millisecond
	g := newRig(t, 1, nil)
	seeds := 0
	send := func(prompts, known, bytes int) {
		var tickets []*Ticket
		for range prompts {
			seeds++
			req := request(cbr.Bootstrap, text(0, known), text(seeds, bytes))
			req.Unstreamed, req.MaxOutputTokens = true, output
			tickets = append(tickets, g.route(req))
		}
		g.clock += decoding
		for _, ticket := range tickets {
			g.clock += time.Duration(bytes) * time.Second / rate
			ticket.Begin()
			ticket.ObserveOutput(output)
			ticket.Close()
		}
	}
	send(12, 1, 38_000)
	for i := range 300 {
		send(1, 20_000*(1+i%3), []int{1000, 1000, 2000, 38_000}[i%4])
	}
	if speed := g.models.get("m").prefillSpeed(); !within(speed.Value, rate, 0.2) {
		t.Errorf("learned a prefill of %v, want %d", speed, rate)
	}
}

func TestCapacityShowsWhatAnswersHaveTaught(t *testing.T) {
	g := newRig(t, 1, nil)
	if c := g.Capacity(g.members[0], "m"); c.AnswerTokens != Count(300, FromDefault) || c.ContextPerPrefill != Count(1000, FromDefault) {
		t.Errorf("at first %+v and %+v", c.AnswerTokens, c.ContextPerPrefill)
	}
	g.teachAnswers(2000)
	g.generate(request(cbr.Bootstrap, text(1, 600)), 1e15)
	if c := g.Capacity(g.members[0], "m"); c.AnswerTokens != Count(2000, FromTraffic) || c.ContextPerPrefill.From != FromTraffic {
		t.Errorf("after an answer %+v and %+v", c.AnswerTokens, c.ContextPerPrefill)
	}
}

func TestAnswersThatWaitedTeachNoStepTime(t *testing.T) {
	for name, prepare := range map[string]func(*Backend){
		"for a slot": func(b *Backend) { b.Describe(Capacity{Slots: Count(2, FromEngine)}) },
		"for room":   func(b *Backend) { b.SetUsage(1, 2) },
	} {
		g := newRig(t, 1, nil)
		prepare(g.members[0])
		g.members[0].SetBypass(5)
		g.generate(request(cbr.Bootstrap, text(1, 4000)), 500)
		if slices.Contains(g.taught(), "step") {
			t.Errorf("an answer that waited %s taught the time of a step", name)
		}
	}
}

// generate serves a request with so many tokens in a second.
func (g *rig) generate(req *Request, tokens int64) {
	ticket := g.route(req)
	ticket.Begin()
	g.clock += time.Second
	ticket.ObserveOutput(tokens)
	ticket.Close()
}

// teachAnswers makes the model expect answers of a length, and serves one of them.
func (g *rig) teachAnswers(tokens int64) {
	req := request(cbr.Bootstrap, text(1000, 600))
	for range 40 {
		g.models.get("m").Answers.Add(req.class(), tokens, 0)
	}
	g.generate(req, tokens)
}

func TestLowLimitsShortenOnlyTheirOwnAnswers(t *testing.T) {
	g := newRig(t, 1, nil)
	g.teachAnswers(2000)
	probe := request(cbr.Bootstrap, text(1, 600))
	probe.MaxOutputTokens = 1
	for range 50 {
		g.generate(probe, 1)
	}
	m := g.models.get("m")
	unlimited, _ := m.expectedAnswer(&Request{Bytes: probe.Bytes}, g.clock)
	limited, _ := m.expectedAnswer(probe, g.clock)
	if !within(unlimited, 2000, 0.001) || limited != 1 {
		t.Errorf("expected %v tokens without a limit and %v with one, want 2,000 and 1", unlimited, limited)
	}
}

func TestSlowStartTeachesNoStepTime(t *testing.T) {
	g := newRig(t, 1, nil)
	g.members[0].SetSpeed(0.1)
	ticket := g.route(request(cbr.Bootstrap, text(1, 4000)))
	ticket.Begin()
	g.clock += 10 * time.Second
	g.members[0].SetSpeed(1)
	ticket.ObserveOutput(500)
	ticket.Close()
	if slices.Contains(g.taught(), "step") {
		t.Error("an answer during a slow start taught the time of a step")
	}
}

func TestPromptsThatWereNearlyDoneRaiseNoPrefillSpeed(t *testing.T) {
	const bytesPerSecond = 40_000
	g := newRig(t, 1, nil)
	for i := range 30 {
		long := g.route(request(cbr.Bootstrap, text(2*i, 2*bytesPerSecond)))
		g.clock += 1900 * time.Millisecond
		var short []*Ticket
		for k := range 8 {
			short = append(short, g.route(request(cbr.Bootstrap, text(1000+8*i+k, bytesPerSecond/10))))
		}
		g.clock += 100 * time.Millisecond
		long.Begin()
		for _, ticket := range short {
			g.clock += 100 * time.Millisecond
			ticket.Begin()
		}
		g.clock += time.Second
		for _, ticket := range append(short, long) {
			ticket.Close()
		}
	}
	if speed := g.models.get("m").prefillSpeed().Value; !within(speed, bytesPerSecond, 0.05) {
		t.Errorf("learned %.0f bytes a second, want %d", speed, bytesPerSecond)
	}
}

func TestUnstreamedPromptLeavesTheQueueWhenItShouldBeComputed(t *testing.T) {
	for name, c := range map[string]struct {
		policy           string
		learned, waits   bool
		after            time.Duration
		wantStillInQueue bool
	}{
		"computed":            {"cost", true, false, 2100 * time.Millisecond, false},
		"not yet":             {"cost", true, false, 1900 * time.Millisecond, true},
		"an unknown speed":    {"cost", false, false, time.Minute, true},
		"it waits for a slot": {"cost", true, true, time.Minute, true},
		"the reference":       {"two-phase", true, false, time.Minute, true},
	} {
		g := newRig(t, 1, func(cfg *Config) { cfg.Policy = c.policy })
		if c.learned {
			g.models.get("m").AddPrefill(estimate.PrefillSample{Bytes: 10_000, OwnBytes: 10_000, Seconds: 1})
		}
		if c.waits {
			g.describeAll(Capacity{Slots: Count(1, FromEngine)})
			g.members[0].SetBypass(1)
		}
		req := request(cbr.Bootstrap, text(1, 20_000))
		req.Unstreamed = true
		ticket := g.route(req)
		g.clock += c.after
		g.serve(request(cbr.Bootstrap, "the next request"))
		if load := g.ledger.Load(0); (load.Novel > 0) != c.wantStillInQueue || load.Active != 1 {
			t.Errorf("%s: the load is %+v", name, load)
		}
		ticket.Begin()
		ticket.Close()
	}
}
