package proxy

import (
	"compress/flate"
	"compress/gzip"
	"compress/zlib"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/kvindex/kvlookup"
	"kvca/proxy/request/retry"
	"kvca/proxy/status/observe"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/state/quota"
)

func TestBodyAndHeadersPassByteForByte(t *testing.T) {
	g := newRig(t, 1, onLoopback)
	body := "{ \"model\":\t\"m\", \"n\":null,\"seed\":9007199254740993 ,\"x\":1.0e0,\"messages\":[{\"role\":\"user\",\"content\":\"\\u00e4\\/\",\"foo\":{\"b\":1,\"a\":[ ]}}],\"user\":\"u\",\"vllm_xargs\":{\"k\":\"v\"}}\n"
	var got string
	var header http.Header
	var target string
	g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
		b, _ := io.ReadAll(r.Body)
		got, header, target = string(b), r.Header.Clone(), r.RequestURI
		w.Header().Set("X-Engine", "yes")
		w.Header().Set("Connection", "X-Hop")
		w.Header().Set("X-Hop", "secret")
		io.WriteString(w, saying("answer"))
	})
	resp := g.post("/v1/chat/completions?a=%2F&b=c", body, "X-Custom", "kept", "Traceparent", "00-1-2-01",
		"Connection", "X-Drop", "X-Drop", "1", "X-Gateway-Priority", "0", "X-Forwarded-For", "6.6.6.6", "Authorization", "Bearer k", "X-Request-Id", "mine-1", "Cookie", "of=another")
	if answer := read(t, resp); answer != saying("answer") {
		t.Errorf("answer %q", answer)
	}
	if got != body {
		t.Errorf("the body changed:\n got %q\nwant %q", got, body)
	}
	if target != "/v1/chat/completions?a=%2F&b=c" {
		t.Errorf("target %q", target)
	}
	for name, want := range map[string]string{
		"X-Custom": "kept", "Traceparent": "00-1-2-01", "Authorization": "Bearer k", "Cookie": "",
		"X-Drop": "", "Connection": "", "X-Gateway-Priority": "", "X-Forwarded-For": "127.0.0.1", "X-Forwarded-Proto": "http",
	} {
		if header.Get(name) != want {
			t.Errorf("header %s reached the engine as %q, want %q", name, header.Get(name), want)
		}
	}
	if resp.Header.Get("X-Engine") != "yes" || resp.Header.Get("X-Hop") != "" || resp.Header.Get("X-Request-Id") != "mine-1" {
		t.Errorf("the answer's headers are %v", resp.Header)
	}
}

// vLLM uses X-Request-Id as its own request ID, and two running requests must not share an ID.
func TestEachAttemptHasItsOwnRequestID(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		b := new(book)
		g := newRig(t, 2, with(func(c *rigConfig) {
			c.Observers = []observe.Observer{b}
			c.Tenants = people{"a": {Name: "a"}, "us": {Name: "us", Trusted: true}}
		}))
		var mu sync.Mutex
		var ids []string
		for _, e := range g.engines {
			e.answer(func(w http.ResponseWriter, r *http.Request) {
				mu.Lock()
				defer mu.Unlock()
				if ids = append(ids, r.Header.Get("X-Request-Id")); len(ids) == 1 {
					w.WriteHeader(http.StatusServiceUnavailable)
					return
				}
				chatAnswer(w, r)
			})
		}
		for i, key := range []string{"a", "a", "us"} {
			resp := g.post("/v1/chat/completions", chat("hi"), "Authorization", "Bearer "+key, "X-Request-Id", "mine")
			if read(t, resp); resp.StatusCode != 200 || resp.Header.Get("X-Request-Id") != "mine" || b.last(g, i+1).ID != "mine" {
				t.Errorf("request %d: %d, id %q in the answer, %q in logs", i, resp.StatusCode, resp.Header.Get("X-Request-Id"), b.last(g, i+1).ID)
			}
		}
		mu.Lock()
		defer mu.Unlock()
		// A trusted client's ID is unchanged, since it may use one ID for a request on two engines.
		if len(ids) != 4 || ids[3] != "mine" {
			t.Fatalf("the engines got %q", ids)
		}
		slices.Sort(ids[:3])
		if len(slices.Compact(ids[:3])) != 3 || !strings.HasPrefix(ids[0], "mine-") || !strings.HasPrefix(ids[2], "mine-") {
			t.Errorf("the engines got %q, want three that differ and begin with the client's", ids)
		}
	})
}

func TestForwardedHeadersOfATrustedProxyAreKept(t *testing.T) {
	g := newRig(t, 1, onLoopback, func(c *rigConfig, _ *router.Config, _ *poolConfig) { c.TrustedProxies = prefixes("127.0.0.0/8") })
	var header http.Header
	g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) { header = r.Header.Clone(); chatAnswer(w, r) })
	g.expect(200, "/v1/chat/completions", chat("hi"), "X-Forwarded-For", "6.6.6.6", "X-Forwarded-Proto", "https")
	if got := header.Get("X-Forwarded-For") + " " + header.Get("X-Forwarded-Proto"); got != "6.6.6.6, 127.0.0.1 https" {
		t.Errorf("forwarded as %q", got)
	}
}

// Each follow-up must go to the backend that served the previous turn, and no backend may get much
// more than its share. Other routers use an affinity table for this. The test runs with and without
// a system prompt that all conversations share.
func TestFollowUpsStayAndLoadSpreads(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, c := range []struct {
		name   string
		shared string
		turn   int // bytes
		most   float64
	}{{"nothing shared", "", 800, 1.1}, {"4 kB shared, short turns", long(0, 4096), 300, 1.25}} {
		t.Run(c.name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) { checkAffinityAndSpread(t, c.shared, c.turn, c.most) })
		})
	}
}

// checkAffinityAndSpread needs virtual time. On a busy machine some engines would answer sooner,
// and rightly get more requests.
func checkAffinityAndSpread(t *testing.T, shared string, turnBytes int, mostOverMean float64) {
	g := newRig(t, 4)
	for _, e := range g.engines {
		e.answer(func(w http.ResponseWriter, r *http.Request) {
			time.Sleep(30 * time.Millisecond) // the engine's work
			chatAnswer(w, r)
		})
	}
	const conversations, turns = 400, 5
	var kept atomic.Int64
	var workers sync.WaitGroup
	queue := make(chan int)
	for range 32 {
		workers.Go(func() {
			for i := range queue {
				kept.Add(int64(g.converse(i, turns, shared, turnBytes)))
			}
		})
	}
	for i := range conversations {
		queue <- i
	}
	close(queue)
	workers.Wait()
	if share := float64(kept.Load()) / (conversations * (turns - 1)); share < 0.98 {
		t.Errorf("%.3f of the follow-ups stayed, want 0.98 or more", share)
	}
	counts := []int64{}
	for _, e := range g.engines {
		counts = append(counts, e.served.Load())
	}
	if most := float64(slices.Max(counts)) / (conversations * turns / 4); most > mostOverMean {
		t.Errorf("max/mean %.2f, want at most %.2f: %v", most, mostOverMean, counts)
	}
}

// converse runs one conversation, and counts the turns that went to the previous turn's backend.
func (g *rig) converse(seed, turns int, shared string, turnBytes int) (kept int) {
	var history []string
	last := ""
	for turn := range turns {
		history = append(history, shared+long(seed*100+turn, turnBytes))
		shared = ""
		resp, err := g.try("/v1/chat/completions", chat(history...))
		if err != nil {
			g.Errorf("turn %d: %v", turn, err)
			return kept
		}
		read(g, resp)
		at := resp.Header.Get("X-KVCA-Backend")
		if at == last {
			kept++
		}
		last = at
		history = append(history, "fine")
	}
	return kept
}

func TestLightLoadSpreadsEvenly(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, text := range map[string]func(int) string{
		"different":          func(i int) string { return long(i, 2000) },
		"one short question": func(int) string { return "hi" },
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				g := newRig(t, 4)
				for i := range 200 {
					g.expect(200, "/v1/chat/completions", chat(text(i)))
				}
				for _, e := range g.engines {
					if n := e.served.Load(); n < 25 || n > 80 {
						t.Errorf("%s served %d of 200 requests that came one at a time", e.id, n)
					}
				}
			})
		})
	}
}

func TestA500OfEveryEngineIsTriedTwice(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 4)
		total := 0
		for _, e := range g.engines {
			e.answer(status(500))
		}
		text := g.expect(500, "/v1/chat/completions", chat(long(1, 2000)))
		for _, e := range g.engines {
			total += int(e.served.Load())
		}
		if total != 2 || !strings.Contains(text, "engine says 500") {
			t.Errorf("a 500 took %d attempts; answer %s", total, text)
		}
		if n := g.blocks.Stats().Locations; n != 0 {
			t.Errorf("%d locations were learned from an error", n)
		}
	})
}

func TestRejectionsAreRetriedWithoutTheClientNoticing(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, fault := range map[string]http.HandlerFunc{
		"closed before headers": hangUp,
		"502":                   status(502), "503": status(503), "504": status(504), "429": status(429),
		"headers, then nothing": func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			w.Header().Set("Content-Type", "text/event-stream")
			http.NewResponseController(w).Flush()
			panic(http.ErrAbortHandler)
		},
	} {
		t.Run(name, func(t *testing.T) {
			g := newRig(t, 4, onLoopback)
			g.engines[2].answer(fault)
			for i := range 40 {
				g.expect(200, "/v1/chat/completions", chat(long(i, 1000)))
			}
			if g.engines[2].served.Load() == 0 {
				t.Error("the faulty backend was never asked: the test shows nothing")
			}
		})
	}
}

// Overload must not take engines out of service, which would overload the others even more.
func TestFullQueuesOpenNoBreaker(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 4)
		full := func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(http.StatusServiceUnavailable)
			io.WriteString(w, `{"object":"error","message":"The request queue is full.","type":"SERVICE_UNAVAILABLE","code":503}`)
		}
		for _, e := range g.engines {
			e.answer(full)
		}
		for i := range 20 {
			if text := g.expect(503, "/v1/chat/completions", chat(long(i, 600))); !strings.Contains(text, "queue is full") {
				t.Errorf("the client isn't told: %s", text)
			}
		}
		for _, e := range g.engines {
			if s := g.facts(e.id).Standing(); s != fleet.Available || e.served.Load() == 0 {
				t.Errorf("%s is %v after %d answers that its queue is full", e.id, s, e.served.Load())
			}
		}
	})
}

// One engine is older and lacks a path. No client may get its 404.
func TestAPathThatSomeEnginesLackIsServedByTheOthers(t *testing.T) {
	longtest.SkipIfShort(t)
	const message = `{"model":"m","max_tokens":9,"messages":[{"role":"user","content":"hi %d"}]}`
	for name, refusal := range map[string]string{"FastAPI": `{"detail":"Not Found"}`, "Go": "404 page not found\n", "axum": "", "llama.cpp": `{"error":{"code":404,"message":"File Not Found","type":"not_found_error"}}`} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				g := newRig(t, 3)
				g.engines[1].answer(func(w http.ResponseWriter, r *http.Request) {
					if r.URL.Path != "/v1/messages" {
						chatAnswer(w, r)
						return
					}
					w.WriteHeader(http.StatusNotFound)
					io.WriteString(w, refusal)
				})
				for i := range 40 {
					g.expect(200, "/v1/messages", fmt.Sprintf(message, i))
				}
				if n := g.engines[1].served.Load(); n != 1 {
					t.Errorf("the engine without the path was asked %d times, want once a minute", n)
				}
				for i := range 40 {
					g.expect(200, "/v1/chat/completions", chat(long(i, 1000)))
				}
				if g.engines[1].served.Load() == 1 {
					t.Error("it gets no requests for paths that it has")
				}
			})
		})
	}
	g := newRig(t, 2, onLoopback)
	for _, e := range g.engines {
		e.answer(func(w http.ResponseWriter, r *http.Request) { http.NotFound(w, r) })
	}
	for range 3 {
		if text := g.expect(404, "/v1/messages", fmt.Sprintf(message, 0)); !strings.Contains(text, "404 page not found") {
			t.Errorf("where none has it, the client reads %s", text)
		}
	}
}

func TestRequestThatCrashesEnginesIsStoppedAtTheSecond(t *testing.T) {
	g := newRig(t, 4, onLoopback)
	for _, e := range g.engines {
		e.answer(hangUp)
	}
	g.expect(502, "/v1/chat/completions", chat("kill"))
	var asked int64
	for _, e := range g.engines {
		asked += e.served.Load()
	}
	if asked != 2 {
		t.Errorf("it was sent to %d engines, want 2", asked)
	}
}

func TestABackendThatRefusesConnectionsIsNotAskedAgain(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 3)
		g.engines[1].Close()
		for i := range 40 {
			g.expect(200, "/v1/chat/completions", chat(long(i, 1000)))
		}
		if s := g.facts("e1").Standing(); s == fleet.Available {
			t.Error("a backend that refuses connections is still available")
		}
	})
}

func TestTheLastRefusalIsPassedOn(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 2)
		for _, e := range g.engines {
			e.answer(status(429))
		}
		text := g.expect(429, "/v1/chat/completions", chat("hi"))
		if !strings.Contains(text, "engine says 429") {
			t.Errorf("answer %s", text)
		}
		if g.engines[0].served.Load() != 1 || g.engines[1].served.Load() != 1 {
			t.Errorf("asked %d and %d times", g.engines[0].served.Load(), g.engines[1].served.Load())
		}
	})
}

func TestClientErrorsEjectNobody(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 2)
		for _, e := range g.engines {
			e.answer(status(400))
		}
		for range 100 {
			g.expect(400, "/v1/chat/completions", chat("hi"))
		}
		for _, e := range g.engines {
			e.answer(chatAnswer)
			if s := g.facts(e.id).Standing(); s != fleet.Available {
				t.Errorf("%s is %v after client errors", e.id, s)
			}
		}
		g.expect(200, "/v1/chat/completions", chat("hi"))
	})
}

func TestTheFirstRequestAfterAnOutageIsServed(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 2)
		for _, e := range g.engines {
			e.answer(status(503))
		}
		for i := range 20 {
			g.expect(503, "/v1/chat/completions", chat(long(i, 600)))
		}
		for _, e := range g.engines {
			e.answer(chatAnswer)
		}
		for i := range 40 {
			g.expect(200, "/v1/chat/completions", chat(long(100+i, 600)))
		}
	})
}

func TestRetriesStayInTheirBudget(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 2)
		for _, e := range g.engines {
			e.answer(status(429)) // 429 does not open the circuit breaker
		}
		const requests = 400
		for range requests {
			g.expect(429, "/v1/chat/completions", chat("hi"))
		}
		retried := g.engines[0].served.Load() + g.engines[1].served.Load() - requests
		if limit := int64(retry.RetryFloor*retry.RetrySeconds + 20); retried > limit {
			t.Errorf("%d of %d requests were retried, want at most %d", retried, requests, limit)
		}
	})
}

func TestNoBackendLeft(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		if err := g.pool.Drain("e0"); err != nil {
			t.Fatal(err)
		}
		if code := codeOf(t, g.expect(503, "/v1/chat/completions", chat("hi"))); code != "no_backend" {
			t.Errorf("code %s", code)
		}
		if err := g.pool.Undrain("e0"); err != nil {
			t.Fatal(err)
		}
		g.await("available again", func() bool { return g.facts("e0").Standing() == fleet.Available })
		g.engines[0].Close()
		if code := codeOf(t, g.expect(502, "/v1/chat/completions", chat("hi"))); code != "backend_unreachable" {
			t.Errorf("code %s", code)
		}
	})
}

func TestAliasIsRewrittenAndSharesThePrefix(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, func(c *rigConfig, _ *router.Config, _ *poolConfig) { c.Aliases = map[string]string{"gpt-x": "m"} })
		var got string
		g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
			b, _ := io.ReadAll(r.Body)
			got = string(b)
			chatAnswer(w, r)
		})
		g.expect(200, "/v1/chat/completions", `{"messages" : [{"role":"user","content":"`+long(1, 2000)+`"}], "model" :  "gpt-x" }`)
		if !strings.HasSuffix(got, `"model" :  "m" }`) || !strings.HasPrefix(got, `{"messages" : [`) {
			t.Errorf("the engine got ...%s", got[len(got)-40:])
		}
		resp := g.post("/v1/chat/completions", chat(long(1, 2000)))
		read(t, resp)
		if resp.Header.Get("X-KVCA-Matched-Blocks") != "3" && resp.Header.Get("X-KVCA-Matched-Blocks") != "4" {
			t.Errorf("the model under its own name matched %s blocks", resp.Header.Get("X-KVCA-Matched-Blocks"))
		}
		list := read(t, g.getURL(g.client.URL+"/v1/models"))
		for _, want := range []string{`"gpt-x"`, `"m"`} {
			if !strings.Contains(list, want) {
				t.Errorf("/v1/models lacks %s: %s", want, list)
			}
		}
	})
}

func TestStoredResponseIsContinuedOnItsBackend(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 4)
		for _, e := range g.engines {
			e.answer(func(w http.ResponseWriter, r *http.Request) {
				io.Copy(io.Discard, r.Body)
				w.Header().Set("Content-Type", "application/json")
				fmt.Fprintf(w, `{"id":"resp_%s","object":"response","usage":{"input_tokens":5,"output_tokens":1}}`, e.id)
			})
		}
		for range 20 {
			first := g.post("/v1/responses", `{"model":"m","input":"hi"}`)
			read(t, first)
			at := first.Header.Get("X-KVCA-Backend")
			next := g.post("/v1/responses", `{"model":"m","input":"more","previous_response_id":"resp_`+at+`"}`)
			read(t, next)
			if next.Header.Get("X-KVCA-Backend") != at || next.Header.Get("X-KVCA-Reason") != "pinned" {
				t.Fatalf("made at %s, continued at %s for %s", at, next.Header.Get("X-KVCA-Backend"), next.Header.Get("X-KVCA-Reason"))
			}
			stored := g.getURL(g.client.URL + "/v1/responses/resp_" + at)
			read(t, stored)
			if stored.StatusCode != 200 || stored.Header.Get("X-KVCA-Backend") != at {
				t.Fatalf("retrieved with %d from %s", stored.StatusCode, stored.Header.Get("X-KVCA-Backend"))
			}
		}
		lost := g.getURL(g.client.URL + "/v1/responses/resp_nowhere")
		if code := codeOf(t, read(t, lost)); lost.StatusCode != 404 || code != "response_not_found" {
			t.Errorf("status %d, code %s", lost.StatusCode, code)
		}
	})
}

func TestOtherEndpointsAreRoutedAndCounted(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, func(c *rigConfig, _ *router.Config, _ *poolConfig) { c.Paths = []string{"/v1/audio/transcriptions"} })
		var active int64
		g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
			active = g.ledger.Load(g.facts("e0").Number).Active
			io.WriteString(w, saying(r.URL.Path))
		})
		for path, body := range map[string]string{
			"/v1/embeddings": `{"model":"m","input":"x"}`, "/tokenize": `{"prompt":"x"}`, "/detokenize": `{"tokens":[1]}`,
			"/v1/rerank": `{"model":"m"}`, "/v1/score": `{"model":"m"}`, "/v1/messages/count_tokens": `{"model":"m"}`,
		} {
			if got := g.expect(200, path, body); got != saying(path) || active != 1 {
				t.Errorf("%s: answered by %q with %d active", path, got, active)
			}
		}
		if got := g.expect(200, "/v1/audio/transcriptions", "--x\r\n", "Content-Type", "multipart/form-data; boundary=x"); got != saying("/v1/audio/transcriptions") {
			t.Errorf("pass-through answered %q", got)
		}
		if n := g.blocks.Stats().Locations; n != 0 {
			t.Errorf("%d locations were learned from requests without a chain", n)
		}
	})
}

// panicsOnce is a KV index with a bug.
type panicsOnce struct{ sync.Once }

func (p *panicsOnce) Lookup(context.Context, kvlookup.Prompt, *query.Request) *kvlookup.Query {
	p.Do(func() { panic("boom") })
	return nil
}

func TestAPanicIsAnsweredAndLeaksNothing(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, with(func(c *rigConfig) { c.KVIndex = new(panicsOnce) }))
		code := codeOf(t, g.expect(500, "/v1/chat/completions", chat("hi")))
		if code != "internal_error" || !strings.Contains(g.log.String(), "boom") {
			t.Errorf("code %s; log %s", code, g.log)
		}
		g.log.b.Reset() // discard the expected error
		g.expect(200, "/v1/chat/completions", chat("hi"))
	})
}

func (g *rig) getURL(url string) *http.Response {
	g.Helper()
	resp, err := g.client.Client().Get(url)
	g.must(err)
	return resp
}

// At debug level, a request's log line has the whole routing decision, as /explain returns it.
func TestDecisionsAreLoggedWhole(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 2)
		g.expect(200, "/v1/chat/completions", chat("hi"))
		g.await("the line", func() bool { return strings.Contains(g.log.String(), "msg=request") })
		for _, want := range []string{`\"reason\":\"miss\"`, `\"candidates\":[{\"backend\":\"e0\"`, `\"block_unit\":\"cbr\"`} {
			if !strings.Contains(g.log.String(), want) {
				t.Errorf("the log lacks %s", want)
			}
		}
	})
}

func TestBackendsStatusHasTheLastFailedRequest(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		g.engines[0].answer(status(http.StatusInternalServerError))
		g.expect(http.StatusInternalServerError, "/v1/chat/completions", chat("hi"))
		if _, text := g.adminDo("GET", "/backends", ""); !regexp.MustCompile(`"cause": "[^"]*500`).MatchString(text) {
			t.Error(text)
		}
	})
}

// wantPanics checks how many panics were logged and counted, and clears the log.
func (f *rig) wantPanics(want int) {
	f.Helper()
	synctest.Wait()
	logged := strings.Count(f.log.String(), `level=ERROR msg="request panicked"`)
	if counted := testutil.ToFloat64(f.proxy.env.Metrics.Panics); logged != want || int(counted) != want {
		f.Errorf("%d panics were logged and %v counted, want %d", logged, counted, want)
	}
	f.log.b.Reset()
}

type panickingPurse struct{ *purse }

func (panickingPurse) Settle(string, int64) { panic("boom") }

func TestPanicInOneCleanupDoesNotSkipTheOthers(t *testing.T) {
	p := panickingPurse{newPurse()}
	viaHTTPAndPicker(t, "the call's first", func(f *rig) {
		f.add("a", chatAnswer)
		for range 2 {
			f.want(f.ask(chatPath, chat("hi"), "Authorization", "a"), 200, "fine")
		}
		f.wantPanics(2)
		if _, under := p.spent("a"); under != 0 {
			f.Errorf("%d requests still count toward the tenant's limit", under)
		}
	}, withQueue(1), with(func(c *rigConfig) {
		c.Tenants = people{"a": {Name: "a", Limits: quota.Limit{Tokens: 1}}}
		c.Limiter = tenant.NewLimiter(p, nil)
	}))
	inVirtualFleet(t, "the model's first", func(f *rig) {
		f.add("a", chatAnswer)
		x := f.admit("POST "+chatPath, "", chat("hi"))
		g := f.book(x)
		g.Ticket.Close()
		g.Ticket = nil
		x.close()
		f.wantPanics(1)
		time.Sleep(2 * time.Minute)
		if demand := f.pool.Demands()["m"]; demand != 0 || x.model.prompt.Hasher != nil {
			f.Errorf("the model's demand is %d; the hasher is held: %t", demand, x.model.prompt.Hasher != nil)
		}
	})
}

type panickingObserver struct{}

func (panickingObserver) Ended(*observe.Record) { panic("boom") }

func TestObserverPanicDoesNotCrashTheNode(t *testing.T) {
	viaHTTPAndPicker(t, "after the answer", func(f *rig) {
		f.add("a", chatAnswer)
		f.want(f.ask(chatPath, chat("hi")), 200, "fine")
		f.wantPanics(1)
	}, with(func(c *rigConfig) { c.Observers = []observe.Observer{panickingObserver{}} }))
}

func TestPanicOfTheAdminAPIIsLoggedAndCounted(t *testing.T) {
	inVirtualFleet(t, "record", func(f *rig) {
		admin := NewAdmin(AdminConfig{Proxy: f.proxy, Gatherer: f.registry, Record: func(http.ResponseWriter, *http.Request) { panic("boom") }})
		w := httptest.NewRecorder()
		admin.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/record", nil))
		if w.Code != 500 || !strings.Contains(w.Body.String(), "internal_error") {
			f.Errorf("status %d: %s", w.Code, w.Body)
		}
		f.wantPanics(1)
	})
}

func TestTenantPaysOnlyForWorkOfAnEngine(t *testing.T) {
	api := streamAPIs["chat"]
	failure := `data: {"error":{"code":500,"message":"out of memory"}}` + "\n\n"
	for name, c := range map[string]struct {
		answer http.HandlerFunc
		pays   bool
	}{
		"answer":              {api.sends(api.whole(), nil), true},
		"refusal":             {status(503), false},
		"bad request":         {status(400), false},
		"no answer":           {delayed(time.Second, aborts), false},
		"error before output": {api.sends(failure, nil), false},
		"error behind output": {api.sends(api.token+failure, nil), true},
		"broken stream":       {api.sends(api.token, aborts), true},
		"client leaves":       {staysSilent, true},
	} {
		p := newPurse()
		viaHTTPAndPicker(t, name, func(f *rig) {
			clear(p.tokens)
			f.add("a", c.answer)
			f.http.Timeout = 5 * time.Second
			f.ask(chatPath, api.body(long(1, 4000)), "Authorization", "a")
			if tokens, under := p.spent("a"); (tokens > 0) != c.pays || tokens < 0 || under != 0 {
				f.Errorf("%d tokens were charged and %d requests are under way, want a charge: %t", tokens, under, c.pays)
			}
		}, with(func(c *rigConfig) {
			c.Tenants = people{"a": {Name: "a", Limits: quota.Limit{Tokens: 1}}}
			c.Limiter = tenant.NewLimiter(p, nil)
		}))
	}
}

func TestFallbackMovesTheSessionReservationAndTheCharge(t *testing.T) {
	p := newPurse()
	inVirtualFleet(t, "503", func(f *rig) {
		f.start("a", status(503))
		f.register(backend.Config{ID: "a", CacheTokens: 14_000})
		spare := f.start("spare", delayed(time.Second, chatAnswer))
		spare.route("/v1/models", answers(200, "application/json", `{"data":[{"id":"small"}]}`))
		f.register(backend.Config{ID: "spare", CacheTokens: 14_000})
		pending := f.begin(chatPath, chat(long(1, 20_000)), "Authorization", "a", sessionHeader, "s")
		if models := f.proxy.Sessions().Models; len(models) != 1 || models[0].Model != "small" {
			f.Errorf("the places are %+v, want one of the model small", models)
		}
		f.want(<-pending, 200, "fine")
		time.Sleep(time.Minute)
		if tokens, _ := p.spent("a"); tokens != 101 || len(f.proxy.Sessions().Models) > 0 {
			f.Errorf("%d tokens were charged, want the answer's 101; places left: %+v", tokens, f.proxy.Sessions())
		}
	}, withSessionWait(1<<30), withFallback, with(func(c *rigConfig) {
		c.Tenants = people{"a": {Name: "a", Limits: quota.Limit{Tokens: 1}}}
		c.Limiter = tenant.NewLimiter(p, nil)
	}))
}

func TestFallbackNeedsNoSecondAdmissionToOverallLimits(t *testing.T) {
	p := newPurse()
	inVirtualFleet(t, "the limit is reached meanwhile", func(f *rig) {
		f.addListing("spare", `{"id":"small"}`, chatAnswer)
		f.add("a", delayed(time.Second, status(503)))
		pending := f.begin(chatPath, chat("hi"), "Authorization", "a")
		p.mu.Lock()
		p.under["a"]++
		p.most["a"] = 1
		p.mu.Unlock()
		f.want(<-pending, 200, "fine")
	}, withFallback, with(func(c *rigConfig) {
		c.Tenants = people{"a": {Name: "a", Limits: quota.Limit{Concurrent: 1}}}
		c.Limiter = tenant.NewLimiter(p, nil)
	}))
}

func (f *rig) wantBilledOnce(r *observe.Record) {
	f.Helper()
	if r.Attempts != 1 || r.End != observe.EndWhole || r.PromptTokens != 700 || r.CachedTokens != 512 || r.OutputTokens != 2 || r.OutputEstimated {
		f.Errorf("the record is %+v", r)
	}
}

func TestStreamUnderAnyContentTypeArrivesAsItIsSentAndIsBilledOnce(t *testing.T) {
	for _, kind := range []string{"text/plain", "application/json", ""} {
		var last lastRecord
		viaHTTPAndPicker(t, "type "+kind, func(f *rig) {
			mislabelled := streamAPIs["chat"]
			mislabelled.contentType = kind
			f.add("a", mislabelled.sends("id: 1\n"+chunk, delayed(10*time.Second, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, lastOnes) })))
			began := time.Now()
			resp, err := f.http.Post("http://gateway"+chatPath, "application/json", strings.NewReader(mislabelled.body("hi")))
			f.must(err)
			defer resp.Body.Close()
			if _, err := io.ReadFull(resp.Body, make([]byte, len("id: 1\n"+chunk))); err != nil || time.Since(began) > time.Second {
				f.Errorf("the first event came after %v with error %v", time.Since(began), err)
			}
			if rest, err := io.ReadAll(resp.Body); err != nil || string(rest) != lastOnes {
				f.Errorf("the rest is %q with error %v", rest, err)
			}
			time.Sleep(time.Second)
			f.wantBilledOnce(last.Load())
			if !last.Load().Streamed {
				f.Error("the record shows no stream")
			}
		}, last.option())
	}
}

func TestMislabelledStreamFollowsKeepalives(t *testing.T) {
	inVirtualFleet(t, "with a byte order mark", func(f *rig) {
		f.add("a", delayed(time.Minute, answers(200, "text/plain", "\ufeff"+chunk+lastOnes)))
		if r := f.ask(chatPath, streamAPIs["chat"].body("hi")); r.err != nil || r.text != chunk+lastOnes {
			f.Error(r)
		}
	})
}

type compressor interface {
	io.WriteCloser
	Flush() error
}

// compresses sends the parts one second apart with the given Content-Encoding, ignoring
// Accept-Encoding.
func compresses(coding, contentType string, parts ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Encoding", strings.TrimPrefix(coding, "raw "))
		answers(200, contentType, "")(w, r)
		raw, _ := flate.NewWriter(w, flate.DefaultCompression)
		packed := map[string]compressor{"gzip": gzip.NewWriter(w), "x-gzip": gzip.NewWriter(w), "deflate": zlib.NewWriter(w), "raw deflate": raw}[coding]
		defer packed.Close()
		for _, part := range parts {
			io.WriteString(packed, part)
			packed.Flush()
			w.(http.Flusher).Flush()
			time.Sleep(time.Second)
		}
	}
}

func TestCompressedResponseIsDecodedAndBilled(t *testing.T) {
	const body = `{"choices":[{"text":"x"}],"usage":{"prompt_tokens":700,"completion_tokens":2,"prompt_tokens_details":{"cached_tokens":512}}}`
	for _, coding := range []string{"gzip", "x-gzip", "deflate", "raw deflate"} {
		var last lastRecord
		viaHTTPAndPicker(t, coding, func(f *rig) {
			e := f.add("a", compresses(coding, "application/json", body))
			if r := f.ask(chatPath, chat("hi"), "Accept-Encoding", "br"); r.text != body || r.header["Content-Encoding"] != nil {
				f.Error(r)
			}
			f.wantBilledOnce(last.Load())
			e.answer(compresses(coding, eventStream, chunk, lastOnes))
			if r := f.ask(chatPath, streamAPIs["chat"].body("hi")); r.text != chunk+lastOnes || last.Load().FirstByte >= time.Second {
				f.Errorf("%v, with its first output after %v", r, last.Load().FirstByte)
			}
			f.wantBilledOnce(last.Load())
		}, last.option())
	}
}

// sendsSpaceFor sends a line feed each second, as providers do while they work on a non-streaming
// request, and then the body.
func sendsSpaceFor(seconds int, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		for range seconds {
			answers(200, "application/json", "\n")(w, r)
			time.Sleep(time.Second)
		}
		io.WriteString(w, body)
	}
}

func TestErrorAfterWhiteSpaceIsStillAnError(t *testing.T) {
	failure := `{"error":{"message":"no capacity","metadata":"` + strings.Repeat("x", 200) + `"}}`
	inVirtualFleet(t, "soon", func(f *rig) {
		f.add("a", sendsSpaceFor(5, failure))
		f.want(f.ask(chatPath, chat("hi")), 502, "no capacity")
	})
	inVirtualFleet(t, "after the status has gone to a waiting client", func(f *rig) {
		f.add("a", sendsSpaceFor(40, failure))
		r := f.ask(chatPath, chat("hi"))
		if r.status != 200 || r.err == nil || codeOf(f, r.text) != "backend_failed" {
			f.Error(r)
		}
	})
	inVirtualFleet(t, "a slow response passes", func(f *rig) {
		f.add("a", sendsSpaceFor(40, saying("fine")))
		if r := f.ask(chatPath, chat("hi")); r.err != nil || strings.TrimSpace(r.text) != saying("fine") {
			f.Error(r)
		}
	})
}
