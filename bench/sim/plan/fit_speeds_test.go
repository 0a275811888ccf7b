package plan

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"kvca/bench/sim"
	"kvca/bench/sim/recording"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// jittery returns responses whose TTFT is promptToken ms per prompt token, plus a random delay with
// a mean of 50 ms.
func jittery(random *rand.Rand, count int, promptToken float64) (all answers) {
	for range count {
		tokens := 100 + random.IntN(1000)
		first := recording.Millis(10 + promptToken*float64(tokens) + 50*random.ExpFloat64())
		all = append(all, sim.Answer{PromptTokens: tokens, OutputTokens: 50, TTFT: first, Duration: first + recording.Millis(500)})
	}
	return all
}

func TestJitterInAShortFileIsNotMistakenForPrefillTime(t *testing.T) {
	const (
		files       = 400
		quick, slow = 0.025, 0.5
	)
	random := rand.New(rand.NewPCG(1, 2))
	for _, requests := range []int{24, 40, 80, 160} {
		wrong, shown := 0, 0
		for range files {
			if all := jittery(random, requests, quick); all.showPrefillSpeed() && 1000*all.speeds(true).promptToken > 2*quick {
				wrong++
			}
			if jittery(random, requests, slow).showPrefillSpeed() {
				shown++
			}
		}
		t.Logf("%d requests: %d of %d files show under half of a quick speed, and %d show a slow one", requests, wrong, files, shown)
		if wrong > files/100 || shown < 3*files/4 {
			t.Error("want 1 % of the files wrong at most, and the slow speed in 75 %")
		}
	}
}

// Two requests a second come to an engine that runs four at once, for three seconds each.
func TestAFleetThatFellBehindMissesTheThroughput(t *testing.T) {
	r := &recording.Recording{Fleet: recording.Fleet{Engines: 1, Policy: "cost", GPUTokens: 200_000}, HasCachedTokens: true}
	for i := range int64(500) {
		wait := float64(i / 4 * 1000)
		r.Lines = append(r.Lines, &recording.Line{
			ID: uint64(i + 1), Timestamp: 500 * i, Input: 128, Output: 150, TTFT: wait + 20, Duration: wait + 3000, Units: []recording.Run{{uint64(1 + i), 1}},
		})
	}
	p, text := mustPlan(t, r, Options{Throughput: 0.96, TTFT: time.Hour})
	one := p.Setups[0].find(1)
	if p.Setups[0].Needed != 2 || !slices.Equal(one.Misses, []string{"throughput"}) || one.Rate > 1.5 {
		t.Errorf("want two engines, since one serves 1.33 requests a second: got %+v\n%s", one, text)
	}
}

// slotted returns a recording of one engine with the given number of slots. Two requests arrive per
// second, share no prefix, and take 10 s each.
func slotted(slots int) *recording.Recording {
	r := &recording.Recording{Fleet: recording.Fleet{Engines: 1}, HasCachedTokens: true}
	freeAt := make([]float64, slots)
	for i := range uint64(120) {
		arrival, units := float64(500*i), 4+i%9
		slices.Sort(freeAt)
		first := max(arrival, freeAt[0]) + 20 + 10*float64(units)
		freeAt[0] = first + 10_000
		r.Lines = append(r.Lines, &recording.Line{
			ID: i + 1, Timestamp: int64(arrival), Input: int(128 * units), Output: 500, TTFT: first - arrival, Duration: freeAt[0] - arrival,
			PromptOnly: true, Units: []recording.Run{{1 + 100*i, units}},
		})
	}
	return r
}

func TestFittedEngineHasRoomForTheRecordedBatch(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, c := range []struct{ slots, given, wantRequests, leastTokens int }{{100, 0, 256, 25_000}, {12, 0, 12, 15_000}, {100, 64, 64, 25_000}} {
		f := mustFit(t, slotted(c.slots), Engines{MaxRequests: c.given, Goal: 2 * time.Second})
		if p := f.Config.Profile; p.MaxSeqs != c.wantRequests || p.KVTokens < c.leastTokens || f.Match == "poor" {
			t.Errorf("%+v: %s match of %s: %q", c, f.Match, f, f.Notes)
		}
	}
}

func TestErrorThatIsTinyComparedWithTheGoalIsTolerated(t *testing.T) {
	f := Fit{Recorded: Figures{TTFTMean: 0.03, TTFTP90: 0.05}, Simulated: Figures{TTFTMean: 0.05, TTFTP90: 0.08}}
	for goal, want := range map[time.Duration]int{2 * time.Second: 0, 100 * time.Millisecond: 2} {
		f.goal = goal
		if misses := f.misses(); len(misses) != want {
			t.Errorf("goal %v: %q", goal, misses)
		}
	}
}
