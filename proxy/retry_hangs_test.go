package proxy

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/backend/upstream"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/query"
)

// scheduler is an engine whose API server keeps answering while its scheduler stands still.
type scheduler struct {
	*virtualEngine
	stopped      atomic.Bool
	paused       atomic.Bool  // an operator has stopped it
	latched      atomic.Bool  // SGLang's last /health has failed
	tokens       atomic.Int64 // generated so far
	blocks       atomic.Int64 // KV cache usage, in thousandths
	testRequests atomic.Int64
}

// await waits while the scheduler is stopped, and reports whether the client is still connected.
func (s *scheduler) await(r *http.Request) bool {
	io.Copy(io.Discard, r.Body)
	for s.stopped.Load() && r.Context().Err() == nil {
		time.Sleep(100 * time.Millisecond)
	}
	return r.Context().Err() == nil
}

// scheduled returns a handler that calls then once the scheduler runs.
func (s *scheduler) scheduled(then http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if s.await(r) {
			s.tokens.Add(1)
			then(w, r)
		}
	}
}

func (s *scheduler) pause(on bool) {
	s.paused.Store(on)
	s.stopped.Store(on)
}

func (s *scheduler) asVLLM() {
	s.route("/metrics", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, "vllm:generation_tokens_total %d\nvllm:kv_cache_usage_perc %de-3\n", s.tokens.Load(), s.blocks.Load())
	})
	s.route("/is_paused", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintf(w, `{"is_paused":%t}`, s.paused.Load()) })
	s.route("/v1/completions", func(w http.ResponseWriter, r *http.Request) {
		s.testRequests.Add(1)
		s.scheduled(chatAnswer)(w, r)
	})
}

func (s *scheduler) asSGLang() {
	s.route("/v1/models", answers(200, "application/json", `{"data":[{"id":"m","owned_by":"sglang"}]}`))
	for _, path := range []string{"/v1/loads", "/model_info", "/server_info", "/get_model_info", "/get_server_info"} {
		s.route(path, http.NotFound)
	}
	s.route("/ready", func(w http.ResponseWriter, _ *http.Request) {
		if s.paused.Load() || s.latched.Load() {
			w.WriteHeader(503)
		}
	})
	// /health does not involve the scheduler, as with
	// SGLANG_ENABLE_HEALTH_ENDPOINT_GENERATION=false.
	s.route("/health_generate", func(w http.ResponseWriter, _ *http.Request) {
		s.testRequests.Add(1)
		for i := 0; i < 20 && s.stopped.Load(); i++ {
			time.Sleep(time.Second)
		}
		s.latched.Store(s.stopped.Load())
		if s.latched.Load() {
			w.WriteHeader(503)
		}
	})
}

var testableEngines = map[string]func(*scheduler){"vllm": (*scheduler).asVLLM, "sglang": (*scheduler).asSGLang}

// addScheduler adds the engine "a". If kind is nil, the engine has no metrics.
func (f *rig) addScheduler(kind func(*scheduler)) *scheduler {
	s := &scheduler{virtualEngine: f.start("a", nil)}
	s.answer(s.scheduled(chatAnswer))
	if kind != nil {
		kind(s)
	}
	f.register(backend.Config{ID: "a"})
	time.Sleep(5 * time.Second)
	s.testRequests.Store(0)
	return s
}

// wantReason checks the reason of the backend "a" in its status and its metric.
func (f *rig) wantReason(want string) {
	f.Helper()
	s := f.pool.Get("a").Status()
	if s.Reason != want || (s.Health == "healthy") != (want == "") || (s.LastError == "") != (want == "") {
		f.Errorf("%s for the reason %q (%s), want the reason %q", s.Health, s.Reason, s.LastError, want)
	}
	if want != "" && f.backendMetric("kvca_backend_problem", want) != 1 {
		f.Errorf("kvca_backend_problem lacks %s", want)
	}
}

// backendMetric returns a metric's value for the backend "a" and a reason, or 0 if there is no such
// series.
func (f *rig) backendMetric(name, reason string) (value float64) {
	families, err := f.registry.Gather()
	f.must(err)
	for _, family := range families {
		for _, m := range family.Metric {
			if family.GetName() == name && m.Label[0].GetValue() == "a" && m.Label[1].GetValue() == reason {
				value = m.GetGauge().GetValue() + m.GetCounter().GetValue()
			}
		}
	}
	return value
}

func TestRequestLeavesAHungScheduler(t *testing.T) {
	longtest.SkipIfShort(t)
	for engine, kind := range testableEngines {
		for name, api := range streamAPIs {
			for _, streamed := range []bool{true, false} {
				inVirtualFleet(t, fmt.Sprintf("%s/%s/streamed %t", engine, name, streamed), func(f *rig) {
					s := f.addScheduler(kind)
					body, good, want := strings.Replace(api.body("hi"), "true", "false", 1), http.HandlerFunc(chatAnswer), "fine"
					if streamed {
						body, good, want = api.body("hi"), api.sends(api.whole(), nil), api.whole()
						s.answer(api.sends(api.opening, staysSilent))
					}
					s.stopped.Store(true)
					done := f.begin(api.path, body)
					f.add("b", good)
					if r := <-done; !r.has(200, want) || r.took > time.Minute || r.took < 45*time.Second {
						f.Error(r)
					}
				})
			}
		}
	}
}

// stepLimit is how long the engines allow one step by default.
const stepLimit = 5 * time.Minute

func TestRunningStreamMayStallUpToTheEnginesStepLimit(t *testing.T) {
	longtest.SkipIfShort(t)
	withWatchdog := func(seconds int) func(*scheduler) {
		return func(s *scheduler) {
			s.asSGLang()
			s.route("/server_info", answersJSON(fmt.Sprintf(`{"dp_size":1,"watchdog_timeout":%d.0}`, seconds)))
		}
	}
	for name, c := range map[string]struct {
		kind  func(*scheduler)
		pause time.Duration
		want  string
	}{
		"vllm":                   {(*scheduler).asVLLM, 290 * time.Second, "[DONE]"},
		"sglang":                 {(*scheduler).asSGLang, 290 * time.Second, "[DONE]"},
		"within a longer limit":  {withWatchdog(500), 490 * time.Second, "[DONE]"},
		"beyond a shorter limit": {withWatchdog(100), 110 * time.Second, "stream_broken"},
		"beyond the usual limit": {(*scheduler).asVLLM, 310 * time.Second, "stream_broken"},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			s := f.addScheduler(c.kind)
			begun := f.beginStream(s)
			s.stopped.Store(true)
			f.add("b", chatAnswer)
			time.Sleep(time.Minute)
			if health := f.pool.Get("a").Status().Health; health == "healthy" {
				f.Error("the engine still gets new requests")
			}
			time.Sleep(c.pause - time.Minute)
			s.stopped.Store(false)
			f.want(<-begun, 200, c.want)
		})
	}
}

func TestHungSchedulerIsAvoidedUntilItWorks(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["chat"]
	for engine, kind := range testableEngines {
		viaHTTPAndPicker(t, engine, func(f *rig) {
			s := f.addScheduler(kind)
			s.answer(api.sends(api.token, staysSilent))
			begun := f.begin(api.path, api.body(long(1, 4000)))
			time.Sleep(time.Second)
			s.stopped.Store(true)
			f.add("b", chatAnswer)
			if r := <-begun; !r.has(200, api.token, "stream_broken", "no progress") || r.took > stepLimit+10*time.Second {
				f.Error(r)
			}
			time.Sleep(10 * time.Minute)
			if r := f.ask(chatPath, chat(long(1, 4000))); r.backend != "b" {
				f.Errorf("%v, want the other engine's answer", r)
			}
			if engine == "vllm" { // SGLang's /ready fails by then
				f.wantReason("stalled")
				if c := f.explain("", chat("hi")).Candidates[0]; c.Why != "unhealthy" || c.Reason != "stalled" || !strings.Contains(f.log.String(), "reason=stalled") {
					f.Errorf("explained as %+v, with the log\n%s", c, f.log)
				}
			}
			s.stopped.Store(false)
			time.Sleep(8 * time.Second) // the gap between test requests, one test request, and the next health check
			f.wantReason("")
			if n := f.pool.Get("a").Status().Generation; n != 0 {
				f.Errorf("its cache was forgotten %d times", n)
			}
		})
	}
}

func TestClientsThatTimeOutReachAnotherEngine(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["chat"]
	for engine, kind := range map[string]func(*scheduler){"vllm": (*scheduler).asVLLM, "sglang": (*scheduler).asSGLang, "no metrics": nil} {
		for _, streamed := range []bool{true, false} {
			viaHTTPAndPicker(t, fmt.Sprintf("%s/streamed %t", engine, streamed), func(f *rig) {
				s := f.addScheduler(kind)
				f.want(f.ask(chatPath, chat(long(1, 40000))), 200)
				f.add("b", chatAnswer)
				s.stopped.Store(true)
				if streamed {
					s.answer(api.sends("", staysSilent))
				}
				f.http.Timeout = 5 * time.Second
				began := time.Now()
				for !f.ask(chatPath, chat(long(1, 40000), "fine", "go on")).has(200, "fine") {
					if time.Since(began) > time.Minute {
						f.Fatal("the conversation is not served after a minute")
					}
				}
				if s.served.Load() < 3 {
					f.Error("the conversation did not keep to its engine at first")
				}
				s.stopped.Store(false)
				time.Sleep(50 * time.Second)
				f.wantReason("")
			})
		}
	}
}

func TestEngineWithoutMetricsIsAvoidedAgainAfterOneMoreTimeout(t *testing.T) {
	inVirtualFleet(t, "no metrics", func(f *rig) {
		s := f.addScheduler(nil)
		s.stopped.Store(true)
		patient := f.begin(chatPath, chat("waits"))
		f.http.Timeout = time.Second
		for range 60 {
			f.ask(chatPath, chat("leaves at once"))
		}
		f.http.Timeout = 5 * time.Second
		for _, want := range []string{"", "stalled"} {
			f.ask(chatPath, chat("gives up"))
			time.Sleep(3 * time.Second)
			f.wantReason(want)
		}
		time.Sleep(50 * time.Second)
		f.wantReason("")
		f.ask(chatPath, chat("gives up"))
		time.Sleep(3 * time.Second)
		f.wantReason("stalled")
		f.add("b", status(500))
		time.Sleep(10 * time.Second)
		s.stopped.Store(false)
		f.want(<-patient, 200, "fine")
		time.Sleep(time.Second)
		f.wantReason("")
	})
}

func TestStudyLongWorkIsNoStall(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	const work = 11 * time.Minute
	grows := func(counter func(*scheduler) *atomic.Int64) func(*scheduler) {
		return func(s *scheduler) {
			s.stopped.Store(true) // a test request would wait behind the request
			for range work / (5 * time.Second) {
				time.Sleep(5 * time.Second)
				counter(s).Add(1)
			}
		}
	}
	waits := func(*scheduler) { time.Sleep(work) }
	for name, c := range map[string]struct {
		kind, works  func(*scheduler)
		testRequests bool
	}{
		"a prefill in chunks":  {(*scheduler).asVLLM, grows(func(s *scheduler) *atomic.Int64 { return &s.blocks }), false},
		"an unstreamed answer": {(*scheduler).asVLLM, grows(func(s *scheduler) *atomic.Int64 { return &s.tokens }), false},
		"a slow image":         {(*scheduler).asVLLM, waits, true},
		"sglang":               {(*scheduler).asSGLang, waits, true},
		"no metrics":           {nil, waits, false},
		"metrics that fail": {(*scheduler).asVLLM, func(s *scheduler) {
			s.route("/metrics", status(500))
			s.stopped.Store(true)
			waits(s)
		}, true},
		"a key that the gateway lacks": {(*scheduler).asVLLM, func(s *scheduler) {
			s.route("/v1/completions", status(401))
			waits(s)
		}, false},
	} {
		viaHTTPAndPicker(t, name, func(f *rig) {
			s := f.addScheduler(c.kind)
			s.answer(func(w http.ResponseWriter, r *http.Request) {
				c.works(s)
				chatAnswer(w, r)
			})
			done := f.begin(chatPath, chat("hi"))
			f.add("b", status(500))
			f.want(<-done, 200, "fine")
			if strings.Contains(f.log.String(), "WARN") || (s.testRequests.Load() > 0) != c.testRequests {
				f.Errorf("%d test requests, and the log\n%s", s.testRequests.Load(), f.log)
			}
		})
	}
}

func TestStreamThatFlowsIsProgress(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["chat"]
	viaHTTPAndPicker(t, "sglang", func(f *rig) {
		s := f.addScheduler((*scheduler).asSGLang)
		s.answer(func(w http.ResponseWriter, r *http.Request) {
			for range 30 {
				delayed(5*time.Second, api.sends(api.token, nil))(w, r)
			}
			io.WriteString(w, api.ending)
		})
		f.want(f.ask(api.path, api.body("hi")), 200, "[DONE]")
		if n := s.testRequests.Load(); n > 0 {
			f.Errorf("%d test requests", n)
		}
	})
}

func TestTokenizingDoesNotCountAsProgress(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualFleet(t, "vllm", func(f *rig) {
		s := f.addScheduler((*scheduler).asVLLM)
		s.route("/tokenize", answers(200, "application/json", `{"count":1}`))
		s.stopped.Store(true)
		done := f.begin(chatPath, chat("hi"))
		for range 60 {
			f.want(f.ask("/tokenize", `{"model":"m","prompt":"x"}`), 200)
			time.Sleep(time.Second)
		}
		f.wantReason("stalled")
		s.stopped.Store(false)
		f.want(<-done, 200, "fine")
	})
}

// A request whose single step takes minutes looks like a hang on every engine.
func TestRequestThatStallsEveryEngineIsServed(t *testing.T) {
	longtest.SkipIfShort(t)
	for engines := 1; engines <= 3; engines++ {
		inVirtualFleet(t, fmt.Sprint(engines, " engines"), func(f *rig) {
			var sent atomic.Int64
			for i := range engines {
				s := &scheduler{virtualEngine: f.start(fmt.Sprint("e", i), nil)}
				s.asVLLM()
				s.answer(func(w http.ResponseWriter, r *http.Request) {
					sent.Add(1)
					s.stopped.Store(true)
					delayed(5*time.Minute, chatAnswer)(w, r)
				})
				f.register(backend.Config{ID: s.id})
			}
			f.want(f.ask(chatPath, chat("hi")), 200, "fine")
			if n := int(sent.Load()); n != min(engines, 2) {
				f.Errorf("sent %d times", n)
			}
		})
	}
}

func TestPausedEngineKeepsItsRequests(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["chat"]
	for engine, reason := range map[string]string{"vllm": "paused", "sglang": "not_ready"} {
		viaHTTPAndPicker(t, engine, func(f *rig) {
			s := f.addScheduler(testableEngines[engine])
			s.answer(api.sends(api.token, delayed(time.Second, s.scheduled(api.sends(api.ending, nil)))))
			begun := f.begin(api.path, api.body("begun"))
			time.Sleep(100 * time.Millisecond)
			s.pause(true)
			s.answer(s.scheduled(chatAnswer))
			waiting := f.begin(chatPath, chat("waiting"))
			f.add("b", status(500))
			time.Sleep(9 * time.Second)
			if n := s.testRequests.Load(); n > 0 {
				f.Errorf("%d test requests in a short pause", n)
			}
			time.Sleep(5 * time.Minute)
			f.wantReason(reason)
			s.pause(false)
			f.want(<-begun, 200, "[DONE]")
			f.want(<-waiting, 200, "fine")
			time.Sleep(5 * time.Second)
			f.wantReason("")
		})
	}
}

func TestSGLangReturnsAfterAnotherClientsFailedHealthCheck(t *testing.T) {
	inVirtualFleet(t, "latched", func(f *rig) {
		s := f.addScheduler((*scheduler).asSGLang)
		s.latched.Store(true)
		time.Sleep(10 * time.Second)
		f.wantReason("not_ready")
		time.Sleep(10 * time.Second)
		f.wantReason("")
	})
}

func TestRequestLeavesAnEngineThatHasGoneToSleep(t *testing.T) {
	for name, cards := range map[string]string{"for another backend": `{"id":"m"}`, "for a fallback": `{"id":"small"}`} {
		inVirtualFleet(t, name, func(f *rig) {
			s := f.addScheduler((*scheduler).asVLLM)
			s.stopped.Store(true)
			s.route("/metrics", answers(200, "text/plain", asleepMetrics))
			done := f.begin(chatPath, chat("hi"))
			f.addListing("b", cards, chatAnswer)
			if r := <-done; r.backend != "b" || r.took > 20*time.Second || s.testRequests.Load() > 0 {
				f.Errorf("%v, after %d test requests", r, s.testRequests.Load())
			}
		}, withFallback)
	}
}

// In disaggregated prefill, the prefill request has no output that the gateway forwards. Its
// complete response must count as progress.
func TestCompleteResponseCountsAsProgress(t *testing.T) {
	inVirtualFleet(t, "sglang", func(f *rig) {
		s := f.addScheduler((*scheduler).asSGLang)
		s.answer(delayed(5*time.Second, chatAnswer))
		for range 10 {
			resp, err := f.pool.Get("a").Do(upstream.WithWork(f.Context(), &upstream.Work{}), http.MethodPost, chatPath, nil, nil)
			f.must(err)
			read(f, resp)
		}
		if n := s.testRequests.Load(); n > 0 {
			f.Errorf("%d test requests", n)
		}
	})
}

func TestEngineReturnsFromAnOutageWithoutItsStall(t *testing.T) {
	inVirtualFleet(t, "no metrics", func(f *rig) {
		s := f.addScheduler(nil)
		s.stopped.Store(true)
		f.http.Timeout = 25 * time.Second
		f.ask(chatPath, chat("gives up"))
		f.ask(chatPath, chat("gives up too"))
		time.Sleep(3 * time.Second)
		f.wantReason("stalled")
		for _, health := range []int{503, 200} {
			s.route("/health", status(health))
			time.Sleep(7 * time.Second)
		}
		f.wantReason("")
	})
}

func TestNodeFollowsAPeerThatHasFoundAStall(t *testing.T) {
	for engine, kind := range testableEngines {
		viaHTTPAndPicker(t, engine, func(f *rig) {
			s := f.addScheduler(kind)
			s.stopped.Store(true)
			waiting := f.begin(chatPath, chat("waits"))
			f.add("b", status(500))
			f.pool.Suspect("a")
			time.Sleep(8 * time.Second)
			f.wantReason("stalled")
			time.Sleep(5 * time.Second)
			s.stopped.Store(false)
			f.want(<-waiting, 200, "fine")
			time.Sleep(3 * time.Second)
			f.wantReason("")
		})
	}
}

func TestPeersFalseStallReportDoesNotAffectAnEngine(t *testing.T) {
	for name, c := range map[string]struct {
		kind         func(*scheduler)
		busy         bool // a test request waits, while the counters move
		testRequests int64
	}{
		"vllm":       {(*scheduler).asVLLM, false, 1},
		"busy vllm":  {(*scheduler).asVLLM, true, 1},
		"sglang":     {(*scheduler).asSGLang, false, 1},
		"no metrics": {nil, false, 0},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			s := f.addScheduler(c.kind)
			time.Sleep(time.Minute)
			s.stopped.Store(c.busy)
			f.pool.Suspect("a")
			for range 60 {
				time.Sleep(time.Second)
				if c.busy {
					s.tokens.Add(1)
				}
			}
			if strings.Contains(f.log.String(), "WARN") || s.testRequests.Load() != c.testRequests {
				f.Errorf("%d test requests, and the log\n%s", s.testRequests.Load(), f.log)
			}
		})
	}
}

func TestSuspectedEngineThatSleepsGetsNoTestRequest(t *testing.T) {
	inVirtualFleet(t, "idle vllm", func(f *rig) {
		s := f.addScheduler((*scheduler).asVLLM)
		time.Sleep(time.Minute)
		s.route("/metrics", answers(200, "text/plain", asleepMetrics))
		f.pool.Suspect("a")
		time.Sleep(time.Second)
		f.wantReason("asleep")
		if n := s.testRequests.Load(); n > 0 {
			f.Errorf("%d test requests", n)
		}
	})
}

func TestHungSchedulerLeavesTheOtherEngineItsSlots(t *testing.T) {
	longtest.SkipIfShort(t)
	const share = 2
	for engine, kind := range map[string]func(*scheduler){"vllm": (*scheduler).asVLLM, "sglang": (*scheduler).asSGLang, "no metrics": nil} {
		viaHTTPAndPicker(t, engine, func(f *rig) {
			s := f.addScheduler(kind)
			for i := range 4 * share {
				f.want(f.ask(chatPath, chat(long(i, 40000))), 200)
			}
			var other peakCounter
			f.add("b", other.answers(answersJSON(saying(""))))
			s.stopped.Store(true)
			var stuck, later []<-chan reply
			for i := range share {
				stuck = append(stuck, f.begin(chatPath, chat(long(i, 40000), "fine", "go on")))
			}
			if room := f.explain("", chat("hi")).Room; *room != share {
				f.Errorf("the hung engine leaves %d slots, want the other engine's slots", *room)
			}
			for i := range 2 * share {
				later = append(later, f.begin(chatPath, chat(long(2*share+i, 40000), "fine", "go on")))
			}
			for _, done := range later {
				if r := <-done; r.status != 200 || r.backend != "b" || r.took > 25*time.Second {
					f.Errorf("%v, want the other engine's answer long before --lost-after", r)
				}
			}
			if other.peak() != share {
				f.Errorf("the other engine had %d requests at once, want %d", other.peak(), share)
			}
			if c := f.explain("", chat("hi")).Candidates[0]; c.Why != "has no free slot" {
				f.Errorf("explained as %+v", c)
			}
			s.stopped.Store(false)
			for _, done := range stuck {
				f.want(<-done, 200)
			}
			time.Sleep(5 * time.Second)
			if r := f.ask(chatPath, chat(long(0, 40000), "fine", "go on")); r.backend != "a" {
				f.Errorf("%v, want the engine back in full service", r)
			}
		}, withQueue(share), func(_ *rigConfig, rc *router.Config, _ *poolConfig) { rc.Policy = "two-phase" })
	}
}

// The node that manages the cluster's queue may have sent no request of its own to the engine.
func TestEngineOverloadedByPeersDoesNotReduceOtherEnginesSlots(t *testing.T) {
	const share = 2
	inVirtualFleet(t, "twice its slots", func(f *rig) {
		a := f.add("a", chatAnswer)
		f.add("b", chatAnswer)
		for range 2 * share {
			ticket, err := f.router.Route(f.Context(), &query.Request{Model: "m"}, []*fleet.Backend{f.pool.Get("a").Facts()})
			f.must(err)
			defer ticket.Close()
		}
		if room, _ := f.proxy.Room("m", 0); room != share {
			f.Errorf("room for %d, want %d", room, share)
		}
		if r := f.ask(chatPath, chat("hi")); r.backend != "b" || a.served.Load() != 0 {
			f.Errorf("%v, want the other engine's answer", r)
		}
	}, withQueue(share))
}

func TestRequestWithoutOutputLeavesALostEngine(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["responses"]
	for _, scheme := range schemes {
		for loss, lose := range map[string]func(*rig, *virtualEngine){
			"frozen":             func(_ *rig, e *virtualEngine) { e.frozen.Store(true) },
			"frozen and removed": func(f *rig, e *virtualEngine) { e.frozen.Store(true); f.pool.Remove(e.id) },
			"vanished": func(f *rig, e *virtualEngine) {
				f.network.Partition([]string{e.id}, []string{"gateway", "client", "well"})
			},
		} {
			for phase, answer := range map[string]http.HandlerFunc{"before headers": staysSilent, "after headers": api.sends(api.opening, staysSilent)} {
				inVirtualFleet(t, scheme+" "+loss+" "+phase, func(f *rig) {
					f.scheme = scheme
					lost := f.add("lost", answer)
					done := f.begin(api.path, api.body("hi"))
					f.add("well", api.sends(api.whole(), nil))
					lose(f, lost)
					if r := <-done; r.text != api.whole() || r.took > time.Minute || lost.served.Load() != 1 {
						f.Errorf("%v; the lost engine got %d requests", r, lost.served.Load())
					}
				})
			}
		}
	}
}

func TestFrozenEngineEndsItsRequestsWithAnError(t *testing.T) {
	for name, api := range streamAPIs {
		inVirtualFleet(t, name, func(f *rig) {
			e := f.add("a", api.sends(api.opening+api.token, staysSilent))
			begun := f.begin(api.path, api.body("hi"))
			e.frozen.Store(true)
			f.want(f.ask(chatPath, chat("unstreamed")), 504, "backend_timeout", "--lost-after")
			if r := <-begun; !r.has(200, api.token, "stream_broken") || r.err == nil || r.took > time.Minute {
				f.Error(r)
			}
			if r := f.ask(api.path, api.body("late")); r.status != 504 {
				f.Errorf("at a backend that is known to be lost: %v, want 504 before any comment", r)
			}
			e.frozen.Store(false)
			e.answer(delayed(time.Minute, chatAnswer))
			time.Sleep(5 * time.Second)
			f.want(f.ask(chatPath, chat("thawed")), 200, "fine")
		})
	}
}

func TestPrefillOfMinutesIsServed(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["chat"]
	for name, change := range map[string]func(*rig, *virtualEngine){
		"healthy":        func(*rig, *virtualEngine) {},
		"silent /health": func(_ *rig, e *virtualEngine) { e.route("/health", staysSilent) },
		"slow to all probes": func(_ *rig, e *virtualEngine) {
			e.route("/health", staysSilent)
			e.route("/v1/models", delayed(15*time.Second, status(503)))
		},
		"removed and shutting down": func(f *rig, e *virtualEngine) { f.pool.Remove(e.id); e.listener.Close() },
		"streams to another client": func(f *rig, e *virtualEngine) {
			e.answer(func(w http.ResponseWriter, r *http.Request) {
				for range 23 {
					delayed(30*time.Second, api.sends(api.token, nil))(w, r)
				}
			})
			f.begin(api.path, api.body("other"))
			e.frozen.Store(true)
		},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			e := f.add("a", api.sends("", delayed(11*time.Minute, api.sends(api.whole(), nil))))
			done := f.begin(api.path, api.body("hi"))
			change(f, e)
			f.want(<-done, 200, api.whole())
			time.Sleep(time.Minute)
		})
	}
}

func TestStreamTimeouts(t *testing.T) {
	longtest.SkipIfShort(t)
	limits := with(func(c *rigConfig) { c.StreamIdle, c.FirstOutputTimeout = 10*time.Second, time.Minute })
	for name, api := range streamAPIs {
		inVirtualFleet(t, name+" pauses", func(f *rig) {
			e := f.add("a", nil)
			for pause, word := range map[time.Duration]string{9 * time.Second: api.ending, 13 * time.Second: "--stream-idle"} {
				output := api.sends(api.token, delayed(pause, api.sends(api.token, delayed(pause, api.sends(api.ending, nil)))))
				e.answer(api.sends(api.opening, delayed(50*time.Second, output)))
				f.want(f.ask(api.path, api.body("hi")), 200, api.token, word)
			}
		}, limits)
		inVirtualFleet(t, name+" has no first output", func(f *rig) {
			f.add("a", api.sends(api.opening, staysSilent))
			done := f.begin(api.path, api.body("hi"))
			f.add("b", api.sends(api.whole(), nil))
			f.want(<-done, 200, api.whole())
		}, limits)
	}
	inVirtualFleet(t, "a slow client is no pause", func(f *rig) {
		whole := strings.Repeat(chunk, 4000) + lastOnes
		f.add("a", answers(200, eventStream, whole))
		resp, err := f.http.Post("http://gateway"+chatPath, "", strings.NewReader(chat("hi")))
		f.must(err)
		time.Sleep(30 * time.Second)
		if got := read(f, resp); got != whole {
			f.Errorf("got %d of %d bytes", len(got), len(whole))
		}
	}, limits)
}

func TestRefusalWithAStalledBodyEnds(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, scheme := range schemes {
		for code, want := range map[int]int{400: 400, 404: 200, 500: 200, 429: 200, 502: 200, 503: 200} {
			inVirtualFleet(t, scheme+" "+http.StatusText(code), func(f *rig) {
				f.scheme = scheme
				f.add("a", func(w http.ResponseWriter, r *http.Request) {
					w.Header().Set("Content-Length", "50")
					answers(code, "application/json", "")(w, r)
					staysSilent(w, r)
				})
				done := f.begin(chatPath, chat("hi"))
				f.add("b", chatAnswer)
				if r := <-done; r.status != want || r.err != nil || r.took > 3*time.Second {
					f.Errorf("%v, want status %d", r, want)
				}
			})
		}
	}
}

func TestLongErrorPassesWholeUnlessItStalls(t *testing.T) {
	inVirtualFleet(t, "400", func(f *rig) {
		text := long(1, 300_000)
		e := f.add("a", answers(400, "text/plain", text))
		f.want(f.ask(chatPath, chat("hi")), 400, text)
		e.answer(func(w http.ResponseWriter, r *http.Request) {
			w.WriteHeader(400)
			io.WriteString(w, text)
			staysSilent(w, r)
		})
		if r := f.ask(chatPath, chat("hi")); r.err == nil || r.took > 5*time.Second {
			f.Error(r)
		}
	})
}

// A proxy in front of a hung engine may time out the test request before the gateway does.
func TestOnlyARefusedTestRequestHidesAHungScheduler(t *testing.T) {
	for name, c := range map[string]struct {
		end        http.HandlerFunc
		wantReason string
	}{
		"the proxy answers 504":         {answers(504, "text/html", "timeout"), "stalled"},
		"the proxy cuts the connection": {func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, "stalled"},
		"the path is forbidden":         {answers(403, "text/html", "forbidden"), ""},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			s := f.addScheduler((*scheduler).asVLLM)
			s.route("/v1/completions", delayed(10*time.Second, c.end))
			s.stopped.Store(true)
			done := f.begin(chatPath, chat("hi"))
			time.Sleep(time.Minute)
			f.wantReason(c.wantReason)
			s.stopped.Store(false)
			<-done
		})
	}
}

// rankedEngine is a vLLM with two data-parallel ranks. A rank that is not hung makes a step each
// second for each of its requests.
type rankedEngine struct {
	steps      [2]atomic.Int64
	isHung     [2]atomic.Bool
	answerTime time.Duration
	// stream serves the requests that ask for one.
	stream http.HandlerFunc
}

func (f *rig) addTwoRanks(id string, answerTime time.Duration) *rankedEngine {
	e := &rankedEngine{answerTime: answerTime}
	server := f.start(id, e.answer)
	server.route("/metrics", func(w http.ResponseWriter, _ *http.Request) {
		for rank := range e.steps {
			fmt.Fprintf(w, "vllm:num_requests_running{engine=\"%d\"} 0\nvllm:generation_tokens_total{engine=\"%[1]d\"} %d\n", rank, e.steps[rank].Load())
		}
	})
	server.route("/is_paused", http.NotFound)
	f.register(backend.Config{ID: id})
	return e
}

func (e *rankedEngine) answer(w http.ResponseWriter, r *http.Request) {
	if body, _ := io.ReadAll(r.Body); bytes.Contains(body, []byte(`"stream":true`)) {
		e.stream(w, r)
		return
	}
	rank, _ := strconv.Atoi(r.Header.Get("X-Data-Parallel-Rank"))
	for done := time.Duration(0); done < e.answerTime; {
		select {
		case <-r.Context().Done():
			return
		case <-time.After(time.Second):
		}
		if !e.isHung[rank].Load() {
			e.steps[rank].Add(1)
			done += time.Second
		}
	}
	answersJSON(fmt.Sprintf(`{"choices":[{"message":{"content":"rank %d"},"finish_reason":"stop"}]}`, rank))(w, r)
}

// askEachSecond sends n new chats, one a second, and returns the replies.
func (f *rig) askEachSecond(n int) []reply {
	replies := make([]reply, n)
	var clients sync.WaitGroup
	for i := range replies {
		clients.Go(func() {
			replies[i] = f.request("POST", "http://gateway"+chatPath, chat(fmt.Sprint(time.Now(), long(i, 3000))))
		})
		time.Sleep(time.Second)
	}
	clients.Wait()
	return replies
}

func TestHungRankHoldsNoRequestAndGetsNoNewOnes(t *testing.T) {
	inVirtualFleet(t, "beside another engine", func(f *rig) {
		e := f.addTwoRanks("a", 3*time.Second)
		f.addTwoRanks("b", 3*time.Second)
		e.isHung[1].Store(true)
		for _, r := range f.askEachSecond(120) {
			if r.status != 200 || r.took > time.Minute {
				f.Fatal(r)
			}
		}
		if s := f.pool.Get("a").Status(); s.Health != "healthy" || s.Reason != "rank_stalled" {
			f.Errorf("the engine is %s, with the reason %q", s.Health, s.Reason)
		}
		f.must(f.pool.Drain("b"))
		for _, r := range f.askEachSecond(20) {
			f.want(r, 200, "rank 0")
		}
		e.isHung[1].Store(false)
		time.Sleep(time.Minute)
		if s := f.pool.Get("a").Status(); s.Reason != "" {
			f.Errorf("the rank works again, and the reason is %q", s.Reason)
		}
	})
}

func TestRunningStreamHasTheEnginesLimitForAStepOfItsRank(t *testing.T) {
	for pause, want := range map[time.Duration]string{stepLimit - 10*time.Second: "[DONE]", stepLimit + 20*time.Second: "stream_broken"} {
		inVirtualFleet(t, pause.String(), func(f *rig) {
			api := streamAPIs["chat"]
			e := f.addTwoRanks("a", time.Second)
			time.Sleep(5 * time.Second)
			e.stream = func(w http.ResponseWriter, r *http.Request) {
				rank, _ := strconv.Atoi(r.Header.Get("X-Data-Parallel-Rank"))
				e.isHung[rank].Store(true)
				api.sends(api.token, func(w http.ResponseWriter, _ *http.Request) {
					for began := time.Now(); time.Since(began) < pause; time.Sleep(time.Second) {
						e.steps[1-rank].Add(1)
					}
					io.WriteString(w, api.whole())
				})(w, r)
			}
			begun := f.begin(api.path, api.body("hi"))
			time.Sleep(time.Minute)
			if reason := f.pool.Get("a").Status().Reason; reason != "rank_stalled" {
				f.Errorf("the rank has paused for a minute, and the reason is %q", reason)
			}
			f.want(<-begun, 200, want)
			time.Sleep(time.Minute) // until the engine's handler has ended
		})
	}
}

func TestSlowRanksAndAHungEngineAreNotAHungRank(t *testing.T) {
	inVirtualFleet(t, "long unstreamed answers", func(f *rig) {
		f.addTwoRanks("a", 5*time.Minute)
		for _, r := range f.askEachSecond(4) {
			f.want(r, 200)
		}
	})
	inVirtualFleet(t, "all ranks stand still, as in a direct pause", func(f *rig) {
		e := f.addTwoRanks("a", 20*time.Second)
		for i := range e.isHung {
			time.AfterFunc(10*time.Second, func() { e.isHung[i].Store(true) })
			time.AfterFunc(3*time.Minute+time.Duration(i)*5*time.Second, func() { e.isHung[i].Store(false) })
		}
		for _, r := range f.askEachSecond(4) {
			f.want(r, 200)
		}
	})
}
