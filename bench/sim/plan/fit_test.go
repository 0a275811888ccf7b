package plan

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/recording"
	"kvca/cmd/kvca/test/simtest/longtest"
)

func mustFit(t *testing.T, r *recording.Recording, e Engines) *Fit {
	e.DefaultProfile = "70b"
	f, err := NewFit(t.Context(), r, e, new(Progress))
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// thrashing records 24 agents on two engines whose caches hold a third of them. The seed draws the
// responses' lengths.
func thrashing(t *testing.T, profile engine.Profile, seed uint64) *recording.Recording {
	const agents, turns = 24, 12
	random := rand.New(rand.NewPCG(seed, 2))
	r := &recording.Recording{Fleet: recording.Fleet{Engines: 2, Policy: "cost", GPUTokens: profile.KVTokens}, HasCachedTokens: true}
	byLength := make(map[int]*recording.Line)
	for i := range uint64(agents * turns) {
		agent, turn := i%agents, i/agents
		units := 80 + agent + 5*turn
		l := &recording.Line{ID: i + 1, Timestamp: int64(500 * i), Input: int(128 * units), Output: 10 + random.IntN(20), Duration: 11_900, Units: []recording.Run{{1 + 1000*agent, units}}}
		if turn > 0 {
			l.After = l.ID - agents
		}
		r.Lines = append(r.Lines, l)
	}
	w, line := workloadOf(r.Lines, 1), 0
	for turn := range turns { // responses are identified by their prompts' lengths
		for agent := range agents {
			q := &w.Sessions[agent].Requests[turn]
			q.PromptTokens += agent
			byLength[q.PromptTokens] = r.Lines[line]
			line++
		}
	}
	cfg := sim.Config{Policy: "cost", Backends: 2, Profile: profile, Seed: 7, OnAnswer: func(a sim.Answer) {
		l := byLength[a.PromptTokens]
		l.Timestamp, l.Cached = a.Arrived.Milliseconds(), a.CachedTokens
		l.TTFT, l.Duration = 1000*a.TTFT.Seconds(), 1000*a.Duration.Seconds()
	}}
	if _, err := sim.Run(t.Context(), cfg, w.Trace); err != nil {
		t.Fatal(err)
	}
	slices.SortStableFunc(r.Lines, func(a, b *recording.Line) int { return cmp.Compare(a.Timestamp, b.Timestamp) })
	return r
}

func TestStudyThePrefillOfAThrashingFleetIsFitted(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	// No case has the prefill speed that the fit starts from. Prefills that are short compared with
	// a step hardly stall concurrent responses. Around a factor of 0.1, small changes in the
	// traffic decide whether the stalls show.
	for _, c := range []struct {
		prefill       float64
		source, match string
	}{{0.4, fitted, "good"}, {3, fitted, "good"}, {0.08, unknown, "unknown"}} {
		truth := engine.Profile70B
		truth.KVTokens = 60_000
		scalePrefill(&truth, c.prefill)
		scaleDecode(&truth, 8)
		r := thrashing(t, truth, 1)
		r.Lines = r.Lines[50:240] // all of these requests were queued
		f := mustFit(t, r, Engines{})
		off := f.Config.Profile.PerPromptToken.Seconds() / truth.PerPromptToken.Seconds()
		if c.source == fitted && (off < 0.8 || off > 1.33) || f.Sources.Prefill != c.source || f.Match != c.match {
			t.Errorf("the engines compute %.0f tokens/s, and the match of %v is %s", float64(time.Second/truth.PerPromptToken), f, f.Match)
		}
	}
}

// The file is a recording of make versus RUN=vllm, whose engines compute 8,684 tokens a second. Its
// responses are slowed only by large batches, not by prefills.
func TestPrefillSpeedIsUnknownIfPrefillsRarelyStallDecoding(t *testing.T) {
	r, err := recording.Open("testdata/rollouts.jsonl.gz", recording.Options{})
	if err != nil {
		t.Fatal(err)
	}
	if f := mustFit(t, r, Engines{}); f.Sources.Prefill != unknown {
		t.Errorf("want an unknown prefill speed, got %v", f)
	}
}

func TestStudyGivenDecodeSpeedStillFitsTheOtherCostsOfAThrashingFleet(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	truth := engine.Profile70B
	truth.KVTokens = 60_000
	scalePrefill(&truth, 0.4)
	scaleDecode(&truth, 8)
	scaleLoad(&truth, 0.2)
	var misses []string
	for seed := range uint64(4) {
		r := thrashing(t, truth, seed+1)
		r.Lines = r.Lines[50:240] // all of these requests were queued
		f := mustFit(t, r, Engines{DecodeSpeed: 1 / truth.DecodeStep.Seconds()})
		step := f.Config.Profile.DecodeStep.Seconds() / truth.DecodeStep.Seconds()
		prefill := f.Config.Profile.PerPromptToken.Seconds() / truth.PerPromptToken.Seconds()
		if step < 0.99 || step > 1.01 || prefill < 0.8 || prefill > 1.25 {
			t.Errorf("seed %d: a step takes %.2f times what it does, and a prefill %.2f times: %v", seed+1, step, prefill, f)
		}
		if f.Match != "good" {
			misses = append(misses, fmt.Sprintf("seed %d: %s %v", seed+1, f.Match, f.misses()))
		}
	}
	// A replay finds up to 3 % of the tokens cached by chance, which makes about one match in
	// twelve poor.
	if len(misses) > 1 {
		t.Errorf("want three of four matches to be good, got %q", misses)
	}
}

// The file is a recording of make versus RUN=vllm. A tenth of its responses ran after the last
// prefills.
func TestTheEndOfAnOverloadDoesNotDecideTheFit(t *testing.T) {
	longtest.SkipIfShort(t)
	r, err := recording.Open("testdata/too-many-agents.jsonl.gz", recording.Options{})
	if err != nil {
		t.Fatal(err)
	}
	f := mustFit(t, r, Engines{DecodeSpeed: 34})
	if off := f.Simulated.AnswerMean / f.Recorded.AnswerMean; f.Match != "good" || off < 0.9 || off > 1.1 {
		t.Errorf("the match of %v is %s, with %.2f times the recorded answer", f, f.Match, off)
	}
}

func TestGivenDecodeSpeedStillFitsTheBatchCost(t *testing.T) {
	truth := engine.Profile70B
	scaleLoad(&truth, 20)
	r, _ := recordOn(t, truth)
	f := mustFit(t, r, Engines{Profile: "70b", DecodeSpeed: 1 / truth.DecodeStep.Seconds()})
	p := f.Config.Profile
	if off := float64(p.PerKVToken) / float64(truth.PerKVToken); f.Match != "good" || off < 0.7 || off > 1.4 || p.DecodeStep != truth.DecodeStep {
		t.Errorf("the match of %v is %s, and a batch costs %.2f times what it does", f, f.Match, off)
	}
}

func TestPrefillSpeedIsUnknownIfAllLargePromptsCameInOneBurst(t *testing.T) {
	const large = 40
	for gap, want := range map[int64]string{0: unknown, 500: fitted} {
		r := &recording.Recording{Fleet: recording.Fleet{Engines: 4, Policy: "cost", GPUTokens: 200_000}, HasCachedTokens: true}
		for i := range int64(200) {
			l := &recording.Line{ID: uint64(i + 1), Timestamp: 500 * i, Input: 128, Output: 20, TTFT: 50, Units: []recording.Run{{uint64(1 + 100*i), 1}}}
			if i < large {
				l.Timestamp = gap * i
				l.Input, l.Units[0][1] = 16*128, 16
				l.TTFT = 250
			}
			if i < large && gap == 0 {
				l.TTFT = 900
			}
			l.Duration = l.TTFT + 600
			r.Lines = append(r.Lines, l)
		}
		if f := mustFit(t, r, Engines{}); f.Sources.Prefill != want {
			t.Errorf("with %d ms between the long prompts, want the prefill speed %s: %v", gap, want, f)
		}
	}
}

func TestEnginesAreAtLeastAsFastAsARecordingProves(t *testing.T) {
	r, _ := recordOn(t, engine.Profile8B)
	for _, l := range r.Lines {
		l.TTFT = 0 // non-streaming, so no speed can be fitted
	}
	f := mustFit(t, r, Engines{})
	if p := f.Config.Profile; p.PerPromptToken > 60*time.Microsecond || p.PerPromptToken < engine.Profile8B.PerPromptToken || p.DecodeStep > 10*time.Millisecond ||
		!strings.Contains(fmt.Sprint(f.Notes), "may be faster still") {
		t.Errorf("%v; %q", f, f.Notes)
	}
	slow := mustFit(t, r, Engines{PrefillSpeed: 5000, DecodeSpeed: 20})
	if text := fmt.Sprint(slow, slow.Notes); !strings.Contains(text, "5000 prompt tokens/s (given)") || strings.Count(text, "is too low") != 2 {
		t.Error(text)
	}
}

func TestFleetThroughputBoundsThePrefillSpeedIfAllRequestsWereQueued(t *testing.T) {
	var lines []*recording.Line
	for i := range 200 { // two engines compute 10,000 tokens in each 100 ms
		lines = append(lines, &recording.Line{Timestamp: int64(100 * i), Input: 10_000, Output: 2, TTFT: 2000, Duration: 2100})
	}
	if speed := 1 / leastSpeeds(lines, 2).promptToken; speed < 40_000 || speed > 50_000 {
		t.Errorf("one engine computes at least %.0f tokens/s", speed)
	}
}

func TestLogWithoutARoutingPolicyKeepsTheProfilesCacheSize(t *testing.T) {
	longtest.SkipIfShort(t)
	r, _ := recordOn(t, engine.Profile8B)
	r.Fleet = recording.Fleet{}
	f := mustFit(t, r, Engines{Count: 4, Profile: "8b"})
	if f.Config.Policy != "cost" || f.Config.Profile.KVTokens != engine.Profile8B.KVTokens || math.Abs(f.Simulated.HitRate-f.Recorded.HitRate) > hitTolerance {
		t.Errorf("%s on %v: %+v, recorded %+v", f.Config.Policy, f, f.Simulated, f.Recorded)
	}
}

func TestAnAssumedSpeedThatTheFileContradictsHasANote(t *testing.T) {
	for perToken, want := range map[float64]bool{15: false, 50: true} {
		r := new(recording.Recording)
		for i := range 100 {
			r.Lines = append(r.Lines, &recording.Line{Timestamp: int64(500 * i), Input: 1000, Output: 101, TTFT: 100, Duration: 100 + 100*perToken})
		}
		notes := fmt.Sprint(mustFit(t, r, Engines{Count: 4}).Notes)
		if strings.Contains(notes, "far too small") != want || want && !strings.Contains(notes, "--decode-speed 20") {
			t.Errorf("%v ms for a token: %s", perToken, notes)
		}
	}
}

func TestPoorMatchNamesOnlyTheFiguresThatAreOff(t *testing.T) {
	var f Fit
	f.Recorded = Figures{HitRate: 0.87, TTFTMean: 0.05, TTFTP90: 0.05, AnswerMean: 2.8}
	f.Simulated = Figures{HitRate: 0.86, TTFTMean: 0.055, TTFTP90: 0.07, AnswerMean: 2.5}
	if got := f.misses(); len(got) != 1 || got[0] != "the TTFT p90 is 70 ms against a recorded 50 ms" {
		t.Errorf("the misses are %q", got)
	}
}
