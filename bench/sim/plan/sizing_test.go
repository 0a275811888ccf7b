package plan

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim/recording"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// openTable reads rows of a time in seconds, prompt tokens and output tokens.
func openTable(t *testing.T, rows string) *recording.Recording {
	r, err := recording.Open(simtest.WriteFile(t, "log.csv", "timestamp_s,input_tokens,output_tokens\n"+rows), recording.Options{})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// steadyRows returns rows at a fixed rate, with random lengths of half to one and a half times
// input and output.
func steadyRows(from, seconds, rate float64, input, output int) string {
	random := rand.New(rand.NewPCG(1, 2))
	var rows strings.Builder
	for i := range int(seconds * rate) {
		fmt.Fprintf(&rows, "%.3f,%d,%d\n", from+float64(i)/rate, input/2+random.IntN(input), output/2+random.IntN(output))
	}
	return rows.String()
}

// sizeKVCA is the part of New that sizes the first setup, on at most 32 engines of the 70b profile.
func sizeKVCA(t *testing.T, r *recording.Recording) (*Plan, *sizing) { return sizeKVCANear(t, r, 0) }

// sizeKVCANear is sizeKVCA with a guess at the result, which saves runs. 0 is no guess.
func sizeKVCANear(t *testing.T, r *recording.Recording, guess int) (*Plan, *sizing) {
	s := &simulator{ctx: t.Context(), progress: new(Progress)}
	f, err := NewFit(s.ctx, r, Engines{Profile: "70b", Unfitted: true}, s.progress)
	if err != nil {
		t.Fatal(err)
	}
	p := &Plan{Engines: 4, Setups: setups(f.Config, new(Options)), Target: 2, TargetThroughput: 0.96}
	w := p.newSizing(r, f)
	p.runAmple(s, w)
	if guess > 0 {
		p.Setups[0].Needed = p.Setups[0].fewest(guess, w.targets, s, w)
	}
	p.Setups[0].size(p.Engines, s, w)
	if s.err != nil {
		t.Fatal(s.err)
	}
	return p, w
}

func TestAPlanIsForTheTimeWithTheMostWork(t *testing.T) {
	longtest.SkipIfShort(t)
	noon := steadyRows(12*3600, 50, 5, 6000, 20)
	alone, _ := sizeKVCA(t, openTable(t, noon))
	day, w := sizeKVCA(t, openTable(t, steadyRows(0, 500, 10, 40, 2)+noon))
	day.noteLimits(w)
	if day.Setups[0].Needed != alone.Setups[0].Needed || alone.Setups[0].Needed < 3 || !strings.Contains(day.summary(), "from 12h0m0s to 12h0m50s") ||
		!strings.Contains(fmt.Sprint(day.Notes), "the peak of 5250 recorded requests") {
		t.Errorf("noon needs %d engines, and its day %d: %s %q", alone.Setups[0].Needed, day.Setups[0].Needed, day.summary(), day.Notes)
	}
}

func TestStudyTheLengthOfALogDoesNotChangeThePlan(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	const rate, input, output = 3, 4000, 2400
	long, _ := sizeKVCA(t, openTable(t, steadyRows(0, 900, rate, input, output)))
	for name, rows := range map[string]string{
		"a minute": steadyRows(0, 70, rate, input, output),
		"a peak":   steadyRows(0, 900, rate, input, output) + steadyRows(5*3600, 10, 1, 100, 10),
	} {
		if p, _ := sizeKVCANear(t, openTable(t, rows), long.Setups[0].Needed); p.Setups[0].Needed != long.Setups[0].Needed || p.TooShort != "" {
			t.Errorf("%s needs %d engines, and a long log %d; too short: %q", name, p.Setups[0].Needed, long.Setups[0].Needed, p.TooShort)
		}
	}
}

func TestSlowerResponsesInAShortRunDoNotLowerTheThroughput(t *testing.T) {
	clients := []client{{requests: 1, pause: -1}}
	if share := throughput(clients, timing{finish: 60}, timing{finish: 70}, 10*time.Minute); share < 0.96 {
		t.Errorf("ending 10 s later, with answers of 30 s, serves %.2f", share)
	}
	if share := throughput(clients, timing{finish: 600}, timing{finish: 700}, 10*time.Minute); share > 0.86 {
		t.Errorf("falling behind by a sixth serves %.2f", share)
	}
}

// ongoingSessions returns a recording of 100 agents that started before the recording did and have
// 30,000 tokens each. It has three turns of each agent.
func ongoingSessions() *recording.Recording {
	const agents, units = 100, 240
	r := &recording.Recording{HasCachedTokens: true}
	for i := range uint64(3 * agents) {
		agent, turn := i%agents, i/agents
		l := &recording.Line{
			ID: i + 1, Timestamp: int64(300 * i), Input: int(128 * (units + 4*turn)), Output: 20, Cached: int(128 * (units - 4 + 4*turn)), Duration: 1000,
			FollowUp: true, Units: []recording.Run{{1 + 1000*agent, units + 4*turn}},
		}
		if turn > 0 {
			l.After = l.ID - agents
		}
		r.Lines = append(r.Lines, l)
	}
	return r
}

func TestPlanPrewarmsCachesWithWhatWasCachedBeforeTheRecording(t *testing.T) {
	longtest.SkipIfShort(t)
	p, w := sizeKVCA(t, ongoingSessions())
	kvca := p.Setups[0]
	if kvca.Needed == 0 || kvca.find(kvca.Needed).HitRate < 0.85 {
		t.Fatalf("the runs are %+v", kvca.Curve)
	}
	kvca.config.Backends = 32
	s := &simulator{ctx: t.Context(), progress: new(Progress)}
	for name, more := range map[string]workload{"twice the users": w.once.multiply(2, time.Second, w.once.sharedNames(2)), "two rounds": w.once.repeat(2, 90*time.Second)} {
		if run := s.run(kvca.config, more); len(run) != 540 || run.figures().HitRate < 0.97 || run.figures().HitRate > 0.99 {
			t.Errorf("%s: %d answers with %+v", name, len(run), run.figures())
		}
	}
}

func TestPlanExplainsWhyAFileIsTooShort(t *testing.T) {
	longtest.SkipIfShort(t)
	warming := ongoingSessions()
	for _, l := range warming.Lines[:100] {
		l.Cached = 0
	}
	for want, r := range map[string]*recording.Recording{
		"fewer than 200 requests": openTable(t, steadyRows(0, 100, 1, 500, 20)),
		"one such burst":          openTable(t, steadyRows(0, 10, 25, 500, 500)),
		"repeat more and more":    warming,
	} {
		p, w := sizeKVCA(t, r)
		p.noteLimits(w)
		if row := p.Setups[0].neededRow(p.targets(), p.doubt()); !strings.Contains(fmt.Sprint(p.Notes), want) || !strings.HasSuffix(row[1], "(short file)") {
			t.Errorf("want %q in %q", want, p.Notes)
		}
	}
}

func TestUnreachableTargetIsReportedBeforeTheSearch(t *testing.T) {
	longtest.SkipIfShort(t)
	r := openTable(t, steadyRows(0, 200, 1, 30_000, 10))
	progress, runs := new(Progress), int64(0)
	o := Options{Engines: Engines{Count: 4, Profile: "70b"}, TTFT: 2 * time.Second, Throughput: 0.96}
	o.OnUnreachable = func(string) { runs = progress.Runs.Load() }
	p, err := New(t.Context(), r, o, progress)
	if err != nil {
		t.Fatal(err)
	}
	var text strings.Builder
	p.WriteText(&text)
	kvca := p.Setups[0] // its first runs are on 32, 4 and 16 engines
	if runs != 3 || kvca.Needed != 0 || kvca.Useful < 3 || kvca.Useful > 8 || strings.Contains(text.String(), "over ") {
		t.Fatalf("said after %d runs:\n%s", runs, &text)
	}
	best, useful, fewer := kvca.find(32).TTFTP90, kvca.find(kvca.Useful).TTFTP90, pointOn(kvca.runs(), kvca.Useful-1).TTFTP90
	if useful > 1.25*best || fewer < 1.2*best {
		t.Errorf("the TTFT p90 is %.1f s at best, %.1f s on the named fleet, and %.1f s on a smaller one", best, useful, fewer)
	}
}

// Each engine computes the shared prompt once, so on a large fleet more than a tenth of the first
// tokens are late.
func TestTargetThatOnlyALargeFleetMissesIsNotCalledUnreachable(t *testing.T) {
	longtest.SkipIfShort(t)
	r := &recording.Recording{Fleet: recording.Fleet{Engines: 8, Policy: "cost"}}
	for i := range uint64(300) {
		r.Lines = append(r.Lines, &recording.Line{
			ID: i + 1, Timestamp: int64(100 * i), Input: 33 * 128, Output: 512, Units: []recording.Run{{1, 32}, {100 + 5*i, 5}},
		})
	}
	p, text := mustPlan(t, r, Options{Engines: Engines{Profile: "70b"}, TTFT: 300 * time.Millisecond})
	if kvca := p.Setups[0]; kvca.find(64).TTFTP90 < p.Target || kvca.Needed == 0 || p.Reachable != nil {
		t.Errorf("64 engines have a TTFT p90 of %.2f s; want a smaller fleet that meets the target:\n%s", kvca.find(64).TTFTP90, text)
	}
}

func TestATargetThatNeedsManyEnginesIsNotCalledUnreachable(t *testing.T) {
	longtest.SkipIfShort(t)
	p, text := mustPlan(t, openTable(t, steadyRows(0, 10, 25, 10_000, 10)), Options{Engines: Engines{Count: 1}})
	if p.Reachable != nil || !strings.Contains(text, "over 8") {
		t.Error(text)
	}
}

func TestPlanWarnsOfOneResponseThatOutweighsAllOthers(t *testing.T) {
	for _, c := range []struct {
		name, rows, want string
	}{
		{"a model that looped", steadyRows(0, 100, 3, 500, 200) + "100,500,130000\n", "one response of 130000 tokens"},
		{"a long answer among many", steadyRows(0, 100, 3, 500, 200) + "100,500,2000\n", ""},
		{"several such answers", steadyRows(0, 100, 3, 500, 200) + steadyRows(100, 10, 1, 500, 130000), ""},
		{"an answer that takes no time", steadyRows(0, 100, 3, 500, 2) + "100,500,100\n", ""},
	} {
		r := openTable(t, c.rows)
		e := newExcerpt(r, 4, mustFit(t, r, Engines{Profile: "8b", Unfitted: true}).Config.Profile)
		if got := e.whyTooShort(len(r.Lines)); !strings.HasPrefix(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%s: too short because %q, want %q", c.name, got, c.want)
		}
	}
}
