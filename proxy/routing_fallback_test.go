package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/router/fleet"
)

// newFallbackRig serves the model m on e0, and its fallback model n on "spare".
func newFallbackRig(t *testing.T) (*rig, *atomic.Pointer[string]) {
	g := newRig(t, 1, func(c *rigConfig, _ *router.Config, _ *poolConfig) {
		c.Aliases = map[string]string{"gpt": "m"}
		c.Fallbacks = map[string][]string{"m": {"nowhere", "n"}, "gone": {"n"}}
	})
	g.addEngine("spare", "n")
	g.waitReady()
	g.await("both models are known", func() bool { return len(g.pool.Models()) == 2 })
	body := new(atomic.Pointer[string])
	for _, e := range g.engines {
		e.answer(func(w http.ResponseWriter, r *http.Request) {
			b, _ := io.ReadAll(r.Body)
			text := string(b)
			body.Store(&text)
			if strings.HasPrefix(r.URL.Path, "/v1/responses") {
				io.WriteString(w, `{"id":"resp_1"}`)
				return
			}
			io.WriteString(w, saying(e.id))
		})
	}
	return g, body
}

func TestFallbackModelServesIfNoBackendCan(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g, body := newFallbackRig(t)
		if resp := g.post("/v1/chat/completions", chat("hi")); read(t, resp) != saying("e0") || resp.Header.Get("X-KVCA-Model") != "" {
			t.Errorf("a model that is there was replaced by %s", resp.Header.Get("X-KVCA-Model"))
		}
		g.engines[0].CloseClientConnections()
		g.engines[0].Close()
		// The first request discovers that e0 is down, and later requests already know it.
		for i := range 3 {
			for _, name := range []string{"m", "gpt"} {
				resp := g.post("/v1/chat/completions", strings.Replace(chat("hi"), `"model":"m"`, `"model" : "`+name+`"`, 1))
				if text := read(t, resp); resp.StatusCode != 200 || text != saying("spare") || resp.Header.Get("X-KVCA-Model") != "n" {
					t.Fatalf("request %d of %s: %d %s, model %q", i, name, resp.StatusCode, text, resp.Header.Get("X-KVCA-Model"))
				}
				if want := strings.Replace(chat("hi"), `"model":"m"`, `"model" : "n"`, 1); *body.Load() != want {
					t.Errorf("the engine got %s", *body.Load())
				}
			}
			if i == 0 {
				g.await("the loss is known", func() bool { return g.facts("e0").Standing() == fleet.Unhealthy })
			}
		}
		if want := `kvca_fallback_models_total{model="m"} 6`; !strings.Contains(g.metrics(), want) {
			t.Errorf("the metrics lack %s", want)
		}
	})
}

func TestBusyModelFallsBack(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g, _ := newFallbackRig(t)
		g.engines[0].answer(status(429))
		resp := g.post("/v1/chat/completions", chat(long(1, 2000)))
		if text := read(t, resp); resp.StatusCode != 200 || text != saying("spare") {
			t.Errorf("%d %s", resp.StatusCode, text)
		}
		g.engines[1].answer(status(503))
		if text := g.expect(429, "/v1/chat/completions", chat("hi")); !strings.Contains(text, "engine says 429") {
			t.Errorf("answer %s", text)
		}
	})
}

func TestRemovedModelFallsBack(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g, _ := newFallbackRig(t)
		resp := g.post("/v1/completions", `{"model":"gone","prompt":"x"}`)
		if text := read(t, resp); resp.StatusCode != 200 || text != saying("spare") || resp.Header.Get("X-KVCA-Model") != "n" {
			t.Errorf("%d %s", resp.StatusCode, text)
		}
		if code := codeOf(t, g.expect(404, "/v1/completions", `{"model":"other","prompt":"x"}`)); code != "model_not_found" {
			t.Errorf("code %s", code)
		}
	})
}

// The fallback model's backend does not have the stored response.
func TestFollowUpsOfAStoredResponseDoNotFallBack(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g, _ := newFallbackRig(t)
		g.expect(200, "/v1/responses", `{"model":"m","input":"hi"}`)
		g.engines[0].CloseClientConnections()
		g.engines[0].Close()
		const more = `{"model":"m","input":"more","previous_response_id":"resp_1"}`
		if resp := g.post("/v1/responses", more); resp.StatusCode != 502 && resp.StatusCode != 503 {
			t.Errorf("before the loss may be known: %d", resp.StatusCode)
		} else {
			read(t, resp)
		}
		g.await("the loss is known", func() bool { return g.facts("e0").Standing() == fleet.Unhealthy })
		if code := codeOf(t, g.expect(503, "/v1/responses", more)); code != "response_unavailable" {
			t.Errorf("code %s", code)
		}
		if n := g.engines[1].served.Load(); n != 0 {
			t.Errorf("the other model got %d requests", n)
		}
	})
}

// keyed is a single tenant with the key "k".
type keyed struct{ tenant.Tenant }

func (k *keyed) FindAgain(h http.Header) (*tenant.Tenant, error) {
	return people{"k": &k.Tenant}.FindAgain(h)
}

func (k *keyed) Find(h http.Header) (tenant.Match, error) { return people{"k": &k.Tenant}.Find(h) }

func TestTenantGetsNoFallbackModelThatItMayNotUse(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g, _ := newFallbackRig(t)
		g.proxy.env.Tenants = &keyed{tenant.Tenant{Name: "t", Models: []string{"m"}}} // before the first request
		g.engines[0].answer(status(503))
		if text := g.expect(503, "/v1/chat/completions", chat("hi"), "Authorization", "Bearer k"); !strings.Contains(text, "engine says 503") {
			t.Errorf("answer %s", text)
		}
		if n := g.engines[1].served.Load(); n != 0 {
			t.Errorf("the other model got %d requests", n)
		}
	})
}

// A browser can send its key in the subprotocols only. The engine does not see it.
func TestAKeyAmongSubprotocolsOpensAWebSocket(t *testing.T) {
	g := newRig(t, 1, onLoopback, func(c *rigConfig, _ *router.Config, _ *poolConfig) { c.Tenants = &keyed{tenant.Tenant{Name: "t"}} })
	g.engines[0].answer(socketEngine(func(a accepted) { io.WriteString(a, a.request.Header.Get("Sec-WebSocket-Protocol")) }))
	_, _, resp := g.dial("/v1/realtime", "Sec-WebSocket-Protocol: realtime\r\n", "")
	if code := codeOf(t, read(t, resp)); resp.StatusCode != 401 || code != "invalid_api_key" {
		t.Errorf("without a key: %d %s", resp.StatusCode, code)
	}
	_, r, resp := g.dial("/v1/realtime", "Sec-WebSocket-Protocol: realtime, openai-insecure-api-key.k\r\n", "")
	if text, _ := io.ReadAll(r); resp.StatusCode != 101 || string(text) != "realtime" {
		t.Errorf("%d, the engine was offered %q", resp.StatusCode, text)
	}
}

func TestFallbackAnswersForAPairWithoutItsPrefillEngine(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newSplitRig(t, engine.SGLangRooms, "p0 d0", withFallback)
		g.addEngine("spare", "small")
		g.await("both models", func() bool { return len(g.pool.Models()) == 2 })
		g.kill("p0")
		for seed := range 3 { // the first finds the engine dead
			if text := g.expect(200, chatPath, splitChat(seed, false)); !strings.Contains(text, "fine") {
				t.Errorf("request %d got %s, want the fallback's answer", seed, text)
			}
		}
	})
}

// A node that has started while a tenant's engines are down knows only the models of others.
func TestTenantWithoutAKnownModelGetsItsOwnErrorMessage(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, func(c *rigConfig, _ *router.Config, _ *poolConfig) {
			c.Tenants = &keyed{tenant.Tenant{Name: "t", Models: []string{"else"}}}
		})
		text := g.expect(503, chatPath, `{"model":"else"}`, "Authorization", "Bearer k")
		if !strings.Contains(text, "no model that this client may use") {
			t.Errorf("answer %s", text)
		}
	})
}

var withTwoFallbacks = with(func(c *rigConfig) { c.Fallbacks = map[string][]string{"m": {"first", "second"}} })

// addDown adds a backend of the model m that is known to be down.
func (f *rig) addDown() {
	e := f.addLimited("own", "m", 131072)
	e.route("/health", status(503))
	e.answer(status(503))
	time.Sleep(time.Minute)
}

func TestFallbackThatIsTooShortIsSkipped(t *testing.T) {
	viaHTTPAndPicker(t, "by its list", func(f *rig) {
		f.addDown()
		first := f.addLimited("first", "first", 8192)
		f.addLimited("second", "second", 131072)
		if r := f.ask(chatPath, chat(long(1, 80_000))); r.status != 200 || r.backend != "second" || first.served.Load() > 0 {
			f.Errorf("%v, and the first fallback got %d requests", r, first.served.Load())
		}
		if r := f.ask(chatPath, chat("hi")); r.backend != "first" {
			f.Errorf("a short prompt: %v", r)
		}
	}, withTwoFallbacks)
	inVirtualFleet(t, "one that would cut", func(f *rig) {
		f.addCuttingServer("first", 4096, 4096)
		f.addLimited("second", "second", 131072)
		if r := f.ask(chatPath, strings.Replace(chat(long(1, 18_000)), `"m"`, `"gone"`, 1)); r.backend != "second" {
			f.Error(r)
		}
	}, with(func(c *rigConfig) { c.Fallbacks = map[string][]string{"gone": {"m:latest", "second"}} }))
	inVirtualFleet(t, "no backend lists the model", func(f *rig) {
		f.addLimited("first", "first", 8192)
		f.want(f.ask(chatPath, chat(long(1, 80_000))), 503, "too short")
	}, withTwoFallbacks)
}

func TestRequestContinuesAfterAFallbackRejectsIt(t *testing.T) {
	for _, code := range []int{400, 422, 500} {
		inVirtualFleet(t, "", func(f *rig) {
			f.addDown()
			f.addListing("first", `{"id":"first"}`, status(code))
			f.addListing("second", `{"id":"second"}`, chatAnswer)
			if r := f.ask(chatPath, chat("hi")); r.status != 200 || r.header.Get("X-Kvca-Model") != "second" {
				f.Errorf("after %d: %v", code, r)
			}
		}, withTwoFallbacks)
	}
}

func TestFallbacksRefusalNeverHidesTheFirstModelsError(t *testing.T) {
	addFallbacks := func(f *rig) {
		f.addListing("first", `{"id":"first"}`, status(400))
		f.addListing("second", `{"id":"second"}`, limitedTo(1))
	}
	viaHTTPAndPicker(t, "down", func(f *rig) {
		f.addDown()
		addFallbacks(f)
		f.want(f.ask(chatPath, chat("hi")), 503, "no_backend", "fallback")
	}, withTwoFallbacks)
	inVirtualFleet(t, "full", func(f *rig) {
		f.add("own", status(429))
		addFallbacks(f)
		f.want(f.ask(chatPath, chat("hi")), 429, "engine says 429")
	}, withTwoFallbacks)
	inVirtualFleet(t, "queue timeout", func(f *rig) {
		f.add("own", delayed(15*time.Minute, chatAnswer))
		addFallbacks(f)
		running := f.begin(chatPath, chat("long"))
		f.want(f.ask(chatPath, chat("hi")), 429, "queue_timeout", "fallback")
		f.want(<-running, 200)
	}, withTwoFallbacks, withQueue(1), with(func(c *rigConfig) { c.Overflows = []string{"m"} }))
	inVirtualFleet(t, "broken", func(f *rig) {
		f.add("own", delayed(time.Second, aborts))
		addFallbacks(f)
		f.want(f.ask(chatPath, chat("hi")), 502, "closed the connection")
	}, withTwoFallbacks)
	inVirtualFleet(t, "the model's own 400 is final", func(f *rig) {
		f.add("own", status(400))
		f.addListing("first", `{"id":"first"}`, chatAnswer)
		f.want(f.ask(chatPath, chat("hi")), 400)
	}, withTwoFallbacks)
}

func TestTokenIDsFallBackOnlyWithinAVocabulary(t *testing.T) {
	requests := map[string]string{
		"/v1/completions": `{"model":"m","prompt":[1,2,3]}`,
		"/tokenize":       `{"model":"m","prompt":"hi"}`,
		"/detokenize":     `{"model":"m","tokens":[1]}`,
		chatPath:          `{"model":"m","messages":[],"logit_bias":{"7":1}}`,
	}
	for path, body := range requests {
		inVirtualFleet(t, path, func(f *rig) {
			f.add("own", aborts)
			first := f.addListing("first", `{"id":"first"}`, chatAnswer)
			f.want(f.ask(path, body), 502, "--same-vocabulary")
			f.must(f.pool.Drain("own"))
			f.want(f.ask(path, body), 503, "--same-vocabulary")
			f.addListing("second", `{"id":"second"}`, chatAnswer)
			if r := f.ask(path, body); r.backend != "second" || first.served.Load() > 0 {
				f.Errorf("%v, and the other vocabulary got %d requests", r, first.served.Load())
			}
		}, withTwoFallbacks, with(func(c *rigConfig) { c.SameVocabulary = map[string][]string{"second": {"m"}} }))
	}
}

var (
	cudaError  = answers(500, "application/json", `{"error":"CUDA error"}`)
	twoTenants = with(func(c *rigConfig) { c.Tenants = people{"one": {Name: "one"}, "two": {Name: "two"}} })
)

// askInTurn sends n different chats, ten a second, rotating through the tenants. It counts the
// 500s.
func (f *rig) askInTurn(n int, tenants ...string) (failed int) {
	for i := range n {
		if f.ask(chatPath, chat(long(i, 600)), "Authorization", tenants[i%len(tenants)]).status == 500 {
			failed++
		}
		time.Sleep(100 * time.Millisecond)
	}
	return failed
}

func TestFailingEnginesFallBackAndRecover(t *testing.T) {
	longtest.SkipIfShort(t)
	checkFailingEnginesGiveWay(t, [][]string{{"a", "b"}}, [][]string{{"one", "two"}})
}

func TestStudyFailingEnginesGiveWayToTheFallbackAndReturn(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	checkFailingEnginesGiveWay(t, [][]string{{"a"}, {"a", "b"}}, [][]string{{"one"}, {"one", "two"}})
}

func checkFailingEnginesGiveWay(t *testing.T, fleets, tenantSets [][]string) {
	for _, ids := range fleets {
		for _, tenants := range tenantSets {
			viaHTTPAndPicker(t, fmt.Sprint(ids, tenants), func(f *rig) {
				f.addListing("spare", `{"id":"small"}`, chatAnswer)
				var engines []*virtualEngine
				for _, id := range ids {
					engines = append(engines, f.add(id, cudaError))
				}
				if failed := f.askInTurn(200, tenants...); failed < 5 || failed > 25 {
					f.Errorf("%d of 200 requests failed, want the first ones and the trials", failed)
				}
				for _, id := range ids {
					if s := f.pool.Get(id).Status(); s.Reason != "failing" && s.Breaker == "closed" {
						f.Errorf("the status of %s shows nothing: %+v", id, s)
					}
				}
				for _, e := range engines {
					e.answer(chatAnswer)
				}
				f.askInTurn(90, tenants...)
				if r := f.ask(chatPath, chat("hi"), "Authorization", "one"); r.status != 200 || r.backend == "spare" {
					f.Errorf("%v, want the model's own answer", r)
				}
			}, withQueue(4), withFallback, twoTenants)
		}
	}
}

func TestFailingEngineIsShownAndKeepsItsRequestsWithoutAFallback(t *testing.T) {
	viaHTTPAndPicker(t, "alone", func(f *rig) {
		var load peakCounter
		e := f.add("a", load.answers(cudaError))
		for _, done := range f.beginMany(12, "m") {
			f.want(<-done, 500, "CUDA")
		}
		s, warnings := f.pool.Get("a").Status(), strings.Count(f.log.String(), "backend=a reason=failing")
		if s.Reason != "failing" || s.LastError == "" || warnings != 1 || f.backendMetric("kvca_backend_problem", "failing") != 1 || load.peak() != 2 {
			f.Errorf("%d warnings, %d requests at once, and the status %+v", warnings, load.peak(), s)
		}
		e.answer(chatAnswer)
		f.want(f.ask(chatPath, chat("hi")), 200)
		f.wantReason("")
	}, withQueue(2))
}

func TestWaitersLeaveAFailingEngine(t *testing.T) {
	viaHTTPAndPicker(t, "queue", func(f *rig) {
		f.addListing("spare", `{"id":"small"}`, chatAnswer)
		f.add("a", delayed(answerTime, cudaError))
		for _, done := range f.beginMany(12, "m")[3:] {
			f.want(<-done, 200, "fine")
		}
	}, withQueue(1), withFallback)
}

func TestOneClientsFailuresSendOnlyThatClientToTheFallback(t *testing.T) {
	for _, servedBefore := range []int{0, 1} {
		viaHTTPAndPicker(t, fmt.Sprint("the other had ", servedBefore, " answers"), func(f *rig) {
			f.addListing("spare", `{"id":"small"}`, chatAnswer)
			e := f.add("a", chatAnswer)
			f.askInTurn(servedBefore, "two")
			e.answer(cudaError)
			f.askInTurn(3, "one")
			e.answer(chatAnswer)
			for _, c := range [][2]string{{"one", "spare"}, {"two", "a"}} {
				if r := f.ask(chatPath, chat("hi"), "Authorization", c[0]); r.backend != c[1] {
					f.Errorf("%s got %v, want the answer of %s", c[0], r, c[1])
				}
			}
		}, withFallback, twoTenants)
	}
}

func TestClientThatFailedLastDoesNotUseUpEveryRecoveryAttempt(t *testing.T) {
	viaHTTPAndPicker(t, "two clients", func(f *rig) {
		f.addListing("spare", `{"id":"small"}`, chatAnswer)
		e := f.add("a", cudaError)
		f.askInTurn(3, "one", "two")
		f.askInTurn(12, "one")
		e.answer(chatAnswer)
		if r := f.ask(chatPath, chat("hi"), "Authorization", "two"); r.backend != "a" {
			f.Errorf("%v, want the model's own answer", r)
		}
	}, withFallback, twoTenants)
}

func TestPromptThatAlwaysFailsCausesNoFallback(t *testing.T) {
	viaHTTPAndPicker(t, "one prompt", func(f *rig) {
		f.addListing("spare", `{"id":"small"}`, chatAnswer)
		f.add("a", cudaError)
		for range 10 {
			f.want(f.ask(chatPath, chat("hi")), 500)
		}
		f.wantReason("")
	}, withFallback)
}

func TestFailingFallbackComesBeforeALastResort(t *testing.T) {
	longtest.SkipIfShort(t)
	viaHTTPAndPicker(t, "asleep", func(f *rig) {
		spare := f.addListing("spare", `{"id":"small"}`, cudaError)
		backendStates["asleep"].enter(f, f.start("a", chatAnswer))
		f.askInTurn(10, "one")
		if spare.served.Load() < 10 {
			f.Errorf("%d requests went to the engine that sleeps", 10-spare.served.Load())
		}
	}, withFallback, twoTenants)
}
