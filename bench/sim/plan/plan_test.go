package plan

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/recording"
	"kvca/bench/sim/trace"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/status/observe/tap"
)

// recordOn generates questions about 100 documents, and records them on four engines of a profile.
func recordOn(t *testing.T, profile engine.Profile) (*recording.Recording, sim.Config) {
	const gap = 125 // ms
	r := &recording.Recording{Model: "m", Fleet: recording.Fleet{Engines: 4, Policy: "cost", GPUTokens: profile.KVTokens}, HasCachedTokens: true}
	random := rand.New(rand.NewPCG(1, 2))
	for i := range uint64(400) {
		document := random.Uint64N(100)
		units := 10 + document/2
		r.Lines = append(r.Lines, &recording.Line{
			ID: i + 1, Timestamp: int64(gap * i), Input: int(128 * (units + 1)), Output: 20, Units: []recording.Run{{1 + 100*document, units}, {1e6 + i, 1}},
		})
	}
	workload := workloadOf(r.Lines, 1)
	cfg := sim.Config{Policy: "cost", Backends: 4, Profile: profile, Seed: 7, OnAnswer: func(a sim.Answer) {
		l := r.Lines[a.Arrived.Milliseconds()/gap]
		l.Cached, l.TTFT, l.Duration = a.CachedTokens, 1000*a.TTFT.Seconds(), 1000*a.Duration.Seconds()
	}}
	if _, err := sim.Run(t.Context(), cfg, workload.Trace); err != nil {
		t.Fatal(err)
	}
	return r, cfg
}

func mustPlan(t *testing.T, r *recording.Recording, o Options) (*Plan, string) {
	o.Engines.DefaultProfile = "32b"
	o.TTFT = cmp.Or(o.TTFT, 2*time.Second)
	p, err := New(t.Context(), r, o, new(Progress))
	if err != nil {
		t.Fatal(err)
	}
	var text strings.Builder
	p.WriteText(&text)
	return p, text.String()
}

func TestAPlanPredictsWhatWasNotRecorded(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, profile := range []engine.Profile{engine.Profile8B, engine.Profile70B} {
		r, truth := recordOn(t, profile)
		p, text := mustPlan(t, r, Options{TTFT: time.Second})
		kvca, roundRobin := p.Setups[0], p.Setups[1]
		workload := workloadOf(r.Lines, 1)
		truth.Policy = "round-robin"
		want := (&simulator{ctx: t.Context(), progress: new(Progress)}).run(truth, workload).figures()
		if p.Match != "good" || p.Traffic < 1 || kvca.Needed > roundRobin.Needed || math.Abs(roundRobin.Today.TTFTMean/want.TTFTMean-1) > 0.15 {
			t.Errorf("%s: round-robin gives %+v, and the plan %+v:\n%s", profile.Name, want, roundRobin.Today, text)
		}
		for _, point := range kvca.Curve {
			if (point.TTFTP90 <= 1) != (point.Engines >= kvca.Needed) {
				t.Errorf("%d engines are needed, but %+v", kvca.Needed, point)
			}
		}
	}
}

func TestPlanWarnsOfAPoorMatchUnreachableTargetsAndAFittedCache(t *testing.T) {
	longtest.SkipIfShort(t)
	r, _ := recordOn(t, engine.Profile8B)
	r.Fleet.GPUTokens = 0
	for _, l := range r.Lines[300:] { // a stall that no load explains
		l.TTFT, l.Duration = l.TTFT+5000, l.Duration+5000
	}
	p, text := mustPlan(t, r, Options{TTFT: time.Millisecond})
	for _, words := range []string{"matches the recording poorly", "can't be reached: 32 engines", "cache size is fitted", "engines (poor match"} {
		if !strings.Contains(text, words) || strings.Contains(text, "carries") || math.Abs(p.Simulated.HitRate-p.Recorded.HitRate) > 0.03 {
			t.Errorf("want %q, no headroom, and the recorded hit rate:\n%s", words, text)
		}
	}
}

// agents records 24 agents that each wait for a response, pause for a second and ask again. They
// run on four engines of the 8b profile, and all their turns add the same number of tokens.
func agents(t *testing.T) *recording.Recording {
	const count, turns, answerUnits = 24, 10, 2
	work := new(trace.Trace)
	for agent := range count {
		s := trace.Session{Start: time.Duration(agent) * 100 * time.Millisecond}
		var names []uint64
		for turn := range turns {
			for len(names) < 40+6*turn+answerUnits {
				names = append(names, scramble(uint64(1+1000*agent+len(names))))
			}
			units := len(names) - answerUnits
			s.Requests = append(s.Requests, trace.Request{
				After: turn - 1, Think: time.Second, PromptTokens: 128*units + 1 + agent, OutputTokens: 128 * answerUnits,
				Names: names[:units:units], Answer: slices.Clone(names[units:]),
			})
		}
		work.Sessions = append(work.Sessions, s)
	}
	r := &recording.Recording{Model: "m", Fleet: recording.Fleet{Engines: 4, Policy: "cost", GPUTokens: engine.Profile8B.KVTokens}, HasCachedTokens: true}
	var last [count]uint64
	cfg := sim.Config{Policy: "cost", Backends: 4, Profile: engine.Profile8B, Seed: 7, OnAnswer: func(a sim.Answer) {
		agent := (a.PromptTokens - 1) % 128
		r.Lines = append(r.Lines, &recording.Line{
			ID: uint64(len(r.Lines) + 1), After: last[agent], Timestamp: a.Arrived.Milliseconds(), Input: a.PromptTokens, Output: a.OutputTokens, Cached: a.CachedTokens,
			TTFT: 1000 * a.TTFT.Seconds(), Duration: 1000 * a.Duration.Seconds(), Units: []recording.Run{{uint64(1 + 1000*agent), uint64(a.PromptTokens/128 + answerUnits)}},
		})
		last[agent] = uint64(len(r.Lines))
	}}
	if _, err := sim.Run(t.Context(), cfg, work); err != nil {
		t.Fatal(err)
	}
	slices.SortStableFunc(r.Lines, func(a, b *recording.Line) int { return cmp.Compare(a.Timestamp, b.Timestamp) })
	return r
}

func TestAFleetMustCarryTheTrafficAndMeetEachTarget(t *testing.T) {
	longtest.SkipIfShort(t)
	r := agents(t)
	firstTokenOnly, _ := mustPlan(t, r, Options{})
	one := firstTokenOnly.Setups[0].find(1)
	if firstTokenOnly.Setups[0].Needed != 1 || one.Throughput > 0.85 || one.AnswerMean < 1.2*firstTokenOnly.Recorded.AnswerMean {
		t.Fatalf("one engine should keep the first token on time, and slow the agents down: %+v", one)
	}
	for target, o := range map[string]Options{
		"throughput": {Throughput: 0.96},
		"TPOT":       {TPOT: recording.Millis(900 * one.TPOTP90)},
	} {
		p, text := mustPlan(t, r, o)
		if kvca := p.Setups[0]; kvca.Needed < 2 || kvca.Needed > 4 || !slices.Equal(pointOn(kvca.runs(), kvca.Needed-1).Misses, []string{target}) {
			t.Errorf("one engine fewer should miss the %s:\n%s", target, text)
		}
	}
}

func TestAPlanComparesWithOtherRoutersAndSessionWait(t *testing.T) {
	longtest.SkipIfShort(t)
	small := Engines{CacheTokens: 60_000, PrefillSpeed: 20_000} // session admission pays off only if a cache miss takes time
	p, text := mustPlan(t, agents(t), Options{Engines: small, Throughput: 0.9, Compare: []string{"smg"}, SessionWait: time.Minute})
	if p.Setups[2].Name != "smg" || p.Setups[2].Needed == 0 || !strings.Contains(text, "KVCA, --session-wait 1m") || p.Shortage[1].HitRate < p.Shortage[0].HitRate+0.1 {
		t.Errorf("on too few engines: %+v\n%s", p.Shortage, text)
	}
	if !strings.Contains(text, "KVCA with --session-wait 0 serves") {
		t.Errorf("the line on too few engines can be taken for the row KVCA, which has the recorded --session-wait:\n%s", text)
	}
}

func TestSpeedThatTheRecordingDoesNotShowIsAssumedOrGiven(t *testing.T) {
	longtest.SkipIfShort(t)
	r := agents(t)
	r.Lines = slices.DeleteFunc(r.Lines, func(l *recording.Line) bool { return l.Input-l.Cached > 1000 })
	for speed, want := range map[float64]string{0: "all requests computed about as many tokens, so the prefill speed is assumed", 25_000: "25000 prompt tokens/s (given)"} {
		f, err := NewFit(t.Context(), r, Engines{PrefillSpeed: speed, DefaultProfile: "32b"}, new(Progress))
		if text := fmt.Sprint(f, f.Notes); err != nil || !strings.Contains(text, want) || f.Sources.Decode == assumed {
			t.Errorf("want %q, got %s, error %v", want, text, err)
		}
	}
}

func TestStudyRejectedRequestsCountAsDemand(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	r, _ := recordOn(t, engine.Profile70B)
	answered, _ := mustPlan(t, r, Options{Throughput: 0.96})
	for i, l := range slices.Clone(r.Lines) {
		for k := range uint64(3) {
			r.Lines = append(r.Lines, &recording.Line{
				ID: 1000 + 3*l.ID + k, Timestamp: l.Timestamp + 30*int64(k+1), Input: 2048, Output: 20, Unanswered: tap.Refused, Units: []recording.Run{{2e6 + 100*(3*uint64(i)+k), 16}},
			})
		}
	}
	slices.SortFunc(r.Lines, func(a, b *recording.Line) int { return cmp.Compare(a.Timestamp, b.Timestamp) })
	if p, text := mustPlan(t, r, Options{Throughput: 0.96}); p.Setups[0].Needed <= max(answered.Setups[0].Needed, 4) || p.Traffic >= 1 {
		t.Errorf("%d engines serve the answered requests, and with the refused ones:\n%s", answered.Setups[0].Needed, text)
	}
}

func TestPlanDoesNotShrinkAFleetThatRejectedRequests(t *testing.T) {
	longtest.SkipIfShort(t)
	r, _ := recordOn(t, engine.Profile8B)
	for i := 0; i < len(r.Lines); i += 4 {
		r.Lines[i].Unanswered = tap.Refused
	}
	if p, text := mustPlan(t, r, Options{}); p.Setups[0].Needed != 4 || p.Traffic != 0 || !strings.Contains(text, "no smaller fleet is tried") {
		t.Error(text)
	}
}

func TestModelNameIsEscapedInTheHTMLReport(t *testing.T) {
	longtest.SkipIfShort(t)
	if _, err := exec.LookPath("chromium"); err != nil {
		t.Skip("no Chromium is installed")
	}
	name := `</title><img src=x onerror="document.write(1)">`
	p := &Plan{Model: name, Notes: []string{name}, Target: 1, Setups: []Setup{{Curve: []Point{{Engines: 1, Figures: Figures{TTFTP90: 2}}}}}}
	var page bytes.Buffer
	path := filepath.Join(t.TempDir(), "plan.html")
	if p.WriteHTML(&page) != nil || os.WriteFile(path, page.Bytes(), 0o600) != nil {
		t.Fatal("the page was not written")
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	dom, err := exec.CommandContext(ctx, "chromium", "--headless", "--no-sandbox", "--disable-gpu", "--disable-background-networking",
		"--host-resolver-rules=MAP * ~NOTFOUND", "--dump-dom", "file://"+path).Output()
	if err != nil || bytes.Contains(dom, []byte("<img")) || bytes.Count(dom, []byte("&lt;img src=x")) != 3 || !bytes.Contains(dom, []byte("<circle")) {
		t.Errorf("error %v, and the document:\n%s", err, dom)
	}
}

// unstalled returns a recording of two engines with a constant time per output token, whose first
// tokens are all delayed by about wait. All arguments are in ms.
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

func TestStudyMatchIsGoodOnlyForWhatWasTested(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	truth := engine.Profile70B
	truth.KVTokens = 60_000
	scaleLoad(&truth, 20) // no response comes near the speed of a single request
	r := thrashing(t, truth, 2)
	for target, want := range map[time.Duration]string{time.Minute: "good", 2 * time.Second: "unknown"} {
		p, text := mustPlan(t, r, Options{TTFT: target, Engines: Engines{PrefillSpeed: 10_000}})
		if p.Match != want || p.Sources.Decode != unknown || strings.Contains(text, caveatUntested) != (want == "unknown") {
			t.Errorf("want a match that is %s:\n%s", want, text)
		}
	}
}

func TestPlanWithNoSufficientFleetNeedsAKnownDecodeSpeed(t *testing.T) {
	for source, want := range map[string]string{fitted: "good", unknown: "unknown"} {
		p := &Plan{Match: "good", Sources: Sources{Decode: source, Growth: fitted}, Setups: make([]Setup, 1)}
		p.judgeAnswer(new(recording.Recording), new(Fit), new(sizing))
		if p.Match != want {
			t.Errorf("with a lone speed that is %s, a plan that names no fleet is %s", source, p.Match)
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

func TestStudyFleetThatMissedItsTPOTIsNotReportedAsSufficient(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	d := questionsOn(t, engine.Profile70B)
	d.slower = 1.2
	r := d.record(t, 4, "")
	target := 0.97 * recorded(r.Lines).figures().TPOTP90
	p, text := mustPlan(t, r, Options{TPOT: recording.Millis(1000 * target)})
	if kvca := p.Setups[0]; kvca.Needed <= 4 || kvca.Today.TPOTP90 < target || !strings.Contains(text, "TPOT p90 includes a further") {
		t.Errorf("want over 4 engines, and a note:\n%s", text)
	}
}

func TestTPOTShortfallIsClampedAndZeroInOverload(t *testing.T) {
	for name, c := range map[string]struct {
		recorded, simulated float64
		overloaded          bool
		want                float64
	}{
		"a quicker simulation": {recorded: 9, simulated: 8, want: 0.125},
		"a slower one":         {recorded: 8, simulated: 9},
		"a poor match":         {recorded: 16, simulated: 8, want: p90Tolerance},
		"an overload":          {recorded: 9, simulated: 8, overloaded: true},
		"answers of one token": {},
	} {
		f := Fit{Recorded: Figures{TPOTP90: c.recorded}, Simulated: Figures{TPOTP90: c.simulated}, overloaded: c.overloaded}
		if got := f.tpotShortfall(); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestFileWithoutAFitIsCheckedByItsConcurrency(t *testing.T) {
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

func TestPlanWarnsOfFollowUpsWithoutResponseTimes(t *testing.T) {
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
