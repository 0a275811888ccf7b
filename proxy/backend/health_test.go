package backend

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend/upstream"
	"kvca/router/fleet"
)

func TestBackendIsAvailableAfterItsFirstDiscovery(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		f.wantStanding("a", fleet.Available)
		if got := f.backend("a").Facts().Speed(); got != 1 {
			t.Fatalf("speed %v at the first start, want the whole weight", got)
		}
	})
}

func TestNoRequestAfterTheFirstRefusedConnectUntilHealthyAgain(t *testing.T) {
	longtest.SkipIfShort(t)
	inFleet(t, 2, PoolConfig{}, func(t *testing.T, f *testFleet) {
		e, b := f.engines["a"], f.backend("a")
		e.kill()
		_, err := post(t.Context(), b)
		if upstream.Classify(err, 0) != upstream.ConnectFailure {
			t.Fatalf("got %v", err)
		}
		if got := b.Facts().Standing(); got != fleet.Unhealthy {
			t.Fatalf("standing %v as Do returns", got)
		}
		time.Sleep(time.Hour)
		f.wantStanding("a", fleet.Unhealthy)
		e.start()
		time.Sleep(5 * time.Second)
		f.wantStanding("a", fleet.Available)
		if !strings.Contains(f.log.String(), "backend unhealthy") || !strings.Contains(f.log.String(), "backend healthy") {
			t.Fatalf("log:\n%s", f.log)
		}
	})
}

func TestBackendReturnsWithinFiveSeconds(t *testing.T) {
	for _, down := range []time.Duration{time.Second, 30 * time.Second, 59900 * time.Millisecond, 10 * time.Minute} {
		inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
			f.engines["a"].kill()
			time.Sleep(3 * time.Second)
			f.wantStanding("a", fleet.Unhealthy)
			time.Sleep(down)
			f.engines["a"].start()
			time.Sleep(5 * time.Second)
			f.wantStanding("a", fleet.Available)
		})
	}
}

func TestVanishedHostAndItsReturnAreDetected(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		f.engines["a"].kill()
		f.network.mu.Lock()
		f.network.black["a:80"] = true
		f.network.mu.Unlock()
		time.Sleep(9 * time.Second)
		f.wantStanding("a", fleet.Unhealthy)
		time.Sleep(5 * time.Minute)
		f.network.mu.Lock()
		f.network.black["a:80"] = false
		f.network.mu.Unlock()
		f.engines["a"].start()
		time.Sleep(5 * time.Second)
		f.wantStanding("a", fleet.Available)
	})
}

func TestTwoFailedChecksTakeABackendOutOneBringsItBack(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		e := f.engines["a"]
		e.set(func(e *engine) { e.health = 500 })
		before := e.asked("/health")
		for e.asked("/health") < before+1 {
			time.Sleep(100 * time.Millisecond)
		}
		f.wantStanding("a", fleet.Available)
		for e.asked("/health") < before+2 {
			time.Sleep(100 * time.Millisecond)
		}
		f.wantStanding("a", fleet.Unhealthy)
		e.set(func(e *engine) { e.health = 200 })
		time.Sleep(1200 * time.Millisecond)
		f.wantStanding("a", fleet.Available)
	})
}

func TestEngineThatLoadsIsStarting(t *testing.T) {
	inFleet(t, 0, PoolConfig{}, func(t *testing.T, f *testFleet) {
		e := newEngine(f.network, "a")
		e.health = 503
		e.start()
		f.engines["a"] = e
		f.add(Config{ID: "a", URL: "http://a:80"})
		if err := f.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Minute)
		f.wantStanding("a", fleet.Starting)
		e.set(func(e *engine) { e.health = 200 })
		time.Sleep(4 * time.Second)
		f.wantStanding("a", fleet.Available)
		if got := f.backend("a").Facts().Speed(); got != 1 {
			t.Fatalf("speed %v: a first start is no return", got)
		}
	})
}

func TestEngineThatSleepsGetsNoRequestsUntilItIsWoken(t *testing.T) {
	inFleet(t, 2, PoolConfig{}, func(t *testing.T, f *testFleet) {
		state := func(awake int) func(*engine) {
			return func(e *engine) {
				e.metrics = fmt.Sprintf("vllm:num_requests_running{engine=\"0\"} 0\nvllm:engine_sleep_state{engine=\"0\",sleep_state=\"awake\"} %d\nvllm:engine_sleep_state{engine=\"0\",sleep_state=\"weights_offloaded\"} %d\n", awake, 1-awake)
			}
		}
		e := f.engines["a"]
		e.set(state(1))
		time.Sleep(3 * time.Minute)
		f.wantStanding("a", fleet.Available)
		e.set(state(0))
		time.Sleep(time.Minute)
		f.wantStanding("a", fleet.Unhealthy)
		if got := f.Status()[0].LastError; !strings.Contains(got, "asleep") {
			t.Errorf("last error %q does not say that it sleeps", got)
		}
		e.set(state(1))
		time.Sleep(5 * time.Second)
		f.wantStanding("a", fleet.Available)
		f.wantStanding("b", fleet.Available)
	})
}

// SGLang's /health generates a token, so it takes a second or more.
func TestSGLangIsAskedWhetherItIsReady(t *testing.T) {
	const listing = `{"data":[{"id":"m","object":"model","owned_by":"sglang"}]}`
	for _, c := range []struct {
		name      string
		status    int // of /ready, which older versions lack
		asked     string
		unhealthy int
	}{{"with /ready", 200, "/ready", 503}, {"without", 404, "/health", 500}} {
		t.Run(c.name, func(t *testing.T) {
			inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
				e := f.engines["a"]
				e.set(func(e *engine) { e.listing, e.status, e.slow = listing, c.status, 3*time.Second })
				time.Sleep(time.Minute) // the list of models is read again
				before := e.asked(c.asked)
				time.Sleep(time.Minute)
				if n := e.asked(c.asked) - before; n < 8 {
					t.Errorf("%s was asked for %d times a minute", c.asked, n)
				}
				f.wantStanding("a", fleet.Available)
				e.set(func(e *engine) { e.status, e.health = max(c.unhealthy, c.status), c.unhealthy })
				time.Sleep(time.Minute)
				f.wantStanding("a", fleet.Unhealthy)
			})
		})
	}
}

// llama.cpp answers 501 without --metrics, and 400 as a router.
func TestEngineWithoutMetricsIsRarelyScraped(t *testing.T) {
	for _, status := range []int{404, 400, 501} {
		inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
			e := f.engines["a"]
			e.set(func(e *engine) { e.noMetrics = status })
			f.slots.setActive("a", 1) // an idle engine would be scraped rarely anyway
			time.Sleep(2 * time.Minute)
			before := e.asked("/metrics")
			time.Sleep(10 * time.Minute)
			if n := e.asked("/metrics") - before; n > 12 {
				t.Errorf("with status %d it was asked %d times in ten minutes", status, n)
			}
			f.wantStanding("a", fleet.Available)
		})
	}
}

func TestSlowHealthCheckOfABusyEngineIsTolerated(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		e, b := f.engines["a"], f.backend("a")
		e.set(func(e *engine) { e.hang = true })
		for range 40 {
			time.Sleep(500 * time.Millisecond)
			b.ReportEnd(upstream.NoFailure, Origin{Prompt: 1}, nil)
		}
		f.wantStanding("a", fleet.Available)
		time.Sleep(10 * time.Second)
		f.wantStanding("a", fleet.Unhealthy)
	})
}

func TestEngineWithoutHealthPathIsAskedForItsModels(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		e := f.engines["a"]
		e.set(func(e *engine) { e.health = 404 })
		time.Sleep(30 * time.Second)
		f.wantStanding("a", fleet.Available)
		e.set(func(e *engine) { e.models = nil }) // answers 404 there too
		time.Sleep(10 * time.Second)
		f.wantStanding("a", fleet.Unhealthy)
	})
}

func TestReturningBackendStartsSlowly(t *testing.T) {
	inFleet(t, 0, PoolConfig{SlowStart: 10 * time.Second}, func(t *testing.T, f *testFleet) {
		e := newEngine(f.network, "a")
		e.start()
		f.engines["a"] = e
		f.add(Config{ID: "a", URL: "http://a:80", Weight: 4})
		time.Sleep(time.Second)
		e.kill()
		_, _ = post(t.Context(), f.backend("a"))
		e.start()
		for f.standing("a") != fleet.Available {
			time.Sleep(10 * time.Millisecond)
		}
		facts := f.backend("a").Facts()
		if got := facts.Speed(); got < 0.4 || got > 0.45 {
			t.Fatalf("speed %v at the return, want a tenth of 4", got)
		}
		time.Sleep(5 * time.Second)
		if got := facts.Speed(); got < 1.9 || got > 2.5 {
			t.Fatalf("speed %v half way, want about 2.2", got)
		}
		time.Sleep(6 * time.Second)
		if got := facts.Speed(); got != 4 {
			t.Fatalf("speed %v at the end, want 4", got)
		}
	})
}

func TestDrainOutranksHealth(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		if err := f.Drain("a"); err != nil {
			t.Fatal(err)
		}
		f.wantStanding("a", fleet.Draining)
		if status, err := post(t.Context(), f.backend("a")); status != 200 || err != nil {
			t.Fatalf("a request in flight: %d, %v", status, err)
		}
		if got := f.Status()[0].Health; got != "draining" {
			t.Fatalf("health %q", got)
		}
		f.engines["a"].kill()
		time.Sleep(5 * time.Second)
		f.wantStanding("a", fleet.Draining)
		if err := f.Undrain("a"); err != nil {
			t.Fatal(err)
		}
		if err := f.Undrain("a"); err != nil { // the same change, reported by a peer
			t.Fatal(err)
		}
		if got := strings.Count(f.log.String(), "drain changed"); got != 2 {
			t.Fatalf("%d changes were logged:\n%s", got, f.log)
		}
		f.wantStanding("a", fleet.Unhealthy)
		f.engines["a"].start()
		time.Sleep(5 * time.Second)
		f.wantStanding("a", fleet.Available)
	})
}

func TestIdleBackendsAreRarelyProbed(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		e := f.engines["a"]
		e.set(func(e *engine) { e.metrics = "vllm:num_requests_running 0\n" })
		time.Sleep(5 * time.Minute)
		health, scrapes, models := e.asked("/health"), e.asked("/metrics"), e.asked("/v1/models")
		time.Sleep(10 * time.Minute)
		health, scrapes, models = e.asked("/health")-health, e.asked("/metrics")-scrapes, e.asked("/v1/models")-models
		if health < 240 || health > 340 || scrapes < 30 || scrapes > 45 || models < 105 || models > 130 {
			t.Fatalf("in 10 minutes: %d checks, %d scrapes, %d model lists", health, scrapes, models)
		}
		f.slots.setActive("a", 1)
		time.Sleep(3 * time.Second)
		scrapes = e.asked("/metrics")
		time.Sleep(10 * time.Second)
		if got := e.asked("/metrics") - scrapes; got < 8 || got > 12 {
			t.Fatalf("%d scrapes in 10 s of work, want one a second", got)
		}
	})
}

func TestProbesReuseTheirConnection(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		before := f.network.dialled("a:80")
		time.Sleep(time.Minute)
		synctest.Wait()
		if got := f.network.dialled("a:80") - before; got > 0 {
			t.Fatalf("%d new connections in a minute", got)
		}
	})
}

func TestLongHealthIntervalDoesNotDelayAReturn(t *testing.T) {
	inFleet(t, 1, PoolConfig{HealthInterval: time.Hour}, func(t *testing.T, f *testFleet) {
		f.engines["a"].kill()
		_, _ = post(t.Context(), f.backend("a"))
		time.Sleep(10 * time.Minute)
		f.engines["a"].start()
		time.Sleep(5 * time.Second)
		f.wantStanding("a", fleet.Available)
	})
}

func TestHealthyBackendsAreNotCheckedWhileOthersAreAdded(t *testing.T) {
	inFleet(t, 2, PoolConfig{}, func(t *testing.T, f *testFleet) {
		well, ill := f.engines["a"], f.engines["b"]
		ill.set(func(e *engine) { e.health = 500 })
		time.Sleep(10 * time.Second)
		f.wantStanding("b", fleet.Unhealthy)
		f.adding.Store(true)
		checks, ills := well.asked("/health"), ill.asked("/health")
		time.Sleep(time.Minute)
		if got := well.asked("/health") - checks; got != 0 {
			t.Errorf("the healthy one was checked %d times", got)
		}
		if got := ill.asked("/health") - ills; got < 20 {
			t.Errorf("the one that is down was checked %d times in a minute", got)
		}
		f.adding.Store(false)
		time.Sleep(5 * time.Second)
		if well.asked("/health") == checks {
			t.Error("the healthy one is not checked again")
		}
	})
}

func TestSGLangWithoutMetricsIsAskedForItsLoads(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		for restarts, start := range []string{"1000.5", "2000.5"} {
			f.engines["a"].set(func(e *engine) {
				e.listing = `{"data":[{"id":"m","owned_by":"sglang"}]}`
				e.loads = `{"process_start_time":` + start + `,"loads":[
{"dp_rank":0,"num_running_reqs":3,"num_waiting_reqs":1,"max_total_num_tokens":500,"token_usage":0.75},
{"dp_rank":1,"num_running_reqs":2,"max_total_num_tokens":500,"token_usage":0.25}]}`
			})
			time.Sleep(10 * time.Second)
			if s := f.Status()[0]; s.Running != 5 || s.Waiting != 1 || s.CacheTokens != 1000 || s.KVUsage != 0.5 || int(s.Generation) != restarts {
				t.Errorf("after %d restarts: %+v", restarts, s)
			}
		}
	})
}

func TestAnEmptyModelListIsIgnoredForAWhile(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		f.engines["a"].set(func(e *engine) { e.models = []string{} })
		for _, want := range []int{1, 0} {
			time.Sleep(emptyListGrace * 3 / 4)
			if list, _ := f.Model("m"); len(list) != want {
				t.Errorf("%d backends serve the model, want %d", len(list), want)
			}
		}
	})
}

func TestStatusHasTheReasonOfAnUnhealthyBackend(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		for _, c := range []struct {
			want   string
			change func(*engine)
		}{
			{"asleep", func(e *engine) { e.metrics = `vllm:engine_sleep_state{sleep_state="awake"} 0` }},
			{"", func(e *engine) { e.metrics = "" }}, // another engine, without metrics
			{"not_ready", func(e *engine) { e.health = 503 }},
			{"check_failed", func(e *engine) { e.health = 500 }},
			{"timeout", func(e *engine) { e.hang = true }},
		} {
			f.engines["a"].set(c.change)
			time.Sleep(2 * time.Minute)
			if got := f.Status()[0].Reason; got != c.want {
				t.Errorf("reason %q, want %q", got, c.want)
			}
		}
	})
}
