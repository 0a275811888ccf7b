//go:build !race

package benchmark

import (
	"context"
	"math"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/recording"
	"kvca/cmd/kvca/test/simtest"
	"kvca/proxy/backend"
)

func TestMeasuredBatchSpeedsMatchTheEnginesStepTimes(t *testing.T) {
	eightSlots, drafting := engine.Profile70B, engine.ProfileDeepSeekV3
	eightSlots.MaxSeqs = 8
	drafting.Drafts = 2
	for name, c := range map[string]struct {
		profile  engine.Profile
		facts    Facts
		duration time.Duration
		batches  int
	}{
		"experts":      {profile: engine.ProfileDeepSeekV3, batches: 3},
		"dense":        {profile: engine.Profile70B, batches: 3},
		"drafts":       {profile: drafting, batches: 3},
		"known slots":  {profile: engine.Profile70B, facts: Facts{Slots: 16}, batches: 2},
		"hidden slots": {profile: eightSlots, batches: 1},
		"small cache":  {profile: engine.Profile70B, facts: Facts{CacheTokens: 2000}, batches: 1},
		"small hybrid": {profile: engine.Profile70B, facts: Facts{CacheTokens: 20_000, Layout: recording.Layout{BlockTokens: 544, CheckpointTokens: 1632}}, batches: 1},
		"short run":    {profile: engine.Profile70B, duration: time.Minute, batches: 1},
	} {
		simtest.Test(t, func(t *testing.T) {
			s := site{t: t, network: simtest.NewNetwork(1)}
			s.startEngine(c.profile)
			client := &http.Client{Transport: &http.Transport{DialContext: simtest.NodeNetwork{Host: s.network.Host("client")}.Dial}}
			defer client.CloseIdleConnections()
			b := Benchmark{Model: "m", Duration: c.duration, Engines: []*Engine{{Endpoint: Endpoint{URLs: s.backends, HTTP: client}}}}
			checks := []EngineCheck{{Facts: c.facts, DecodeSpeed: 1 / c.profile.DecodeStep.Seconds()}}
			b.measureBatchSpeeds(t.Context(), checks)

			speeds := checks[0].BatchSpeeds
			if flags := fleetOf(checks).planFlags(); len(speeds) != c.batches || !strings.Contains(flags, "--batch-speeds "+speeds.String()) {
				t.Errorf("%s: want %d batches in %s", name, c.batches, flags)
			}
			for _, got := range speeds {
				want := c.profile.TokensPerStep() / c.profile.StepTime(got.Requests, 80*got.Requests).Seconds()
				if luck := 0.05 * float64(c.profile.Drafts); math.Abs(got.Speed/want-1) > 0.02+luck {
					t.Errorf("%s: %+v, want %.1f", name, got, want)
				}
			}
		})
	}
}

func TestRepeatedPromptHitsOnASlowEngineWithLargeBlocks(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		profile := engine.ProfileQwen397B
		profile.States.BlockTokens = 1056
		profile.PerPromptToken = 5 * time.Millisecond // so the check ends with its first long prompt
		s := site{t: t, network: simtest.NewNetwork(1)}
		s.startEngine(profile)
		client := &http.Client{Transport: &http.Transport{DialContext: simtest.NodeNetwork{Host: s.network.Host("client")}.Dial}}
		defer client.CloseIdleConnections()
		e := &Engine{
			Endpoint: Endpoint{URLs: s.backends, HTTP: client}, Facts: Facts{ContextTokens: 32_768, Layout: recording.Layout{BlockTokens: 1056}},
			ReadMetrics: func(context.Context) (backend.Reading, error) { return backend.Reading{}, nil },
		}
		if check, err := (&Benchmark{Model: "m"}).probe(t.Context(), e); err != nil || !check.RepeatHits {
			t.Errorf("%+v, %v", check, err)
		}
	})
}

func TestBatchThatFailsHasNoSpeed(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	checks := []EngineCheck{{DecodeSpeed: 1000}}
	b := Benchmark{Model: "m", Engines: []*Engine{{Endpoint: Endpoint{URLs: []string{"http://127.0.0.1:1"}, HTTP: new(http.Client)}}}}
	b.measureBatchSpeeds(ctx, checks)
	if speeds := checks[0].BatchSpeeds; speeds != nil {
		t.Errorf("got %v", speeds)
	}
}
