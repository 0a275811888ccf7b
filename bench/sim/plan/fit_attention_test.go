package plan

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/recording"
	"kvca/bench/sim/trace"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// trafficOn returns one minute of an application's traffic for engines of the 8b profile. Linear
// attention has blocks of 784 tokens.
func trafficOn(attention engine.Attention, a trace.Application) *draw {
	a.Share, a.Arrivals, a.Siblings, a.Skew, a.AnswerTokens = 1, trace.Steady, 1, 1, 200
	d := &draw{truth: engine.Profile8B, attention: attention, application: a, to: math.MaxInt64}
	d.truth.States.BlockTokens = 784
	d.traffic = trace.Applications(trace.ApplicationOptions{Seed: 1, Applications: []trace.Application{a}, AnswerTokensPerS: 1600, Duration: time.Minute})
	return d
}

var (
	someChats     = trace.Application{Kind: "chats", Turns: 4, Prefixes: 3, PrefixTokens: 2000, OwnTokens: 1500, AddedTokens: 400, Pause: 3 * time.Second}
	oneDocument   = trace.Application{Kind: "questions", Turns: 1, Prefixes: 1, PrefixTokens: 2600, OwnTokens: 1000}
	manyDocuments = trace.Application{Kind: "questions", Turns: 1, Prefixes: 60, PrefixTokens: 3000, OwnTokens: 1500}
)

// withoutLayout returns a recording without a cache layout, as older releases wrote it.
func (d *draw) withoutLayout(t *testing.T, engines int) *recording.Recording {
	r := d.record(t, engines, "")
	r.Fleet.Layout = recording.Layout{}
	return r
}

func namesAttention(notes []string) bool { return strings.Contains(fmt.Sprint(notes), "--attention") }

func TestFitHasTheLayoutThatTheEnginesReported(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, attention := range attentions {
		d := trafficOn(attention, someChats)
		d.truth.States.Groups = 5
		r := d.record(t, 2, "")
		if attention != engine.FullAttention {
			r.Fleet.GPUTokens /= 2 // the effective size that the gateway has learned for such prompts
		}
		f := mustFit(t, r, Engines{})
		got, want := f.Config.EngineLayout(), d.config(2, "cost").EngineLayout()
		if got.Checkpoints != want.Checkpoints || got.Profile.BlockTokens != want.Profile.BlockTokens || got.PoolBlocks() != want.PoolBlocks() {
			t.Errorf("%s: the fit has %+v, and the engines %+v", attention, got, want)
		}
		if f.Match != "good" || f.Sources.Layout != reported || namesAttention(f.Notes) {
			t.Errorf("%s: the match of %v is %s, with the notes %q", attention, f, f.Match, f.Notes)
		}
	}
}

func TestFitSavesStatesInResponsesOnlyIfTheRecordedEnginesDid(t *testing.T) {
	longtest.SkipIfShort(t)
	var hitRates []float64
	for _, promptsOnly := range []bool{false, true} {
		d := trafficOn(engine.LinearAttention, someChats)
		d.truth.States.PromptsOnly = promptsOnly
		f := mustFit(t, d.record(t, 2, ""), Engines{})
		if f.Config.EngineLayout().PromptsOnly != promptsOnly || f.Match != "good" {
			t.Errorf("prompts only: %v; the match of %+v is %s", promptsOnly, f.Config.Profile.States, f.Match)
		}
		hitRates = append(hitRates, f.Recorded.HitRate)
	}
	if hitRates[1] > hitRates[0]-0.01 {
		t.Errorf("the hit rates with and without states in answers are %.3f", hitRates)
	}
}

func TestCachedTokensShowTheKindOfAttention(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, c := range map[string]struct {
		draw   *draw
		want   engine.Attention
		source string
	}{
		"many hits of whole blocks":   {trafficOn(engine.LinearAttention, someChats), engine.LinearAttention, fitted},
		"one hit that ends early":     {trafficOn(engine.LinearAttention, oneDocument), engine.LinearAttention, fitted},
		"second questions never hit":  {trafficOn(engine.SlidingWindow, manyDocuments), engine.SlidingWindow, fitted},
		"second questions hit":        {trafficOn(engine.FullAttention, manyDocuments), engine.FullAttention, fitted},
		"one hit of the whole prefix": {trafficOn(engine.FullAttention, oneDocument), engine.FullAttention, assumed},
		"too few second questions":    {trafficOn(engine.SlidingWindow, oneDocument), engine.FullAttention, assumed},
	} {
		f := mustFit(t, c.draw.withoutLayout(t, 2), Engines{})
		isProven := c.want == engine.FullAttention && c.source == fitted
		if f.attention() != c.want || f.Sources.Layout != c.source || f.hitError() > hitTolerance || namesAttention(f.Notes) == isProven {
			t.Errorf("%s: %v (%s) misses the hit rate by %.3f, with the notes %q", name, f, f.Sources.Layout, f.hitError(), f.Notes)
		}
		if strings.Contains(f.FittedFlags(), "--attention "+c.want.String()) == (c.want == engine.FullAttention) {
			t.Errorf("%s: the fitted flags are %s", name, f.FittedFlags())
		}
	}
}

func TestFitPrefersFullAttentionIfItExplainsTheHitsBetter(t *testing.T) {
	longtest.SkipIfShort(t)
	r := trafficOn(engine.FullAttention, manyDocuments).withoutLayout(t, 2)
	r.Fleet.Layout = recording.Layout{MaxCheckpoints: 200, PoolTokens: r.Fleet.GPUTokens} // SGLang reports sliding windows in this way too
	if f := mustFit(t, r, Engines{}); f.attention() != engine.FullAttention || f.Match != "good" || !namesAttention(f.Notes) {
		t.Errorf("the match of %v is %s, with the notes %q", f, f.Match, f.Notes)
	}
	f := mustFit(t, r, Engines{Attention: new(engine.LinearAttention)})
	if l := f.Config.EngineLayout(); l.StateSlots != 200 || f.Sources.Layout != given {
		t.Errorf("with --attention linear: %v, and %+v", f, l.Checkpoints)
	}
}

func TestGivenCacheSizeIsTheSizeThatAHybridEngineLogs(t *testing.T) {
	r := openTable(t, steadyRows(0, 10, 1, 500, 20))
	for _, e := range []Engines{{Attention: new(engine.SlidingWindow)}, {Profile: engine.ProfileQwen397B.Name}} {
		e.CacheTokens = 600_000
		f := mustFit(t, r, e)
		if l := f.Config.EngineLayout(); l.Groups == 0 || math.Abs(float64(l.ReportedTokens())/600_000-1) > 0.001 || namesAttention(f.Notes) {
			t.Errorf("%v logs %d tokens, with the notes %q", f, l.ReportedTokens(), f.Notes)
		}
	}
}

func TestFullHybridCacheIsNotMistakenForARequestLimit(t *testing.T) {
	for poolTokens, want := range map[int]string{1_000_000: "", 4_000_000: fitted} {
		f := Fit{Config: sim.Config{Profile: engine.Profile8B, Layout: sim.SlidingWindow}, batch: batch{tokens: 400_000, requests: 100, isLimit: true}}
		f.chooseMaxRequests(Engines{}, recording.Fleet{Layout: recording.Layout{PoolTokens: poolTokens}})
		if f.Sources.MaxRequests != want {
			t.Errorf("in a pool of %d tokens the limit is %q, want %q", poolTokens, f.Sources.MaxRequests, want)
		}
	}
}

func TestStepsPerPromptAreThoseOfTheSimulatedEngine(t *testing.T) {
	work := new(trace.Trace)
	for i := range 20 {
		r := trace.Request{After: -1, PromptTokens: 100 + 150*i, OutputTokens: 1}
		work.Sessions = append(work.Sessions, trace.Session{Start: time.Duration(i) * time.Minute, Requests: []trace.Request{r}})
	}
	for _, attention := range attentions {
		profile := engine.Profile{PrefillStep: time.Second, KVTokens: 100_000}
		f := Fit{Config: sim.Config{Policy: "cost", Profile: profile, Layout: sim.Layout(attention)}}
		f.recorded = (&simulator{ctx: t.Context(), progress: new(Progress)}).run(f.Config, workload{Trace: work})
		if got, want := f.stepsPerPrompt(), f.recorded.mean(ttft); math.Abs(got-want) > 0.02 {
			t.Errorf("%s: %.2f steps, want %.2f", attention, got, want)
		}
	}
}

func TestStudyHybridPlanSetupsMatchTheActualEngines(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	crowded := someChats
	crowded.OwnTokens, crowded.Pause = 4000, 8*time.Second
	for _, attention := range attentions[1:] {
		d := trafficOn(attention, crowded)
		d.truth.KVTokens = 120_000
		p, text := mustPlan(t, d.record(t, 3, ""), Options{SessionWait: time.Minute})
		for _, name := range []string{"CPU cache", "KV events", "--session-wait"} {
			u := p.Setups[slices.IndexFunc(p.Setups, func(u Setup) bool { return strings.Contains(u.Name, name) })]
			truth := d.config(3, "cost")
			truth.CPUTier, truth.Precise, truth.SessionWait = u.config.CPUTier, u.config.Precise, u.config.SessionWait
			want := (&simulator{ctx: t.Context(), progress: new(Progress)}).run(truth, workload{Trace: d.traffic}).figures()
			t.Logf("%s, %s: hit rates %.3f and truly %.3f; answers %.2f s and truly %.2f", attention, name, u.Today.HitRate, want.HitRate, u.Today.AnswerMean, want.AnswerMean)
			if u.config.Layout != sim.Layout(attention) || math.Abs(u.Today.HitRate-want.HitRate) > 2*hitTolerance || math.Abs(u.Today.AnswerMean/want.AnswerMean-1) > meanTolerance {
				t.Errorf("the row is off:\n%s", text)
			}
		}
	}
}

// This is the recipe of docs/plan-capacity.md.
func TestTrafficFactorGivesTheFleetForTwiceTheUsers(t *testing.T) {
	longtest.SkipIfShort(t)
	longtest.SkipIfRaced(t)
	const today, tpot = 4, 9 * time.Millisecond
	d := trafficOn(engine.LinearAttention, someChats)
	p, text := mustPlan(t, d.record(t, today, ""), Options{TTFT: time.Second, TPOT: tpot})
	fleet := int(math.Ceil(2 * today / p.Traffic))
	d.traffic = trace.Applications(trace.ApplicationOptions{Seed: 2, Applications: []trace.Application{d.application}, AnswerTokensPerS: 2 * 1600, Duration: time.Minute})
	meets := func(engines int) bool {
		return p.targets().metBy(Point{Figures: afterWarmUp(d.play(t, engines, "cost")).figures()})
	}
	if !meets(fleet) || meets(fleet/2) {
		t.Errorf("want %d engines to carry twice the users, and half of them not:\n%s", fleet, text)
	}
}

func TestAttentionThatContradictsTheRecordingGetsANote(t *testing.T) {
	longtest.SkipIfShort(t)
	r := trafficOn(engine.LinearAttention, oneDocument).record(t, 2, "")
	for attention, want := range map[engine.Attention]bool{engine.FullAttention: true, engine.LinearAttention: false} {
		if f := mustFit(t, r, Engines{Attention: &attention}); namesAttention(f.Notes) != want {
			t.Errorf("--attention %s has the notes %q", attention, f.Notes)
		}
	}
}

func TestRecordedSizeOfATierIsUsedUnlessOneIsGiven(t *testing.T) {
	longtest.SkipIfShort(t)
	r := trafficOn(engine.LinearAttention, oneDocument).record(t, 2, "")
	r.Fleet.CPUTier = true
	r.Fleet.CPUTierSize = 2
	for flag, want := range map[float64]float64{0: 2, 3: 3} {
		if f := mustFit(t, r, Engines{CPUTier: flag}); f.Config.CPUTier != want {
			t.Errorf("with --cpu-tier %v, the tier has the size %v: want %v", flag, f.Config.CPUTier, want)
		}
	}
}

// The file is a client's log of requests to two engines of kvca simulate-engine --attention linear.
// It does not contain the cache size, the layout or the routing policy.
func TestCacheIsSizedAgainAtTheFittedSpeeds(t *testing.T) {
	longtest.SkipIfShort(t)
	r, err := recording.Open("testdata/linear-chats.jsonl.gz", recording.Options{})
	if err != nil {
		t.Fatal(err)
	}
	if f := mustFit(t, r, Engines{}); f.attention() != engine.LinearAttention || f.Match != "good" {
		t.Errorf("the match of %v is %s: %v", f, f.Match, f.Notes)
	}
}
