package room

import (
	"math"
	"testing"
	"time"
)

// watched is an engine whose metrics the Learner reads once a second.
type watched struct {
	Learner
	Engine
	now    time.Duration
	booked int64
}

func (w *watched) read(r Reading) (isPrefillOver bool) {
	w.now += time.Second
	r.At = w.now
	r.Booked = w.booked
	return w.Read(&w.Engine, &r)
}

func (w *watched) complete() *Engine {
	e := w.Engine
	w.Complete(&e, w.now)
	return &e
}

func (w *watched) room(n Need) int64 {
	requests, _ := w.complete().Fits(n)
	return int64(requests)
}

const promptSize = 1000

// sendUnstreamed sends as much non-streaming prefill as the rate allows in one second.
func (w *watched) sendUnstreamed() int64 {
	e := w.complete()
	sent := max(int64(e.PrefillRate)-e.Prefill, 0)
	w.booked += sent
	w.AddBooking(&Size{Length: promptSize, Sequences: 1, BytesPerToken: 4, Priority: Last}, promptSize, true)
	return sent
}

func TestSpeedFollowsTheEngineWhateverItShows(t *testing.T) {
	for name, show := range map[string]func(backlog, computed, speed int64) Reading{
		"a queue": func(backlog, _, _ int64) Reading { return Reading{HasGauges: true, Waiting: backlog / promptSize} },
		"a counter": func(backlog, computed, speed int64) Reading {
			waiting := max(backlog-speed, 0) / promptSize // a step takes a second of prompts
			return Reading{HasGauges: true, Waiting: waiting, HasCounter: true, Computed: computed, PromptsFillSteps: backlog > 0}
		},
		"late answers": func(backlog, _, speed int64) Reading { return Reading{Late: backlog / speed} },
	} {
		for _, speed := range []int64{10_000, 400_000} {
			w := watched{Engine: Engine{PrefillRate: 40_000}}
			w.read(show(0, 0, speed))
			var backlog, work, worst int64
			for second := range 90 {
				backlog += w.sendUnstreamed()
				computed := min(backlog, speed)
				backlog -= computed
				if backlog > 100*speed {
					t.Fatalf("by %s at %d a second: the engine is over 100 s behind", name, speed)
				}
				w.read(show(backlog, computed, speed))
				if second >= 30 {
					work += computed
					worst = max(worst, backlog)
				}
			}
			if work < 51*speed || worst > 3*speed/2 {
				t.Errorf("by %s at %d a second: busy for %d of 60 s, and up to %d behind", name, speed, work/speed, worst)
			}
		}
	}
}

func TestSpeedRecoversSoonAfterTheEngineHasStalled(t *testing.T) {
	const speed = 40_000
	w := watched{Engine: Engine{PrefillRate: speed}}
	var backlog, work int64
	for second := range 150 {
		backlog += w.sendUnstreamed()
		computed := min(backlog, speed)
		if 30 <= second && second < 45 {
			computed = 0
		}
		backlog -= computed
		w.read(Reading{HasGauges: true, Waiting: backlog / promptSize})
		if second >= 90 {
			work += computed
		}
	}
	if work < 48*speed {
		t.Errorf("from 45 s after a stall of 15 s, the engine is busy for %d of 60 s", work/speed)
	}
}

// The batch sends 100 requests that take 20 s each, waits for all of them, and pauses for 5 s.
func TestWavesOfABatchNeedNotRampUpAgain(t *testing.T) {
	const requests, seconds, pause = 100, 20, 5
	w := watched{Engine: Engine{PrefillRate: 1e6}}
	w.AddBooking(&Size{Priority: Last, BytesPerToken: 4, Forecast: Forecast{Seconds: seconds}}, 0, false)
	var took int
	for range 5 {
		var started []int64 // requests started in each second
		for left := int64(requests); left > 0 || w.Sequences > 0; {
			if len(started) >= seconds {
				w.Sequences -= started[len(started)-seconds]
			}
			next := min(left, w.room(Need{Priority: Last}))
			started = append(started, next)
			left -= next
			w.Sequences += next
			w.read(Reading{HasGauges: true, Running: w.Sequences})
		}
		took = len(started)
		for range pause {
			w.read(Reading{HasGauges: true})
		}
	}
	if took > seconds+5 {
		t.Errorf("a wave of requests of %d s takes %d s on an engine with capacity for all", seconds, took)
	}
}

// A chat that waits for its adapter is late on an engine that is nearly idle.
func TestLateRequestDoesNotReduceTheRateFarBelowTheMeasuredOne(t *testing.T) {
	for name, c := range map[string]struct {
		booked            int64
		isMeasured, isCut bool
	}{
		"a few chats":                   {promptSize, true, false},
		"a batch":                       {30 * promptSize, true, true},
		"a few chats, speed is a guess": {promptSize, false, true},
	} {
		w := watched{Engine: Engine{PrefillRate: 40_000, HasMeasuredRate: c.isMeasured}}
		for range 5 {
			w.booked += c.booked
			w.read(Reading{})
		}
		before := w.complete().PrefillRate
		w.booked += c.booked
		w.read(Reading{Late: 1})
		if rate := w.complete().PrefillRate; (rate < before) != c.isCut {
			t.Errorf("%s: the speed has gone from %v to %v", name, before, rate)
		}
	}
}

func TestQueueWithAnotherCauseDoesNotReduceTheRate(t *testing.T) {
	for name, c := range map[string]struct {
		engine Engine
		usage  float64
		isCut  bool
	}{
		"none":                       {isCut: true},
		"chats behind a long prompt": {engine: Engine{PendingSequences: 21}},
		"foreign requests":           {engine: Engine{Foreign: 20}},
		"slots":                      {engine: Engine{Slots: 8, Sequences: 28}},
		"memory":                     {usage: 0.99},
	} {
		w := watched{Engine: c.engine}
		w.PrefillRate = 40_000
		w.sendUnstreamed()
		w.read(Reading{HasGauges: true, Running: 8, Waiting: 20, Usage: c.usage})
		if rate := w.complete().PrefillRate; (rate < 40_000) != c.isCut {
			t.Errorf("%s: the speed is %v", name, rate)
		}
	}
}

func TestBoundOnPrefillWidensOnlyWhileTheEngineIsNotBusy(t *testing.T) {
	w := watched{Engine: Engine{PrefillRate: promptSize}}
	// A prompt gets its first token after two seconds, and the engine completes at most most
	// prompts a second.
	promptsAfter := func(r Reading, most int64) int64 {
		for range 25 {
			w.Prefill = 0
			w.Prefill = promptSize * w.room(Need{Prefill: promptSize, Priority: Equal})
			w.booked += min(w.Prefill/2, most*promptSize)
			w.read(r)
		}
		return w.Prefill / promptSize
	}
	w.AddOutput(2 * time.Second)
	idle := promptsAfter(Reading{HasGauges: true}, 1000)
	if busy := promptsAfter(Reading{HasGauges: true, PromptsFillSteps: true}, 10); idle < 100 || busy > idle/2 {
		t.Fatalf("%d prompts are under way to an idle engine, and %d to a busy one; want 100 and half as many", idle, busy)
	}
	w.AddOutput(time.Millisecond)
	if embeddings := promptsAfter(Reading{HasGauges: true}, 10); embeddings > idle/2 {
		t.Errorf("%d are pending on a busy engine whose gauges are 0", embeddings)
	}
}

func TestLowerPrioritiesFindUnreportedSlotsAndStayBelowThem(t *testing.T) {
	w := watched{Engine: Engine{PrefillRate: 1e6}}
	w.AddBooking(&Size{Priority: Last, BytesPerToken: 4, Forecast: Forecast{Seconds: 10}}, 0, false)
	w.read(Reading{HasGauges: true})
	for _, slots := range []int64{64, 200, 48} { // the engine is reconfigured
		var full, used int64
		for second := range 600 {
			w.Sequences -= min(w.Sequences, slots) / 20
			w.Sequences += w.room(Need{Priority: Last})
			running := min(w.Sequences, slots)
			w.read(Reading{HasGauges: true, Running: running, Waiting: w.Sequences - running})
			if second >= 100 {
				used += running
				full += running / slots
			}
		}
		if full > 50 || used < 400*slots {
			t.Errorf("%d slots: %d are in use on average, and all for %d of 500 s", slots, used/500, full)
		}
	}
}

func TestLastingQueueStopsOnlyLowerPriorities(t *testing.T) {
	w := watched{Engine: Engine{PrefillRate: 1e6, Slots: 1000, Sequences: 12}}
	w.read(Reading{HasGauges: true, Running: 100})
	for _, want := range []bool{true, false} {
		w.read(Reading{HasGauges: true, Running: 10, Waiting: 2})
		if last, first := w.room(Need{Priority: Last}), w.room(Need{Priority: First}); (last > 0) != want || first == 0 {
			t.Errorf("after %v, %d of the last class fit, and %d of the first", w.now, last, first)
		}
	}
}

func TestBatchEntersAsFastAsItsRequestsEnd(t *testing.T) {
	for seconds, want := range map[float64]int64{0: 5, 10: 21, 0.5: 101} {
		w := watched{Engine: Engine{PrefillRate: 1e6, Sequences: 100}}
		w.AddBooking(&Size{Priority: Last, BytesPerToken: 4, Forecast: Forecast{Seconds: seconds}}, 0, false)
		w.read(Reading{HasGauges: true, Running: 100})
		if got := w.room(Need{Priority: Last}); got != want {
			t.Errorf("requests of %v s: %d more fit, want %d", seconds, got, want)
		}
		w.Sequences += want
		w.read(Reading{HasGauges: true, Running: 100, Waiting: want})
		if got := w.room(Need{Priority: Last}); got != 0 {
			t.Errorf("requests of %v s: %d more fit beside the first queue", seconds, got)
		}
	}
}

func TestSlotsAreLearnedOnlyFromAQueueForSlots(t *testing.T) {
	for name, c := range map[string]struct {
		engine  Engine
		reading Reading
		growth  int64
		want    int64
	}{
		"slots":               {want: 20},
		"embeddings":          {engine: Engine{Sequences: 200}},
		"one of many ranks":   {engine: Engine{Replicas: 8}},
		"memory":              {reading: Reading{Usage: 0.99}},
		"a long waiter":       {reading: Reading{Usage: 0.8, LongestPrompt: 0.2}},
		"short waiters":       {reading: Reading{Usage: 0.8, LongestPrompt: 0.1}, want: 20},
		"prefill":             {reading: Reading{PromptsFillSteps: true}},
		"it still takes more": {growth: 10},
	} {
		w, r := watched{Engine: c.engine}, c.reading
		w.PrefillRate = 1e6
		r.HasGauges = true
		r.Waiting = 5
		for i := range int64(3) {
			r.Running = 20 + i*c.growth
			w.read(r)
		}
		if slots := w.complete().KnownSlots(); slots != c.want {
			t.Errorf("%s: it has %d slots", name, slots)
		}
	}
}

func TestQueueBehindPendingPromptsShowsNoCeiling(t *testing.T) {
	for pending, want := range map[int64]int64{4: 2, 6: 0} {
		w := watched{Engine: Engine{PrefillRate: 1e6, Sequences: 6, PendingSequences: pending}}
		for range lastingReadings {
			w.read(Reading{HasGauges: true, Running: 2, Waiting: 4})
		}
		if got := w.LearnedSlots(); got != want {
			t.Errorf("with %d of 6 sequences before the end of their prefill, the ceiling is %d, want %d", pending, got, want)
		}
	}
}

func TestQueueWithFrozenCountersShowsACeilingOnlyOnceThePrefillMustBeOver(t *testing.T) {
	w := watched{Engine: Engine{PrefillRate: 1000, Sequences: 6, Prefill: 9500}}
	for second := 1; second <= 10; second++ {
		w.read(Reading{HasGauges: true, HasCounter: true, Running: 2, Waiting: 4})
		if got := w.LearnedSlots(); (got == 2) != (second == 10) {
			t.Errorf("after %d s of a prefill of 9.5 s, the ceiling is %d", second, got)
		}
	}
}

func TestCeilingOutlastsBriefWaitsAndLostMetrics(t *testing.T) {
	for name, c := range map[string]struct {
		Reading
		readings int
		hasRoom  bool
	}{
		"arrivals wait for a step": {Reading{HasGauges: true, Running: 26, Waiting: 1}, 4, false},
		"no metrics":               {Reading{}, 100, false},
		"none for good":            {Reading{}, 200, true},
		"none, and late chats":     {Reading{Late: 1}, 200, false},
	} {
		w := watched{Engine: Engine{PrefillRate: 1e6, Sequences: 27}}
		for range lastingReadings {
			w.read(Reading{HasGauges: true, Running: 32, Waiting: 4})
		}
		w.read(Reading{HasGauges: true, Running: 27})
		for range c.readings {
			w.read(c.Reading)
		}
		if e := w.complete(); e.KnownSlots() != 32 || (e.fitsSlots(Need{Priority: Last}) > 0) != c.hasRoom {
			t.Errorf("%s: the bounds are %+v", name, e.untold)
		}
	}
}

func TestSlotsAreLearnedFromASingleWaiterOnlyIfItStays(t *testing.T) {
	w := watched{Engine: Engine{PrefillRate: 1e6, Sequences: 17}}
	for _, want := range []int64{0, 16} {
		for range 4 {
			w.read(Reading{HasGauges: true, Running: 16, Waiting: 1})
		}
		if slots := w.complete().KnownSlots(); slots != want {
			t.Errorf("it has %d slots after %v", slots, w.now)
		}
	}
}

func TestFailedProbeDoublesTheTimeToTheNext(t *testing.T) {
	w := watched{Engine: Engine{PrefillRate: 1e6, Sequences: 80}}
	for _, want := range []int{20, 40, 80, 120, 120} {
		for range lastingReadings {
			w.read(Reading{HasGauges: true, Running: 100, Waiting: 2})
		}
		rest := 0
		for ; rest < 1000 && w.room(Need{Priority: Last}) == 0; rest++ {
			w.read(Reading{HasGauges: true, Running: 80})
		}
		if rest != want {
			t.Errorf("a probe after %d readings, want %d", rest, want)
		}
	}
}

func TestLaggingCounterHoldsPromptsBackOnlyWhileTheyFillTheSteps(t *testing.T) {
	for name, c := range map[string]struct {
		reading          Reading
		isHeld, isFaster bool
	}{
		"behind":                     {reading: Reading{Computed: 20_000, PromptsFillSteps: true}, isHeld: true},
		"fewer tokens than expected": {reading: Reading{Computed: 20_000}, isFaster: true},
		"no prompt has ended":        {},
	} {
		w, r := watched{Engine: Engine{PrefillRate: 40_000, Sequences: 1}}, c.reading
		w.read(Reading{HasGauges: true})
		w.sendUnstreamed()
		r.HasGauges = true
		r.HasCounter = true
		w.read(r)
		if fits, rate := w.room(Need{Priority: Last}), w.complete().PrefillRate; (fits == 0) != c.isHeld || (rate > 40_000) != c.isFaster {
			t.Errorf("%s: %d fit at a speed of %v", name, fits, rate)
		}
	}
}

func TestRatioOfMemoryFadesOnceAnswersExplainTheGauge(t *testing.T) {
	w := watched{Engine: Engine{PrefillRate: 1000, Memory: 1000, Prompts: 100, Sequences: 1}}
	for range 100 {
		w.read(Reading{HasGauges: true, Running: 1, Usage: 0.4})
		w.Answers = 500
	}
	if got := w.room(Need{Prompt: 90, Priority: Last}); got != 2 {
		t.Errorf("%d more fit, want 2", got)
	}
}

func TestGaugeCorrectsTheBookedMemory(t *testing.T) {
	for name, c := range map[string]struct {
		engine  Engine
		usage   float64
		waiting int64
		// want is the memory usage with prompts of 400, as at the time of the reading. wantLater is
		// the usage with prompts of 600.
		want, wantLater float64
	}{
		"no gauge":            {want: 0.4, wantLater: 0.6},
		"pictures":            {usage: 0.8, want: 0.8, wantLater: 1.2},
		"expected answers":    {engine: Engine{Answers: 500}, usage: 0.8, want: 0.8, wantLater: 1},
		"foreign requests":    {engine: Engine{Foreign: 4}, usage: 0.8, want: 0.8, wantLater: 1},
		"a prefix in common":  {usage: 0.2, want: 0.2, wantLater: 0.3},
		"a prompt in prefill": {engine: Engine{Prefill: 350}, usage: 0.1, want: 0.4, wantLater: 0.6},
		"states in prefill":   {engine: Engine{Prefill: 30, PendingSequences: 3, Overhead: 90}, usage: 0.1, want: 0.4, wantLater: 0.6},
		"cached prompts wait": {waiting: 3, usage: 0.1, want: 0.4, wantLater: 0.6},
	} {
		w := watched{Engine: c.engine}
		w.PrefillRate = 1000
		w.Memory = 1000
		w.Prompts = 400
		w.Sequences = 4
		w.read(Reading{HasGauges: true, Usage: c.usage, Running: 4 + w.Foreign - c.waiting, Waiting: c.waiting})
		got := w.complete().UsedMemory()
		w.Prompts = 600
		if later := w.complete().UsedMemory(); math.Abs(got-c.want) > 0.02 || math.Abs(later-c.wantLater) > 0.02 {
			t.Errorf("%s: %v and later %v are used, want %v and %v", name, got, later, c.want, c.wantLater)
		}
	}
}

func TestShareIsOfTheScarceResource(t *testing.T) {
	for name, c := range map[string]struct {
		engine Engine
		usage  float64
		// want is the relative charge for a request with ten times the prompt and twice the
		// duration.
		want float64
	}{
		"slots":   {engine: Engine{Sequences: 50}, want: 1},
		"memory":  {engine: Engine{Prompts: 900_000}, want: 10},
		"prefill": {engine: Engine{Prefill: 900_000}, want: 5},
		"windows": {engine: Engine{HasWindows: true, Sequences: 30, Prompts: 300_000, Windows: Windows{Prompts: 30 * usualWindow}}, usage: 0.95, want: 2.7},
	} {
		w := watched{Engine: c.engine}
		w.PrefillRate = 100_000
		w.Memory = 1_000_000
		w.Slots = 50
		for range 5 {
			w.read(Reading{HasGauges: true, Running: w.Sequences, Usage: c.usage})
		}
		short := w.complete().Share(Need{Prompt: 5000, Prefill: 5000}, 1)
		long := w.complete().Share(Need{Prompt: 50_000, Prefill: 50_000}, 2)
		if math.Abs(float64(long)/float64(short)-c.want) > 0.1 {
			t.Errorf("%s: the shares are %d and %d", name, short, long)
		}
	}
}

func historyOf(limit int64, lengths ...int64) *History {
	h := new(History)
	for _, tokens := range lengths {
		h.End(h.Begin(limit, 0), Outcome{AnswerTokens: tokens}, 0)
	}
	return h
}

func TestUnknownAnswersCountAsLongUntilTheFirstOnesHaveAllEnded(t *testing.T) {
	var h History
	if chat := h.Expect(First, 0, 300, 0); chat.PeakTokens != 300 {
		t.Errorf("a chat is expected as %+v", chat)
	}
	h.Begin(0, 0)
	h.Begin(0, 0)
	for ended, want := range []float64{2048, 1048, 48} {
		if ended > 0 {
			h.End(true, Outcome{AnswerTokens: 48}, 0)
		}
		if got := h.Expect(Last, 0, 300, 0).PeakTokens; got != want {
			t.Errorf("after %d answers: %v tokens, want %v", ended, got, want)
		}
	}
}

func TestEqualAnswersPeakTogether(t *testing.T) {
	equal := historyOf(0, 500, 500, 500, 500).Expect(Last, 0, 0, 0)
	varied := historyOf(0, 200, 400, 600, 800).Expect(Last, 0, 0, 0)
	if equal != (Forecast{HeldTokens: 250, PeakTokens: 500, MostTokens: 500, SeenTokens: 500}) || varied != (Forecast{HeldTokens: 300, PeakTokens: 300, MostTokens: 800, SeenTokens: 800}) {
		t.Errorf("equal answers give %+v, and varied ones %+v", equal, varied)
	}
}

func TestOutputLengthOfANewJobIsUnknownAgain(t *testing.T) {
	h := historyOf(10, 3, 3)
	same, higherLimit, later := h.Expect(Last, 20, 0, 0), h.Expect(Last, 1000, 0, 0), h.Expect(Last, 10, 0, 2*jobPause)
	if same.PeakTokens != 3 || higherLimit.PeakTokens != 1000 || later.PeakTokens != 10 {
		t.Errorf("got %+v, %+v and %+v", same, higherLimit, later)
	}
}

func TestNoSpeedOrRatioIsLearnedFromInheritedLoad(t *testing.T) {
	for _, isInherited := range []bool{false, true} {
		var l Learner
		if isInherited {
			l.InheritLoad(0)
		}
		e := Engine{Memory: 1e6, PrefillRate: 40_000, Sequences: 20, Prompts: 30_000}
		l.AddBooking(&Size{Length: 30_000, Sequences: 1, BytesPerToken: 4}, 30_000, true)
		for second := range time.Duration(8) {
			l.Read(&e, &Reading{At: second * time.Second, HasGauges: true, Usage: 0.6, Running: 10, Waiting: 10, PromptsFillSteps: true})
		}
		e.Sequences = 1
		l.Read(&e, &Reading{At: 8 * time.Second, HasGauges: true})
		l.Complete(&e, 8*time.Second)
		if hasSpeed, hasRatio := e.PrefillRate < 40_000, e.gauge.scale(1) > 1; hasSpeed == isInherited || hasRatio == isInherited {
			t.Errorf("inherited: %t; the speed is %.0f, and the ratio %.1f", isInherited, e.PrefillRate, e.gauge.scale(1))
		}
	}
}

// The metrics may be older than a flood, and preemptions bring a queue back.
func TestInheritedQueueThatShowsLateDoesNotLowerAMeasuredSpeed(t *testing.T) {
	for _, isMeasured := range []bool{false, true} {
		var l Learner
		l.InheritLoad(0)
		e := Engine{Memory: 1e6, PrefillRate: 40_000, HasMeasuredRate: isMeasured, Sequences: 20, Prompts: 30_000}
		l.AddBooking(&Size{Length: 30_000, Sequences: 1, BytesPerToken: 4}, 30_000, true)
		speedAfter := func(from, to time.Duration) float64 {
			for at := from; at < to; at += time.Second {
				l.Read(&e, &Reading{At: at, HasGauges: true, Usage: 0.6, Running: 10, Waiting: 10, PromptsFillSteps: true})
			}
			complete := e
			l.Complete(&complete, to)
			return complete.PrefillRate
		}
		l.Read(&e, &Reading{HasGauges: true})
		if got := speedAfter(time.Second, oldRequestTime); got >= speedCut*e.PrefillRate != isMeasured {
			t.Errorf("measured: %t; the speed has gone from %.0f to %.0f beside inherited load", isMeasured, e.PrefillRate, got)
		}
		if got := speedAfter(oldRequestTime, 2*oldRequestTime); got > e.PrefillRate/10 {
			t.Errorf("measured: %t; the speed is still %.0f after a minute with the gateway's own queue", isMeasured, got)
		}
	}
}
