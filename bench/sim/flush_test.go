package sim

import (
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/trace"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// A trainer updates the weights and empties the cache every two minutes, while episodes run that outgrow a hybrid
// model's cache. The last episode alone moves a run's end by several percent, so the test adds up four runs.
// The first misses after a direct flush look like evictions, and lower the number of admitted sessions for a while.
func TestRolloutsEndNearlyAsSoonWithDirectFlushesAsWithKnownOnes(t *testing.T) {
	longtest.SkipIfShort(t)
	const step = 2 * time.Minute
	profile, _ := engine.ProfileNamed("8b")
	totalSeconds := func(kind Kind) (sum float64) {
		cfg := Config{Policy: "cost", Backends: 1, Profile: profile, Layout: LinearAttention, SessionWait: 2 * time.Hour}
		for at := step; at < time.Hour; at += step {
			cfg.Disturb = append(cfg.Disturb, Disturbance{At: at, Kind: kind})
		}
		for seed := range uint64(4) {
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
	if direct > 1.1*known {
		t.Error("want 10 % more at most")
	}
}
