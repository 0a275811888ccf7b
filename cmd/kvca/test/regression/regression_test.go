package regression

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

// recorder captures the errors and the log of Judge.
type recorder struct {
	testing.TB
	errors, log string
}

func (r *recorder) Error(args ...any)                 { r.errors += fmt.Sprint(args...) }
func (r *recorder) Errorf(format string, args ...any) { r.errors += fmt.Sprintf(format, args...) }
func (r *recorder) Logf(format string, args ...any)   { r.log += fmt.Sprintf(format, args...) }
func (r *recorder) Failed() bool                      { return r.errors != "" }

// judgeCosts runs Judge on a cost that has the given ratios to the release in each round.
func judgeCosts(t *testing.T, ratios ...float64) (r *recorder, rounds uint64) {
	r = &recorder{TB: t}
	Judge(r, func(round uint64, fs *Figures) {
		rounds = round + 1
		for i, ratio := range ratios {
			release := float64(1 + 10*i) // seeds differ far more than the versions
			fs.AddCost("time", release, ratio*release)
		}
	})
	return r, rounds
}

func TestRegressionNeedsFivePercentAndThreeStandardErrors(t *testing.T) {
	for name, c := range map[string]struct {
		ratios  []float64
		rounds  uint64
		verdict string
	}{
		"equal":             {[]float64{1, 1}, 1, "ok"},
		"better":            {[]float64{0.5, 0.6}, 1, "ok"},
		"surely 4 % worse":  {[]float64{1.04, 1.04}, 1, "ok"},
		"surely 6 % worse":  {[]float64{1.06, 1.06, 1.06, 1.06, 1.06, 1.06, 1.06, 1.06}, 2, "REGRESSION"},
		"few seeds":         {[]float64{1.06, 1.07}, maxRounds, "REGRESSION"},
		"seeds disagree":    {[]float64{0.9, 1.3, 0.9, 1.3}, maxRounds, "could be chance"},
		"nothing was timed": {[]float64{1, math.NaN()}, maxRounds, "REGRESSION"},
	} {
		r, rounds := judgeCosts(t, c.ratios...)
		if rounds != c.rounds || !strings.Contains(r.log, "| "+c.verdict) || r.Failed() != (c.verdict == "REGRESSION") {
			t.Errorf("%s: want %s after %d rounds, got %d rounds:%s%s", name, c.verdict, c.rounds, rounds, r.log, r.errors)
		}
	}
}

func TestGainRegressesWhenItFalls(t *testing.T) {
	for current, fails := range map[float64]bool{0: true, 0.9: true, 0.96: false, 1.5: false} {
		r := &recorder{TB: t}
		Judge(r, func(_ uint64, fs *Figures) { fs.AddGain("throughput", 1, current) })
		if r.Failed() != fails {
			t.Errorf("%v times the throughput: want a failure: %v%s", current, fails, r.log)
		}
	}
}

func TestKnownLossHasItsOwnFloor(t *testing.T) {
	knownLosses["time"] = 0.2
	defer delete(knownLosses, "time")
	if r, _ := judgeCosts(t, 1.15, 1.15); r.Failed() || !strings.Contains(r.log, "known loss") {
		t.Errorf("above its floor:%s%s", r.log, r.errors)
	}
	if r, _ := judgeCosts(t, 1.25, 1.25); !r.Failed() {
		t.Errorf("below its floor:%s", r.log)
	}
}

func TestOnlyInconclusiveFiguresNeedSeedsUntilOneHasRegressed(t *testing.T) {
	var asked []bool
	Judge(&recorder{TB: t}, func(_ uint64, fs *Figures) {
		asked = append(asked, fs.NeedsSeeds("equal"), fs.NeedsSeeds("noisy"))
		for range leastSeeds / 2 {
			fs.AddCost("worse", 1, 2)
		}
		fs.AddCost("equal", 1, 1)
		fs.AddCost("noisy", 1, 0.9)
		fs.AddCost("noisy", 1, 1.4)
	})
	if want := []bool{true, true, false, true}; !slices.Equal(asked, want) {
		t.Errorf("the rounds were told %v, want %v", asked, want)
	}
}

func TestJudgeFailsWithoutFigures(t *testing.T) {
	if r, _ := judgeCosts(t); !r.Failed() {
		t.Error("a comparison of nothing has passed")
	}
}

// Noise of 20 % between seeds is typical of the time to first token near a fleet's capacity.
func TestNoiseSeldomFailsAndARealLossDoes(t *testing.T) {
	const trials = 2000
	chance := rand.New(rand.NewPCG(1, 2))
	failures := func(loss, noise float64) (n int) {
		for range trials {
			r := &recorder{TB: t}
			Judge(r, func(_ uint64, fs *Figures) {
				for range 5 {
					fs.AddCost("time", 1, (1+loss)*math.Exp(noise*chance.NormFloat64()))
				}
			})
			if r.Failed() {
				n++
			}
		}
		return n
	}
	if n := failures(0, 0.2); n > trials/100 {
		t.Errorf("%d of %d equal versions fail, want under 1 %%", n, trials)
	}
	if n := failures(0.1, 0.04); n < trials*95/100 {
		t.Errorf("%d of %d versions that are 10 %% worse fail, want 95 %%", n, trials)
	}
}
