package proxy

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/status/finding"
	"kvca/router"
)

func withAbortPaths(c *rigConfig) {
	c.Paths = []string{"/abort_request", "/abort_requests", "/inference/v1/abort_requests", "/pause", "/pause_generation"}
}

func TestAbortEndsOnlyTheMatchingQueuedRequests(t *testing.T) {
	longtest.SkipIfShort(t)
	waiters := []string{`"rid":"one"`, `"request_id":"two"`, `"rid":["three","x"]`}
	for name, c := range map[string]struct{ target, body, ends string }{
		"all of SGLang":          {"/abort_request", `{"abort_all":true}`, "yyy"},
		"a rid":                  {"/abort_request", `{"rid":"one"}`, "ynn"},
		"a batch":                {"/abort_request", `{"rid":"three"}`, "nny"},
		"nothing":                {"/abort_request", `{}`, "nnn"},
		"all of vLLM":            {"/abort_requests", `{}`, "yyy"},
		"ids":                    {"/abort_requests", `{"request_ids":["chatcmpl-two","chatcmpl-header-2"]}`, "nyy"},
		"one string":             {"/abort_requests", `{"request_ids":"chatcmpl-two"}`, "nyn"},
		"a completion's name":    {"/abort_requests", `{"request_ids":["cmpl-two-0"]}`, "nyn"},
		"the token API":          {"/inference/v1/abort_requests", `{"request_ids":"generate-tokens-two"}`, "nyn"},
		"no id at the token API": {"/inference/v1/abort_requests", `{"request_ids":[]}`, "nnn"},
		"a malformed body":       {"/abort_requests", `{"request_ids":7}`, "nnn"},
		"their model":            {"/abort_requests?model=m", `{}`, "yyy"},
		"another model":          {"/abort_requests?model=small", `{}`, "nnn"},
		"vLLM's pause":           {"/pause", ``, "yyy"},
		"a pause that keeps":     {"/pause?mode=keep", ``, "nnn"},
		"SGLang's pause":         {"/pause_generation", `{}`, "yyy"},
		"a pause in place":       {"/pause_generation", `{"mode":"in_place"}`, "nnn"},
	} {
		viaHTTPAndPicker(t, name, func(f *rig) {
			path, _, _ := strings.Cut(c.target, "?")
			f.addListing("spare", `{"id":"small"}`, chatAnswer).route(path, status(200))
			f.add("a", delayed(answerTime, chatAnswer)).route(path, status(200))
			running := f.begin(chatPath, chat("first"))
			var pending []<-chan reply
			for i, id := range waiters {
				pending = append(pending, f.begin(chatPath, strings.Replace(chat("hi"), "{", "{"+id+",", 1), "X-Request-Id", "header-"+string(rune('0'+i))))
			}
			f.want(f.ask(c.target, c.body), 200)
			later := f.begin(chatPath, strings.Replace(chat("later"), "{", "{"+waiters[0]+",", 1))
			for i, done := range pending {
				if r := <-done; c.ends[i] == 'y' && (!r.has(410, "request_aborted") || r.took > time.Second/2) || c.ends[i] == 'n' && r.status != 200 {
					f.Errorf("waiter %d: %v, want it ended: %c", i, r, c.ends[i])
				}
			}
			f.want(<-running, 200)
			f.want(<-later, 200)
		}, withQueue(1), with(withAbortPaths))
	}
}

func TestAbortedRequestIsNotRetried(t *testing.T) {
	inVirtualFleet(t, "503", func(f *rig) {
		aborted := make(chan struct{})
		f.add("a", func(w http.ResponseWriter, r *http.Request) {
			<-aborted
			status(503)(w, r)
		}).route("/abort_request", func(http.ResponseWriter, *http.Request) { close(aborted) })
		pending := f.begin(chatPath, chat("hi"))
		f.add("b", chatAnswer).route("/abort_request", status(200))
		f.want(f.ask("/abort_request", `{"abort_all":true}`), 200)
		f.want(<-pending, 410, "request_aborted")
	}, with(withAbortPaths))
}

func TestAbortNeedsNoPeerWhileAutoAdmissionQueuesNothing(t *testing.T) {
	inVirtualFleet(t, "", func(f *rig) {
		f.add("a", chatAnswer).route("/abort_request", status(200))
		f.want(f.ask("/abort_request", `{"abort_all":true}`), 200)
	}, with(withAbortPaths), with(func(c *rigConfig) {
		c.SessionWait = router.AutoSessionWait
		c.AbortAtPeers = func(context.Context, []byte) []string { return []string{"silent"} }
	}))
}

func TestAbortFailsWhileAPeerMayHaveQueuedRequests(t *testing.T) {
	var sent []byte
	inVirtualFleet(t, "silent peer", func(f *rig) {
		f.add("a", delayed(answerTime, chatAnswer)).route("/abort_request", status(200))
		f.want(f.ask("/abort_request", `{"abort_all":true}`), 502, "has not confirmed", "at 1 of 1 engines", `"total_workers":1`)
		f.want(f.ask("/abort_request?local=true", `{"abort_all":true}`), 200)
		running, waiter := f.begin(chatPath, chat("first")), f.begin(chatPath, chat("second"))
		if !f.proxy.HandleAbort(sent) || f.proxy.HandleAbort([]byte("{")) {
			f.Errorf("the message %q is not taken, or a broken one is", sent)
		}
		f.want(<-waiter, 410)
		f.want(<-running, 200)
	}, withQueue(1), with(withAbortPaths), with(func(c *rigConfig) {
		c.AbortAtPeers = func(_ context.Context, message []byte) []string {
			if !strings.Contains(string(message), "poll") {
				sent = message
			}
			return []string{"gw-2"}
		}
	}))
}

func TestAbortBetweenPrefillAndDecodeEndsTheRequest(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newSplitRig(t, engine.NIXLPull, "p0 d0")
		g.fail([]fault{func(w http.ResponseWriter, r *http.Request, e http.Handler) {
			g.proxy.HandleAbort([]byte(`{"all":true}`))
			e.ServeHTTP(w, r)
		}}, nil)
		g.expect(410, chatPath, splitChat(1, false))
		if legs := g.fabric.Stats().DecodeLegs; legs != 0 {
			t.Errorf("%d decode legs were sent", legs)
		}
	})
}

func withBodyID(id, body string) string {
	return strings.Replace(body, "{", `{"request_id":"`+id+`",`, 1)
}

func TestAbortEndsTheRequestsThatTheEngineLeavesRunning(t *testing.T) {
	api := streamAPIs["chat"]
	for body, ends := range map[string]string{`{}`: "yyy", `{"request_ids":["chatcmpl-0","chatcmpl-1"]}`: "yyn"} {
		viaHTTPAndPicker(t, body, func(f *rig) {
			var running atomic.Int64
			runs := func(_ http.ResponseWriter, r *http.Request) {
				io.Copy(io.Discard, r.Body)
				running.Add(1)
				defer running.Add(-1)
				select {
				case <-r.Context().Done():
				case <-time.After(time.Minute):
				}
			}
			e := f.add("a", api.sends(api.token, runs))
			e.route("/abort_requests", status(200))
			stream := f.begin(chatPath, withBodyID("0", api.body("hi")))
			time.Sleep(time.Second)
			e.answer(func(w http.ResponseWriter, r *http.Request) {
				runs(w, r)
				chatAnswer(w, r)
			})
			whole, other := f.begin(chatPath, withBodyID("1", chat("hi"))), f.begin(chatPath, withBodyID("2", chat("hi")))
			f.want(f.ask("/abort_requests", body), 200)
			if n, want := running.Load(), strings.Count(ends, "n"); n != int64(want) {
				f.Errorf("the engine runs %d requests when the command has answered, want %d", n, want)
			}
			f.want(<-stream, 200, api.token, "request_aborted")
			f.want(<-whole, 410, "request_aborted")
			f.want(<-other, map[byte]int{'y': 410, 'n': 200}[ends[2]])
			f.wantCounts(0, fmt.Sprint(`kvca_attempts_total{end="aborted"} `, strings.Count(ends, "y")))
		}, with(withAbortPaths))
	}
}

func TestAbortWaitsForAnEngineThatEndsItsRequestsOneByOne(t *testing.T) {
	const partial = `{"choices":[{"message":{"content":"Half"},"finish_reason":"abort"}]}`
	inVirtualFleet(t, "", func(f *rig) {
		aborted := make(chan struct{})
		var turns atomic.Int64
		f.add("a", func(w http.ResponseWriter, r *http.Request) {
			<-aborted
			delayed(time.Duration(turns.Add(1))*time.Second, answersJSON(partial))(w, r)
		}).route("/abort_requests", func(http.ResponseWriter, *http.Request) { close(aborted) })
		pending := f.beginMany(5, "m")
		f.want(f.ask("/abort_requests", `{}`), 200)
		for _, done := range pending {
			if r := <-done; r.text != partial || r.took > 5100*time.Millisecond {
				f.Errorf("%v, want the engine's answer without delay", r)
			}
		}
	}, with(withAbortPaths))
}

func TestAbortThatNoEngineAcceptsEndsNoRunningRequest(t *testing.T) {
	inVirtualFleet(t, "", func(f *rig) {
		f.add("a", delayed(time.Minute, chatAnswer)).route("/abort_requests", status(404))
		done := f.begin(chatPath, chat("hi"))
		f.want(f.ask("/abort_requests", `{}`), 404)
		f.want(<-done, 200, "fine")
	}, with(withAbortPaths))
}

func TestAbortFailsWhileAPeerRunsItsRequests(t *testing.T) {
	var messages [][]byte
	inVirtualFleet(t, "", func(f *rig) {
		f.add("a", staysSilent).route("/abort_requests", status(200))
		f.want(f.ask("/abort_requests", `{}`), 502, "still run")
		done := f.begin(chatPath, chat("hi"))
		for _, message := range messages { // deliver them as a peer would receive them
			f.proxy.HandleAbort(message)
			time.Sleep(50 * time.Millisecond)
		}
		f.want(<-done, 410)
	}, with(withAbortPaths), with(func(c *rigConfig) {
		c.AbortAtPeers = func(_ context.Context, message []byte) []string {
			if messages = append(messages, message); len(messages) == 1 {
				return nil
			}
			return []string{"gw-2"}
		}
	}))
}

func TestEngineKnowsARequestByTheIDInItsBody(t *testing.T) {
	viaHTTPAndPicker(t, "", func(f *rig) {
		var mu sync.Mutex
		var headers []string
		f.add("a", func(w http.ResponseWriter, r *http.Request) {
			mu.Lock()
			headers = append(headers, r.Header.Get("X-Request-Id"))
			mu.Unlock()
			delayed(time.Second, chatAnswer)(w, r)
		})
		body := withBodyID("ep-1", chat("hi"))
		first, twin := f.begin(chatPath, body), f.begin(chatPath, body)
		<-first
		<-twin
		f.atRest()
		f.ask(chatPath, body)
		f.ask(chatPath, body, "X-Request-Id", "own")
		mu.Lock()
		defer mu.Unlock()
		if headers[0] != "" || headers[1] == "" || headers[2] != "" || !strings.HasPrefix(headers[3], "own-") {
			f.Errorf("X-Request-Id was %q: want none, unless the id is in use or the client has sent that header", headers)
		}
	})
}

func TestClientWithoutSteeringRightsCannotChooseARequestID(t *testing.T) {
	inVirtualFleet(t, "", func(f *rig) {
		f.add("a", func(w http.ResponseWriter, r *http.Request) { answersJSON(saying(r.Header.Get("X-Request-Id")))(w, r) })
		if r := f.ask(chatPath, withBodyID("ep-1", chat("hi"))); !r.has(200, `"`+r.header.Get("X-Request-Id")+"-") {
			f.Errorf("the engine got the id %q", r.text)
		}
	}, with(func(c *rigConfig) { c.Steering.Mode = bodyfilter.SteeringStrip }))
}

func TestAbortByIDGivesThePartialAnswer(t *testing.T) {
	longtest.SkipIfShort(t)
	const limit = `"model":"m","request_id":"ep-17","max_tokens":30000,"ignore_eos":true`
	prompt := strings.Repeat("word ", 400)
	completion := `{` + limit + `,"prompt":"` + prompt + `"}`
	aborts := []struct{ path, body, abortPath, id string }{
		{chatPath, `{` + limit + `,"messages":[{"role":"user","content":"` + prompt + `"}]}`, "/abort_requests", "chatcmpl-ep-17"},
		{"/v1/completions", completion, "/abort_requests", "cmpl-ep-17"},
		{"/v1/completions", completion, "/abort_requests", "cmpl-ep-17-0"},
		{"/v1/completions", completion, "/abort_requests", "ep-17"},
		{
			"/inference/v1/generate", `{"model":"m","request_id":"ep-17","sampling_params":{` + limit + `},"token_ids":[` + strings.Repeat("7,", 900) + `7]}`,
			"/inference/v1/abort_requests", "generate-tokens-ep-17",
		},
	}
	for name, c := range map[string]struct {
		protocol  engine.Protocol
		ids, sent string
	}{
		"whole": {engine.NIXLPull, "d0", "plain"}, "pull": {engine.NIXLPull, "p0 d0", "P D"},
		"push": {engine.NIXLPush, "p0 d0", "P D"}, "mooncake": {engine.Mooncake, "p0 d0", "P D"},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				g := newSplitRig(t, c.protocol, c.ids, func(c *rigConfig, _ *router.Config, _ *poolConfig) { withAbortPaths(c) })
				g.await("the version", func() bool {
					_, transfer := g.facts("d0").Role()
					return c.protocol != engine.NIXLPush || !backend.PushesByRequestID(transfer)
				})
				for _, a := range aborts {
					aborted := make(chan struct{})
					g.fail(nil, []fault{func(w http.ResponseWriter, r *http.Request, e http.Handler) {
						go func() {
							defer close(aborted)
							g.await("the answer to begin", func() bool { return e.(*engine.Server).Live() > 0 })
							g.expect(200, a.abortPath, `{"request_ids":["`+a.id+`"]}`)
						}()
						e.ServeHTTP(w, r)
					}})
					text := g.expect(200, a.path, a.body)
					<-aborted
					if sent := kinds(g.settle()); !strings.Contains(text, `"finish_reason":"abort"`) || !strings.HasPrefix(sent, c.sent) {
						t.Errorf("%s aborted as %s: engines got %s, the client %.300s", a.path, a.id, sent, text)
					}
				}
			})
		})
	}
}

func withTwoConnections(_ *rigConfig, _ *router.Config, pool *poolConfig) { pool.MaxConns = 2 }

// runsUntil returns a handler that responds only after ended is closed.
func runsUntil(ended chan struct{}) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		select {
		case <-ended:
			answersJSON(`{"choices":[{"message":{"content":"Half"},"finish_reason":"abort"}]}`)(w, r)
		case <-r.Context().Done():
		}
	}
}

func TestAbortBypassesAndEndsRequestsWaitingForAConnection(t *testing.T) {
	for _, scheme := range []string{"http", "https"} {
		inVirtualFleet(t, scheme, func(f *rig) {
			f.scheme = scheme
			aborted := make(chan struct{})
			e := f.add("a", runsUntil(aborted))
			e.route("/abort_requests", func(http.ResponseWriter, *http.Request) { close(aborted) })
			var replies []<-chan reply
			for range 5 {
				replies = append(replies, f.begin(chatPath, chat("hi")))
			}
			began := time.Now()
			f.want(f.ask("/abort_requests", "{}"), 200)
			if took := time.Since(began); took > time.Second || e.served.Load() != 2 {
				f.Errorf("the abort took %v, and %d requests have reached the engine", took, e.served.Load())
			}
			for _, r := range replies[2:] {
				f.want(<-r, 410, "request_aborted")
			}
			for _, r := range replies[:2] {
				f.want(<-r, 200, "Half")
			}
		}, with(withAbortPaths), withTwoConnections)
	}
}

func TestResponseCancelBypassesTheConnectionLimit(t *testing.T) {
	inVirtualFleet(t, "", func(f *rig) {
		cancelled := make(chan struct{})
		e := f.add("a", runsUntil(cancelled))
		e.route("/v1/responses/resp_1", answersJSON(`{"id":"resp_1"}`))
		f.want(f.request(http.MethodGet, "http://gateway/v1/responses/resp_1", ""), 200)
		e.route("/v1/responses/resp_1/cancel", func(w http.ResponseWriter, r *http.Request) {
			close(cancelled)
			answersJSON(`{"id":"resp_1"}`)(w, r)
		})
		first, second := f.begin(chatPath, chat("a")), f.begin(chatPath, chat("b"))
		f.want(f.ask("/v1/responses/resp_1/cancel", ""), 200)
		<-first
		<-second
	}, withTwoConnections)
}

func TestRequestsThatWaitForAConnectionAreShown(t *testing.T) {
	for scheme, want := range map[string]string{"http": `"running":2,"waiting":3`, "https": `"running":2,"waiting":3`, "h2": `"running":5,"waiting":0`} {
		inDiagnosedFleet(t, scheme, func(d *diagnosed) {
			d.scheme = scheme
			ended := make(chan struct{})
			d.add("a", func(w http.ResponseWriter, r *http.Request) {
				<-ended
				chatAnswer(w, r)
			})
			var replies []<-chan reply
			for range 5 {
				replies = append(replies, d.begin(chatPath, chat("hi")))
			}
			time.Sleep(time.Second)
			if status := strings.Join(strings.Fields(d.get("/cluster/status")), ""); !strings.Contains(status, want) {
				d.Errorf("want %s in %s", want, status)
			}
			if scheme != "h2" {
				d.wantOnly(finding.ConnectionLimit, "a", "3 requests", "--max-connections")
			}
			close(ended)
			for _, r := range replies {
				d.want(<-r, 200)
			}
			d.wantNone(time.Second)
		}, withTwoConnections)
	}
}
