package study

import (
	"context"
	"errors"
	"io/fs"
	"math"
	"strings"
	"sync"
	"testing"

	"go.uber.org/goleak"

	"kvca/bench/lab/report"
	"kvca/bench/sim"
	"kvca/cmd/kvca/test/simtest/longtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var excerpts = Options{Seeds: 2, Conversations: "../../sim/trace/testdata/mooncake_500.jsonl.gz", Agents: "../../sim/trace/testdata/agents_5.jsonl.gz"}

func withTTFT(values ...float64) (s sample) {
	for _, v := range values {
		s = append(s, &sim.Result{TTFT: sim.Distribution{Mean: v}})
	}
	return s
}

func TestPromiseHoldsByItsShareOrItsMargin(t *testing.T) {
	p := promise{"", meanTTFT, 0.15, 0.02}
	for _, c := range []struct {
		before, after float64
		kept          bool
	}{{1, 0.5, true}, {1, 1.14, true}, {1, 1.16, false}, {0.05, 0.069, true}, {0.05, 0.071, false}, {1, math.NaN(), false}} {
		if p.kept(withTTFT(c.before), withTTFT(c.after)) != c.kept {
			t.Errorf("from %v to %v: want kept %v", c.before, c.after, c.kept)
		}
	}
}

func TestPromiseAllowsOnlyForSeedsThatDisagree(t *testing.T) {
	before := withTTFT(1, 2, 3)
	if ttftNearBest.kept(before, withTTFT(1.12, 2.12, 3.12)) {
		t.Error("6 % more on every seed counts as within 5 %")
	}
	if !ttftNearBest.kept(before, withTTFT(1, 2.36, 3)) {
		t.Error("one seed of three breaks the promise")
	}
	if ttftAheadOfBest.kept(before, before) || !ttftAheadOfBest.kept(before, withTTFT(0.8, 1.8, 2.7)) {
		t.Error("a promise to be ahead is judged wrongly")
	}
}

func TestCellHasMeanAndSpread(t *testing.T) {
	if got := withTTFT(1, 2, 6).cell(meanTTFT) + "; " + withTTFT(0.03561).cell(meanTTFT); got != "3.00 (1.00 to 6.00); 0.0356" {
		t.Errorf("cells %q", got)
	}
}

func TestOverlappingSeedsAreTied(t *testing.T) {
	for want, worse := range map[string]sample{"in order": withTTFT(5, 6), "tied": withTTFT(3.5, 9), "reversed": withTTFT(1, 2)} {
		if got := order(withTTFT(3, 4), worse, meanTTFT); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
}

func TestEveryRateHasItsPublishedFigures(t *testing.T) {
	for _, c := range climbs {
		for _, p := range c.published {
			if rates := len(c.stages) - 1; len(p.p90) != rates || len(p.tokensPer) != rates {
				t.Errorf("%s, %s: want %d figures", c.workload, p.policy, rates)
			}
		}
	}
}

func TestOnlyEqualSetupsShareAResult(t *testing.T) {
	r, s := newRunner(t.Context(), excerpts), conversations.play(1, 50)
	first, again, other := r.run(s), r.run(s.with(oneSeed)), r.run(s.with(func(s *setup) { s.Router.Cost.Busy++ }))
	if err := context.Cause(r.ctx); err != nil || first[0].Requests != 50 || first[1].Seed != 2 {
		t.Fatalf("%+v, %v", first[0], err)
	}
	if len(again) != 1 || again[0] != first[0] || other[0] == first[0] {
		t.Errorf("results %v, of one seed %v, with another constant %v", first, again, other)
	}
}

func TestComparisonHasItsRowAndVerdict(t *testing.T) {
	var out report.Writer
	compare(func(c *comparisons) {
		s := conversations.play(1, 100)
		c.add("one backend", s, s.with(func(s *setup) { s.Backends = 1 }), asOneNode[0])
	})(newRunner(t.Context(), excerpts), &out)
	for _, want := range []string{"| conversation 70b at 1 | one backend |", "* goal missed by ", ": conversation 70b at 1, one backend: mean last token +"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the report lacks %q:\n%s", want, &out)
		}
	}
	if out.Broken {
		t.Error("the missed goal fails the report")
	}
}

func TestFailedRequestsOfTheDefaultPolicyAreCounted(t *testing.T) {
	r := newRunner(t.Context(), excerpts)
	tooSmall := conversations.play(1, 20).with(oneSeed, func(s *setup) { s.Profile.KVTokens = 4096 })
	r.run(tooSmall.with(withPolicy("round-robin")))
	if n := r.failedRequests.Load(); n != 0 {
		t.Errorf("%d failures of another policy count", n)
	}
	if want := r.run(tooSmall)[0].Failed; want == 0 || r.failedRequests.Load() != int64(want) {
		t.Errorf("%d failures count, want all %d: %v", r.failedRequests.Load(), want, context.Cause(r.ctx))
	}
}

func TestFailureLeavesNoReport(t *testing.T) {
	longtest.SkipIfShort(t)
	var out report.Writer
	if err := Run(t.Context(), Options{Seeds: 1, Only: []string{"delay"}}, &out); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("without traces: %v", err)
	}
	if err := Run(t.Context(), Options{Seeds: 1, Only: []string{"unknown"}}, &out); err == nil {
		t.Error("an unknown section was accepted")
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := Run(ctx, excerpts, &out); !errors.Is(err, context.Canceled) || out.String() != "" {
		t.Errorf("interrupted: %v, report %q", err, &out)
	}
}

func TestSectionEndsAtItsFirstFailedSimulation(t *testing.T) {
	s := conversations.play(1, 50)
	for name, play := range map[string]func(*runner){
		"runSeed": func(r *runner) { r.runSeed(s, 1) },
		"run":     func(r *runner) { r.run(s) },
		"runEach": func(r *runner) { r.runEach(s, []string{"cost"}) },
		"runAll":  func(r *runner) { r.runAll([]setup{s}) },
		"playDraws": func(r *runner) {
			r.playDraws(func(uint64) drawnSetup { return drawnSetup{setup: s} }, 1, uint64(2*cap(r.cores)))
		},
	} {
		r := newRunner(t.Context(), Options{Seeds: 1}) // has no traces
		var section sync.WaitGroup
		section.Go(func() {
			play(r)
			t.Errorf("%s: the section goes on without results", name)
		})
		section.Wait()
		if err := context.Cause(r.ctx); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s: the cause is %v", name, err)
		}
	}
}
