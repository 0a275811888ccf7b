package proxy

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/request/stored"
	"kvca/proxy/tenant"
	"kvca/router/fleet"
	"kvca/state/quota"
)

// keepers makes each engine store the response that it creates, resp_<engine>, and no other.
func (g *rig) keepers() {
	for _, e := range g.engines {
		e.answer(func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			own := "resp_" + e.id
			w.Header().Set("Content-Type", "application/json")
			if r.Method == http.MethodGet && !strings.HasPrefix(r.URL.Path, "/v1/responses/"+own) {
				w.WriteHeader(http.StatusNotFound)
				io.WriteString(w, `{"error":{"message":"no such response"}}`)
				return
			}
			fmt.Fprintf(w, `{"id":%q,"object":"response","usage":{"input_tokens":5,"output_tokens":1}}`, own)
		})
	}
}

// secondNode starts another gateway in front of the same backends. It has seen no requests.
func (g *rig) secondNode() *httptest.Server {
	services := g.proxy.env.Services
	services.Registerer = nil
	p, err := New(g.proxy.config().Config, services)
	if err != nil {
		g.Fatal(err)
	}
	return g.startListener(p, services.Logger)
}

func (g *rig) postURL(url, body string) *http.Response {
	g.Helper()
	resp, err := g.client.Client().Post(url, "application/json", strings.NewReader(body))
	g.must(err)
	return resp
}

func TestAResponseIsFoundThroughAnyNode(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 4)
		g.keepers()
		other := g.secondNode()
		for range 5 {
			first := g.post("/v1/responses", `{"model":"m","input":"hi"}`)
			read(t, first)
			at := first.Header.Get("X-KVCA-Backend")
			next := g.postURL(other.URL+"/v1/responses", `{"model":"m","input":"more","previous_response_id":"resp_`+at+`"}`)
			read(t, next)
			if got, why := next.Header.Get("X-KVCA-Backend"), next.Header.Get("X-KVCA-Reason"); got != at || why != "pinned" {
				t.Fatalf("made at %s, continued through another node at %s for %s", at, got, why)
			}
			items := g.getURL(other.URL + "/v1/responses/resp_" + at + "/input_items")
			if read(t, items); items.StatusCode != 200 || items.Header.Get("X-KVCA-Backend") != at {
				t.Errorf("read through another node: %d from %s", items.StatusCode, items.Header.Get("X-KVCA-Backend"))
			}
		}
	})
}

func TestBackendsAreAskedOnceForAResponseThatNoneStores(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 4)
		g.keepers()
		for range 3 {
			lost := g.getURL(g.client.URL + "/v1/responses/resp_nowhere")
			if code := codeOf(t, read(t, lost)); lost.StatusCode != 404 || code != "response_not_found" {
				t.Errorf("status %d, code %s", lost.StatusCode, code)
			}
		}
		for _, e := range g.engines {
			if n := e.served.Load(); n != 1 {
				t.Errorf("%s was asked %d times", e.id, n)
			}
		}
		if want := `kvca_response_searches_total{result="absent"} 1`; !strings.Contains(g.metrics(), want) {
			t.Errorf("the metrics lack %s", want)
		}
		// If no backend stores the response, the request still goes to an engine, which reports the
		// error.
		g.expect(200, "/v1/responses", `{"model":"m","input":"x","previous_response_id":"resp_nowhere"}`)
	})
}

func TestFollowUpGetsAClearErrorIfItsBackendIsDown(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 3)
		g.keepers()
		first := g.post("/v1/responses", `{"model":"m","input":"hi"}`)
		read(t, first)
		at := first.Header.Get("X-KVCA-Backend")
		for _, e := range g.engines {
			if e.id == at {
				e.CloseClientConnections()
				e.Close()
			}
		}
		g.await("the keeper is away", func() bool { return g.facts(at).Standing() == fleet.Unhealthy })
		other := g.secondNode()
		for node, url := range map[string]string{"the node that made it": g.client.URL, "another": other.URL} {
			for _, resp := range []*http.Response{
				g.postURL(url+"/v1/responses", `{"model":"m","input":"more","previous_response_id":"resp_`+at+`"}`),
				g.getURL(url + "/v1/responses/resp_" + at),
			} {
				if code := codeOf(t, read(t, resp)); resp.StatusCode != 503 || code != "response_unavailable" || resp.Header.Get("Retry-After") == "" {
					t.Errorf("%s: status %d, code %s", node, resp.StatusCode, code)
				}
			}
		}
	})
}

func TestDrainedBackendStillServesItsStoredResponses(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 2)
		g.keepers()
		first := g.post("/v1/responses", `{"model":"m","input":"hi","background":true}`)
		read(t, first)
		at := first.Header.Get("X-KVCA-Backend")
		if err := g.pool.Drain(at); err != nil {
			t.Fatal(err)
		}
		if resp := g.getURL(g.client.URL + "/v1/responses/resp_" + at); resp.StatusCode != 200 {
			t.Errorf("status %d: %s", resp.StatusCode, read(t, resp))
		} else {
			read(t, resp)
		}
		g.expect(200, "/v1/responses/resp_"+at+"/cancel", "")
	})
}

// A search for a stored response queries every backend, so a rejected request must not start one.
func TestRejectedRequestStartsNoResponseSearch(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		p := newPurse()
		g := newRig(t, 4, with(func(c *rigConfig) {
			c.Tenants = people{"a": {Name: "a", Models: []string{"m"}, Limits: quota.Limit{Concurrent: 1}}, "other": {Name: "other", Models: []string{"none"}}}
			// Without ShareResponses, the gateway would reject an unknown ID itself.
			c.Limiter, c.ShareResponses = tenant.NewLimiter(p, nil), true
		}))
		g.keepers()
		ask := func(method, path, body, key string) (int, string) {
			req, err := http.NewRequest(method, g.client.URL+path, strings.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			req.Header.Set("Authorization", "Bearer "+key)
			resp, err := g.client.Client().Do(req)
			if err != nil {
				t.Fatal(err)
			}
			return resp.StatusCode, codeOf(t, read(t, resp))
		}
		asked := func() (n int64) {
			for _, e := range g.engines {
				n += e.served.Load()
			}
			return n
		}
		const followUp = `{"model":"m","input":"more","previous_response_id":"resp_unknown"}`
		over := p.Acquire(t.Context(), "a", quota.Limit{}, 0) // takes the tenant's only concurrent request
		p.most["a"] = 1
		for _, c := range []struct {
			key, method, path, body string
			status                  int
			code                    string
		}{
			{"a", http.MethodPost, "/v1/responses", followUp, 429, "rate_limit_exceeded"},
			{"a", http.MethodGet, "/v1/responses/resp_unknown", "", 429, "rate_limit_exceeded"},
			{"a", http.MethodPost, "/v1/responses/resp_unknown/cancel", "", 429, "rate_limit_exceeded"},
			{"none", http.MethodPost, "/v1/responses", followUp, 401, "invalid_api_key"},
			{"none", http.MethodGet, "/v1/responses/resp_unknown", "", 401, "invalid_api_key"},
			{"other", http.MethodPost, "/v1/responses", followUp, 403, "model_not_allowed"},
		} {
			if status, code := ask(c.method, c.path, c.body, c.key); status != c.status || code != c.code {
				t.Errorf("%s %s with the key %s: %d %s, want %d %s", c.method, c.path, c.key, status, code, c.status, c.code)
			}
		}
		if n := asked(); !over.OK || n != 0 {
			t.Errorf("backends were asked %d times for who was refused", n)
		}
		p.Release("a")
		g.expect(200, "/v1/responses", followUp, "Authorization", "Bearer a")
		if n := asked(); n != int64(len(g.engines))+1 {
			t.Errorf("%d questions for who was not refused: want one to each backend, and the request", n)
		}
	})
}

func TestAFollowUpToAKnownResponseWaitsForItsLimit(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		p := newPurse()
		g := newRig(t, 4, with(func(c *rigConfig) {
			c.Tenants = people{"a": {Name: "a", Limits: quota.Limit{Concurrent: 1}, QueueWait: time.Minute}}
			c.Limiter = tenant.NewLimiter(p, nil)
		}))
		g.keepers()
		id := member(read(t, g.post("/v1/responses", `{"model":"m","input":"hi"}`, "Authorization", "Bearer a")), "id")
		g.await("the first request has ended", func() bool { return g.proxy.InFlight() == 0 })
		p.Acquire(t.Context(), "a", quota.Limit{}, 0)
		p.most["a"] = 1
		var followUp sync.WaitGroup
		defer followUp.Wait()
		followUp.Go(func() {
			g.expect(200, "/v1/responses", `{"model":"m","input":"more","previous_response_id":`+id+`}`, "Authorization", "Bearer a")
		})
		g.await("the follow-up waits", func() bool { return g.proxy.env.Accounts.Overview(nil).Total.OverLimit == 1 })
		p.Release("a")
	})
}

// A client that lost its stream requests the rest by the response ID that it has seen.
func TestDisconnectedStreamIsResumedOnItsBackend(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 3)
		for _, e := range g.engines {
			e.answer(func(w http.ResponseWriter, r *http.Request) {
				io.Copy(io.Discard, r.Body)
				w.Header().Set("Content-Type", "text/event-stream")
				if r.Method == http.MethodGet {
					fmt.Fprintf(w, "event: response.completed\ndata: {\"type\":\"response.completed\",\"at\":%q,\"query\":%q}\n\n", e.id, r.URL.RawQuery)
					return
				}
				io.WriteString(w, "event: response.created\ndata: {\"type\":\"response.created\",\"response\":{\"id\":\"resp_7\"}}\n\n")
				http.NewResponseController(w).Flush()
				<-r.Context().Done()
			})
		}
		ctx, leave := context.WithCancel(t.Context())
		req, _ := http.NewRequestWithContext(ctx, http.MethodPost, g.client.URL+"/v1/responses", strings.NewReader(`{"model":"m","input":"hi","stream":true,"background":true}`))
		resp, err := g.client.Client().Do(req)
		if err != nil {
			t.Fatal(err)
		}
		at := resp.Header.Get("X-KVCA-Backend")
		if line, err := bufio.NewReader(resp.Body).ReadString('\n'); err != nil {
			t.Fatal(line, err)
		}
		leave()
		resp.Body.Close()
		g.await("the client has left", func() bool { return g.proxy.InFlight() == 0 })
		rest := read(t, g.getURL(g.client.URL+"/v1/responses/resp_7?stream=true&starting_after=1"))
		if !strings.Contains(rest, `"at":"`+at+`","query":"stream=true&starting_after=1"`) {
			t.Errorf("begun at %s, resumed with %q", at, rest)
		}
	})
}

func TestSearchesAreBounded(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 2)
		var asked atomic.Int64
		goOn := make(chan struct{})
		for _, e := range g.engines {
			e.answer(func(w http.ResponseWriter, r *http.Request) {
				asked.Add(1)
				select {
				case <-goOn:
				case <-r.Context().Done():
				}
				http.NotFound(w, r)
			})
		}
		done := make(chan struct{})
		const clients = stored.MaxSearches + 20
		for i := range clients {
			go func() {
				read(t, g.getURL(fmt.Sprintf("%s/v1/responses/resp_%d", g.client.URL, i)))
				done <- struct{}{}
			}()
		}
		g.await("all are here", func() bool { return g.proxy.InFlight() == clients && asked.Load() == 2*stored.MaxSearches })
		close(goOn)
		for range clients {
			simtest.Receive(t, done)
		}
	})
}

// input_tokens and compact are not response IDs, so these paths are routed by the model in the
// body.
func TestCountingAndCompactingGoToTheModelThatTheBodyNames(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 2, with(func(c *rigConfig) {
			c.Aliases = map[string]string{"coder": "m"}
			c.Tenants = people{"a": {Name: "a", Models: []string{"m", "coder"}}, "other": {Name: "other", Models: []string{"none"}}}
		}))
		for _, e := range g.engines {
			e.answer(func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				fmt.Fprintf(w, `{"path":%q,"body":%q,"input_tokens":5,"output":[]}`, r.URL.Path, body)
			})
		}
		for _, path := range []string{"/v1/responses/input_tokens", "/v1/responses/compact"} {
			text := g.expect(200, path, `{"model":"coder","input":"`+long(1, 9000)+`"}`, "Authorization", "Bearer a")
			if !strings.Contains(text, `"path":"`+path+`"`) || !strings.Contains(text, `\"model\":\"m\"`) {
				t.Errorf("%s: the engine got %.200s", path, text)
			}
			if code := codeOf(t, g.expect(403, path, `{"model":"m","input":"hi"}`, "Authorization", "Bearer other")); code != "model_not_allowed" {
				t.Errorf("%s: code %s", path, code)
			}
			if code := codeOf(t, g.expect(404, path, `{"model":"m","previous_response_id":"resp_of_another"}`, "Authorization", "Bearer a")); code != "response_not_found" {
				t.Errorf("%s: code %s", path, code)
			}
			if n := g.blocks.Stats().Locations; path == "/v1/responses/input_tokens" && n != 0 {
				t.Errorf("counting taught %d locations", n)
			}
		}
	})
}

const backgroundRequest = `{"model":"m","input":"hi","background":true}`

// responseIn returns the response resp_1 with the given status. It has an output item with the
// status "completed", which must not be mistaken for the response's status.
func responseIn(status string) http.HandlerFunc {
	return answers(200, "application/json", `{"id":"resp_1","status":"`+status+`","output":[{"status":"completed"}]}`)
}

// jobEngine queues every request as a background job, and reports running as its request count.
type jobEngine struct {
	*virtualEngine
	jobs, running atomic.Int64
}

func (f *rig) addJobEngine(id string) *jobEngine {
	e := new(jobEngine)
	e.virtualEngine = f.start(id, func(w http.ResponseWriter, r *http.Request) {
		e.running.Add(1)
		answers(200, "application/json", fmt.Sprintf(`{"id":"resp_%s%d","status":"queued"}`, id, e.jobs.Add(1)))(w, r)
	})
	e.route("/metrics", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, "vllm:num_requests_running %d\n", e.running.Load())
	})
	f.register(backend.Config{ID: id})
	return e
}

func (f *rig) wantReserved(when string, want int) {
	f.Helper()
	synctest.Wait()
	if got := f.ledger.Held(); got != want {
		f.Errorf("%s: %d reservations, want %d", when, got, want)
	}
}

func TestBackgroundResponseCountsAsLoadUntilAPollShowsItsEnd(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["responses"]
	for name, c := range map[string]struct {
		method, below string
		answer        http.HandlerFunc
		left          int
	}{
		"running":        {"GET", "", responseIn("in_progress"), 1},
		"completed":      {"GET", "", responseIn("completed"), 0},
		"failed":         {"GET", "", responseIn("failed"), 0},
		"cancelled":      {"POST", "/cancel", responseIn("cancelled"), 0},
		"deleted":        {"DELETE", "", answers(200, "application/json", `{"deleted":true}`), 0},
		"not deleted":    {"DELETE", "", status(405), 1},
		"unknown":        {"GET", "", status(404), 0},
		"unknown path":   {"GET", "/input_items", status(404), 1},
		"streamed":       {"GET", "?stream=true", api.sends(api.whole(), nil), 0},
		"partly resumed": {"GET", "?stream=true", api.sends(api.token, nil), 1},
	} {
		viaHTTPAndPicker(t, name, func(f *rig) {
			e := f.add("a", responseIn("queued"))
			f.want(f.ask("/v1/responses", backgroundRequest), 200, "queued")
			f.wantReserved("queued", 1)
			e.answer(c.answer)
			f.request(c.method, "http://gateway/v1/responses/resp_1"+c.below, "")
			f.wantReserved(name, c.left)
			f.pool.Close()
		})
	}
}

func TestBackgroundResponseThatEndsWithItsRequestKeepsNoReservation(t *testing.T) {
	api := streamAPIs["responses"]
	for name, answer := range map[string]http.HandlerFunc{"body": responseIn("completed"), "stream": api.sends(api.whole(), nil)} {
		viaHTTPAndPicker(t, name, func(f *rig) {
			f.add("a", answer)
			f.want(f.ask("/v1/responses", backgroundRequest), 200)
			f.wantReserved("ended", 0)
		})
	}
}

func TestBackgroundStreamIsLoadWhileItsClientStaysAndAfterItLeaves(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["responses"]
	for stay, left := range map[time.Duration]int{time.Second: 1, 5 * time.Minute: 0} {
		viaHTTPAndPicker(t, stay.String(), func(f *rig) {
			f.add("a", api.sends(api.opening, staysSilent))
			f.http.Timeout = stay
			done := f.begin("/v1/responses", `{"model":"m","background":true,"stream":true,"input":"`+long(1, 40_000)+`"}`)
			time.Sleep(stay - time.Millisecond)
			f.wantReserved("streaming", 1)
			<-done
			f.wantReserved("left", left)
			if speed := f.prefillSpeed("a"); speed.From != fleet.FromDefault || f.blocks.Stats().Tentative != 0 {
				f.Errorf("learned the speed %+v, and left %d tentative locations", speed, f.blocks.Stats().Tentative)
			}
			f.must(f.pool.Remove("a"))
		})
	}
}

func TestBackgroundResponsesFollowTheEnginesMetrics(t *testing.T) {
	inVirtualFleet(t, "", func(f *rig) {
		e := f.addJobEngine("a")
		for range 5 {
			f.ask("/v1/responses", backgroundRequest)
		}
		for _, c := range []struct {
			running int64
			wait    time.Duration
			held    int
			bypass  int64
		}{{0, 1900 * time.Millisecond, 5, 0}, {7, 5 * time.Second, 5, 2}, {3, 5 * time.Second, 3, 0}, {3, 3 * time.Minute, 0, 3}} {
			e.running.Store(c.running)
			time.Sleep(c.wait)
			f.wantReserved(fmt.Sprintf("%+v", c), c.held)
			if got := f.facts("a").Bypass(); got != c.bypass {
				f.Errorf("%+v: %d requests bypass the gateway", c, got)
			}
		}
	})
}

func TestPollsKeepABackgroundResponseForAnHourAtMost(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualFleet(t, "", func(f *rig) {
		f.add("a", responseIn("queued"))
		f.ask("/v1/responses", backgroundRequest)
		for range 59 {
			time.Sleep(time.Minute)
			f.request("GET", "http://gateway/v1/responses/resp_1", "")
		}
		f.wantReserved("polled", 1)
		time.Sleep(70 * time.Second)
		f.wantReserved("after an hour", 0)
	})
}

func TestBackgroundResponsesSpreadOverIdleEngines(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualFleet(t, "", func(f *rig) {
		engines := []*jobEngine{f.addJobEngine("a"), f.addJobEngine("b"), f.addJobEngine("c"), f.addJobEngine("d")}
		for i := range 200 {
			f.ask("/v1/responses", fmt.Sprintf(`{"model":"m","background":true,"instructions":%q,"input":%q}`, long(0, 4000), long(i+1, 2000)))
		}
		for _, e := range engines {
			if e.jobs.Load() > 80 {
				f.Errorf("%s got %d of 200 jobs", e.id, e.jobs.Load())
			}
			e.running.Store(0)
		}
		time.Sleep(10 * time.Second)
		f.wantReserved("idle", 0)
	})
}

func TestQueuedRequestStartsAsSoonAsABackgroundResponseEnds(t *testing.T) {
	inVirtualFleet(t, "", func(f *rig) {
		e := f.add("a", responseIn("queued"))
		f.ask("/v1/responses", backgroundRequest)
		e.answer(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, saying("")) })
		waiter := f.begin(chatPath, chat("hi"))
		time.Sleep(time.Second)
		f.pool.Get("a").Jobs.End("resp_1", 0)
		if r := <-waiter; r.status != 200 || r.took != time.Second {
			f.Errorf("the waiter got %v, want an answer after a second", r)
		}
	}, withQueue(1))
}
