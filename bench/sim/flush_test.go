package sim

import (
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/trace"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// checkDirectFlushes runs RL episodes that outgrow the cache, while a trainer updates the weights
// and empties the cache every two minutes. It fails if flushes that bypass the gateway increase the
// total time of all runs by more than the factor most.
func checkDirectFlushes(t *testing.T, layout Layout, runs uint64, most float64) {
	const step = 2 * time.Minute
	profile, _ := engine.ProfileNamed("8b")
	totalSeconds := func(kind Kind) (sum float64) {
		cfg := Config{Policy: "cost", Backends: 1, Profile: profile, Layout: layout, SessionWait: 2 * time.Hour}
		for at := step; at < time.Hour; at += step {
			cfg.Disturb = append(cfg.Disturb, Disturbance{At: at, Kind: kind})
		}
		for seed := range runs {
			r, err := Run(t.Context(), cfg, trace.RolloutSteps(trace.RolloutStepOptions{
				Name: "episodes", Seed: seed, Steps: 1, Groups: 80, Samples: 1, Turns: 30, SystemTokens: 1000, MedianPromptTokens: 3000,
				MedianAnswerTokens: 100, MaxAnswerTokens: 1000, GroupSpread: 0.3,
			}))
			if err != nil {
				t.Fatal(err)
			}
			sum += float64(r.Requests) / r.RequestsPerS
		}
		return sum
	}
	direct, known := totalSeconds(FlushDirectly), totalSeconds(FlushThroughGateway)
	t.Logf("the rollouts take %.0f s with direct flushes, and %.0f s with known ones", direct, known)
	if direct > most*known {
		t.Errorf("want at most %.2f times as long", most)
	}
}

func TestStudyRolloutsEndAsSoonWithDirectFlushesAsWithKnownOnes(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	checkDirectFlushes(t, FullAttention, 4, 1.05)
}

// On a hybrid model, the first misses after a direct flush look like evictions, and lower the
// number of admitted sessions for a while. That costs about 8 %. A single run's duration varies by
// 25 %, so the study needs many runs.
func TestStudyHybridRolloutsEndNearlyAsSoonWithDirectFlushes(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	checkDirectFlushes(t, LinearAttention, 64, 1.2)
}
