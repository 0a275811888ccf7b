package backend

import (
	"testing"
	"time"

	"kvca/proxy/backend/upstream"
	"kvca/router/fleet"
)

// failAll reports enough failures, for two different prompts, to open a backend's circuit breaker.
func failAll(b *Backend, f upstream.Failure) {
	for chain := range uint64(4) {
		b.ReportEnd(f, Origin{Prompt: chain % 2}, nil)
	}
}

func (f *testFleet) broken() int {
	n := 0
	for _, b := range f.All() {
		if b.Standing() == fleet.Broken {
			n++
		}
	}
	return n
}

func TestNeverMoreThanHalfOfAPoolIsEjected(t *testing.T) {
	for size, most := range map[int]int{1: 0, 2: 1, 3: 1, 4: 2, 5: 2} {
		inFleet(t, size, PoolConfig{}, func(t *testing.T, f *testFleet) {
			for _, facts := range f.All() {
				failAll(f.Of(facts), upstream.BadStatus)
			}
			if got := f.broken(); got != most {
				t.Fatalf("%d of %d ejected, want %d", got, size, most)
			}
		})
	}
}

func TestHalfOfEachModelsPoolStaysInService(t *testing.T) {
	inFleet(t, 4, PoolConfig{}, func(t *testing.T, f *testFleet) {
		f.engines["d"].set(func(e *engine) { e.models = []string{"m", "only-d"} })
		time.Sleep(time.Minute)
		failAll(f.backend("d"), upstream.BadStatus)
		f.wantStanding("d", fleet.Available)
		failAll(f.backend("a"), upstream.BadStatus)
		f.wantStanding("a", fleet.Broken)
	})
}

func TestPromptThatFailsEverywhereEjectsNone(t *testing.T) {
	inFleet(t, 4, PoolConfig{}, func(t *testing.T, f *testFleet) {
		for range 20 {
			for _, facts := range f.All() {
				f.Of(facts).ReportEnd(upstream.BadStatus, Origin{Prompt: 42}, nil)
			}
		}
		if got := f.broken(); got != 0 {
			t.Fatalf("%d ejected", got)
		}
	})
}

func TestClientErrorsAreNotFailures(t *testing.T) {
	for status, want := range map[int]upstream.Failure{200: upstream.NoFailure, 400: upstream.NoFailure, 404: upstream.NoFailure, 429: upstream.NoFailure, 500: upstream.BadStatus, 501: upstream.NoFailure, 502: upstream.BadStatus, 503: upstream.BadStatus} {
		if got := upstream.Classify(nil, status); got != want {
			t.Errorf("%d: %v, want %v", status, got, want)
		}
	}
}

func TestEjectedBackendReturnsThroughAProbeAndARequest(t *testing.T) {
	inFleet(t, 2, PoolConfig{}, func(t *testing.T, f *testFleet) {
		b := f.backend("a")
		failAll(b, upstream.BadStatus)
		f.wantStanding("a", fleet.Broken)
		time.Sleep(850 * time.Millisecond)
		f.wantStanding("a", fleet.Broken)
		time.Sleep(250 * time.Millisecond)
		f.wantStanding("a", fleet.Available)
		if got := b.Status(); got.Breaker != "half-open" || got.Speed > 0.2 {
			t.Fatalf("breaker %s, speed %v", got.Breaker, got.Speed)
		}
		// One failure now reopens the breaker, and for longer than before.
		b.ReportEnd(upstream.BadStatus, Origin{Prompt: 9}, nil)
		f.wantStanding("a", fleet.Broken)
		time.Sleep(1700 * time.Millisecond)
		f.wantStanding("a", fleet.Broken)
		time.Sleep(400 * time.Millisecond)
		f.wantStanding("a", fleet.Available)
		b.ReportEnd(upstream.NoFailure, Origin{Prompt: 9}, nil)
		if got := b.Status().Breaker; got != "closed" {
			t.Fatalf("breaker %s after a success", got)
		}
	})
}

func TestBrokenStreamsCountAgainstTheirClientOnlyIfTheEngineLives(t *testing.T) {
	inFleet(t, 2, PoolConfig{HealthInterval: time.Hour}, func(t *testing.T, f *testFleet) {
		f.backend("b").ReportEnd(upstream.NoFailure, Origin{Client: "other"}, nil)
		for prompt := range uint64(8) {
			f.backend("a").ReportEnd(upstream.StreamFailure, Origin{Client: "agents", Prompt: prompt}, nil)
		}
		if f.MayHaveAvoided() {
			t.Fatal("streams that break together, as in a crash, make their client avoid the engine")
		}
		time.Sleep(2 * leastProbeGap)
		f.backend("a").ReportEnd(upstream.StreamFailure, Origin{Client: "agents", Prompt: 8}, nil)
		if len(f.Avoided(Scope{Client: "agents"})) != 1 {
			t.Error("the client does not avoid an engine that passes its probe and goes on breaking streams")
		}
		f.wantStanding("a", fleet.Available)
	})
}

func TestSuccessClosesAnOpenBreaker(t *testing.T) {
	inFleet(t, 2, PoolConfig{}, func(t *testing.T, f *testFleet) {
		b := f.backend("a")
		failAll(b, upstream.BadStatus)
		f.wantStanding("a", fleet.Broken)
		b.ReportEnd(upstream.NoFailure, Origin{Prompt: 1}, nil) // used as a last resort
		f.wantStanding("a", fleet.Available)
	})
}

func TestProbeThatFailsKeepsABrokenBackendOut(t *testing.T) {
	inFleet(t, 2, PoolConfig{}, func(t *testing.T, f *testFleet) {
		f.engines["a"].set(func(e *engine) { e.health = 500 })
		failAll(f.backend("a"), upstream.BadStatus)
		time.Sleep(time.Minute)
		f.wantStanding("a", fleet.Unhealthy)
		f.engines["a"].set(func(e *engine) { e.health = 200 })
		time.Sleep(4 * time.Second)
		f.wantStanding("a", fleet.Available)
		if got := f.backend("a").Status().Breaker; got != "closed" {
			t.Fatalf("breaker %s after an outage", got)
		}
	})
}

func TestDialTimeoutsOpenTheBreaker(t *testing.T) {
	inFleet(t, 2, PoolConfig{HealthInterval: time.Hour}, func(t *testing.T, f *testFleet) {
		f.network.mu.Lock()
		f.network.black["a:80"] = true
		f.network.mu.Unlock()
		b := f.backend("a")
		for range 3 {
			start := time.Now()
			_, err := post(t.Context(), b)
			if got := upstream.Classify(err, 0); got != upstream.ConnectFailure || time.Since(start) != 2*time.Second {
				t.Fatalf("%v (%v) after %v", got, err, time.Since(start))
			}
			b.ReportEnd(upstream.ConnectFailure, Origin{Prompt: 1}, nil)
		}
		f.wantStanding("a", fleet.Broken)
	})
}
