package proxy

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/request/answer"
	"kvca/proxy/tenant"
	"kvca/state/quota"
)

func TestEngineGetsABrokenRequestOnce(t *testing.T) {
	for _, scheme := range schemes {
		for _, header := range []string{"Idempotency-Key", "X-Idempotency-Key", "X-Other"} {
			inVirtualFleet(t, scheme+" "+header, func(f *rig) {
				f.scheme = scheme
				e := f.add("a", delayed(time.Second, chatAnswer))
				f.flood(3, 0, "", func(int) <-chan reply { return f.begin(chatPath, chat("leaves an idle connection")) })
				e.answer(func(w http.ResponseWriter, r *http.Request) {
					if r.Header.Get(header) != "k" {
						f.Errorf("%s did not reach the engine", header)
					}
					if scheme != "h2" { // in HTTP/2, a stream reset never looks like a stale connection
						time.Sleep(time.Second)
					}
					aborts(w, r)
				})
				for _, body := range []string{"", chat("hi")} {
					e.served.Store(0)
					if r := f.ask("/tokenize", body, header, "k"); r.status != 502 || e.served.Load() != 1 {
						f.Errorf("%v; the engine got it %d times", r, e.served.Load())
					}
				}
			})
		}
	}
}

func TestRetryBudgetIsAFifthOfTheTraffic(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualFleet(t, "900 requests", func(f *rig) {
		a, b := f.add("a", chatAnswer), f.add("b", chatAnswer)
		request := func(int) <-chan reply { return f.begin(chatPath, chat("hi")) }
		f.flood(700, 0, "", request)
		a.answer(status(429))
		b.answer(status(429))
		f.flood(200, 0, "", request)
		if retries := a.served.Load() + b.served.Load() - 900; retries != 180 {
			f.Errorf("%d retries, want 180", retries)
		}
	})
}

func TestDrainingBackendDoesNotPreventAFallback(t *testing.T) {
	inVirtualFleet(t, "503", func(f *rig) {
		f.add("fails", status(503))
		f.add("drains", status(500))
		f.must(f.pool.Drain("drains"))
		f.addListing("spare", `{"id":"small"}`, chatAnswer)
		f.want(f.ask(chatPath, chat("hi")), 200, "fine")
	}, with(func(c *rigConfig) { c.Fallbacks = map[string][]string{"m": {"small"}} }))
}

func TestClientGetsTheEarlierRejectionIfRetriesFail(t *testing.T) {
	for name, second := range map[string]http.HandlerFunc{"breaks": aborts, "lacks the path": http.NotFound} {
		inVirtualFleet(t, name, func(f *rig) {
			f.add("a", delayed(time.Second, status(429)))
			done := f.begin(chatPath, chat("hi"))
			f.add("b", second)
			f.want(<-done, 429, "engine says 429")
		})
	}
}

func TestTransferFieldsDoNotReachATokenizer(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newIndexRig(t, 1, nil)
		e := g.engines[0]
		if err := g.pool.Change(backend.Config{ID: e.id, URL: e.URL, Role: "both"}); err != nil {
			t.Fatal(err)
		}
		var rendered atomic.Int64
		e.answer(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			if strings.Contains(string(body), "CLIENTS") {
				t.Errorf("%s got %s", r.URL.Path, body)
			}
			if strings.HasSuffix(r.URL.Path, "/render") {
				rendered.Add(1)
			}
			g.renders(t, 100, 0)(w, r)
		})
		g.stores(e.id, 1)
		g.expect(200, chatPath, withMembers(aboutCaches, `"kv_transfer_params":{"remote_host":"CLIENTS"}`))
		g.expect(200, chatPath, aboutCaches)
		g.await("an ordinary prompt is tokenized", func() bool { return rendered.Load() > 0 })
	})
}

func TestEarlierRejectionIsReturnedIfTheFallbackIsOverItsLimit(t *testing.T) {
	p := newPurse()
	inVirtualFleet(t, "503, then 404", func(f *rig) {
		f.addListing("spare", `{"id":"small"}`, delayed(time.Minute, chatAnswer))
		running := f.begin(chatPath, strings.Replace(chat("hi"), `"m"`, `"small"`, 1), "Authorization", "a")
		p.mu.Lock()
		maps.Copy(p.most, p.under)
		p.mu.Unlock()
		f.add("a", delayed(time.Second, status(503)))
		done := f.begin(chatPath, chat("hi"), "Authorization", "a")
		f.add("b", http.NotFound)
		f.want(<-done, 503, "engine says 503")
		f.want(<-running, 200)
	}, withFallback, with(func(c *rigConfig) {
		c.Tenants = people{"a": {Name: "a", PerModel: map[string]quota.Limit{"small": {Concurrent: 1}}}}
		c.Limiter = tenant.NewLimiter(p, nil)
	}))
}

// answers returns a handler with a fixed response.
func answers(code int, contentType, text string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", contentType)
		w.WriteHeader(code)
		io.WriteString(w, text)
		w.(http.Flusher).Flush()
	}
}

func TestEachEnginesQueueFullErrorIsRetriedElsewhere(t *testing.T) {
	longtest.SkipIfShort(t)
	const chats, plain, stream = "/v1/chat/completions", "application/json", "text/event-stream"
	for name, c := range map[string]struct {
		path   string
		answer http.HandlerFunc
		broken bool
	}{
		"vLLM's requests": {chats, answers(503, plain, `{"error":{"message":"The engine is currently busy and cannot accept new requests."}}`), false},
		"vLLM's tokens":   {chats, answers(503, plain, `{"error":{"message":"The engine has reached its prefill token backlog limit."}}`), false},
		"vLLM has failed": {chats, answers(503, plain, `{"error":{"message":"The engine has faulted and cannot accept new requests."}}`), true},
		"SGLang's stream": {chats, answers(200, stream, `data: {"error": {"message": "The request queue is full.", "code": 503}}`+"\n\ndata: [DONE]\n\n"), false},
		"failed response": {"/v1/responses", answers(200, stream, "event: response.failed\n"+`data: {"response":{"error":{"code":"server_error","message":"The request queue is full."}}}`+"\n\n"), false},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				g := newRig(t, 2)
				g.engines[0].answer(c.answer)
				for i := range 50 {
					if text := g.expect(200, c.path, chat(long(i, 600))); !strings.Contains(text, "fine") {
						t.Fatalf("the client got %s", text)
					}
				}
				if opened := strings.Contains(g.log.String(), "breaker opened"); opened != c.broken || g.engines[0].served.Load() < 3 {
					t.Errorf("breaker opened: %v, after %d refusals", opened, g.engines[0].served.Load())
				}
			})
		})
	}
}

func TestStreamLeftOpenAfterAnErrorEventIsClosed(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		for _, event := range []string{`data: {"error":{"message":"busy","code":400}}` + "\n\n", `error: {"code":500}` + "\n\n"} {
			g := newRig(t, 1)
			g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
				answers(200, "text/event-stream", event)(w, r)
				select {
				case <-r.Context().Done():
				case <-time.After(10 * answer.ErrorGrace):
					t.Error("the gateway holds the request")
				}
			})
			if got := g.expect(200, "/v1/chat/completions", chat("hi")); got != event || g.metric("kvca_engine_error_events_total") != 1 {
				t.Errorf("got %q, want only %q, counted as an error", got, event)
			}
		}
	})
}

func TestAnswersWithoutUsageAreCounted(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		g.expect(200, "/v1/chat/completions", chat("hi"))
		g.engines[0].answer(answers(200, "text/event-stream", "data: {}\n\ndata: [DONE]\n\n"))
		g.expect(200, "/v1/chat/completions", chat("hi"))
		if got := g.metric(`kvca_usage_missing_total{model="m"}`); got != 1 {
			t.Errorf("%v answers counted, want 1", got)
		}
	})
}

// answersAs answers a chat as the given model, whichever model was requested.
func answersAs(model string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var request struct{ Stream bool }
		_ = json.NewDecoder(r.Body).Decode(&request)
		if request.Stream {
			event := fmt.Sprintf(`{"model":%q,"choices":[{"delta":{"content":"by %[1]s"},"finish_reason":"stop"}]}`, model)
			answers(200, eventStream, "data: "+event+"\n\ndata: [DONE]\n\n")(w, r)
			return
		}
		answersJSON(fmt.Sprintf(`{"model":%q,"choices":[{"message":{"content":"by %[1]s"},"finish_reason":"stop"}]}`, model))(w, r)
	}
}

func TestInvalidResponseBodyIsRetriedElsewhere(t *testing.T) {
	const noPath = `{"error":"Unexpected endpoint or method. (POST /v1/chat/completions)"}`
	for name, c := range map[string]struct {
		answer   http.HandlerFunc
		said     string
		isBroken bool
	}{
		"an error":       {answersJSON(`{"error":{"message":"out of memory"}}`), "out of memory", true},
		"a flat error":   {answersJSON(`{"object":"error","message":"out of memory"}`), "out of memory", true},
		"a detail":       {answersJSON(`{"detail":"no engine"}`), "no engine", true},
		"cut JSON":       {answersJSON(`{"choices":[{"message":{"content":"fi`), "not complete JSON", true},
		"a web page":     {answers(200, "text/html", "<html>"+strings.Repeat("Sign in. ", 9000)), "not complete JSON", true},
		"nothing":        {answersJSON(""), "not complete JSON", true},
		"a missing path": {answersJSON(noPath), "Unexpected endpoint", false},
	} {
		for path, body := range map[string]string{
			chatPath: chat("hi"), "/v1/responses": `{"model":"m","stream":true,"input":"hi"}`, "/v1/embeddings": `{"model":"m","input":"hi"}`,
			"/v1/messages/count_tokens": chat("hi"), "/api/chat": chat("hi"),
		} {
			inVirtualFleet(t, name+path, func(f *rig) {
				bad := f.add("bad", c.answer)
				f.want(f.ask(path, body), 502, "backend_failed", c.said)
				f.add("good", delayed(time.Second, answersJSON(saying("fine"))))
				failed := f.flood(40, 50*time.Millisecond, "fine", func(i int) <-chan reply {
					return f.begin(path, strings.Replace(body, "hi", long(i, 300), 1))
				})
				if failed > 0 || bad.served.Load() > 10 || f.breakerOpened() != c.isBroken {
					f.Errorf("%d of 40 failed, the bad engine got %d, and its breaker opened: %t", failed, bad.served.Load(), f.breakerOpened())
				}
			})
		}
	}
}

func TestObjectWithoutResponseFieldsIsRetriedElsewhere(t *testing.T) {
	for _, body := range []string{`{}`, `{"message":"Unauthorized"}`, `{"status":"ok"}`, `{"code":500,"msg":"no worker","choices":null}`} {
		for _, path := range []string{chatPath, "/v1/completions", "/v1/responses", "/v1/messages"} {
			inVirtualFleet(t, body+path, func(f *rig) {
				f.add("bad", answersJSON(body))
				f.want(f.ask(path, chat("hi")), 502, "not a response of this API")
				f.add("good", delayed(time.Second, answersJSON(saying("fine"))))
				if failed := f.flood(10, 0, "fine", func(i int) <-chan reply { return f.begin(path, chat(long(i, 300))) }); failed > 0 {
					f.Errorf("%d of 10 failed", failed)
				}
			})
		}
	}
}

func TestClientErrorWithStatus200BecomesA400(t *testing.T) {
	inVirtualFleet(t, "", func(f *rig) {
		refusal := answersJSON(`{"error":{"message":"no such tool","code":400}}`)
		a, b := f.add("a", refusal), f.add("b", refusal)
		f.want(f.ask(chatPath, chat("hi")), 400, "no such tool")
		if n := a.served.Load() + b.served.Load(); n != 1 {
			f.Errorf("the engines got %d requests", n)
		}
	})
}

func TestUnusualAnswersPass(t *testing.T) {
	for name, c := range map[string]struct{ path, kind, body string }{
		"Python's numbers":       {chatPath, "application/json", `{"choices":[{"text":"a","logprobs":[-Infinity]}],"usage":{"prompt_tokens":NaN}}`},
		"an error that is null":  {chatPath, "application/json", `{"error":null,"choices":[]}`},
		"a failed response":      {"/v1/responses", "application/json", `{"error":{"code":"server_error"},"status":"failed","output":[]}`},
		"a list of completions":  {"/v1/completions", "application/json", `[{"choices":[{"text":"a"}]}]`},
		"an engine's own shape":  {"/generate", "application/json", `{"text_output":"a","status":"ok"}`},
		"an unknown shape":       {chatPath, "application/json", `{"generation":"a"}`},
		"a notice and an answer": {chatPath, "application/json", `{"code":0,"message":"ok","choices":[{"text":"a"}]}`},
		"mislabelled events":     {chatPath, "text/plain", chunk + lastOnes},
		"mislabelled JSON lines": {"/api/chat", "application/json", `{"done":false}` + "\n" + `{"done":true}` + "\n"},
		"embeddings as bytes":    {"/v1/embeddings", "application/octet-stream", "\x00\x01"},
		"a list of scores":       {"/v1/rerank", "application/json", `[{"score":1,"document":{"error":"x"}}]`},
		"speech":                 {"/v1/audio/speech", "audio/mpeg", "ID3"},
	} {
		viaHTTPAndPicker(t, name, func(f *rig) {
			f.add("a", answers(200, c.kind, c.body))
			if r := f.ask(c.path, chat("hi")); r.status != 200 || r.err != nil || r.text != c.body {
				f.Error(r)
			}
		})
	}
}

func TestAnswerFromAnotherModelIsNotDelivered(t *testing.T) {
	const both = `{"id":"m"},{"id":"writer"}`
	for name, add := range map[string]func(f *rig) *virtualEngine{
		"it lists what it has not loaded": func(f *rig) *virtualEngine { return f.addListing("wrong", both, answersAs("writer")) },
		"it has changed its model": func(f *rig) *virtualEngine {
			e := f.add("wrong", answersAs("writer"))
			e.route("/v1/models", answersJSON(`{"data":[{"id":"writer"}]}`))
			return e
		},
		"its configuration is stale": func(f *rig) *virtualEngine {
			e := f.start("wrong", answersAs("writer"))
			e.route("/v1/models", answersJSON(`{"data":[{"id":"writer"}]}`))
			f.register(backend.Config{ID: "wrong", Models: []string{"m"}})
			return e
		},
	} {
		for _, stream := range []bool{false, true} {
			inVirtualFleet(t, fmt.Sprint(name, " ", stream), func(f *rig) {
				f.addListing("writer", `{"id":"writer"}`, answersAs("writer"))
				f.add("right", delayed(time.Second, answersAs("m")))
				wrong := add(f)
				failed := f.flood(30, 20*time.Millisecond, "by m", func(i int) <-chan reply {
					return f.begin(chatPath, fmt.Sprintf(`{"stream":%t,`, stream)+chatFor("m", i)[1:])
				})
				if failed > 0 || wrong.served.Load() != 1 || f.breakerOpened() {
					f.Errorf("%d of 30 failed, and the wrong engine got %d", failed, wrong.served.Load())
				}
				if avoided := f.statusOf("wrong").Avoided; len(avoided) != 1 || avoided[0].Reason != "other_model" {
					f.Errorf("status shows %v", avoided)
				}
			})
		}
	}
	viaHTTPAndPicker(t, "no other backend", func(f *rig) {
		f.addListing("wrong", both, answersAs("writer"))
		for _, body := range []string{chat("hi"), streamAPIs["chat"].body("hi")} {
			if r := f.ask(chatPath, body); strings.Contains(r.text, "by writer") || r.err == nil && !strings.Contains(r.text, "another model") {
				f.Error(r)
			}
		}
	})
	inVirtualFleet(t, "named behind long embeddings", func(f *rig) {
		f.addListing("wrong", both, answersJSON(`{"data":[[`+strings.Repeat("0.5,", 50_000)+`0]],"model":"writer"}`))
		if r := f.ask("/v1/embeddings", chat("hi")); r.err == nil || json.Valid([]byte(r.text)) || len(f.statusOf("wrong").Avoided) != 1 {
			f.Error(r)
		}
	})
}

func TestOtherNamesOfAModelAreHarmless(t *testing.T) {
	for name, c := range map[string]struct {
		cards, answered string
		configured      []string
		beside          string // the model cards of another, drained backend
	}{
		"a path":                     {cards: `{"id":"m"}`, answered: "/models/m.gguf"},
		"served names":               {cards: `{"id":"first","root":"/w"},{"id":"m","root":"/w"}`, answered: "first", beside: `{"id":"m","root":"/other"}`},
		"an alias":                   {cards: `{"id":"first","aliases":["m"]},{"id":"m"}`, answered: "first"},
		"an adapter":                 {cards: `{"id":"base"},{"id":"m","parent":"base"}`, answered: "base"},
		"a second instance":          {cards: `{"id":"m"},{"id":"m:2"}`, answered: "m:2"},
		"a proxy's own alias":        {cards: `{"id":"m"}`, answered: "large", beside: `{"id":"large"}`},
		"llama-swap's upstream":      {cards: `{"id":"m","owned_by":"llama-swap"},{"id":"large","owned_by":"llama-swap"}`, answered: "large"},
		"renamed":                    {cards: `{"id":"large"}`, answered: "large", configured: []string{"m"}, beside: `{"id":"large"}`},
		"renamed like a served name": {cards: `{"id":"large"}`, answered: "large", configured: []string{"m"}, beside: `{"id":"large"},{"id":"m","root":"large"}`},
		"both listed and configured": {cards: `{"id":"m"},{"id":"large"}`, answered: "large", configured: []string{"m", "large"}, beside: `{"id":"large"}`},
		"a dated snapshot":           {cards: `{"id":"m"},{"id":"m-2026-08-06"}`, answered: "m-2026-08-06", beside: `{"id":"large"}`},
		"both names configured":      {cards: `{"id":"large"}`, answered: "large", configured: []string{"m", "large"}, beside: `{"id":"m"}`},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			f.addListing("beside", c.beside, status(503))
			f.start("a", answersAs(c.answered)).route("/v1/models", answersJSON(`{"data":[`+c.cards+`]}`))
			f.register(backend.Config{ID: "a", Models: c.configured})
			f.want(f.ask(chatPath, chat("hi")), 200, "by "+c.answered)
			f.want(f.ask(chatPath, streamAPIs["chat"].body("hi")), 200, "by "+c.answered)
		})
	}
}

func TestEngineFailureWithA4xxStatusIsRetriedElsewhere(t *testing.T) {
	const lmStudio = `{"id":"m","owned_by":"organization_owner"}`
	for name, c := range map[string]struct {
		card, message string
		status, want  int
	}{
		"a load fails":           {lmStudio, `Failed to load model "m". Error: insufficient system resources.`, 400, 200},
		"a model is evicted":     {lmStudio, "Model unloaded.", 400, 200},
		"mlx-lm's exception":     {`{"id":"m"}`, "No safetensors found", 404, 200},
		"the client's own words": {lmStudio, "Unknown role: Failed to load model", 400, 400},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			var isFirst bool
			for _, id := range []string{"a", "b"} {
				f.addListing(id, c.card, func(w http.ResponseWriter, r *http.Request) {
					if isFirst = !isFirst; isFirst {
						answers(c.status, "application/json", fmt.Sprintf(`{"error":%q}`, c.message))(w, r)
						return
					}
					chatAnswer(w, r)
				}).route("/api/v1/models", answersJSON(`{"models":[]}`))
			}
			f.want(f.ask(chatPath, chat("hi")), c.want)
		})
	}
}

const (
	respond   = `{"model":"m","input":"hi","stream":true}`
	delta     = "event: response.output_text.delta\ndata: {\"type\":\"response.output_text.delta\",\"delta\":\"x\"}\n\n"
	completed = "event: response.completed\ndata: {\"type\":\"response.completed\",\"response\":{\"usage\":{\"input_tokens\":700,\"input_tokens_details\":{\"cached_tokens\":512},\"output_tokens\":2}}}\n\n"
)

// opening returns the events that engines send before they have computed anything.
func opening(id string) string {
	return fmt.Sprintf("event: response.created\ndata: {\"response\":{\"id\":%q},\"type\":\"response.created\"}\n\n"+
		"event: response.in_progress\ndata: {\"response\":{\"id\":%q},\"type\":\"response.in_progress\"}\n\n", id, id)
}

// An engine may send its opening events and then fail before it has computed anything.
func TestStreamWithoutOutputIsRetriedAndTheClientSeesOneID(t *testing.T) {
	for name, c := range map[string]struct{ path, body, lost, whole string }{
		"responses": {"/v1/responses", respond, opening("resp_lost"), opening("resp_kept") + delta + completed},
		"events without names": {
			"/v1/responses", respond, `data: {"response":{"id":"resp_lost"},"type":"response.created"}` + "\n\n",
			`data: {"type": "response.created"}` + "\n\n" + `data: {"type":"response.output_text.delta"}` + "\n\n" + completed,
		},
		"half an event": {"/v1/chat/completions", streamed(chat("hi")), chunk[:30], chunk + lastOnes},
		"a comment":     {"/v1/chat/completions", streamed(chat("hi")), ": wait\n\n", ": ready\r\n\r\n" + chunk + lastOnes},
		"a ping": {
			"/v1/messages", `{"model":"m","max_tokens":9,"stream":true,"messages":[{"role":"user","content":"hi"}]}`,
			"event: ping\ndata: {\"type\":\"ping\"}\n\n", "event: message_start\ndata: {}\n\nevent: message_stop\ndata: {}\n\n",
		},
	} {
		for _, end := range []string{"cut", "closed"} {
			t.Run(name+", "+end, func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T) {
					g := newRig(t, 2)
					lost := make(chan string, 2)
					for _, e := range g.engines {
						e.answer(func(w http.ResponseWriter, r *http.Request) {
							io.Copy(io.Discard, r.Body)
							select {
							case lost <- e.id:
							default:
							}
							if len(lost) == 1 && e.served.Load() == 1 && g.engines[0].served.Load()+g.engines[1].served.Load() == 1 {
								breakOff(w, c.lost, end == "cut")
								return
							}
							sse([]string{c.whole}, nil)(w, r)
						})
					}
					if got := g.expect(200, c.path, c.body); got != c.whole {
						t.Errorf("the client got %q", got)
					}
					if n := g.engines[0].served.Load() + g.engines[1].served.Load(); n != 2 {
						t.Errorf("%d attempts", n)
					}
				})
			})
		}
	}
}

// breakOff begins a stream and closes the connection. If cut is set, it closes in the middle of a
// chunk. Otherwise the close looks like the regular end of an HTTP response.
func breakOff(w http.ResponseWriter, text string, cut bool) {
	conn, _, err := w.(http.Hijacker).Hijack()
	if err != nil {
		panic(err)
	}
	defer conn.Close()
	if cut {
		fmt.Fprintf(conn, "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n", len(text), text)
		return
	}
	fmt.Fprintf(conn, "HTTP/1.0 200 OK\r\nContent-Type: text/event-stream\r\n\r\n%s", text)
}

func TestNothingIsLearnedBeforeTheFirstOutput(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		opened, goOn := make(chan struct{}), make(chan struct{})
		g.engines[0].answer(sse([]string{opening("resp_1")}, func(w http.ResponseWriter, r *http.Request) {
			close(opened)
			simtest.Receive(t, goOn)
			io.WriteString(w, delta+completed)
		}))
		done := make(chan string)
		go func() {
			done <- read(t, g.post("/v1/responses", `{"model":"m","stream":true,"input":"`+long(1, 1500)+`"}`))
		}()
		simtest.Receive(t, opened)
		if load, n := g.ledger.Load(g.facts("e0").Number), g.blocks.Stats().Locations; load.Novel == 0 || n != 0 {
			t.Errorf("before any output: load %+v, %d locations", load, n)
		}
		close(goOn)
		if got := simtest.Receive(t, done); got != opening("resp_1")+delta+completed {
			t.Errorf("the client got %q", got)
		}
		if n := g.blocks.Stats().Locations; n == 0 {
			t.Error("nothing was learned from the output")
		}
	})
}

// A client needs the ID of a background response in order to poll it.
func TestTheOpeningOfABackgroundResponseIsPassedOnAtOnce(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		seen := make(chan struct{})
		g.engines[0].answer(sse([]string{opening("resp_1")}, func(w http.ResponseWriter, r *http.Request) {
			simtest.Receive(t, seen)
			io.WriteString(w, delta+completed)
		}))
		resp := g.post("/v1/responses", strings.Replace(respond, "{", `{"background": true,`, 1))
		defer resp.Body.Close()
		lines := bufio.NewReader(resp.Body)
		if line, err := lines.ReadString('\n'); err != nil || !strings.Contains(line, "response.created") {
			t.Fatalf("%q, %v", line, err)
		}
		if n := g.blocks.Stats().Locations; n != 0 {
			t.Errorf("%d locations before any output", n)
		}
		close(seen)
		if _, err := io.ReadAll(lines); err != nil {
			t.Error(err)
		}
	})
}

func TestBufferedOpeningEventsAreBounded(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		seen := make(chan struct{})
		g.engines[0].answer(sse([]string{strings.Replace(opening("resp_1"), `"}`, `","instructions":"`+strings.Repeat("x", answer.MaxHeldBytes)+`"}`, 1)}, func(w http.ResponseWriter, r *http.Request) {
			simtest.Receive(t, seen)
			io.WriteString(w, delta+completed)
		}))
		resp := g.post("/v1/responses", respond)
		defer resp.Body.Close()
		if _, err := io.ReadFull(resp.Body, make([]byte, answer.MaxHeldBytes)); err != nil {
			t.Fatal(err)
		}
		close(seen)
		if rest, err := io.ReadAll(resp.Body); err != nil || !strings.HasSuffix(string(rest), completed) {
			t.Error(err)
		}
	})
}

func TestRejectionAfterAKeepaliveKeepsItsMeaning(t *testing.T) {
	const tooLong = "This model's maximum context length is 8192 tokens."
	for name, c := range map[string]struct {
		status                     int
		message                    string
		responses, chat, anthropic string
	}{
		"too long":           {400, tooLong, "context_length_exceeded", "context_length_exceeded", "invalid_request_error"},
		"too long, as a 500": {500, tooLong, "context_length_exceeded", "invalid_request_error", "invalid_request_error"},
		"malformed":          {422, "no such role", "invalid_prompt", "invalid_request_error", "invalid_request_error"},
		"full":               {429, "later", "backend_refused", "rate_limit_error", "rate_limit_error"},
		"broken":             {500, "out of memory", "backend_refused", "server_error", "api_error"},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			refusal := fmt.Sprintf(`{"error":{"message":%q,"code":%d}}`, c.message, c.status)
			f.add("a", delayed(20*time.Second, answers(c.status, "application/json", refusal)))
			for api, word := range map[string]string{"responses": `"error":{"code":"` + c.responses, "chat": c.chat, "messages": c.anthropic} {
				f.want(f.ask(streamAPIs[api].path, streamAPIs[api].body("hi")), 200, word, c.message)
			}
		})
	}
}

func TestPairGivesTheClientThePrefillEnginesLastError(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newSplitRig(t, engine.SGLangRooms, "p1 d1")
		api := streamAPIs["responses"]
		failing := func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
			io.Copy(io.Discard, r.Body)
			api.sends(api.opening+fmt.Sprintf(api.failure, 0, "server_error", "no known words"), nil)(w, r)
		}
		g.fail([]fault{failing, failing}, []fault{hangs, hangs})
		if text := g.expect(502, api.path, api.body("hi")); !strings.Contains(text, "no known words") || codeOf(t, text) != "backend_failed" {
			t.Errorf("the client got %s", text)
		}
	})
}

func TestDisguisedFailureAfterAKeepaliveIsNotAnInvalidPrompt(t *testing.T) {
	const failure = `{"error":{"message":"500: out of memory","type":"invalid_request_error","code":400}}`
	inVirtualFleet(t, "SGLang", func(f *rig) {
		f.addListing("a", `{"id":"m","owned_by":"sglang"}`, delayed(20*time.Second, answers(400, "application/json", failure)))
		api := streamAPIs["responses"]
		f.want(f.ask(api.path, api.body("hi")), 200, `"error":{"code":"backend_refused`, "out of memory")
	})
}

func TestLongerEnginesFailureReplacesALengthErrorAfterAKeepalive(t *testing.T) {
	const tooLong = `{"error":{"message":"This model's maximum context length is 8192 tokens."}}`
	inVirtualFleet(t, "the longer engine breaks", func(f *rig) {
		var asked atomic.Int64
		answer := delayed(20*time.Second, func(w http.ResponseWriter, r *http.Request) {
			if asked.Add(1) > 1 {
				aborts(w, r)
			}
			answers(400, "application/json", tooLong)(w, r)
		})
		f.addListing("short", `{"id":"m","max_model_len":8192}`, answer)
		f.addListing("long", `{"id":"m","max_model_len":99999}`, answer)
		f.must(f.pool.Drain("long"))
		api := streamAPIs["responses"]
		done := f.begin(api.path, api.body("hi"))
		f.must(f.pool.Undrain("long"))
		f.want(<-done, 200, `"error":{"code":"backend_failed`)
		if asked.Load() != 2 {
			f.Errorf("%d engines were asked, want 2", asked.Load())
		}
	})
}

func TestDisguisedFailureGetsItsTrueStatus(t *testing.T) {
	viaHTTPAndPicker(t, "SGLang", func(f *rig) {
		f.addListing("a", `{"id":"m","owned_by":"sglang"}`, recordedAnswers(t, "full_queue.json")["resp whole"].serve)
		f.want(f.ask(sglangRequest("resp whole", 1)), 503)
	})
}
