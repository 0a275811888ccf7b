package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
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
	blocks       atomic.Int64 // of the cache that are in use, in thousandths
	testRequests atomic.Int64
}

// await waits while the scheduler is stopped, and reports whether the client has stayed.
func (s *scheduler) await(r *http.Request) bool {
	io.Copy(io.Discard, r.Body)
	for s.stopped.Load() && r.Context().Err() == nil {
		time.Sleep(100 * time.Millisecond)
	}
	return r.Context().Err() == nil
}

// scheduled gives an answer once the scheduler runs.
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
	// Its /health asks no scheduler, as with SGLANG_ENABLE_HEALTH_ENDPOINT_GENERATION=false.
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

// addScheduler adds the engine "a". kind may be nil for one without metrics.
func (f *virtualFleet) addScheduler(kind func(*scheduler)) *scheduler {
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
func (f *virtualFleet) wantReason(want string) {
	f.Helper()
	s := f.pool.Get("a").Status()
	if s.Reason != want || (s.Health == "healthy") != (want == "") || (s.LastError == "") != (want == "") {
		f.Errorf("%s for the reason %q (%s), want the reason %q", s.Health, s.Reason, s.LastError, want)
	}
	if want != "" && f.backendMetric("kvca_backend_problem", want) != 1 {
		f.Errorf("kvca_backend_problem lacks %s", want)
	}
}

// backendMetric is the value of a series of the backend "a" with a reason, 0 if there is none.
func (f *virtualFleet) backendMetric(name, reason string) (value float64) {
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
				inVirtualFleet(t, fmt.Sprintf("%s/%s/streamed %t", engine, name, streamed), func(f *virtualFleet) {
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

func TestRunningStreamHasTheEnginesLimitForAStep(t *testing.T) {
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
		inVirtualFleet(t, name, func(f *virtualFleet) {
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
		atBothDoors(t, engine, func(f *virtualFleet) {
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

func TestClientsThatGiveUpReachAnotherEngine(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["chat"]
	for engine, kind := range map[string]func(*scheduler){"vllm": (*scheduler).asVLLM, "sglang": (*scheduler).asSGLang, "no metrics": nil} {
		for _, streamed := range []bool{true, false} {
			atBothDoors(t, fmt.Sprintf("%s/streamed %t", engine, streamed), func(f *virtualFleet) {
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

func TestUntestableEngineIsLeftAgainAfterOneMoreClient(t *testing.T) {
	inVirtualFleet(t, "no metrics", func(f *virtualFleet) {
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

func TestLongWorkIsNoStall(t *testing.T) {
	longtest.SkipIfShort(t)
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
		atBothDoors(t, name, func(f *virtualFleet) {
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
	atBothDoors(t, "sglang", func(f *virtualFleet) {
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

func TestTokenizingIsNoProgress(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualFleet(t, "vllm", func(f *virtualFleet) {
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

// One step of some minutes looks like a hang, wherever the request goes.
func TestRequestThatStallsEveryEngineIsServed(t *testing.T) {
	longtest.SkipIfShort(t)
	for engines := 1; engines <= 3; engines++ {
		inVirtualFleet(t, fmt.Sprint(engines, " engines"), func(f *virtualFleet) {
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
		atBothDoors(t, engine, func(f *virtualFleet) {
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
	inVirtualFleet(t, "latched", func(f *virtualFleet) {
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
		inVirtualFleet(t, name, func(f *virtualFleet) {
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

// A prefill leg has no output that the gateway passes on: its whole answer is the progress.
func TestWholeAnswerEndsAProgressGap(t *testing.T) {
	inVirtualFleet(t, "sglang", func(f *virtualFleet) {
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
	inVirtualFleet(t, "no metrics", func(f *virtualFleet) {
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
		atBothDoors(t, engine, func(f *virtualFleet) {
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

func TestPeersWrongViewHarmsNoEngine(t *testing.T) {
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
		inVirtualFleet(t, name, func(f *virtualFleet) {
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
	inVirtualFleet(t, "idle vllm", func(f *virtualFleet) {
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
		atBothDoors(t, engine, func(f *virtualFleet) {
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
				f.Errorf("the hung engine leaves %d slots, want those of the other", *room)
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

// The node that orders a cluster's queue may have no request of its own at the engine.
func TestPeersExcessLeavesTheOtherEngineItsSlots(t *testing.T) {
	const share = 2
	inVirtualFleet(t, "twice its slots", func(f *virtualFleet) {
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
