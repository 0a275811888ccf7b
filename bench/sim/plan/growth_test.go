package plan

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/trace"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// questionsOn returns a draw with ten short questions per second. Its recordings are cut from the
// middle of that traffic, and its targets need six engines.
func questionsOn(t *testing.T, truth engine.Profile) *draw {
	a := trace.Application{Share: 1, Arrivals: trace.Steady, Siblings: 1, Turns: 1, Prefixes: 1, PrefixTokens: 256, OwnTokens: 500, AnswerTokens: 250}
	d := &draw{truth: truth, application: a, from: 15 * time.Second, to: 85 * time.Second, needed: 6}
	d.traffic = trace.Applications(trace.ApplicationOptions{Seed: 1, Applications: []trace.Application{a}, AnswerTokensPerS: 2500, Duration: 100 * time.Second})
	d.targets = Targets{TTFT: 2, TPOT: 1.02 * afterWarmUp(d.play(t, d.needed, "cost")).figures().TPOTP90}
	return d
}

// checkSteps compares the step times of two profiles at the given batch sizes, with 1,000 tokens
// per request.
func checkSteps(t *testing.T, got, want engine.Profile, tolerance float64, requests ...int) {
	t.Helper()
	for _, n := range requests {
		if a, b := got.StepTime(n, 1000*n), want.StepTime(n, 1000*n); math.Abs(float64(a)/float64(b)-1) > tolerance {
			t.Errorf("%s: a step of %d requests takes %v, want %v", want.Name, n, a, b)
		}
	}
}

func TestQuietFleetShowsHowItsStepsGrow(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, truth := range []engine.Profile{engine.Profile8B, engine.ProfileDeepSeekV3} {
		f := mustFit(t, questionsOn(t, truth).record(t, 12, ""), Engines{})
		checkSteps(t, f.Config.Profile, truth, 0.1, 1, 4, 12)
		if f.Match != "good" || f.Sources.Growth != fitted || !strings.Contains(f.FittedFlags(), "--batch-speeds 8=") {
			t.Errorf("the match of %v is %s, with the flags %s", f, f.Match, f.FittedFlags())
		}
	}
}

func TestStudyBusyFleetGivesARangeUnlessItsSpeedsAreGiven(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	d := questionsOn(t, engine.ProfileDeepSeekV3)
	file := withoutEngineNumbers(d.record(t, 3, ""))
	p := d.plan(t, file, Engines{})
	if r := p.Range; r == nil || r.Least > d.needed || p.Setups[0].Needed < max(r.Most, d.needed) || p.Match != "unknown" {
		t.Fatalf("the plan names %d of %+v, and is %s", p.Setups[0].Needed, r, p.Match)
	}
	if p.Setups[1].config.Profile != p.Setups[0].config.Profile {
		t.Error("round-robin is sized for other engines than KVCA")
	}
	p.Setups = p.Setups[:1]
	text := fmt.Sprint(p.matchSection(), p.neededSection(), p.Notes)
	for _, want := range []string{fmt.Sprint("KVCA needs ", p.Range.Least), caveatRange, "--batch-speeds", "also explains the file"} {
		if !strings.Contains(text, want) {
			t.Errorf("want %q in %s", want, text)
		}
	}
	if p := d.plan(t, file, d.measuredSpeeds()); p.Match != "good" || p.Range != nil || !slices.Contains([]int{6, 7}, p.Setups[0].Needed) {
		t.Errorf("with given speeds, the plan names %d of %+v, and is %s", p.Setups[0].Needed, p.Range, p.Match)
	}
}

// A model whose experts are all read at a small batch size looks like one with many more experts,
// until the load is higher than the recorded one.
func TestStudySearchFindsTheSteepGrowthsThatExplainAQuietFleet(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	d := newDraw(t, 123, engine.SlidingWindow)
	if p := d.plan(t, d.record(t, 2*d.needed, ""), Engines{}); p.Setups[0].Needed < d.needed-1 {
		t.Errorf("the plan names %d of %+v for a true %d, and is %s", p.Setups[0].Needed, p.Range, d.needed, p.Match)
	}
}

func TestGrowthIsKeptForAFleetThatDidNotServeTheFile(t *testing.T) {
	r, _ := recordOn(t, engine.ProfileDeepSeekV3)
	f := mustFit(t, r, Engines{Count: 8, PrefillSpeed: 40_000, DecodeSpeed: 154, KeepGrowth: true})
	checkSteps(t, f.Config.Profile, engine.Profile8B, 0.01, 1, 64)
}

func TestOnlyAWholeRunHasIdleEnds(t *testing.T) {
	d := questionsOn(t, engine.ProfileDeepSeekV3)
	cut := tokenTimesOf(d.play(t, 4, "cost"), 1)
	if middle := cut.middle(); cut.hasIdleEnds() || middle[0].from < 25 || middle[len(middle)-1].from > 80 {
		t.Errorf("want busy ends, which are left out: the middle is from %.0f to %.0f s", middle[0].from, middle[len(middle)-1].from)
	}
	d.from, d.to = 0, time.Hour
	if !tokenTimesOf(d.play(t, 4, "cost"), 1).hasIdleEnds() {
		t.Error("the whole run has no idle ends")
	}
}

func TestFleetRangeIsNarrowWithinOneEngineOrTheTolerance(t *testing.T) {
	for r, want := range map[FleetRange]bool{{2, 3}: true, {4, 6}: false, {34, 40}: true, {33, 40}: false, {1, 0}: false} {
		if r.isNarrow() != want {
			t.Errorf("%+v: narrow is %v", r, !want)
		}
	}
}
