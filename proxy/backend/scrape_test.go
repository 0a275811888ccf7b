package backend

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"kvca/proxy/backend/dialect"
)

func vllm(start, running, waiting, tokens int) string {
	return fmt.Sprintf("process_start_time_seconds %d\nvllm:num_requests_running %d\nvllm:num_requests_waiting %d\n"+
		"vllm:kv_cache_usage_perc 0.5\nvllm:prompt_tokens_total %d\n"+
		"vllm:cache_config_info{block_size=\"16\",num_gpu_blocks=\"100\"} 1\n", start, running, waiting, tokens)
}

func TestScrapedFactsReachTheRouter(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		f.slots.setActive("a", 3)
		f.engines["a"].set(func(e *engine) { e.metrics = vllm(1, 4, 6, 0) })
		time.Sleep(2 * time.Minute) // an engine without metrics is rechecked after a minute
		facts := f.backend("a").Facts()
		if facts.Bypass() != 7 || f.slots.cache("a") != [2]int{1600, 16} {
			t.Fatalf("bypass %d, cache %v", facts.Bypass(), f.slots.cache("a"))
		}
		s := f.Status()[0]
		if s.Running != 4 || s.Waiting != 6 || s.KVUsage != 0.5 || s.CacheTokens != 1600 || s.Active != 3 {
			t.Fatalf("%+v", s)
		}
		f.slots.setActive("a", 30)
		time.Sleep(3 * time.Second)
		if facts.Bypass() != 0 {
			t.Fatalf("bypass %d, want 0: all of it is ours", facts.Bypass())
		}
	})
}

func TestCacheSmallerThanTheContextDoesNotReachTheRouter(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		tenBlocks := strings.Replace(vllm(1, 4, 0, 0), `num_gpu_blocks="100"`, `num_gpu_blocks="10"`, 1)
		f.engines["a"].set(func(e *engine) { e.metrics = tenBlocks })
		time.Sleep(2 * time.Minute)
		if s := f.Status()[0]; s.Running != 4 || f.slots.cache("a")[0] != 0 {
			t.Errorf("%v running, cache %v: want 4, and no size below the context of 1,024 tokens", s.Running, f.slots.cache("a"))
		}
	})
}

// watchBypass returns the successive values of a backend's bypass count within d. The bypass is the
// number of the engine's requests that did not come through the gateway.
func (f *testFleet) watchBypass(id string, d time.Duration) (values []int64) {
	for range d / (10 * time.Millisecond) {
		values = append(values, f.backend(id).Facts().Bypass())
		time.Sleep(10 * time.Millisecond)
	}
	synctest.Wait() // otherwise the next step could overlap a scrape of the same instant
	return slices.Compact(values)
}

func TestRequestsThatEndDuringAScrapeAreNotBypassTraffic(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		f.slots.setActive("a", 8)
		f.engines["a"].set(func(e *engine) { e.metrics = vllm(1, 10, 0, 0) })
		time.Sleep(2 * time.Minute)
		f.engines["a"].set(func(e *engine) {
			e.onScrape = func(http.ResponseWriter) {
				f.slots.setActive("a", 3)
				e.set(func(e *engine) { e.metrics = vllm(1, 5, 0, 0) })
			}
		})
		if got := f.watchBypass("a", 5*time.Second); !slices.Equal(got, []int64{2}) {
			t.Errorf("bypass went through %v, want 2 all the time", got)
		}
	})
}

func TestRequestThatBeginsAndEndsDuringAScrapeIsNotBypassTraffic(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		f.engines["a"].set(func(e *engine) {
			e.metrics = vllm(1, 1, 0, 0)
			e.onScrape = func(http.ResponseWriter) {
				f.slots.setActive("a", 1)
				f.slots.setActive("a", 0)
			}
		})
		if got := f.watchBypass("a", time.Minute); !slices.Equal(got, []int64{0}) {
			t.Errorf("bypass went through %v, want none", got)
		}
	})
}

func sglangGauges(running int, usage float64) string {
	return fmt.Sprintf("sglang:num_running_reqs %d\nsglang:num_queue_reqs 0\nsglang:token_usage %v\n", running, usage)
}

func TestEndedRequestsInLaggingGaugesAreNotBypassTraffic(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		show := func(running int, usage float64) {
			f.engines["a"].set(func(e *engine) { e.metrics = sglangGauges(running, usage) })
		}
		expectBypass := func(when string, want ...int64) {
			t.Helper()
			if got := f.watchBypass("a", 10*time.Second); !slices.Equal(got, want) {
				t.Errorf("%s, bypass went through %v, want %v", when, got, want)
			}
		}
		f.slots.setActive("a", 6)
		show(8, 0.5)
		time.Sleep(2 * time.Minute)
		synctest.Wait()

		f.slots.setActive("a", 3)
		expectBypass("after three of ours ended", 2)

		f.slots.setActive("a", 5)
		show(7, 0.4)
		f.slots.setActive("a", 1)
		expectBypass("after two began and four ended between scrapes", 2)

		show(7, 0.6)
		expectBypass("after new gauges with as many requests", 2, 6)

		f.slots.setActive("a", 0)
		show(6, 0.5)
		expectBypass("after ours made room for the foreign ones", 6)

		show(0, 0.5)
		expectBypass("after the foreign requests ended", 6, 0)
	})
}

func TestForeignRequestsThatReplaceOursShowAtOnceInLiveGauges(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		f.slots.setActive("a", 6)
		f.engines["a"].set(func(e *engine) { e.metrics = vllm(1, 6, 0, 0) })
		time.Sleep(2 * time.Minute)
		f.slots.setActive("a", 2)
		if got := f.watchBypass("a", 1500*time.Millisecond); !slices.Equal(got, []int64{0, 4}) {
			t.Errorf("bypass went through %v, want 0, 4", got)
		}
	})
}

func TestBypassFadesWhileScrapesFail(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		f.engines["a"].set(func(e *engine) { e.metrics = vllm(1, 8, 0, 0) })
		time.Sleep(2 * time.Minute)
		f.engines["a"].set(func(e *engine) {
			e.onScrape = func(w http.ResponseWriter) { w.WriteHeader(http.StatusInternalServerError) }
		})
		if got := f.watchBypass("a", 10*time.Second); !slices.Equal(got, []int64{8, 4, 2, 0}) {
			t.Errorf("bypass went through %v, want 8, 4, 2, 0", got)
		}
	})
}

func TestStaleFactsAreDropped(t *testing.T) {
	inFleet(t, 0, PoolConfig{}, func(t *testing.T, f *testFleet) {
		e := newEngine(f.network, "a")
		e.metrics = vllm(1, 4, 6, 0)
		e.start()
		f.engines["a"] = e
		f.add(Config{ID: "a", URL: "http://a:80", CacheTokens: 5000})
		time.Sleep(time.Second)
		if f.backend("a").Facts().Bypass() != 10 {
			t.Fatalf("bypass %d", f.backend("a").Facts().Bypass())
		}
		if f.slots.cache("a") != [2]int{5000, 16} {
			t.Fatalf("cache %v: the configured size counts", f.slots.cache("a"))
		}
		e.set(func(e *engine) { e.metrics = "" })
		time.Sleep(3 * time.Second)
		if f.backend("a").Facts().Bypass() != 0 {
			t.Fatalf("bypass %d after the metrics are gone", f.backend("a").Facts().Bypass())
		}
	})
}

func TestRestartInvalidatesTheLearnedCache(t *testing.T) {
	cases := map[string]struct {
		before, after string
		outage        bool
		voids         int
	}{
		"same process":                 {vllm(100, 0, 0, 500), vllm(100, 0, 0, 600), false, 0},
		"later start time":             {vllm(100, 0, 0, 500), vllm(200, 0, 0, 600), false, 1},
		"another worker, older":        {vllm(100, 0, 0, 500), vllm(90, 0, 0, 20), false, 0},
		"counters fall":                {"tgi_request_count 9\n", "tgi_request_count 2\n", false, 1},
		"counters grow":                {"tgi_request_count 9\n", "tgi_request_count 12\n", false, 0},
		"refused, same process":        {vllm(100, 0, 0, 500), vllm(100, 0, 0, 500), true, 0},
		"refused, new process":         {vllm(100, 0, 0, 500), vllm(200, 0, 0, 0), true, 1},
		"refused, nothing to tell":     {"", "", true, 1},
		"refused, counters tell less":  {"tgi_request_count 9\n", "tgi_request_count 12\n", true, 1},
		"nothing to tell, not refused": {"", "", false, 0},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			inFleet(t, 0, PoolConfig{}, func(t *testing.T, f *testFleet) {
				e := newEngine(f.network, "a")
				e.metrics = c.before
				e.start()
				f.engines["a"] = e
				f.add(Config{ID: "a", URL: "http://a:80"})
				time.Sleep(time.Minute)
				if c.outage {
					e.kill()
					time.Sleep(10 * time.Second)
				}
				e.set(func(e *engine) { e.metrics = c.after })
				if c.outage {
					e.start()
				}
				time.Sleep(time.Minute)
				if got := f.slots.voided("a"); got != c.voids {
					t.Fatalf("voided %d times, want %d", got, c.voids)
				}
				if got := f.Status()[0].Generation; got != uint64(c.voids) {
					t.Fatalf("generation %d", got)
				}
			})
		})
	}
}

func TestLargeMetricsPageIsRead(t *testing.T) {
	inFleet(t, 0, PoolConfig{}, func(t *testing.T, f *testFleet) {
		e := newEngine(f.network, "a")
		e.metrics = strings.Repeat("# "+strings.Repeat("x", 1<<10)+"\n", maxProbeBytes>>10) + vllm(1, 4, 0, 100)
		e.start()
		f.engines["a"] = e
		f.add(Config{ID: "a", URL: "http://a:80"})
		time.Sleep(2 * time.Second)
		if got := f.backend("a").Status(); got.Running != 4 || got.counts.scrapeFailures.Load() > 0 {
			t.Fatalf("%v running, %d failures", got.Running, got.counts.scrapeFailures.Load())
		}
	})
}

// busyWithMetrics returns an engine that has requests, and whose metrics have been read.
func (f *testFleet) busyWithMetrics() *engine {
	f.slots.setActive("a", 4)
	f.engines["a"].set(func(e *engine) { e.metrics = vllm(1, 4, 0, 100) })
	time.Sleep(2 * noMetricsRetry)
	return f.engines["a"]
}

func TestMetricsAreReadAgainSoonAfterABrief404(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *testFleet) {
		e := f.busyWithMetrics()
		e.set(func(e *engine) { e.metrics = "" })
		time.Sleep(6 * time.Second)
		e.set(func(e *engine) { e.metrics = vllm(1, 4, 0, 200) })
		time.Sleep(2 * time.Second)
		if f.Status()[0].LoadUnknown {
			t.Error("the load is unknown 2 s after the metrics are back")
		}
		e.set(func(e *engine) { e.metrics = "" })
		time.Sleep(2 * noMetricsRetry)
		before := e.asked("/metrics")
		time.Sleep(2 * noMetricsRetry)
		if asked := e.asked("/metrics") - before; asked > 3 {
			t.Errorf("metrics that stay away were asked for %d times in two minutes", asked)
		}
	})
}

func TestRecentCountersLeaveOutThePastAndRestarts(t *testing.T) {
	var r recentCounters
	for _, c := range []struct {
		second        int64
		reading, want float64
	}{{0, 1000, 0}, {10, 1010, 10}, {20, 5, 10}, {30, 8, 13}, {70, 9, 4}, {200, 500, 0}} {
		now := time.Unix(1e9+c.second, 0)
		r.add(dialect.Counters{Hits: c.reading}, now)
		if got := r.sum(now).Hits; got != c.want {
			t.Errorf("at %d s: %v hits, want %v", c.second, got, c.want)
		}
	}
}
