package plan

import (
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/recording"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/status/observe/tap"
)

func TestEngineNumbersNarrowThePlanOfABusyFleet(t *testing.T) {
	longtest.SkipIfShort(t)
	d := questionsOn(t, engine.ProfileDeepSeekV3)
	without := d.plan(t, withoutEngineNumbers(d.record(t, 3, "")), Engines{}).Setups[0].Needed
	with := d.plan(t, d.record(t, 3, ""), Engines{}).Setups[0].Needed
	if with < d.needed || with >= without {
		t.Errorf("the plan names %d engines with the numbers, and %d without them; %d are needed", with, without, d.needed)
	}
}

func TestPerEngineLoadsRuleOutADenseModelEvenWithUnequalEngines(t *testing.T) {
	d := questionsOn(t, engine.ProfileDeepSeekV3)
	for _, d.slower = range []float64{1, 1.2} {
		byLoad := newTimesByLoad(tokenTimesOf(d.play(t, 3, "cost"), 1).middle(), &d.truth, 1)
		truth, dense := byLoad.penaltyOf(growthOf(&d.truth)), byLoad.penaltyOf(growthOf(&engine.Profile8B))
		if dense < truth+plausiblePenalty {
			t.Errorf("with an engine that takes %v times as long, the true growth has a penalty of %.1f, and a dense one of %.1f", d.slower, truth, dense)
		}
	}
}

func TestBufferedResponsesDoNotDistortTheGrowth(t *testing.T) {
	d := questionsOn(t, engine.ProfileDeepSeekV3)
	all := d.play(t, 4, "cost")
	for i := 0; i < len(all); i += 50 {
		all[i].TTFT = all[i].Duration - 2*time.Millisecond
	}
	byLoad := newTimesByLoad(tokenTimesOf(all, 1).middle(), &d.truth, 1)
	truth := growthOf(&d.truth)
	if own, dense := byLoad.penaltyOf(truth), byLoad.penaltyOf(growthOf(&engine.Profile8B)); dense < own+plausiblePenalty {
		t.Errorf("the true growth has a penalty of %.1f, and a dense one of %.1f", own, dense)
	}
	if gap := byLoad.speedGap(truth); gap > maxSpeedGap {
		t.Errorf("equal engines have a gap of %.2f", gap)
	}
}

func TestStudyPlanForATPOTIsNotGoodForUnequalEngines(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	d := questionsOn(t, engine.Profile70B)
	for slower, want := range map[float64]string{1: "good", 1.05: "good", 1.2: "unknown"} {
		d.slower = slower
		p := d.plan(t, d.record(t, 6, ""), Engines{})
		if p.Match != want || slices.Contains(p.Caveats, caveatUnequal) != (want == "unknown") {
			t.Errorf("with engines that take %v times as long, the match is %s, with the notes %q", slower, p.Match, p.Notes)
		}
	}
}

func TestOverloadedFleetShowsNoSpeedGap(t *testing.T) {
	longtest.SkipIfShort(t)
	d := questionsOn(t, engine.Profile70B)
	d.slower = 1.2
	f := mustFit(t, d.record(t, 6, ""), Engines{})
	if f.speedGap <= maxSpeedGap {
		t.Fatalf("a quiet fleet shows a gap of only %.2f", f.speedGap)
	}
	f.speedGap = 0
	f.overloaded = true
	f.fitGrowth(&simulator{ctx: t.Context(), progress: new(Progress)})
	if f.speedGap != 0 {
		t.Errorf("an overloaded one shows a gap of %.2f", f.speedGap)
	}
}

func TestPlanWarnsOfInconsistentEngineNumbers(t *testing.T) {
	for name, c := range map[string]struct {
		numbers            []int
		recorded, backends int
		want               string
	}{
		"a recording":                 {[]int{1, 2, 3}, 2, 2, ""},
		"a recording of older nodes":  {[]int{0, 0, 0}, 2, 2, ""},
		"one older node":              {[]int{1, 2, 0}, 2, 2, "1 of 4 requests do not say"},
		"a log":                       {[]int{1, 2, 1}, 0, 2, ""},
		"a log without --backends":    {[]int{1, 2, 1}, 0, 0, "the log names 2 engines"},
		"a log with wrong --backends": {[]int{1, 2, 1}, 0, 6, "the log names 2 engines"},
	} {
		p := &Plan{Engines: c.backends}
		p.checkEngineNumbers(&recording.Recording{Fleet: recording.Fleet{Engines: c.recorded}, Lines: linesOfEngines(c.numbers)})
		if notes := strings.Join(p.Notes, "\n"); !strings.Contains(notes, c.want) || c.want == "" && notes != "" {
			t.Errorf("%s: the notes are %q, want %q", name, notes, c.want)
		}
	}
}

// linesOfEngines returns one served request for each engine number, and one rejected request.
func linesOfEngines(numbers []int) []*recording.Line {
	lines := []*recording.Line{{Unanswered: tap.Refused}}
	for _, number := range numbers {
		lines = append(lines, &recording.Line{Engine: number})
	}
	return lines
}

func TestTokenTimeCountsOnlyConcurrentWorkOnItsOwnEngine(t *testing.T) {
	answer := func(engine int, arrived, ttft, duration time.Duration, promptTokens int) sim.Answer {
		return sim.Answer{
			Backend: engine, Arrived: arrived * time.Second, TTFT: ttft * time.Second, Duration: duration * time.Second,
			PromptTokens: promptTokens, CachedTokens: 100, OutputTokens: 101,
		}
	}
	times := tokenTimesOf(answers{
		answer(1, 0, 1, 11, 900),  // decodes from second 1 to 11
		answer(2, 1, 1, 20, 7000), // on another engine
		answer(1, 2, 1, 4, 300),   // overlaps the first for 3 s
		answer(1, 9, 0, 10, 500),  // non-streaming; overlaps the first for 2 s
		answer(1, 10, 2, 5, 7000), // its first token comes later
	}, 1)
	if len(times) != 4 {
		t.Fatalf("%d times per token, want the times of the 4 streamed answers", len(times))
	}
	if got, want := times[0].prefills, (prefills{2 / 100.0, (200 + 400) / 100.0, (200*200 + 400*300) / 100.0}); got != want {
		t.Errorf("the prefills for each token are %+v, want %+v", got, want)
	}
	if got := times[0].load.requests; math.Abs(got-1.5) > 1e-9 {
		t.Errorf("its engine ran %v requests on average, want 1.5", got)
	}
}

func TestEngineNumbersCountOnlyIfTheyAreComplete(t *testing.T) {
	for name, c := range map[string]struct {
		numbers []int
		want    bool
	}{
		"both engines":            {[]int{1, 2, 1}, true},
		"an engine was replaced":  {[]int{1, 2, 3}, true},
		"a load balancer":         {[]int{1, 1, 1}, false},
		"a line of an older node": {[]int{1, 2, 0}, false},
	} {
		if got := hasEngineNumbers(linesOfEngines(c.numbers), 2); got != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
