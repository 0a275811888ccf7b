package plan

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/bench/engine"
	"kvca/bench/simtest/longtest"
	"kvca/cmd/kvca/internal/recording"
)

// unstalled has two engines whose answers take a fixed time for a token, and whose first tokens all wait so many ms.
func unstalled(wait, promptToken, outputToken float64) *recording.Recording {
	random := rand.New(rand.NewPCG(1, 2))
	r := &recording.Recording{Fleet: recording.Fleet{Engines: 2, Policy: "round-robin", GPUTokens: 461_000}, HasCachedTokens: true}
	for i := range 300 {
		l := &recording.Line{Timestamp: int64(330 * i), Input: 4000 + random.IntN(5000), Output: 100, PromptOnly: true}
		l.TTFT = wait*(0.9+random.Float64()/5) + promptToken*float64(l.Input)
		l.Duration = l.TTFT + 100*outputToken
		r.Lines = append(r.Lines, l)
	}
	return r
}

func TestAQueueIsNotFittedAsAFixedDelay(t *testing.T) {
	longtest.SkipIfShort(t)
	p, text := mustPlan(t, unstalled(11_000, 0.1, 13), Options{Throughput: 0.96})
	if p.Match == "good" || p.Reachable != nil || p.Sources.Prefill == fitted || p.Sources.Decode == fitted {
		t.Error(text)
	}
}

func TestFittedSpeedsStayPlausible(t *testing.T) {
	longtest.SkipIfShort(t)
	r := unstalled(11_000, 0.1, 13)
	f := mustFit(t, r, Engines{})
	scalePrefill(&f.Config.Profile, 1e-4)
	scaleDecode(&f.Config.Profile, 1e-4)
	f.Sources.Prefill, f.Sources.Decode = fitted, fitted
	f.keepPlausible()
	f.markUnknownSpeeds()
	if p := f.Config.Profile; p.PerPromptToken < 490 || p.DecodeStep < 13*time.Millisecond/maxSlowdown || strings.Count(f.String(), "(unknown)") != 3 {
		t.Error(f)
	}
}

func TestMatchIsGoodOnlyForWhatWasTested(t *testing.T) {
	longtest.SkipIfShort(t)
	truth := engine.Profile70B
	truth.KVTokens = 60_000
	scaleLoad(&truth, 20) // no answer comes near a lone request's speed
	r := thrashing(t, truth)
	for target, want := range map[time.Duration]string{time.Minute: "good", 2 * time.Second: "unknown"} {
		p, text := mustPlan(t, r, Options{TTFT: target, Engines: Engines{PrefillSpeed: 10_000}})
		if p.Match != want || p.Sources.Decode != unknown || strings.Contains(text, caveatUntested) != (want == "unknown") {
			t.Errorf("want a match that is %s:\n%s", want, text)
		}
	}
}

func TestTPOTIsMatchedWhereItIsATarget(t *testing.T) {
	f := &Fit{Recorded: Figures{TPOTP90: 0.013}, Simulated: Figures{TPOTP90: 0.02}}
	for target, want := range map[float64]string{0: "good", 0.03: "poor"} {
		p := &Plan{Match: "good", TargetTPOT: target, Sources: Sources{Decode: given}, Setups: make([]Setup, 1)}
		p.judgeAnswer(new(recording.Recording), f, new(sizing))
		if p.Match != want {
			t.Errorf("with a target of %v the match is %s", target, p.Match)
		}
	}
}

func TestFileWithoutAFitIsComparedByTheRequestsThatRanAtOnce(t *testing.T) {
	longtest.SkipIfShort(t)
	for outputToken, unlike := range map[float64]bool{13: false, 100: true} {
		r := unstalled(20, 0.1, outputToken)
		r.HasCachedTokens = false
		r.Caveats = []string{recording.CaveatUpperBound}
		p, text := mustPlan(t, r, Options{Engines: Engines{Count: 8, Profile: "70b"}})
		if slices.Contains(p.Caveats, caveatUnlike) != unlike || !strings.Contains(fmt.Sprint(p.Setups[0].neededRow(p.targets(), p.doubt())), "upper bound") {
			t.Errorf("%v ms for a token:\n%s", outputToken, text)
		}
	}
}

func TestPlanSaysThatTurnsWithoutTimesOfAnswersDoNotWait(t *testing.T) {
	for _, c := range []struct {
		line recording.Line
		want bool
	}{{recording.Line{FollowUp: true}, true}, {recording.Line{FollowUp: true, Duration: 900}, false}, {recording.Line{}, false}} {
		p := &Plan{Setups: make([]Setup, 1)}
		p.judgeAnswer(new(recording.Recording), new(Fit), &sizing{excerpt: excerpt{lines: []*recording.Line{&c.line}}})
		if slices.Contains(p.Caveats, caveatNoWaiting) != c.want {
			t.Errorf("%+v has the caveats %q", c.line, p.Caveats)
		}
	}
}
