// Hours of simulated traffic would only be slow under the race detector.

//go:build !race

package benchmark

import (
	"context"
	"flag"
	"math"
	"math/rand/v2"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
)

var verdictRuns = flag.Int("runs", 20, "whole runs for each case of TestStudyVerdictIsRightIn19Of20Runs")

// Both sides choose engines at random, so that hits and queues differ by chance. The seeds are
// fixed.
func TestStudyVerdictIsRightIn19Of20Runs(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for _, workload := range []string{"agents", tooManyAgents, chatsAndBatch} {
		t.Run(workload, func(t *testing.T) { checkVerdicts(t, workload, *verdictRuns) })
	}
}

func TestVerdictNamesTheFasterSide(t *testing.T) {
	longtest.SkipIfShort(t)
	checkVerdicts(t, "agents", 1)
}

func checkVerdicts(t *testing.T, workload string, runs int) {
	for want, slowdowns := range map[string][2]float64{undecided: {0, 0}, better: {0, 0.2}, worse: {0.2, 0}} {
		var right int
		var change, width float64
		for seed := range uint64(runs) {
			inWorld(t, func(t *testing.T, w *world) {
				w.Workload = workload
				for side, slowdown := range slowdowns {
					var requests atomic.Uint64
					w.setSide(side, func(ctx context.Context, c chat) (*http.Response, error) {
						// Order simultaneous requests, so that a seed always gives the same result.
						time.Sleep(time.Duration(101*len(c.Messages[len(c.Messages)-1].Content) + c.MaxTokens))
						c.slowdown = slowdown
						return w.fakes[rand.NewPCG(2*seed+uint64(side), requests.Add(1)).Uint64()%2].serve(ctx, c)
					})
				}
				r := w.run(t)
				change += 100 * r.Change.Mean / float64(runs)
				width += 100 * (r.Change.High - r.Change.Low) / float64(runs)
				if r.Verdict == want {
					right++
				}
			})
		}
		t.Logf("%s in %d of %d runs; on average %+.2f %%, in a range of %.2f points", want, right, runs, change, width)
		if 20*right < 19*runs {
			t.Fail()
		}
	}
}

func TestIntervalCoversTheTruthIn99Of100Runs(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for rounds := 2; rounds <= maxRounds; rounds++ {
		covered := 0
		for range 10_000 {
			ratios := make([]float64, rounds)
			for i := range ratios {
				ratios[i] = 0.7 * math.Exp(0.3*r.NormFloat64())
			}
			if c := changeOf(ratios); c.Low < -0.3 && -0.3 < c.High {
				covered++
			}
		}
		if covered < 9860 || covered > 9940 {
			t.Errorf("%d rounds: covered in %d of 10,000", rounds, covered)
		}
	}
}

func TestEarlyStoppingKeepsFalseVerdictsBelow1In100(t *testing.T) {
	r, wrong := rand.New(rand.NewPCG(1, 2)), 0
	for range 10_000 {
		var ratios []float64
		for len(ratios) < maxRounds && !isClear(ratios) {
			ratios = append(ratios, math.Exp(0.3*r.NormFloat64()))
		}
		if verdictOf(changeOf(ratios), Side{}, Side{}) != undecided {
			wrong++
		}
	}
	if wrong > 100 {
		t.Errorf("equal sides got a verdict in %d of 10,000 runs", wrong)
	}
}

func TestVerdictNeedsAClearChangeWithoutMoreFailures(t *testing.T) {
	sound, failing := Side{Requests: 100}, Side{Requests: 100, Failed: 2}
	for name, got := range map[string]string{
		"one round":            verdictOf(changeOf([]float64{0.5}), sound, sound),
		"a sure gain of 1 %":   verdictOf(changeOf([]float64{0.99, 0.99}), sound, sound),
		"KVCA sheds load":      verdictOf(changeOf([]float64{0.5, 0.5}), failing, sound),
		"the other sheds load": verdictOf(changeOf([]float64{2, 2}), sound, failing),
	} {
		if got != undecided {
			t.Errorf("%s: %s", name, got)
		}
	}
}
