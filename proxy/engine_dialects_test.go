package proxy

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/backend/health"
	"kvca/proxy/status/finding"
)

// sglangPaths maps the API names in SGLang's recorded responses to their paths.
var sglangPaths = map[string]string{
	"chat": chatPath, "comp": "/v1/completions", "resp": "/v1/responses", "msg": "/v1/messages", "gen": "/generate",
}

// recordedAnswer is a response recorded from a real SGLang.
type recordedAnswer struct {
	Status int
	Body   string
}

// recordedAnswers reads a file of recorded responses. Each name begins with the API, followed by
// "whole" or "stream".
func recordedAnswers(t *testing.T, file string) (answers map[string]recordedAnswer) {
	text, err := os.ReadFile("backend/dialect/testdata/sglang/" + file)
	if err == nil {
		err = json.Unmarshal(text, &answers)
	}
	if err != nil || len(answers) < 2*len(sglangPaths) {
		t.Fatalf("%s has %d answers: %v", file, len(answers), err)
	}
	return answers
}

func (a recordedAnswer) serve(w http.ResponseWriter, r *http.Request) {
	io.Copy(io.Discard, r.Body)
	w.Header().Set("Content-Type", "application/json")
	if a.Status == http.StatusOK {
		w.Header().Set("Content-Type", "text/event-stream")
	}
	w.WriteHeader(a.Status)
	io.WriteString(w, a.Body)
}

// instead adapts serve for use as a fault of a splitRig.
func (a recordedAnswer) instead(w http.ResponseWriter, r *http.Request, _ http.Handler) {
	a.serve(w, r)
}

// asLostTransfer turns a queue-full rejection into a KV transfer failure of the same format.
func (a recordedAnswer) asLostTransfer() recordedAnswer {
	if a.Status == http.StatusServiceUnavailable {
		a.Status = http.StatusInternalServerError
	}
	lost := strings.NewReplacer("503", "500", "overloaded_error", "api_error", "The request queue is full.", "Decode handshake failed")
	return recordedAnswer{a.Status, lost.Replace(a.Body)}
}

// sglangRequest returns the path and a body for a recorded answer's name.
func sglangRequest(name string, seed int) (path, body string) {
	api, _, _ := strings.Cut(name, " ")
	text := long(seed, 2000)
	request := map[string]any{"model": "m", "stream": strings.Contains(name, "stream")}
	switch api {
	case "chat", "msg":
		request["max_tokens"] = 4
		request["messages"] = []map[string]string{{"role": "user", "content": text}}
	default:
		request[map[string]string{"comp": "prompt", "resp": "input", "gen": "text"}[api]] = text
	}
	encoded, _ := json.Marshal(request)
	return sglangPaths[api], string(encoded)
}

// addOwnedEngine adds an engine whose model list has this owner, and waits until it is in service.
func (g *rig) addOwnedEngine(c backend.Config, owner, model string) *testEngine {
	e := g.startEngine(c, &testEngine{id: c.ID, model: model, owner: owner})
	g.waitReady()
	return e
}

func (g *rig) addSGLang(id string) *testEngine {
	return g.addOwnedEngine(backend.Config{ID: id}, "sglang", "m")
}

func (g *rig) wantNoFailure(id string) {
	g.Helper()
	g.atRest()
	if s := g.pool.Get(id).Status(); s.Breaker != "closed" || s.Reason != "" {
		g.Errorf("%s has the breaker %s and the reason %q, want it to count as well", id, s.Breaker, s.Reason)
	}
}

func TestBusySGLangFailsNoRequestIfAnotherIsFree(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, file := range []string{"full_queue.json", "waiting_timeout.json"} {
		for name, refusal := range recordedAnswers(t, file) {
			t.Run(file+" "+name, func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T) {
					g := newRig(t, 0)
					busy := g.addSGLang("busy")
					busy.answer(refusal.serve)
					g.addSGLang("free")
					for seed := 0; seed < 200 && busy.served.Load() < 3; seed++ {
						path, body := sglangRequest(name, seed)
						if text := g.expect(200, path, body); !strings.Contains(text, "fine") {
							t.Fatalf("the client got %s", text)
						}
						g.atRest()
					}
					if busy.served.Load() < 3 {
						t.Errorf("the busy engine got %d requests, too few to open a breaker", busy.served.Load())
					}
					g.wantNoFailure("busy")
				})
			})
		}
	}
}

func TestRejectionByTheOnlySGLangReachesTheClientAndIsNotLearned(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, file := range []string{"full_queue.json", "errors.json"} {
		for name, refusal := range recordedAnswers(t, file) {
			t.Run(file+" "+name, func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T) {
					g := newRig(t, 0)
					g.addSGLang("only").answer(refusal.serve)
					want := refusal.Status
					if strings.Contains(refusal.Body, `"503: `) { // so that the client tries again
						want = http.StatusServiceUnavailable
					}
					for seed := range 3 {
						path, body := sglangRequest(name, seed)
						if text := g.expect(want, path, body); text != eventWithoutChoices.ReplaceAllString(refusal.Body, "") {
							t.Fatalf("the client got %s", text)
						}
					}
					g.wantNoFailure("only")
					if n := g.blocks.Stats().Locations; n != 0 {
						t.Errorf("%d locations were learned", n)
					}
				})
			})
		}
	}
}

func TestSGLangFailuresOpenTheBreakerInEveryErrorFormat(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		refusals := recordedAnswers(t, "full_queue.json")
		for _, name := range []string{"resp whole", "resp stream", "gen stream"} {
			g := newRig(t, 0)
			g.addSGLang("only").answer(refusals[name].asLostTransfer().serve)
			for seed := range 3 {
				path, body := sglangRequest(name, seed)
				g.expect(map[bool]int{true: 500, false: 200}[name == "resp whole"], path, body)
			}
			g.atRest()
			if reason := g.pool.Get("only").Status().Reason; reason != health.ReasonFailing {
				t.Errorf("%s: reason %q, want %q", name, reason, health.ReasonFailing)
			}
		}
	})
}

// An operator's /abort_request ends a stream with an abort event that has no status code.
func TestAbortEventWithoutAStatusCountsAsARequestedAbort(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 0)
		event := strings.Replace(recordedAnswers(t, "full_queue.json")["gen stream"].Body, `"status_code":503`, `"status_code":null`, 1)
		g.addSGLang("only").answer(recordedAnswer{200, event}.serve)
		path, body := sglangRequest("gen stream", 1)
		text := g.expect(200, path, body)
		g.atRest()
		if text != event || !strings.Contains(g.metrics(), `kvca_attempts_total{end="aborted"} 1`) {
			t.Errorf("the client got %q, or the answer does not count as aborted", text)
		}
	})
}

func TestOnlySGLangsStatusIsReadFromItsMessage(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		g.engines[0].answer(recordedAnswers(t, "full_queue.json")["resp whole"].serve)
		path, body := sglangRequest("resp whole", 1)
		g.expect(400, path, body)
	})
}

func TestModelNameDefaultSelectsTheOnlyModelOfSGLangEngines(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		const named = `"model":"m",`
		request := `{` + named + `"messages":[{"role":"user","content":"hi"}]}`
		asDefault, unnamed := strings.Replace(request, `"m"`, `"default"`, 1), strings.Replace(request, named, "", 1)
		for _, c := range []struct {
			owner, model       string // of the second engine
			asDefault, unnamed int
		}{{"sglang", "m", 200, 200}, {"sglang", "other", 404, 400}, {"vllm", "m", 404, 200}} {
			g := newRig(t, 0)
			g.addSGLang("a")
			g.addOwnedEngine(backend.Config{ID: "b"}, c.owner, c.model)
			for _, e := range g.engines {
				e.answer(echoBody)
			}
			if got := g.expect(c.asDefault, chatPath, asDefault); c.asDefault == 200 && got != asAnswer(request) {
				t.Errorf("the engine got %s, want %s", got, request)
			}
			g.expect(c.unnamed, chatPath, unnamed)
			g.expect(400, chatPath, strings.Replace(request, `"m"`, `7`, 1))
		}
	})
}

func TestControlRequestsCarryTheAdminKey(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		for _, c := range []backend.Config{{ID: "a", APIKey: "user", AdminKey: "admin"}, {ID: "a", AdminKey: "admin"}} {
			g := newRig(t, 0, with(func(c *rigConfig) { c.Paths = []string{"/flush_cache"} }))
			g.addOwnedEngine(c, "sglang", "m").answer(func(w http.ResponseWriter, r *http.Request) {
				io.WriteString(w, saying(r.Header.Get("Authorization")+r.Header.Get("X-Api-Key")))
			})
			if got := g.expect(200, "/flush_cache", "{}", "X-Api-Key", "client"); !strings.Contains(got, `"Bearer admin"`) {
				t.Errorf("a control request: %s", got)
			}
			for path, body := range map[string]string{chatPath: chat("hi"), "/api/generate": `{"model":"m","keep_alive":0}`} {
				if got := g.expect(200, path, body); strings.Contains(got, "admin") {
					t.Errorf("%s: %s", path, got)
				}
			}
		}
	})
}

// orderFault makes the next request to a simulated engine fail in the given mode.
func orderFault(mode string) fault {
	return func(w http.ResponseWriter, r *http.Request, engine http.Handler) {
		engine.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("POST", "/sim/fail", strings.NewReader(`{"mode":"`+mode+`"}`)))
		engine.ServeHTTP(w, r)
	}
}

func TestPairRetriesAfterEachRejectionOnEachAPI(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, refusal := range recordedAnswers(t, "full_queue.json") {
		for what, faults := range map[string][2][]fault{
			"full prefill engine": {{orderFault("full-queue")}, nil},
			"full decode engine":  {nil, {orderFault("waiting-timeout")}},
			"lost transfer":       {nil, {refusal.asLostTransfer().instead}},
		} {
			t.Run(name+", "+what, func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T) {
					g := newSplitRig(t, engine.SGLangRooms, "p0 p1 d0 d1")
					g.fail(faults[0], faults[1])
					path, body := sglangRequest(name, 1)
					text := g.expect(200, path, body)
					if failed := regexp.MustCompile(`"error": ?\{|"abort"`); failed.MatchString(text) || g.fabric.Stats().Transfers != 1 {
						t.Errorf("after %d transfers the client got %s", g.fabric.Stats().Transfers, text)
					}
				})
			})
		}
	}
}

func TestPairPassesOnTheEnginesMessageForAClientError(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, refusal := range recordedAnswers(t, "errors.json") {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				g := newSplitRig(t, engine.SGLangRooms, "p0 d0")
				g.fail([]fault{refusal.instead}, nil)
				path, body := sglangRequest(name, 1)
				if text := g.expect(refusal.Status, path, body); text != refusal.Body {
					t.Errorf("the client got %s", text)
				}
				g.wantNoFailure("p0")
			})
		})
	}
}

func TestSGLangsMetricsAreReadAtTheirOwnPort(t *testing.T) {
	// An engine that reports port 30000 but is reached at port 80 is behind a port mapping.
	for apiPort, want := range map[int]bool{80: true, 30000: false} {
		inVirtualFleet(t, fmt.Sprint(apiPort), func(f *rig) {
			e := f.start("e", chatAnswer)
			e.route("/v1/models", answersJSON(`{"data":[{"id":"m","owned_by":"sglang"}]}`))
			e.route("/server_info", answersJSON(fmt.Sprintf(`{"dp_size":1,"port":%d,"metrics_server_port":9090}`, apiPort)))
			e.route("/metrics", status(404))
			e.route("/v1/loads", answersJSON(`{"loads":[{"num_running_reqs":1}]}`))
			l, err := f.network.Host("e").Listen(9090)
			f.must(err)
			f.serve(l, &http.Server{Handler: answers(200, "text/plain", "sglang:num_running_reqs 7\n")})
			f.register(backend.Config{ID: "e"})
			time.Sleep(5 * time.Second)
			if running := f.pool.Get("e").Reported().Load.Running; (running == 7) != want || running == 0 {
				f.Errorf("the engine runs %v requests", running)
			}
		})
	}
}

// The fakes follow the sources of TGI 3.3 and TensorRT-LLM, and the manuals of NIM 1 and 2.
const (
	tgiCard      = `{"id":"m","object":"model","created":0,"owned_by":"m"}`
	tensorRTCard = `{"id":"m","object":"model","created":1798281372,"owned_by":"tensorrt_llm"}`
)

// addNIM adds a vLLM behind NIM's proxy. Its token counter stops once isHung is set.
func (f *rig) addNIM(id string, isHung *atomic.Bool) *virtualEngine {
	answer := func(w http.ResponseWriter, r *http.Request) {
		if isHung.Load() {
			staysSilent(w, r)
			return
		}
		chatAnswer(w, r)
	}
	e := f.start(id, answers(404, "text/html", "<html><body>404 Not Found</body></html>"))
	e.route("/health", status(404))
	e.route("/v1/models", answersJSON(`{"data":[{"id":"m","owned_by":"vllm"}]}`))
	e.route(chatPath, answer)
	e.route("/v1/completions", answer)
	var generated atomic.Int64
	e.route("/v1/metrics", func(w http.ResponseWriter, _ *http.Request) {
		if !isHung.Load() {
			generated.Add(1)
		}
		fmt.Fprintf(w, "vllm:cache_config_info{block_size=\"16\",num_gpu_blocks=\"100\"} 1\nvllm:num_requests_running 7\nvllm:generation_tokens_total %d\n", generated.Load())
	})
	f.register(backend.Config{ID: id})
	time.Sleep(time.Second)
	return e
}

func (f *rig) backend(id string) *backend.Backend { return f.pool.Of(f.facts(id)) }

func TestNIMsMetricsAreReadAndShowAHang(t *testing.T) {
	inVirtualFleet(t, "two engines", func(f *rig) {
		var isHung atomic.Bool
		e := f.addNIM("hung", &isHung)
		e.route("/metrics", func(http.ResponseWriter, *http.Request) { f.Error("the path of the metrics is not remembered") })
		reading, err := f.backend("hung").Metrics.Read(f.Context())
		if tokens := f.router.Capacity(f.facts("hung"), "m").Tokens.Value; tokens != 1600 || reading.Requests != 7 || err != nil {
			f.Errorf("a cache of %d tokens, and %+v, %v", tokens, reading, err)
		}
		isHung.Store(true)
		pending := f.begin(chatPath, chat("hi"))
		f.addNIM("well", new(atomic.Bool))
		if r := <-pending; r.backend != "well" || r.took > 5*time.Minute {
			f.Error(r)
		}
	})
}

func TestNIM1sMetricsAreReadWithoutAPrefix(t *testing.T) {
	for _, path := range []string{"/metrics", "/v1/metrics"} {
		inVirtualFleet(t, path, func(f *rig) {
			e := f.start("a", chatAnswer)
			e.owner = "system"
			e.route(path, answers(200, "text/plain", "num_requests_running 5\nnum_requests_waiting 2\ngeneration_tokens_total 90\n"))
			f.register(backend.Config{ID: "a"})
			time.Sleep(time.Second)
			if f.backend("a").Status().LacksMetrics {
				f.Error("the metrics are not read within a second")
			}
			time.Sleep(10 * time.Second) // the next model list identifies the engine type
			reading, err := f.backend("a").Metrics.Read(f.Context())
			if s := f.backend("a").Status(); s.Engine != "nim" || reading.Requests != 7 || reading.Generated != 90 || err != nil {
				f.Errorf("engine %q, and %+v, %v", s.Engine, reading, err)
			}
		})
	}
}

func TestServerThatAnswersAnyPathIsNotMistakenForNIM(t *testing.T) {
	inVirtualFleet(t, "web page", func(f *rig) {
		var asked atomic.Int64
		e := f.start("a", chatAnswer)
		e.owner = "vllm"
		e.route("/v1/metrics", func(w http.ResponseWriter, _ *http.Request) {
			asked.Add(1)
			io.WriteString(w, "<html></html>")
		})
		f.register(backend.Config{ID: "a"})
		time.Sleep(5 * time.Minute)
		if !f.backend("a").Status().LacksMetrics || asked.Load() == 0 || asked.Load() > 10 {
			f.Errorf("after %d questions: %+v", asked.Load(), f.backend("a").Status())
		}
	})
}

func TestTGIServesItsOwnNameBeforeItHasMetrics(t *testing.T) {
	inVirtualFleet(t, "tgi", func(f *rig) {
		f.addListing("a", tgiCard, echoBody).route("/metrics", answers(200, "text/plain", ""))
		f.want(f.ask(chatPath, `{"model":"tgi"}`), 200, `"model":"m"`)
	})
}

func TestTGIErrorEventsAreClassifiedByTheirMessage(t *testing.T) {
	for message, wantSent := range map[string]int64{
		// TGI reports no context length, so each of the other engines may have a longer one.
		"Input validation error: `inputs` must have less than 4096 tokens. Given: 6000": 24,
		"Input validation error: `temperature` must be strictly positive":               6,
		"Template error: syntax error: Conversation roles must alternate":               6,
		"Tool error: Tool with name weather not found":                                  6,
		"Request failed during generation: Server error: CUDA out of memory.":           12,
	} {
		inVirtualFleet(t, message, func(f *rig) {
			event := answers(200, eventStream, fmt.Sprintf(`data: {"error":{"message":%q,"http_status_code":422}}`+"\n\ndata: [DONE]\n\n", message))
			var sent atomic.Int64
			for _, id := range []string{"a", "b", "c", "d"} {
				f.addListing(id, tgiCard, func(w http.ResponseWriter, r *http.Request) {
					sent.Add(1)
					event(w, r)
				})
			}
			for i := range 6 {
				f.ask(chatPath, streamAPIs["chat"].body(long(i, 100)))
			}
			isBlamed := f.breakerOpened() || strings.Contains(f.log.String(), "may crash engines")
			if sent.Load() != wantSent || isBlamed != (wantSent == 12) {
				f.Errorf("sent %d times, want %d:\n%s", sent.Load(), wantSent, f.log)
			}
		})
	}
}

func TestEngineFailureWithAClientErrorStatusIsRetriedElsewhere(t *testing.T) {
	for card, failure := range map[string]http.HandlerFunc{
		tgiCard:      answers(424, "application/json", `{"error":"Request failed during generation: Server error: CUDA out of memory.","error_type":"generation"}`),
		tensorRTCard: answers(400, "application/json", `{"object":"error","message":"Engine has died: RuntimeError: gone","type":"BadRequestError","code":400}`),
	} {
		inVirtualFleet(t, "4xx", func(f *rig) {
			e := f.addListing("failing", card, chatAnswer)
			f.want(f.ask(chatPath, chat("first")), 200)
			e.answer(delayed(time.Second, failure))
			pending := f.begin(chatPath, chat("second"))
			f.addListing("idle", card, chatAnswer)
			f.want(<-pending, 200)
		})
	}
}

func TestTenantsSaltIsLeftOutOnlyWhereTensorRTRefusesIt(t *testing.T) {
	viaHTTPAndPicker(t, "salt", func(f *rig) {
		f.addListing("a", tensorRTCard, func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			if r.URL.Path != chatPath && strings.Contains(string(body), "cache_salt") {
				answers(400, "application/json", `{"object":"error","message":"[{'type': 'extra_forbidden', 'loc': ('body', 'cache_salt')}]","code":400}`)(w, r)
				return
			}
			answersJSON(asAnswer(string(body)))(w, r)
		})
		f.want(f.ask(chatPath, chat("hi"), "Authorization", "salted"), 200, `"cache_salt":"s"`)
		f.want(f.ask("/v1/completions", `{"model":"m","prompt":"hi"}`, "Authorization", "salted"), 200)
		f.want(f.ask("/v1/responses", `{"model":"m","input":"hi"}`, "Authorization", "salted"), 200)
		f.want(f.ask("/v1/completions", `{"model":"m","prompt":"hi","cache_salt":"own"}`, "Authorization", "plain"), 400, "cache_salt")
	}, with(func(c *rigConfig) {
		c.Tenants = people{"salted": {Name: "salted", CacheSalt: "s"}, "plain": {Name: "plain"}}
	}))
}

func withProviderAsFallback(c *rigConfig) { c.Fallbacks = map[string][]string{"m": {"big"}} }

// addProvider adds an OpenAI-compatible server with the model "big" and its own API key, configured
// as the manual describes for a provider.
func (f *rig) addProvider(kind string, answer http.HandlerFunc) *virtualEngine {
	e := f.start("hosted", answer)
	e.route("/v1/models", answersJSON(`{"data":[{"id":"big"},{"id":"big-next"}]}`))
	f.register(backend.Config{ID: "hosted", Kind: kind, APIKey: "the-operators-key"})
	return e
}

func (f *rig) findingOf(kind string) (found finding.Finding) {
	for _, one := range f.proxy.currentFindings(f.blocks) {
		if one.Kind == kind {
			found = one
		}
	}
	return found
}

func TestAProviderGetsOnlyWhatItsAPINeeds(t *testing.T) {
	const asked = `{"model":"big","input":"hi","top_k":5,"user":"ada","metadata":{"user_id":"ada"},"safety_identifier":"ada","priority":1,"prompt_cache_key":"ada"}`
	viaHTTPAndPicker(t, "tenants", func(f *rig) {
		var in inbox
		f.addProvider("", func(w http.ResponseWriter, r *http.Request) {
			for _, name := range []string{"Set-Cookie", "Openai-Organization", "X-Ratelimit-Remaining-Tokens", "Alt-Svc", "Retry-After"} {
				w.Header().Set(name, "1")
			}
			in.serve(w, r)
		})
		for _, path := range []string{chatPath, "/v1/responses", "/v1/messages", "/v1/embeddings"} {
			for _, name := range []string{"a", "x", "router"} {
				r := f.ask(path, asked, "Authorization", name, "Content-Type", "application/json", "Anthropic-Version", "1", "User-Agent", "ada's laptop",
					"X-Openwebui-User-Email", "ada", "X-Forwarded-Access-Token", "ada", "X-Request-Id", "ada", "Openai-Organization", "ada", "X-Forwarded-For", "192.0.2.7")
				got := in.bodies[len(in.bodies)-1]
				key := member(got, "prompt_cache_key")
				if r.status != 200 || len(key) != 34 || got != `{"model":"big","input":"hi","top_k":5,"prompt_cache_key":`+key+`}` {
					f.Errorf("%s as %s: %v; the provider got %s", path, name, r, got)
				}
				// The data plane sets the last of these headers.
				for _, name := range []string{"Content-Length", "Connection", "X-Gateway-Destination-Endpoint"} {
					in.header.Del(name)
				}
				want := []string{"Accept-Encoding", "Anthropic-Version", "Authorization", "Cdn-Loop", "Content-Type", "User-Agent"}
				if names := slices.Sorted(maps.Keys(in.header)); !slices.Equal(names, want) || in.header.Get("User-Agent") != "kvca" {
					f.Errorf("%s: the provider got the headers %v", path, in.header)
				}
				if h := r.header; h.Get("Set-Cookie")+h.Get("Openai-Organization")+h.Get("X-Ratelimit-Remaining-Tokens")+h.Get("Alt-Svc") != "" || h.Get("Retry-After") != "1" {
					f.Errorf("%s: the client got the headers %v", path, h)
				}
			}
		}
		const form = "--b\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nbig\r\n--b\r\nContent-Disposition: form-data; name=\"user\"\r\n\r\nAda L.\r\n--b--\r\n"
		if got := in.sent(f, "a", "/v1/images/edits", form, "Content-Type", "multipart/form-data; boundary=b"); strings.Contains(got, "Ada L.") {
			f.Errorf("the provider got the form %s", got)
		}
	}, withSomeTenants(withProviderAsFallback))
}

func TestProviderIsDetectedByKeyAndUsageOrSetByKind(t *testing.T) {
	for name, c := range map[string]struct {
		config backend.Config
		card   string
		want   bool
	}{
		"a fallback with a key":          {backend.Config{APIKey: "k"}, `"id":"big"`, true},
		"a fallback without a key":       {backend.Config{}, `"id":"big"`, false},
		"a known engine as a fallback":   {backend.Config{APIKey: "k"}, `"id":"big","owned_by":"vllm"`, false},
		"an unknown engine with a key":   {backend.Config{APIKey: "k"}, `"id":"m"`, false},
		"a public certificate and a key": {backend.Config{APIKey: "k", URL: "https://e"}, `"id":"m"`, true},
		"a private certificate":          {backend.Config{APIKey: "k", URL: "https://e", InsecureSkipVerify: true}, `"id":"m"`, false},
		"kind engine":                    {backend.Config{APIKey: "k", Kind: "engine"}, `"id":"big"`, false},
		"kind provider":                  {backend.Config{Kind: "provider"}, `"id":"m","owned_by":"vllm"`, true},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			f.start("e", chatAnswer).route("/v1/models", answersJSON(`{"data":[{`+c.card+`}]}`))
			if c.config.ID = "e"; c.config.URL == "" {
				f.register(c.config)
			} else {
				f.must(f.pool.Add(c.config))
			}
			if got := f.statusOf("e").Kind == backend.KindProvider; got != c.want {
				f.Errorf("it is a provider: %t", got)
			}
		}, with(withProviderAsFallback))
	}
}

func TestAClientsOrganizationGoesOnlyWithItsOwnKey(t *testing.T) {
	for _, key := range []string{"", "the-operators-key"} {
		for _, kind := range []string{backend.KindEngine, backend.KindProvider} {
			inVirtualFleet(t, kind+key, func(f *rig) {
				var in inbox
				f.start("e", in.serve)
				f.register(backend.Config{ID: "e", Kind: kind, APIKey: key})
				in.sent(f, "Bearer own", chatPath, chat("hi"), "Openai-Organization", "org", "Openai-Project", "project")
				if got := in.header.Get("Openai-Organization") + in.header.Get("Openai-Project"); (got == "orgproject") != (key == "") || key != "" && got != "" {
					f.Errorf("the backend got %v", in.header)
				}
			})
		}
	}
}

func TestAProviderMayAnswerUnderAnyName(t *testing.T) {
	inVirtualFleet(t, "provider", func(f *rig) {
		f.addProvider(backend.KindProvider, answersAs("big-next"))
		f.want(f.ask(chatPath, `{"model":"big"}`), 200, "by big-next")
	})
}

func TestStatusReportsAFallbackThatRejectsRequests(t *testing.T) {
	for code, needed := range map[int]int{402: 1, 400: 5, 429: 5} {
		inVirtualFleet(t, http.StatusText(code), func(f *rig) {
			f.add("own", status(503))
			hosted := f.addProvider("", answers(code, "application/json", `{"error":{"message":"no credit"}}`))
			for hosted.served.Load() < int64(needed) {
				if found := f.findingOf(finding.RejectedRequests); found.Backend != "" {
					f.Fatalf("after %d requests: %+v", hosted.served.Load(), found)
				}
				f.ask(chatPath, chat("hi"))
				time.Sleep(time.Second)
			}
			if found := f.findingOf(finding.RejectedRequests); found.Backend != "hosted" || !strings.Contains(found.Problem, http.StatusText(code)) {
				f.Errorf("the finding is %+v", found)
			}
			hosted.answer(chatAnswer)
			f.want(f.ask(chatPath, `{"model":"big"}`), 200)
			if found := f.findingOf(finding.RejectedRequests); found.Backend != "" {
				f.Errorf("after a response: %+v", found)
			}
		}, with(withProviderAsFallback))
	}
}

func TestAProviderServesAsAFallbackWhateverItsModelListDoes(t *testing.T) {
	for name, list := range map[string]http.HandlerFunc{
		"missing": status(404), "forbidden": status(403), "rate limited": status(429), "broken": status(500),
		"a web page": answers(200, "text/html", "<html>"), "slow": delayed(7*time.Second, answersJSON(`{"data":[]}`)),
	} {
		inVirtualFleet(t, name, func(f *rig) {
			f.add("own", status(503))
			hosted := f.start("hosted", chatAnswer)
			hosted.route("/health", status(400))
			hosted.route("/v1/models", list)
			f.register(backend.Config{ID: "hosted", APIKey: "k", Models: []string{"big"}})
			for range 3 {
				time.Sleep(25 * time.Minute)
				if r := f.ask(chatPath, chat("hi")); r.status != 200 || f.statusOf("hosted").Health != "healthy" {
					f.Errorf("%v; the provider is %+v", r, f.statusOf("hosted"))
				}
			}
		}, with(withProviderAsFallback))
	}
}

// addHosted adds a provider of the model "big" at a base path. Its handler gets every request,
// including probes.
func (f *rig) addHosted(c backend.Config, basePath string, handler http.HandlerFunc) {
	f.serve(f.listen("hosted"), &http.Server{Handler: handler})
	c.ID, c.URL = "hosted", "http://hosted"+basePath
	f.must(f.pool.Add(c))
	synctest.Wait()
}

func TestAnIdleProviderIsLeftAloneUntilRequestsFail(t *testing.T) {
	inVirtualFleet(t, "provider", func(f *rig) {
		var asked atomic.Int64
		f.addHosted(backend.Config{Kind: backend.KindProvider, Models: []string{"big"}}, "", func(w http.ResponseWriter, r *http.Request) {
			asked.Add(1)
			status(401)(w, r)
		})
		asked.Store(0)
		f.want(f.ask(chatPath, `{"model":"unknown"}`), 404)
		time.Sleep(20 * time.Minute)
		if asked.Load() != 0 {
			f.Errorf("the provider got %d probes", asked.Load())
		}
		f.servers[len(f.servers)-1].Close()
		f.want(f.ask(chatPath, `{"model":"big"}`), 502)
		if health := f.statusOf("hosted").Health; health != "unhealthy" {
			f.Errorf("after a refused connection it is %s", health)
		}
		f.start("hosted", chatAnswer)
		time.Sleep(5 * time.Second)
		if health := f.statusOf("hosted").Health; health != "healthy" {
			f.Errorf("after its return it is %s", health)
		}
	})
}

func TestABaseURLWithAVersionGetsNoSecondOne(t *testing.T) {
	for _, c := range []struct{ kind, base, root string }{
		{backend.KindProvider, "/api/v3", "/api/v3"},
		{backend.KindProvider, "/v1beta/openai/", "/v1beta/openai"},
		{backend.KindProvider, "/v2/abc/openai/v1", "/v2/abc/openai/v1"},
		{backend.KindProvider, "/v2/abc/openai", "/v2/abc/openai/v1"},
		{backend.KindProvider, "/vendor", "/vendor/v1"},
		{backend.KindEngine, "/api/v1/services/e/proxy", "/api/v1/services/e/proxy/v1"},
	} {
		inVirtualFleet(t, c.base, func(f *rig) {
			routes := http.NewServeMux()
			routes.Handle(c.root+"/models", answersJSON(`{"data":[{"id":"big","owned_by":"vllm"}]}`))
			routes.HandleFunc(c.root+"/chat/completions", chatAnswer)
			f.addHosted(backend.Config{Kind: c.kind}, c.base, routes.ServeHTTP)
			time.Sleep(time.Hour)
			f.want(f.ask(chatPath, `{"model":"big"}`), 200)
		})
	}
}

func TestAnthropicGetsItsVersionAndKeyWithoutSettings(t *testing.T) {
	inVirtualFleet(t, "provider", func(f *rig) {
		f.addHosted(backend.Config{Kind: backend.KindProvider, APIKey: "sk-ant-api03-k"}, "", func(w http.ResponseWriter, r *http.Request) {
			switch h := r.Header; {
			case h.Get("Anthropic-Version") == "" || h.Get("X-Api-Key") != "sk-ant-api03-k" || h.Get("Authorization") != "":
				status(400)(w, r)
			case r.URL.Path == "/v1/models":
				answersJSON(`{"data":[{"id":"big"}]}`)(w, r)
			default:
				answersJSON(`{"type":"message","content":[],"stop_reason":"end_turn"}`)(w, r)
			}
		})
		f.want(f.ask("/v1/messages", `{"model":"big"}`), 200)
	})
}

func TestAdditionalModelsInABodyMustBeAllowedToo(t *testing.T) {
	tenants := with(func(c *rigConfig) {
		c.Tenants = people{"free": {Name: "free"}, "bound": {Name: "bound", Models: []string{"big", "huge"}}}
	})
	viaHTTPAndPicker(t, "tenants", func(f *rig) {
		f.start("hosted", chatAnswer)
		f.register(backend.Config{ID: "hosted", Kind: backend.KindProvider, Models: []string{"big", "small"}})
		for fields, want := range map[string][2]int{
			`"models":["big"],"fallbacks":null`:               {200, 200},
			`"models":["big","small"]`:                        {200, 403},
			`"fallbacks":[{"model":"small"}]`:                 {200, 403},
			`"fallbacks":[{"model":"big","Model":"huge"}]`:    {403, 403},
			`"fallbacks":"default"`:                           {403, 403},
			`"context_window_fallbacks":[{"big":["costly"]}]`: {403, 403},
		} {
			for i, name := range []string{"free", "bound"} {
				f.want(f.ask(chatPath, `{"model":"big",`+fields+`}`, "Authorization", name), want[i])
			}
		}
	}, tenants)
}

func TestLoginTokensReachNoBackend(t *testing.T) {
	viaHTTPAndPicker(t, "engine", func(f *rig) {
		var in inbox
		f.add("e", in.serve)
		for _, path := range []string{chatPath, "/own"} {
			in.sent(f, "", path, chat("hi"), "Cf-Access-Jwt-Assertion", "login", "X-Auth-Request-Access-Token", "login",
				"X-Zumo-Auth", "login", "X-Forwarded-Access-Token", "login", "Cookie", "_oauth2_proxy_0=login; theme=dark; CF_Authorization=login")
			if strings.Contains(fmt.Sprint(in.header), "login") || path == "/own" && in.header.Get("Cookie") != "theme=dark" {
				f.Errorf("%s: the engine got %v", path, in.header)
			}
		}
	}, with(func(c *rigConfig) { c.Paths = []string{"/own"} }))
}

func TestProviderGetsNoIdentityFromTheQueryOrSubprotocols(t *testing.T) {
	viaHTTPAndPicker(t, "tenants", func(f *rig) {
		var in inbox
		var target string
		f.addProvider("", func(w http.ResponseWriter, r *http.Request) {
			target = r.RequestURI
			in.serve(w, r)
		})
		f.ask(chatPath+"?user=ada&api-version=1", `{"model":"big","input":"hi"}`, "Authorization", "a", "Sec-Websocket-Protocol", "realtime, openai-project.ada")
		if protocols := in.header["Sec-Websocket-Protocol"]; target != chatPath+"?api-version=1" || strings.Contains(strings.Join(protocols, ""), "ada") {
			f.Errorf("the provider got %s with the subprotocols %q", target, protocols)
		}
	}, withSomeTenants(withProviderAsFallback))
}
