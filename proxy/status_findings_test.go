//go:build !race

// Minutes of simulated traffic would only be slow under the race detector.

package proxy

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/status/backendstats"
	"kvca/proxy/status/finding"
	"kvca/router"
)

var roundRobin rigOption = func(_ *rigConfig, c *router.Config, _ *poolConfig) { c.Policy = "round-robin" }

func (d *diagnosed) addHealthy(ids ...string) {
	for _, id := range ids {
		d.addSimulated(backend.Config{ID: id}, engine.ServerConfig{}, nil)
	}
}

// talk describes conversations. Lengths are in bytes.
type talk struct {
	model                     string // "m" if it is empty
	sessions, turns, document int
	unstreamed, noUsage       bool
	// stamp is the first line of a turn's system text; nil for none.
	stamp func(turn int) string
}

// hold runs the conversations until the test ends.
func (d *diagnosed) hold(t talk) {
	for i := range t.sessions {
		d.clients.Go(func() {
			time.Sleep(time.Duration(i) * time.Second / time.Duration(t.sessions))
			for d.ctx.Err() == nil {
				d.converse(t)
			}
		})
	}
}

func (d *diagnosed) converse(t talk) {
	seed := int(d.seeds.Add(1))
	messages := []map[string]string{{"role": "system"}, {"role": "user", "content": long(seed, t.document)}}
	for turn := 0; turn < t.turns && d.ctx.Err() == nil; turn++ {
		messages[0]["content"] = "Be brief."
		if t.stamp != nil {
			messages[0]["content"] = t.stamp(turn) + fmt.Sprint(seed) + "\nBe brief."
		}
		body := map[string]any{"model": "m", "messages": messages, "max_tokens": 12}
		if t.model != "" {
			body["model"] = t.model
		}
		if !t.unstreamed {
			body["stream"], body["stream_options"] = true, map[string]bool{"include_usage": !t.noUsage}
		}
		text, _ := json.Marshal(body)
		if r := d.request(http.MethodPost, "http://gateway"+chatPath, string(text)); r.status != 200 {
			d.Errorf("a turn got %v", r)
		}
		messages = append(messages, map[string]string{"role": "assistant", "content": "fine"}, map[string]string{"role": "user", "content": long(seed+turn, 200)})
		time.Sleep(time.Second)
	}
}

var usualTalk = talk{sessions: 6, turns: 6, document: 4000}

func TestASlowEngineIsFound(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, c := range map[string]struct {
		others     []string
		unstreamed bool
		options    []rigOption
		says       string
	}{
		"among four":  {[]string{"a", "b", "c"}, false, []rigOption{roundRobin}, "for each output token"},
		"beside one":  {[]string{"a"}, false, []rigOption{roundRobin}, "for each output token"},
		"not streams": {[]string{"a", "b"}, true, []rigOption{roundRobin}, "end to end"},
	} {
		inDiagnosedFleet(t, name, func(d *diagnosed) {
			d.addHealthy(c.others...)
			d.addSimulated(backend.Config{ID: "slow"}, engine.ServerConfig{Speedup: 1.0 / 6}, nil)
			d.hold(talk{sessions: 12, turns: 6, document: 4000, unstreamed: c.unstreamed})
			d.wantOnly(finding.SlowEngine, "slow", c.says)
		}, c.options...)
	}
}

// reporting returns a handler that reports the given fraction of the prompt as cached.
func reporting(share float64) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		bytes, _ := io.Copy(io.Discard, r.Body)
		answers(200, "application/json", fmt.Sprintf(`{"choices":[],"usage":{"prompt_tokens":%d,"completion_tokens":5,"prompt_tokens_details":{"cached_tokens":%.0f}}}`,
			bytes/4, share*float64(bytes/4)))(w, r)
	}
}

const cachingOffMetrics = `vllm:cache_config_info{block_size="16",enable_prefix_caching="False",num_gpu_blocks="60000"} 1.0` + "\nvllm:num_requests_running 0\n"

func (d *diagnosed) addCachingOff(id string, answer http.HandlerFunc) {
	d.start(id, answer).route("/metrics", answers(200, "text/plain", cachingOffMetrics))
	d.register(backend.Config{ID: id})
}

func TestAnEngineThatDoesNotCacheIsFound(t *testing.T) {
	longtest.SkipIfShort(t)
	unstreamed := talk{sessions: 6, turns: 6, document: 4000, unstreamed: true}
	inDiagnosedFleet(t, "by its own word", func(d *diagnosed) {
		d.addCachingOff("off", reporting(0))
		d.hold(unstreamed)
		d.wantOnly(finding.PrefixCachingOff, "off", "says that", "--enable-prefix-caching")
	})
	inDiagnosedFleet(t, "by its answers", func(d *diagnosed) {
		d.add("on", reporting(0.9))
		d.add("off", reporting(0))
		d.hold(unstreamed)
		d.wantOnly(finding.PrefixCachingOff, "off", "no cached token", "a cache would have held")
	})
}

func TestAnEngineIsNotBlamedWhileAllMiss(t *testing.T) {
	longtest.SkipIfShort(t)
	inDiagnosedFleet(t, "one has a few hits", func(d *diagnosed) {
		d.add("few", reporting(0.01))
		d.add("none", reporting(0))
		d.hold(talk{sessions: 6, turns: 6, document: 4000, unstreamed: true})
		d.wantNone(time.Minute)
	})
}

func TestTheEndOfAFindingIsLogged(t *testing.T) {
	longtest.SkipIfShort(t)
	inDiagnosedFleet(t, "its backend is removed", func(d *diagnosed) {
		d.addHealthy("a")
		d.addCachingOff("off", reporting(0))
		d.hold(talk{sessions: 6, turns: 6, document: 4000, unstreamed: true})
		d.wantOnly(finding.PrefixCachingOff, "off")
		d.must(d.pool.Remove("off"))
		time.Sleep(4 * diagnoseEvery)
		if lines := strings.Count(d.log.String(), `msg="finding has ended" kind=prefix_caching_off backend=off`); lines != 1 {
			d.Errorf("%d lines about its end, want 1:\n%s", lines, d.log)
		}
	})
}

func TestChangingSystemPromptLineIsFound(t *testing.T) {
	inDiagnosedFleet(t, "a time stamp", func(d *diagnosed) {
		d.addHealthy("a", "b")
		d.hold(talk{sessions: 2, turns: 6, document: 4000, stamp: func(turn int) string { return fmt.Sprintf("It is 10:0%d. ", turn) }})
		d.wantOnly(finding.ChangingPrompt, "m", "of the system text", "--drop-system-line")
	})
}

func TestThrashingIsFound(t *testing.T) {
	longtest.SkipIfShort(t)
	for says, options := range map[string][]rigOption{"need more cache than": nil, "or their follow-ups go": {roundRobin}} {
		inDiagnosedFleet(t, says, func(d *diagnosed) {
			small := engine.Profile70B
			small.KVTokens = 64_000
			d.addSimulated(backend.Config{ID: "a"}, engine.ServerConfig{Profile: small}, nil)
			d.hold(talk{sessions: 10, turns: 100, document: 48_000})
			d.wantOnly(finding.Thrashing, "m", says, "--session-wait")
		}, options...)
	}
	inDiagnosedFleet(t, "without advising the flag where a cache is refilled in little more than a pause", func(d *diagnosed) {
		small := engine.Profile70B
		small.KVTokens = 16_000
		d.addSimulated(backend.Config{ID: "a"}, engine.ServerConfig{Profile: small}, nil)
		d.hold(talk{sessions: 10, turns: 100, document: 12_000})
		d.wantOnly(finding.Thrashing, "m", "would not raise throughput")
	})
	inDiagnosedFleet(t, "when prompts are evicted while they wait, and no answer reports a hit", func(d *diagnosed) {
		small := engine.Profile70B
		small.KVTokens = 100_000
		d.addSimulated(backend.Config{ID: "a"}, engine.ServerConfig{Profile: small}, nil)
		d.hold(talk{sessions: 20, turns: 100, document: 40_000, noUsage: true})
		d.wantOnly(finding.Thrashing, "m", "--session-wait")
	})
	inDiagnosedFleet(t, "but not where caching is off", func(d *diagnosed) {
		d.addCachingOff("off", delayed(time.Second, reporting(0.001)))
		d.hold(talk{sessions: 10, turns: 100, document: 12_000, unstreamed: true})
		time.Sleep(20 * time.Second)
		d.wantOnly(finding.PrefixCachingOff, "off")
	})
}

func TestAFullBlockMapIsFound(t *testing.T) {
	longtest.SkipIfShort(t)
	inDiagnosedFleet(t, "long prompts", func(d *diagnosed) {
		d.add("a", answersJSON(saying("")))
		d.hold(talk{sessions: 2, turns: 1, document: 400_000, unstreamed: true})
		d.wantOnly(finding.BlockMapFull, "", "--max-index-bytes")
	})
}

func TestAnAvoidedBackendIsFound(t *testing.T) {
	inDiagnosedFleet(t, "it lacks a path", func(d *diagnosed) {
		d.add("a", chatAnswer)
		d.add("old", answers(404, "application/json", `{"detail":"Not Found"}`))
		d.hold(usualTalk)
		d.wantOnly(finding.BackendAvoided, "old", chatPath)
	}, roundRobin)
}

func TestAHealthyFleetHasNoFinding(t *testing.T) {
	longtest.SkipIfShort(t)
	inDiagnosedFleet(t, "one engine alone has a busy adapter with long prompts", func(d *diagnosed) {
		d.addHealthy("a", "b")
		d.addSimulated(backend.Config{ID: "busy"}, engine.ServerConfig{Models: []string{"adapter"}}, func(e http.Handler) http.HandlerFunc {
			routes := http.NewServeMux()
			routes.Handle("/", e)
			routes.Handle("/v1/models", answers(200, "application/json", `{"data":[{"id":"m","owned_by":"vllm"},{"id":"adapter","owned_by":"vllm","parent":"m"}]}`))
			return routes.ServeHTTP
		})
		d.hold(usualTalk)
		d.hold(talk{model: "adapter", sessions: 8, turns: 1, document: 30_000})
		d.wantNone(30 * time.Second)
		if b := d.status().Backends; *b[2].LastMinute.TTFT < 5**b[0].LastMinute.TTFT || !slices.Equal(d.pool.Get("busy").Status().BaseModels, []string{"m"}) {
			d.Errorf("the traffic is not uneven among equals: %s", d.get("/cluster/status"))
		}
	}, roundRobin)
	inDiagnosedFleet(t, "a slower engine has a lower weight", func(d *diagnosed) {
		d.addHealthy("a", "b")
		d.addSimulated(backend.Config{ID: "small", Weight: 0.5}, engine.ServerConfig{Speedup: 1.0 / 6}, nil)
		d.hold(usualTalk)
		d.wantNone(30 * time.Second)
	}, roundRobin)
	inDiagnosedFleet(t, "an engine's first answer takes long", func(d *diagnosed) {
		d.addHealthy("a", "b")
		var warm atomic.Bool
		d.addSimulated(backend.Config{ID: "cold"}, engine.ServerConfig{}, func(e http.Handler) http.HandlerFunc {
			return func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == chatPath && !warm.Swap(true) {
					time.Sleep(12 * time.Second)
				}
				e.ServeHTTP(w, r)
			}
		})
		d.hold(usualTalk)
		d.wantNone(30 * time.Second)
	}, roundRobin)
	inDiagnosedFleet(t, "one of an engine's answers stalls halfway", func(d *diagnosed) {
		chat := streamAPIs["chat"]
		var stalled atomic.Bool
		d.add("a", chat.sends(strings.Repeat(chunk, 8)+answerWithoutUsage, nil))
		d.add("b", chat.sends(strings.Repeat(chunk, 8), func(w http.ResponseWriter, _ *http.Request) {
			if !stalled.Swap(true) {
				time.Sleep(5 * time.Second)
			}
			io.WriteString(w, answerWithoutUsage)
		}))
		d.hold(talk{sessions: 2, turns: 6, document: 400})
		d.wantNone(30 * time.Second)
	}, roundRobin)
	inDiagnosedFleet(t, "a few conversations change their system text once", func(d *diagnosed) {
		d.addHealthy("a", "b")
		d.hold(talk{sessions: 12, turns: 20, document: 4000})
		d.hold(talk{sessions: 4, turns: 20, document: 4000, stamp: func(turn int) string { return fmt.Sprint(turn > 8) }})
		d.wantNone(20 * time.Second)
		if changes := d.status().PrefixChanges; len(changes) != 1 || changes[0].Requests != 4 {
			d.Errorf("the node has noticed %+v, want 4 changes", changes)
		}
	})
	inDiagnosedFleet(t, "all engines report a constant 0 of cached tokens", func(d *diagnosed) {
		d.add("a", reporting(0))
		d.add("b", reporting(0))
		d.hold(talk{sessions: 6, turns: 6, document: 4000, unstreamed: true})
		d.wantNone(20 * time.Second)
	})
	inDiagnosedFleet(t, "an engine for embeddings does not cache", func(d *diagnosed) {
		d.addCachingOff("a", answers(200, "application/json", `{"data":[],"usage":{"prompt_tokens":9}}`))
		d.want(d.ask("/v1/embeddings", `{"model":"m","input":"text"}`), 200)
		d.wantNone(10 * time.Second)
	})
}

func TestEachBackendHasItsOwnFigures(t *testing.T) {
	inDiagnosedFleet(t, "a failure, and then another backend's answer", func(d *diagnosed) {
		usage := strings.Repeat(chunk, 10) + `data: {"choices":[],"usage":{"prompt_tokens":1000,"completion_tokens":11,"prompt_tokens_details":{"cached_tokens":750}}}` + "\n\ndata: [DONE]\n\n"
		d.add("bad", status(http.StatusBadGateway))
		d.add("good", delayed(200*time.Millisecond, streamAPIs["chat"].sends(chunk, delayed(100*time.Millisecond, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, usage) }))))
		for i := range 4 {
			d.want(d.ask(chatPath, streamAPIs["chat"].body(long(i, 100))), 200)
		}
		backends := d.status().Backends
		bad, good := backends[0].LastMinute, backends[1].LastMinute
		near := func(got *float64, want float64) bool { return got != nil && *got >= want && *got < 1.05*want }
		if bad.Errors == 0 || bad.Answers != 0 || bad.TTFT != nil || bad.CachedShare != nil ||
			good.Errors != 0 || good.Answers != 4 || !near(good.CachedShare, 0.75) || !near(good.TTFT, 200) || !near(good.TPOT, 10) || !near(good.Answer, 300) {
			d.Errorf("got %s", d.get("/cluster/status"))
		}
		for _, line := range []string{`kvca_backend_cached_tokens_total{backend="good"} 3000`, `kvca_backend_later_tokens_total{backend="good"} 40`} {
			if !strings.Contains(d.get("/metrics"), line) {
				d.Errorf("the metrics lack %s", line)
			}
		}
		time.Sleep(time.Minute)
		if idle := d.status().Backends[1].LastMinute; idle != (backendstats.Figures{}) {
			d.Errorf("a minute later: %+v", idle)
		}
	}, roundRobin)
}

func TestStreamsThatCrawlAreFoundBeforeAnyHasEnded(t *testing.T) {
	inDiagnosedFleet(t, "one engine", func(d *diagnosed) {
		var step atomic.Int64
		step.Store(int64(25 * time.Millisecond))
		d.addSimulated(backend.Config{ID: "a"}, engine.ServerConfig{}, func(next http.Handler) http.HandlerFunc {
			return func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path != chatPath {
					next.ServeHTTP(w, r)
					return
				}
				w.Header().Set("Content-Type", "text/event-stream")
				for d.ctx.Err() == nil {
					io.WriteString(w, `data: {"choices":[{"index":0,"delta":{"content":" something"}}]}`+"\n\n")
					w.(http.Flusher).Flush()
					time.Sleep(time.Duration(step.Load()))
				}
			}
		})
		d.clients.Go(func() {
			d.request(http.MethodPost, "http://gateway"+chatPath, `{"model":"m","stream":true,"messages":[{"role":"user","content":"hi"}]}`)
		})
		d.wantNone(6 * time.Second)
		if ms := *d.status().Usage.Total.TimePerToken; ms < 24 || ms > 26 {
			d.Errorf("a token takes %v ms, want 25", ms)
		}
		step.Store(int64(400 * time.Millisecond))
		d.wantOnly(finding.SlowTokens, "m", "against 25 ms")
	})
}

func TestStaleMetricsAreReportedInsteadOfASlowEngine(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, says := range map[string]string{"hung": "time out or fail", "failing": "time out or fail", "frozen": "do not change"} {
		inDiagnosedFleet(t, name, func(d *diagnosed) {
			var isBroken atomic.Bool
			d.addHealthy("a")
			d.addSimulated(backend.Config{ID: "b"}, engine.ServerConfig{Speedup: 1.0 / 6}, func(next http.Handler) http.HandlerFunc {
				var last atomic.Value
				return func(w http.ResponseWriter, r *http.Request) {
					switch {
					case r.URL.Path != "/metrics":
						next.ServeHTTP(w, r)
						return
					case !isBroken.Load():
						fresh := httptest.NewRecorder()
						next.ServeHTTP(fresh, r)
						last.Store(fresh.Body.String())
					case name == "hung":
						<-r.Context().Done()
					case name == "failing":
						w.WriteHeader(http.StatusInternalServerError)
					}
					fmt.Fprint(w, last.Load())
				}
			})
			d.converse(usualTalk)
			time.Sleep(2 * time.Minute)
			d.wantNone(time.Second) // the metrics of an idle engine stand still too
			isBroken.Store(true)
			d.hold(talk{sessions: 12, turns: 6, document: 4000})
			time.Sleep(20 * time.Second)
			d.wantOnly(finding.StaleMetrics, "b", says)
			isBroken.Store(false)
			time.Sleep(5 * time.Second)
			d.wantNone(10 * time.Second)
		}, roundRobin)
	}
}

func TestMissesCausedByAChatTemplateAreReported(t *testing.T) {
	for role, cure := range map[string]string{"system": "mid_conv_system", "developer": "mid_conv_system", "user": "preserve_thinking"} {
		inDiagnosedFleet(t, role, func(d *diagnosed) {
			d.add("a", delayed(time.Second, reporting(0.1)))
			messages := `{"role":"user","content":"` + strings.Repeat("task ", 4000) + `"}`
			for range 8 {
				d.want(d.ask(chatPath, `{"model":"m","messages":[`+messages+`]}`), 200)
				messages += `,{"role":"assistant","content":"call"},{"role":"tool","content":"result"},{"role":"` + role + `","content":"go on"}`
			}
			d.wantOnly(finding.ChangingPrompt, "m", cure)
		})
	}
}

// keepAsking sends eight different chats a second until the test ends, and ignores the responses.
func (d *diagnosed) keepAsking() { d.keepAskingWith("") }

// keepAskingWith is keepAsking with extra fields at the start of each body.
func (d *diagnosed) keepAskingWith(fields string) {
	d.clients.Go(func() {
		for i := 0; d.ctx.Err() == nil; i++ {
			d.request(http.MethodPost, "http://gateway"+chatPath, "{"+fields+streamAPIs["chat"].body(long(i, 100))[1:])
			time.Sleep(time.Second / 8)
		}
	})
}

// everyThird serves every third request with third, and the rest with others.
func everyThird(third, others http.HandlerFunc) http.HandlerFunc {
	var requests atomic.Int64
	return func(w http.ResponseWriter, r *http.Request) {
		if requests.Add(1)%3 == 0 {
			third(w, r)
			return
		}
		others(w, r)
	}
}

func TestFailingEngineIsFoundByComparisonWithOthersOfItsModel(t *testing.T) {
	longtest.SkipIfShort(t)
	chat := streamAPIs["chat"]
	whole := chat.sends(chat.whole(), nil)
	for name, c := range map[string]struct {
		kind    string
		failure http.HandlerFunc
	}{
		"500":           {finding.EngineErrors, status(500)},
		"502":           {finding.EngineErrors, status(502)},
		"cut":           {finding.CutStreams, chat.sends(chat.token, nil)},
		"empty stream":  {finding.EmptyAnswers, chat.sends(`data: {"choices":[{"delta":{"content":""},"finish_reason":"stop"}]}`+"\n\ndata: [DONE]\n\n", nil)},
		"empty message": {finding.EmptyAnswers, answersJSON(`{"choices":[{"message":{"content":""}}],"usage":{"prompt_tokens":9,"completion_tokens":5}}`)},
	} {
		inDiagnosedFleet(t, name+" at one engine", func(d *diagnosed) {
			d.add("a", whole)
			d.add("b", answersJSON(`{"choices":[{"message":{"content":"fine"}}],"usage":{"prompt_tokens":9,"completion_tokens":1}}`))
			d.add("bad", everyThird(c.failure, whole))
			d.keepAsking()
			d.wantOnly(c.kind, "bad", "the other engines of its model 0 of")
		}, roundRobin)
		inDiagnosedFleet(t, name+" at all engines", func(d *diagnosed) {
			d.add("a", everyThird(c.failure, whole))
			d.add("b", everyThird(c.failure, whole))
			d.keepAsking()
			d.wantNone(time.Minute)
		}, roundRobin)
	}
}

func TestEngineThatRepeatsOneTokenIsFound(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["chat"]
	normal := answersJSON(`{"choices":[{"message":{"content":"The ships lay in the harbour."}}]}`)
	repeats := api.sends(strings.Repeat(api.token, 40)+api.ending, nil)
	for name, c := range map[string]struct {
		suspect, others http.HandlerFunc
		members         string
		isFound         bool
	}{
		"in streams":               {repeats, normal, "", true},
		"in whole responses":       {answersJSON(`{"choices":[{"text":"` + strings.Repeat("<unk>", 99) + `"}]}`), normal, "", true},
		"all engines, as fakes do": {repeats, repeats, "", false},
		"for some prompts":         {everyThird(repeats, normal), normal, "", false},
		"under ignore_eos":         {repeats, normal, `"ignore_eos":true,`, false},
		"a single token":           {api.sends(api.whole(), nil), normal, "", false},
	} {
		inDiagnosedFleet(t, name, func(d *diagnosed) {
			d.add("a", c.others)
			d.add("bad", c.suspect)
			d.keepAskingWith(c.members)
			if c.isFound {
				d.wantOnly(finding.RepeatedToken, "bad", "one repeated token")
			} else {
				d.wantNone(time.Minute)
			}
		}, roundRobin)
	}
}

func TestOneCrashIsNotAFinding(t *testing.T) {
	longtest.SkipIfShort(t)
	inDiagnosedFleet(t, "it cuts many streams", func(d *diagnosed) {
		chat := streamAPIs["chat"]
		crashing := d.add("a", chat.sends(chat.token, delayed(time.Second, status(200))))
		for _, done := range d.beginMany(20, "m") {
			<-done
		}
		crashing.answer(chat.sends(chat.whole(), nil))
		d.add("b", chat.sends(chat.whole(), nil))
		d.keepAsking()
		d.wantNone(time.Minute)
	}, roundRobin)
}

// addStartedAt adds an engine whose metrics report start() as the process start time, in seconds.
func (d *diagnosed) addStartedAt(id string, start func() int64) {
	d.start(id, chatAnswer).route("/metrics", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, "vllm:num_requests_running 1\nprocess_start_time_seconds %d\n", start())
	})
	d.register(backend.Config{ID: id})
}

func TestRepeatedRestartsAreFound(t *testing.T) {
	longtest.SkipIfShort(t)
	crashes := func() int64 { return time.Now().Unix() / 12 * 12 }
	inDiagnosedFleet(t, "one engine crashes", func(d *diagnosed) {
		d.add("a", chatAnswer)
		d.addStartedAt("crashing", crashes)
		d.wantOnly(finding.RepeatedRestarts, "crashing", "3 times")
	})
	inDiagnosedFleet(t, "an operator restarts it", func(d *diagnosed) {
		var start atomic.Int64
		d.addStartedAt("a", func() int64 { return 1000 + start.Load() })
		for range 5 {
			d.must(d.pool.Drain("a"))
			start.Add(60)
			d.must(d.pool.Undrain("a"))
			d.wantNone(time.Minute)
		}
		if n := d.pool.Get("a").Status().Generation; n != 5 {
			d.Errorf("%d restarts were seen, want 5", n)
		}
	})
}

func TestBackendThatIsALoadBalancerIsFound(t *testing.T) {
	longtest.SkipIfShort(t)
	unstreamed := talk{sessions: 12, turns: 6, document: 4000, unstreamed: true}
	inDiagnosedFleet(t, "by its hits", func(d *diagnosed) {
		// Responses take time, so that both backends are needed. An idle fleet could avoid the
		// backend that misses, and would then get no more samples from it.
		d.add("a", delayed(time.Second, reporting(0.95)))
		d.add("service", delayed(time.Second, everyThird(reporting(0.95), reporting(0))))
		d.hold(unstreamed)
		d.wantOnly(finding.BalancerBackend, "service", "of the prompts cached", "k8s://")
	})
	inDiagnosedFleet(t, "by its metrics", func(d *diagnosed) {
		var scrapes atomic.Int64
		d.addStartedAt("service", func() int64 { return 1000 * (1 + scrapes.Add(1)%4) })
		time.Sleep(30 * time.Second)
		if found := d.status().Findings; len(found) != 1 || found[0].Kind != finding.BalancerBackend {
			d.Errorf("got %+v", found)
		}
	})
}

func TestShortContextIsNotAFinding(t *testing.T) {
	longtest.SkipIfShort(t)
	inDiagnosedFleet(t, "beside a long one", func(d *diagnosed) {
		d.addListing("long", `{"id":"m","max_model_len":100000}`, chatAnswer)
		d.addListing("short", `{"id":"m","max_model_len":100}`, func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			answers(400, "application/json", `{"error":{"message":"This model's maximum context length is 100 tokens."}}`)(w, r)
		})
		d.hold(usualTalk)
		d.wantNone(10 * time.Second)
		if len(d.pool.Get("short").Status().Avoided) != 1 || strings.Contains(d.log.String(), "WARN") {
			d.Errorf("want it avoided without a warning:\n%s", d.log)
		}
	}, roundRobin)
}

func TestFindingsOfOneKindAreMerged(t *testing.T) {
	longtest.SkipIfShort(t)
	inDiagnosedFleet(t, "six engines don't cache", func(d *diagnosed) {
		for i := range 6 {
			d.addCachingOff(fmt.Sprint("e", i), reporting(0))
		}
		d.hold(talk{sessions: 6, turns: 1, document: 400, unstreamed: true})
		time.Sleep(3 * diagnoseEvery)
		found := d.status().Findings
		if len(found) != 1 || len(found[0].Backends) != 6 || !strings.Contains(found[0].Problem, "5 more backends have the same finding: e1, e2, e3 and others.") {
			d.Errorf("got %+v", found)
		}
		if !strings.Contains(d.get("/metrics"), `kvca_findings{kind="prefix_caching_off"} 6`) || strings.Count(d.log.String(), "msg=finding ") != 1 {
			d.Errorf("want 6 in the metric, and one line in the log:\n%s", d.log)
		}
	}, roundRobin)
}

func TestMisspelledGroupIsFoundAtTheShareZero(t *testing.T) {
	inDiagnosedFleet(t, "nxet for next", func(d *diagnosed) {
		d.add("old", chatAnswer)
		if found := d.status().Findings; len(found) > 0 {
			d.Errorf("a share of 0 without its trial gives %+v", found)
		}
		d.start("new", chatAnswer)
		d.register(backend.Config{ID: "new", Group: "nxet"})
		d.wantOnly(finding.EmptyGroup, "", "next")
		if cost := d.status().Findings[0].Cost; !strings.Contains(cost, "nxet") {
			d.Errorf("the cost is %q, want the group that gets ordinary traffic", cost)
		}
	}, withShare(0))
}

func TestCanaryUnderAnotherModelNameIsFound(t *testing.T) {
	inDiagnosedFleet(t, "the new engine is named for its path", func(d *diagnosed) {
		d.start("new", chatAnswer)
		d.register(backend.Config{ID: "new", Group: "next", Models: []string{"/models/v2"}})
		d.wantNone(diagnoseEvery) // there is no baseline yet to compare the canary with
		d.add("old", chatAnswer)
		d.wantOnly(finding.GroupModelDiffers, "/models/v2", "next")
		d.setShare(100) // the canary is over, and the old engines are gone
		d.wantNone(diagnoseEvery)
		d.setShare(10)
		d.start("both", chatAnswer)
		d.register(backend.Config{ID: "both", Group: "next", Models: []string{"m", "/models/v2"}})
		d.wantNone(diagnoseEvery)
	}, withShare(0))
}

func TestGroupsAreShownSideBySide(t *testing.T) {
	longtest.SkipIfShort(t)
	inDiagnosedFleet(t, "both engines of a trial fail", func(d *diagnosed) {
		whole := streamAPIs["chat"].sends(streamAPIs["chat"].whole(), nil)
		d.add("old", whole)
		d.wantOnly(finding.EmptyGroup, "", "next")
		for _, id := range []string{"new-1", "new-2"} {
			d.start(id, everyThird(status(500), whole))
			d.register(backend.Config{ID: id, Group: "next"})
		}
		d.keepAsking()
		time.Sleep(time.Minute)
		s := d.status()
		if len(s.Findings) != 2 || len(s.Groups) != 2 {
			d.Fatalf("findings %+v, groups %+v", s.Findings, s.Groups)
		}
		rest, next := s.Groups[0], s.Groups[1]
		if !rest.Rest || rest.SharePercent != 20 || rest.LastMinute.Errors != 0 || rest.LastMinute.TTFT == nil ||
			next.Rest || next.SharePercent != 80 || next.Eligible != 2 || next.LastMinute.Errors < next.LastMinute.Answers/3 {
			d.Errorf("got %+v", s.Groups)
		}
		for _, line := range []string{`kvca_group_share_ratio{group="next",model="m"} 0.8`, `kvca_group_errors_total{group="(none)",model="m"} 0`, `kvca_group_errors_total{group="next",model="m"} 1`} {
			if !strings.Contains(d.get("/metrics"), line) {
				d.Errorf("the metrics lack %s", line)
			}
		}
	}, roundRobin, withShare(80))
}

func TestEngineThatWasShortOfCacheIsNotReportedAsBalancerOrSlow(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, c := range map[string]struct {
		answer  http.HandlerFunc
		options []rigOption
	}{
		"it misses":         {delayed(time.Second, everyThird(reporting(0.95), reporting(0))), nil},
		"its requests wait": {delayed(5*time.Second, reporting(0.95)), []rigOption{roundRobin}},
	} {
		inDiagnosedFleet(t, name, func(d *diagnosed) {
			addFullFor := func(id string, full time.Duration, answer http.HandlerFunc) {
				began := time.Now()
				d.start(id, answer).route("/metrics", func(w http.ResponseWriter, _ *http.Request) {
					usage := 0.1
					if time.Since(began) < full {
						usage = 0.95
					}
					fmt.Fprintf(w, "vllm:num_requests_running 1\nvllm:kv_cache_usage_perc %v\nvllm:generation_tokens_total %d\n", usage, time.Now().Unix())
				})
				d.register(backend.Config{ID: id})
			}
			addFullFor("roomy", 0, delayed(time.Second, reporting(0.95)))
			addFullFor("full", 40*time.Second, c.answer)
			d.hold(talk{sessions: 6, turns: 6, document: 4000, unstreamed: true})
			blamed := func(watch time.Duration) *finding.Finding {
				for end := time.Now().Add(watch); time.Now().Before(end); time.Sleep(2 * time.Second) {
					for _, f := range d.status().Findings {
						if f.Kind != finding.Thrashing {
							return &f
						}
					}
				}
				return nil
			}
			if f := blamed(95 * time.Second); f != nil {
				d.Fatalf("within a minute of its full cache: %+v", f)
			}
			if blamed(2*time.Minute) == nil {
				d.Error("a cache that has long had room still excuses it")
			}
		}, c.options...)
	}
}

// uncountedWriter hides the cached tokens of answers, as vLLM does by default.
type uncountedWriter struct{ http.ResponseWriter }

func (w uncountedWriter) Write(b []byte) (int, error) {
	return w.ResponseWriter.Write(bytes.ReplaceAll(b, []byte(`"cached_tokens"`), []byte(`"hidden_tokens"`)))
}

func TestStatusHasHitRatesAndNotesOfDefaultEngines(t *testing.T) {
	longtest.SkipIfShort(t)
	inDiagnosedFleet(t, "three kinds", func(d *diagnosed) {
		d.addSimulated(backend.Config{ID: "default"}, engine.ServerConfig{}, func(e http.Handler) http.HandlerFunc {
			return func(w http.ResponseWriter, r *http.Request) { e.ServeHTTP(uncountedWriter{w}, r) }
		})
		d.addSimulated(backend.Config{ID: "unmetered"}, engine.ServerConfig{}, func(e http.Handler) http.HandlerFunc {
			mux := http.NewServeMux()
			mux.Handle("/", e)
			mux.Handle("/metrics", http.NotFoundHandler())
			return mux.ServeHTTP
		})
		d.addHealthy("whole")
		d.hold(talk{sessions: 9, turns: 5, document: 8000, unstreamed: true})
		time.Sleep(35 * time.Second)
		s := d.status()
		for i, share := range []*float64{s.Backends[0].LastMinute.CachedShare, s.Usage.Models[0].CachedShare, s.Usage.Total.CachedShare} {
			if share == nil || math.Abs(*share-0.78) > 0.08 {
				d.Errorf("figure %d: want hits for four turns of five in %s", i, d.get("/cluster/status"))
			}
		}
		for i, want := range []string{"--enable-prompt-tokens-details", "no metrics", ""} {
			b := s.Backends[i]
			if notes := strings.Join(b.Notes, " "); !strings.Contains(notes, want) || (notes == "") != (want == "") || b.LoadUnknown != (b.ID == "unmetered") {
				d.Errorf("%s: notes %q, load unknown: %v", b.ID, notes, b.LoadUnknown)
			}
		}
		if n := strings.Count(d.get("/metrics"), "kvca_backend_engine_cache_hit_tokens_total{"); n != 2 {
			d.Errorf("%d engines have counters of hits, want 2", n)
		}
	})
}
