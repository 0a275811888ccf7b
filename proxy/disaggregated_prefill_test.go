package proxy

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/kvindex/kvlookup"
	"kvca/proxy/request/prompt"
	"kvca/proxy/status/finding"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/reserve"
)

func TestSplitRequestGetsTheDecodeEnginesResponse(t *testing.T) {
	longtest.SkipIfShort(t)
	bodies := map[string]string{
		chatPath:          `"max_completion_tokens":5,"min_tokens":2,"messages":[{"role":"user","content":%q}]`,
		"/v1/completions": `"max_tokens":5,"prompt":%q`,
		"/v1/responses":   `"max_output_tokens":5,"input":%q`,
		"/v1/messages":    `"max_tokens":5,"messages":[{"role":"user","content":%q}]`,
	}
	for name, protocol := range protocols {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				g := newSplitRig(t, protocol, "p0 d0")
				for path, members := range bodies {
					for _, stream := range []bool{false, true} {
						before := g.fabric.Stats().Transfers
						resp := g.post(path, fmt.Sprintf(`{"model":"m","stream":%t,`+members+`}`, stream, long(before, 3000)))
						text, calls := read(t, resp), g.settle()
						if s := g.fabric.Stats(); resp.StatusCode != 200 || len(calls) != 2 || !wroteIt(calls, text) || s.Transfers != before+1 || s.Held != 0 {
							t.Errorf("%s, stream %t: engines got %s, %+v; client got %s", path, stream, kinds(calls), s, text)
						}
						if p, d := resp.Header.Get("X-Kvca-Prefill-Backend"), resp.Header.Get("X-Kvca-Backend"); p != "p0" || d != "d0" {
							t.Errorf("%s: the headers name %q and %q", path, p, d)
						}
					}
				}
				for _, b := range g.pool.All() {
					if g.blocks.Held(b.Number) == 0 {
						t.Errorf("nothing was learned of %s", b.ID)
					}
				}
			})
		})
	}
}

func TestEachFailureOfAVLLMPairGivesTheExpectedResponse(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	quotes := func(w http.ResponseWriter, r *http.Request, _ http.Handler) { w.WriteHeader(400); io.Copy(w, r.Body) }
	for name, c := range map[string]struct {
		prefill, decode []fault
		sent            string
		status          int
	}{
		"prefill rejects the request": {[]fault{refuses(400)}, nil, "P", 400},
		"prefill is full":             {[]fault{refuses(429)}, nil, "P P D", 200},
		"prefill wants another key":   {[]fault{refuses(401)}, nil, "P plain", 200},
		"two prefills fail":           {[]fault{refuses(500), refuses(503)}, nil, "P P plain", 200},
		"prefill breaks":              {[]fault{breaksAfter(0.9)}, nil, "P plain", 200},
		"prefill outlasts the lease":  {[]fault{hangs}, nil, "P plain", 200},
		"no parameters":               {[]fault{replaces("kv_transfer_params", "other")}, nil, "P plain", 200},
		"incomplete parameters":       {[]fault{replaces("remote_request_id", "other")}, nil, "P plain", 200},
		"transfer lost":               {nil, []fault{refuses(500)}, "P D plain", 200},
		"transfer lost in a stream":   {nil, []fault{failsInStream}, "P D plain", 200},
		"decode is full":              {nil, []fault{refuses(503)}, "P D plain", 200},
		"decode breaks":               {nil, []fault{breaks}, "P D plain", 200},
		"decode outlasts the lease":   {nil, []fault{hangs}, "P D plain", 200},
		"decode fails twice":          {nil, []fault{refuses(500), refuses(503)}, "P D plain", 503},
		"decode quotes the request":   {nil, []fault{quotes, quotes}, "P D plain", 400},
		"decode offers its blocks":    {nil, []fault{replaces(`,"choices"`, `,"kv_transfer_params":{"remote_host":"h"},"choices"`)}, "P D", 200},
		"the request kills engines":   {[]fault{breaks}, []fault{breaks}, "P plain", 502},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				lease := time.Minute
				if strings.HasSuffix(name, "lease") {
					lease = 1500 * time.Millisecond
				}
				g := newSplitRig(t, engine.NIXLPull, "p0 p1 p2 d0 d1 d2", withLease(lease))
				g.fail(c.prefill, c.decode)
				text := g.expect(c.status, chatPath, splitChat(1, true))
				if sent := kinds(g.settle()); sent != c.sent || strings.Contains(text, "remote_") || c.status == 200 && strings.Contains(text, `"error"`) {
					t.Errorf("engines got %s, want %s; client got %s", sent, c.sent, text)
				}
			})
		})
	}
}

// reserved returns the ID of the decode engine that holds a reservation.
func (g *splitRig) reserved() string {
	all := g.pool.All()
	return all[slices.IndexFunc(all, func(b *fleet.Backend) bool { return b.ID[0] == 'd' && g.ledger.Load(b.Number).Active > 0 })].ID
}

func TestUndeliveredTransferParamsGoToTheNextDecodeEngine(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newSplitRig(t, engine.NIXLPush, "p0 d0 d1")
		g.fail([]fault{rewrites(func(s string) string { g.kill(g.reserved()); return s })}, nil)
		g.expect(200, chatPath, splitChat(1, false))
		if sent := kinds(g.settle()); sent != "P D" || g.fabric.Stats().Transfers != 1 {
			t.Errorf("engines got %s, %+v", sent, g.fabric.Stats())
		}
	})
}

func TestPrefillAndDecodeRequestsAreNotResentOnANewConnection(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newSplitRig(t, engine.NIXLPull, "p0 d0 d1")
		for range 3 { // requests 2 and 3 reuse the connections of request 1
			g.fail(nil, nil)
			g.expect(200, chatPath, splitChat(1, false), "X-Reuse", "1")
		}
		g.settle()
		g.fail(nil, []fault{breaks})
		g.expect(200, chatPath, splitChat(1, false), "Idempotency-Key", "k")
		if sent := kinds(g.settle()); sent != "P D plain" {
			t.Errorf("engines got %s", sent)
		}
	})
}

func TestTransferParamsDoNotWaitForAConnectionPastTheirLease(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newSplitRig(t, engine.NIXLPull, "p0 d0", withLease(1500*time.Millisecond), func(_ *rigConfig, _ *router.Config, pc *poolConfig) { pc.MaxConns = 1 })
		busy, done := make(chan struct{}), make(chan struct{})
		g.fail(nil, []fault{func(w http.ResponseWriter, r *http.Request, e http.Handler) {
			close(busy)
			slowBy(2*time.Second)(w, r, e) // the response may outlast the KV lease
		}})
		go func() { defer close(done); g.expect(200, chatPath, splitChat(1, false)) }()
		<-busy
		if load := g.ledger.Load(g.facts("p0").Number); load.Active != 0 || g.ledger.Held() != 1 {
			t.Errorf("during the decode leg the prefill engine has the load %+v", load)
		}
		g.expect(200, chatPath, splitChat(2, false))
		<-done
		if sent := kinds(g.settle()); sent != "P D P plain" {
			t.Errorf("engines got %s", sent)
		}
	})
}

func TestSGLangRetryResendsBothPrefillAndDecode(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, c := range map[string]struct {
		prefill, decode []fault
		rooms, status   int
	}{
		"prefill is full":           {[]fault{refuses(503)}, nil, 2, 200},
		"prefill breaks":            {[]fault{breaks}, nil, 2, 200},
		"prefill fails in a stream": {[]fault{failsInStream}, nil, 2, 200},
		"prefill fails twice":       {[]fault{refuses(503), refuses(503)}, nil, 2, 503},
		"transfer lost":             {nil, []fault{refuses(500)}, 2, 200},
		"transfer lost in a stream": {nil, []fault{failsInStream}, 2, 200},
		"decode fails twice":        {nil, []fault{refuses(503), refuses(503)}, 2, 503},
		"the request is wrong":      {nil, []fault{refuses(400)}, 1, 400},
	} {
		for _, fleet := range []string{"p0 d0", "p0 p1 p2 d0 d1 d2"} {
			t.Run(name+" of "+fleet, func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T) {
					g := newSplitRig(t, engine.SGLangRooms, fleet)
					g.fail(c.prefill, c.decode)
					text, rooms := g.expect(c.status, chatPath, splitChat(1, true)), map[string]bool{}
					for _, call := range g.settle() {
						rooms[call.body] = true
					}
					if len(rooms) != c.rooms || c.status == 200 && strings.Contains(text, `"error"`) {
						t.Errorf("%d rooms, want %d; client got %s", len(rooms), c.rooms, text)
					}
				})
			})
		}
	}
}

// randomFaults draws faults for the first three requests to one role, prefill or decode. It also
// returns how many of these requests will fail.
func randomFaults(r *rand.Rand) (list []fault, failures int) {
	for range 3 {
		bad := []fault{refuses(429), refuses(500), refuses(503), breaks, breaksAfter(0), breaksAfter(r.Float64()), failsInStream}
		switch r.IntN(4) {
		case 0:
			list, failures = append(list, bad[r.IntN(len(bad))]), failures+1
		case 1:
			list = append(list, slowBy(time.Duration(r.IntN(10_000))*time.Microsecond))
		default:
			list = append(list, works)
		}
	}
	return list, failures
}

func TestSplitRequestsSurviveRandomFailures(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	for name, protocol := range protocols {
		for round := range 10 {
			t.Run(fmt.Sprint(name, round), func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T) {
					r := rand.New(rand.NewPCG(seeded(t)(), 0))
					g := newSplitRig(t, protocol, "p0 p1 p2 d0 d1 d2")
					for i := range 25 {
						g.sendWithRandomFailures(r, i)
					}
				})
			})
		}
	}
}

// lacksSpareEngine reports whether the failures of earlier requests have taken all but one engine
// of a role out of service.
func (g *splitRig) lacksSpareEngine() bool {
	available := make(map[byte]int)
	for _, b := range g.pool.All() {
		if prompt.IsAvailable(b) {
			available[b.ID[0]]++
		}
	}
	return min(available['p'], available['d']) < 2
}

func (g *splitRig) sendWithRandomFailures(r *rand.Rand, i int) {
	prefill, prefillFailures := randomFaults(r)
	decode, decodeFailures := randomFaults(r)
	failures, id := prefillFailures+decodeFailures, fmt.Sprintf("request%d", i)
	if i == 20 { // a decode engine dies before the prefill engine has answered
		prefill[0] = func(w http.ResponseWriter, r *http.Request, e http.Handler) { g.kill("d0"); e.ServeHTTP(w, r) }
	}
	if i == 22 { // a prefill engine dies before the decode engine has fetched the prompt
		decode[0] = func(w http.ResponseWriter, r *http.Request, e http.Handler) { g.kill("p0"); e.ServeHTTP(w, r) }
	}
	if i >= 20 || g.lacksSpareEngine() {
		failures += 2
	}
	g.fail(prefill, decode)
	ctx, cancel := context.WithTimeout(g.Context(), time.Minute)
	defer cancel()
	leaves := r.IntN(4) == 0
	if leaves {
		go g.leaveAfter(ctx, cancel, time.Duration(r.IntN(12_000))*time.Microsecond)
	}
	req, _ := http.NewRequestWithContext(ctx, http.MethodPost, g.client.URL+chatPath, strings.NewReader(splitChat(i, r.IntN(2) == 0)))
	req.Header.Set("X-Request-Id", id)
	var text []byte
	code := 0
	resp, err := g.client.Client().Do(req)
	if err == nil {
		code = resp.StatusCode
		text, err = io.ReadAll(resp.Body)
		resp.Body.Close()
	}
	calls := slices.DeleteFunc(g.settle(), func(c *engineCall) bool { return !strings.HasPrefix(c.header.Get("X-Request-Id"), id+"-") })
	sent := kinds(calls)
	isWhole := strings.Count(sent, "plain") == len(calls) // for example, if no decode engine is up
	switch prefills := strings.Count(sent, "P"); {
	case isWhole && len(calls) > g.proxy.config().Attempts:
		g.Errorf("%s: more attempts than a request has: %s", id, sent)
	case !isWhole && (prefills > 2 || len(calls)-prefills > 2):
		g.Errorf("%s: more than one retry of a leg: %s", id, sent)
	case len(slices.DeleteFunc(slices.Clone(calls), func(c *engineCall) bool { return !strings.Contains(c.body, "remote_request_id") })) > 1:
		g.Errorf("%s: parameters were sent twice: %s", id, sent)
	case strings.Contains(string(text), "remote_"):
		g.Errorf("%s: the client got parameters: %s", id, text)
	case code == 200 && err == nil && !wroteIt(calls, string(text)):
		g.Errorf("%s: after %s the client got what no decode engine wrote: %s", id, sent, text)
	case !leaves && (ctx.Err() != nil || failures == 0 && err != nil || failures == 1 && err == nil && code != 200 && code != 500 || failures == 0 && code != 200):
		g.Errorf("%s: with %d failures and %s the client got %d, %v: %s\n%s", id, failures, sent, code, err, text, g.log)
	}
}

func TestPlainRequestsGoToAPrefillEngineLast(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newSplitRig(t, engine.NIXLPull, "p0 d0")
		for _, want := range []string{"d0", "p0"} {
			g.expect(200, chatPath, withMembers(splitChat(1, false), `"truncate_prompt_tokens":-1`))
			if calls := g.settle(); kinds(calls) != "plain" || calls[0].backend != want {
				t.Errorf("engines got %s, first %s; want one plain request at %s", kinds(calls), calls[0].backend, want)
			}
			g.kill("d0")
		}
	})
}

func TestUnsplitRequestHasThreeAttemptsAtPrefillEngines(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newSplitRig(t, engine.NIXLPull, "p0 p1 p2 p3")
		g.fail(slices.Repeat([]fault{refuses(503)}, 4), nil)
		g.expect(503, chatPath, splitChat(1, false))
		if sent := kinds(g.settle()); sent != "plain plain plain" {
			t.Errorf("engines got %s", sent)
		}
	})
}

func TestPendingRolesHaveNoEffect(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newSplitRig(t, engine.NIXLPull, "p0 d0")
		for _, c := range []struct {
			waits       backend.RoleWaits
			sent, shown string
		}{
			{backend.RoleWaits{"p0": {"other"}}, "plain", "other"},
			{backend.RoleWaits{}, "P D", ""},
		} {
			g.pool.SetRoleWaits(c.waits)
			g.expect(200, chatPath, withMembers(splitChat(1, false), `"kv_transfer_params":{"do_remote_prefill":true}`))
			if sent, s := kinds(g.settle()), g.pool.Of(g.facts("p0")).Status(); sent != c.sent || strings.Join(s.RoleWaitsFor, "") != c.shown || s.Role != "prefill" {
				t.Errorf("%+v: engines got %s, status %+v", c.waits, sent, s)
			}
		}
	})
}

func TestTransferFieldsReachGuardedEnginesFromTrustedClientsOnly(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newSplitRig(t, engine.NIXLPull, "p0 d0") // its steering policy removes no field
		answers := []fault{func(w http.ResponseWriter, r *http.Request, _ http.Handler) { chatAnswer(w, r) }}
		const own = `"kv_transfer_params":{"remote_host":"CLIENTS"},"bootstrap_host":"CLIENTS","vllm_xargs":{"kv_transfer_params":"CLIENTS"}`
		body := withMembers(splitChat(1, false), own)
		for _, path := range []string{chatPath, "/v1/embeddings"} {
			g.fail(nil, answers)
			g.expect(200, path, body, "X-Prefiller-Host-Port", "CLIENTS", "X-Data-Parallel-Rank", "CLIENTS")
			for _, c := range g.settle() {
				if strings.Contains(fmt.Sprint(c.body, c.header), "CLIENTS") {
					t.Errorf("%s: %s got %v %.300s", path, c.backend, c.header, c.body)
				}
			}
		}
		form := "--b\r\nContent-Disposition: form-data; name=\"vllm_xargs\"\r\n\r\n{\"kv_transfer_params\":1}\r\n--b--\r\n"
		g.expect(403, "/v1/audio/transcriptions", form, "Content-Type", "multipart/form-data; boundary=b")

		g.fail(nil, answers)
		g.proxy.Trusted().ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, chatPath, strings.NewReader(body)))
		if calls := g.settle(); len(calls) != 1 || calls[0].body != body {
			t.Errorf("of a trusted request the engines got %s", kinds(calls))
		}

		g.fail(nil, []fault{refuses(503)})
		g.proxy.Trusted().ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, chatPath, strings.NewReader(body)))
		if calls := g.settle(); len(calls) != 1 {
			t.Errorf("a trusted client's parameters were sent %d times", len(calls))
		}

		g.addEngine("unguarded", "other").answer(echoBody)
		g.waitReady()
		if got := g.expect(200, chatPath, strings.Replace(body, `"m"`, `"other"`, 1)); !strings.Contains(got, own) {
			t.Errorf("an engine without a connector got %.300s", got)
		}
	})
}

func TestKVIndexPicksThePrefillEngineAndChecksItsPrediction(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newIndexRig(t, 3, nil, alwaysSplit)
		for i, e := range g.engines {
			if err := g.pool.Change(backend.Config{ID: e.id, URL: e.URL, Role: []string{"decode", "prefill", "prefill"}[i]}); err != nil {
				t.Fatal(err)
			}
		}
		g.stores("e2", 4)
		g.engines[0].answer(g.renders(t, 100, 99))
		g.engines[2].answer(func(w http.ResponseWriter, r *http.Request) {
			replaces(`"choices"`, `"kv_transfer_params":{"do_remote_prefill":true,"remote_request_id":"r","remote_engine_id":"e",`+
				`"remote_host":"127.0.0.1","remote_port":1,"remote_block_ids":[1]},"choices"`)(w, r, g.renders(t, 100, 64))
		})
		g.expect(200, chatPath, aboutCaches)
		g.atRest()
		if d := g.explain(aboutCaches); d.Backend != "e0" || d.Prefill != "e2" {
			t.Errorf("explained as %+v", d)
		}
		got := g.proxy.env.KVIndex.(*kvlookup.Client).Predictions(g.pool.All())
		if len(got) != 1 || got["e2"] != (kvlookup.Predictions{Predicted: 64, Reported: 64, Answers: 1}) {
			t.Errorf("predictions: %+v", got)
		}
		if cached, splits := g.metric(`kvca_usage_cached_tokens_total{model="m"}`), g.metric(`kvca_splits_total{protocol="nixl",result="ok"}`); cached != 64 || splits != 1 {
			t.Errorf("%v cached tokens in %v splits, want the prefill engine's 64 in 1", cached, splits)
		}
	})
}

func TestPrefillEnginesAddNoQueueCapacity(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newSplitRig(t, engine.NIXLPull, "p0 p1 d0")
		for _, want := range []int{4, 8} {
			if free := g.router.Room(g.pool.All(), 4); free != want {
				t.Errorf("room for %d requests, want %d", free, want)
			}
			g.pool.Drain("d0")
		}
	})
}

func TestRetryOfASplitRequestWaitsForASlot(t *testing.T) {
	for name, protocol := range protocols {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				g := newSplitRig(t, protocol, "p0 d0 d1", withQueue(1))
				first, end := make(chan struct{}), make(chan struct{})
				keepsItsSlot := func(w http.ResponseWriter, r *http.Request, e http.Handler) {
					rewrites(func(s string) string { close(first); <-end; return s })(w, r, e)
				}
				g.fail(nil, []fault{keepsItsSlot, refuses(429)})
				var clients sync.WaitGroup
				defer clients.Wait()
				defer close(end)
				send := func(seed int) {
					resp, err := g.try(chatPath, splitChat(seed, false))
					if err != nil {
						t.Error(err)
					} else if text := read(t, resp); resp.StatusCode != 200 {
						t.Errorf("request %d got %d %s", seed, resp.StatusCode, text)
					}
				}
				clients.Go(func() { send(1) })
				<-first
				clients.Go(func() { send(2) })
				g.await("the retry waits", func() bool { return g.proxy.env.Queue.WaitingAll() == 1 })
			})
		})
	}
}

// leaveAfter cancels a request d after the gateway has begun to serve it. With an earlier
// cancellation, the request could start while the test checks for leaks. leaveAfter returns when
// ctx ends.
func (g *splitRig) leaveAfter(ctx context.Context, cancel context.CancelFunc, d time.Duration) {
	for g.proxy.InFlight() == 0 && ctx.Err() == nil {
		time.Sleep(50 * time.Microsecond)
	}
	select {
	case <-time.After(d):
		cancel()
	case <-ctx.Done():
	}
}

// oldParams are the transfer parameters of vLLM 0.32, which omit the expiry time of the KV lease.
const oldParams = `"kv_transfer_params":{"do_remote_prefill":true,"remote_request_id":"r","remote_engine_id":"e","remote_host":"p","remote_port":5600,` +
	`"remote_block_ids":[[1]],"remote_blocks_expiry_time":null}`

// decodeEngine is a fake vLLM that takes two minutes for the decode half of a disaggregated
// request. It answers other requests at once.
type decodeEngine struct {
	stallsAfter time.Duration // after a decode request arrives; 0 for never
	waiting     int
	hasMetrics  bool

	mu    sync.Mutex
	legAt time.Time
}

func (e *decodeEngine) metrics(w http.ResponseWriter, r *http.Request) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.hasMetrics {
		http.NotFound(w, r)
		return
	}
	var worked time.Duration
	if !e.legAt.IsZero() {
		worked = time.Since(e.legAt)
	}
	if e.stallsAfter > 0 {
		worked = min(worked, e.stallsAfter)
	}
	fmt.Fprintf(w, "vllm:num_requests_running 1\nvllm:num_requests_waiting %d\nvllm:generation_tokens_total %d\n", e.waiting, worked.Milliseconds())
}

func (e *decodeEngine) answer(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	isStream, text := strings.Contains(string(body), `"stream":true`), "whole"
	if isStream {
		w.Header().Set("Content-Type", "text/event-stream")
		w.(http.Flusher).Flush()
	}
	if strings.Contains(string(body), "remote_block_ids") {
		e.mu.Lock()
		e.legAt = time.Now()
		e.mu.Unlock()
		text = "transferred"
		select {
		case <-time.After(2 * time.Minute):
		case <-r.Context().Done():
			return
		}
	}
	if isStream {
		fmt.Fprintf(w, "data: {\"choices\":[{\"delta\":{\"content\":%q},\"finish_reason\":\"stop\"}]}\n\ndata: [DONE]\n\n", text)
		return
	}
	answersJSON(fmt.Sprintf(`{"choices":[{"message":{"content":%q},"finish_reason":"stop"}]}`, text))(w, r)
}

// addPair adds the prefill engine p and the decode engine d. The responses of p contain the given
// choice and transfer parameters. addPair returns a counter of the prefill requests to p.
func (f *rig) addPair(choice, params string, d *decodeEngine) *atomic.Int64 {
	legs := new(atomic.Int64)
	f.start("p", func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); !strings.Contains(string(body), "do_remote_decode") {
			r.Body = io.NopCloser(strings.NewReader(string(body)))
			d.answer(w, r)
			return
		}
		legs.Add(1)
		answersJSON(`{"choices":[{"message":{"content":"x"},"finish_reason":"length"`+choice+`}],`+params+`}`)(w, r)
	})
	f.register(backend.Config{ID: "p", Role: "prefill", KVTransfer: "nixl"})
	f.start("d", d.answer).route("/metrics", d.metrics)
	f.register(backend.Config{ID: "d", Role: "decode", KVTransfer: "nixl"})
	return legs
}

func splitsAll(_ *rigConfig, rc *router.Config, pc *poolConfig) {
	rc.Split.Mode = reserve.SplitAlways
	pc.LostAfter = time.Hour
}

func TestDecodeOutputIsDiscardedIfItsKVLeaseMayHaveExpired(t *testing.T) {
	const early = time.Millisecond
	newParams := strings.Replace(oldParams, "null", "123456.7", 1)
	for name, c := range map[string]struct {
		params             string
		engine             func() *decodeEngine
		streamed, unstream string
	}{
		"the engine stalls at once":            {oldParams, func() *decodeEngine { return &decodeEngine{stallsAfter: early, hasMetrics: true} }, "whole", "whole"},
		"it stalls while requests wait":        {oldParams, func() *decodeEngine { return &decodeEngine{stallsAfter: time.Minute, waiting: 3, hasMetrics: true} }, "whole", "whole"},
		"it stalls after it has read":          {oldParams, func() *decodeEngine { return &decodeEngine{stallsAfter: time.Minute, hasMetrics: true} }, "transferred", "transferred"},
		"it is busy, and renews the lease":     {oldParams, func() *decodeEngine { return &decodeEngine{waiting: 3, hasMetrics: true} }, "transferred", "transferred"},
		"it stalls, and would decline to read": {newParams, func() *decodeEngine { return &decodeEngine{stallsAfter: early, hasMetrics: true} }, "transferred", "transferred"},
		"it has no metrics":                    {oldParams, func() *decodeEngine { return new(decodeEngine) }, "whole", "transferred"},
	} {
		for stream, want := range map[bool]string{true: c.streamed, false: c.unstream} {
			inVirtualFleet(t, fmt.Sprint(name, ", stream ", stream), func(f *rig) {
				engine := c.engine()
				f.addPair("", c.params, engine)
				r := f.ask(chatPath, splitChat(1, stream))
				f.want(r, 200, want)
				if want == "whole" && engine.stallsAfter < time.Second && r.took >= 30*time.Second {
					f.Errorf("the leg was given up after %v, when the engine may have read the blocks", r.took)
				}
			}, splitsAll)
		}
	}
}

func TestRequestsAreNotSplitIfResponsesHaveRoutedExperts(t *testing.T) {
	for experts, want := range map[string]string{`"k05VTVBZ"`: "whole", "null": "transferred"} {
		inVirtualFleet(t, experts, func(f *rig) {
			legs := f.addPair(`,"routed_experts":`+experts, oldParams, &decodeEngine{hasMetrics: true})
			for seed := range 3 {
				f.want(f.ask(chatPath, splitChat(seed, false)), 200, want)
			}
			if n := legs.Load(); want == "whole" && n != 1 {
				f.Errorf("the prefill engine got %d legs, want only the one that shows the experts", n)
			}
			// A chat stream carries no routed experts, so it is still split.
			f.want(f.ask(chatPath, splitChat(4, true)), 200, "transferred")
		}, splitsAll)
	}
}

// order makes a simulated engine fail all further requests in the given mode.
func (g *splitRig) order(id, mode string) {
	g.Helper()
	s := g.servers[id]
	resp, err := s.Client().Post(s.URL+"/sim/fail", "application/json", strings.NewReader(`{"count":-1,"mode":"`+mode+`"}`))
	if err != nil || resp.StatusCode != 200 {
		g.Fatal(resp, err)
	}
	resp.Body.Close()
	g.settle()
}

func TestAPrefillEngineThatLosesItsTransfersIsLeftOut(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualTime(t, func(t *testing.T) {
		for _, mode := range []string{"lose-transfer", "no-params"} {
			g := newSplitRig(t, engine.NIXLPull, "p0 d0")
			g.order("p0", mode)
			for i := range 12 {
				g.expect(200, chatPath, splitChat(i, i%2 == 0))
				g.atRest()
			}
			if sent := kinds(g.settle()); strings.Count(sent, "P") != 5 || strings.Count(sent, "plain") != 12 {
				t.Errorf("%s: engines got %s, want 5 prefill legs", mode, sent)
			}
		}
	})
}

func TestRequestsThatFailAnywayPauseNoPrefillEngine(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualTime(t, func(t *testing.T) {
		g := newSplitRig(t, engine.NIXLPull, "p0 d0")
		for range 8 {
			g.fail(nil, []fault{failsInStream, failsInStream})
			g.expect(200, chatPath, splitChat(1, true))
			if sent := kinds(g.settle()); sent != "P D plain" {
				t.Fatalf("engines got %s", sent)
			}
		}
	})
}

func TestARequestDoesNotWaitForThePushOfADeadEngine(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		for _, c := range []struct {
			protocol engine.Protocol
			stream   bool
		}{{engine.NIXLPush, false}, {engine.NIXLPush, true}, {engine.Mooncake, false}, {engine.Mooncake, true}} {
			g := newSplitRig(t, c.protocol, "p0 d0", func(_ *rigConfig, _ *router.Config, pc *poolConfig) {
				pc.HealthInterval = time.Second
			})
			g.order("p0", "lose-transfer")
			g.fail(nil, []fault{func(w http.ResponseWriter, r *http.Request, e http.Handler) {
				g.kill("p0")
				defer time.AfterFunc(20*time.Second, func() { g.kill("d0") }).Stop() // ends a test that fails
				e.ServeHTTP(w, r)
			}})
			text := g.expect(200, chatPath, splitChat(1, c.stream))
			if calls := g.settle(); kinds(calls) != "P D plain" || !wroteIt(calls, text) {
				t.Errorf("engines got %s, the client %s", kinds(calls), text)
			}
		}
	})
}

func TestLostTransferIsBlamedOnThePrefillEngineInEachAPI(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualTime(t, func(t *testing.T) {
		for _, name := range []string{"chat", "messages", "responses"} {
			api, g := streamAPIs[name], newSplitRig(t, engine.NIXLPull, "p0 d0 d1")
			g.order("p0", "lose-transfer")
			for i := range 8 {
				g.expect(200, api.path, withMembers(api.body(long(i, 3000)), `"max_tokens":4,"max_output_tokens":4`))
				g.atRest()
			}
			if sent := kinds(g.settle()); strings.Count(sent, "P D plain") != 5 || strings.Contains(g.log.String(), "breaker opened") {
				t.Errorf("%s: engines got %s, want 5 splits and no open breaker", name, sent)
			}
		}
	})
}

func TestSGLangPairPassesOnClientErrors(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualTime(t, func(t *testing.T) {
		for _, name := range []string{"chat", "messages", "responses"} {
			api := streamAPIs[name]
			event := api.opening + fmt.Sprintf(api.failure, 400, "invalid_request_error", "bad grammar")
			refuses := func(w http.ResponseWriter, r *http.Request, _ http.Handler) { api.sends(event, nil)(w, r) }
			for _, legs := range [][]fault{{refuses, hangs}, {hangs, refuses}} {
				g := newSplitRig(t, engine.SGLangRooms, "p0 d0")
				g.fail(legs[:1], legs[1:])
				if text, calls := g.expect(200, api.path, api.body("hi")), g.settle(); text != event || len(calls) > 2 {
					t.Errorf("%s: engines got %s, the client %q", name, kinds(calls), text)
				}
			}
		}
	})
}

func TestSeveralChoicesGoToTheSGLangEngineWithoutARole(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newSplitRig(t, engine.SGLangRooms, "p0 d0")
		g.addEngine("whole", "m")
		g.waitReady()
		for i := range 10 {
			g.expect(200, chatPath, withMembers(splitChat(i, false), `"n":2`))
		}
		if calls := g.settle(); len(calls) > 0 {
			t.Errorf("the pair got %s", kinds(calls))
		}
	})
}

func lacksPath(w http.ResponseWriter, r *http.Request, _ http.Handler) { http.NotFound(w, r) }

func countPrefillLegs(calls []*engineCall) (legs int) {
	for _, c := range calls {
		if c.kind() == "P" {
			legs++
		}
	}
	return legs
}

func TestPrefillEngineWithoutThePathIsAvoided(t *testing.T) {
	for name, protocol := range protocols {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				g := newSplitRig(t, protocol, "p0 p1 d0")
				g.fail([]fault{lacksPath}, nil)
				g.expect(200, chatPath, splitChat(1, true))
				g.settle()
				if lacking := g.pool.BackendsWithoutPath(chatPath); len(lacking) != 1 || lacking[0].ID == "d0" {
					t.Errorf("backends without the path: %v, want one prefill engine", lacking)
				}
			})
		})
	}
}

func TestPairWithoutThePathReturnsTheEnginesErrorAfterOneRequest(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newSplitRig(t, engine.SGLangRooms, "p0 d0")
		for seed := range 2 {
			g.fail([]fault{lacksPath, lacksPath}, nil)
			g.expect(404, chatPath, splitChat(seed, true))
			if legs := countPrefillLegs(g.settle()); legs != 1 {
				t.Errorf("request %d had %d prefill legs, want 1", seed, legs)
			}
		}
	})
}

const tokensPath = "/inference/v1/generate"

// rollout returns a request body for tokensPath. sampling holds extra sampling_params, each
// followed by a comma.
func rollout(seed int, stream bool, sampling string) string {
	ids := strings.Repeat(fmt.Sprint(1000+seed, ","), 800)
	return fmt.Sprintf(`{"model":"m","stream":%t,"token_ids":[%s1],"sampling_params":{%s"max_tokens":6,"min_tokens":3}}`, stream, ids, sampling)
}

func TestRolloutIsSplitAndRetriedAsACompletion(t *testing.T) {
	lost := func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
		w.Header().Set("Content-Type", "text/event-stream")
		io.WriteString(w, `data: {"error":{"message":"Internal server error","code":500}}`+"\n\ndata: [DONE]\n\n")
	}
	for _, protocol := range []string{"pull", "push", "mooncake"} {
		for name, c := range map[string]struct {
			prefill, decode []fault
			sampling, sent  string
			status          int
		}{
			"no failure":                  {nil, nil, "", "P D", 200},
			"prompt_logprobs":             {nil, nil, `"prompt_logprobs":1,`, "plain", 200},
			"prefill rejects the request": {[]fault{refuses(400)}, nil, "", "P", 400},
			"prefill is full":             {[]fault{refuses(429)}, nil, "", "P P D", 200},
			"prefill breaks":              {[]fault{breaksAfter(0.9)}, nil, "", "P plain", 200},
			"transfer lost":               {nil, []fault{refuses(500)}, "", "P D plain", 200},
			"transfer lost in a stream":   {nil, []fault{lost}, "", "P D plain", 200},
		} {
			t.Run(protocol+"/"+name, func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T) {
					g := newSplitRig(t, protocols[protocol], "p0 p1 d0")
					for i, stream := range []bool{false, true} {
						g.fail(c.prefill, c.decode)
						text := g.expect(c.status, tokensPath, rollout(i, stream, c.sampling))
						if calls := g.settle(); kinds(calls) != c.sent || c.status == 200 && !wroteIt(calls, text) {
							t.Errorf("stream %t: engines got %s, want %s; the client got %s", stream, kinds(calls), c.sent, text)
						}
					}
				})
			})
		}
	}
}

func TestRolloutsOwnTransferFieldsReachNoEngine(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newSplitRig(t, engine.NIXLPull, "p0 d0")
		body := withMembers(rollout(1, false, `"extra_args":{"kv_transfer_params":"CLIENTS"},`), `"kv_transfer_params":{"remote_host":"CLIENTS"}`)
		read(t, g.post(tokensPath, body))
		for _, c := range g.settle() {
			if strings.Contains(c.body, "CLIENTS") {
				t.Errorf("%s got the client's fields", c.backend)
			}
		}
	})
}

func TestMooncakeDecodeRequestSpecifiesTheRankWithThePrompt(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newSplitRig(t, engine.Mooncake, "pranks d0")
		for i := range 12 {
			g.expect(200, chatPath, splitChat(i, false))
			g.expect(200, chatPath, chat("short"))
		}
		g.settle() // the fabric checks the engine ids
		if got := g.metric(`kvca_splits_total{protocol="mooncake",result="ok"}`); got != 24 {
			t.Errorf("%v requests were split, want 24", got)
		}
	})
}

func TestMooncakeSendsNoDecodeRequestForDroppedBlocks(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newSplitRig(t, engine.Mooncake, "p0 d0")
		for i := range 6 { // a client can cause this, so it must not pause the engine
			g.fail([]fault{replaces(`"stop_reason":"max_tokens"`, `"stop_reason":"end_turn"`)}, nil)
			g.expect(200, "/v1/messages", splitChat(i, false))
			if sent := kinds(g.settle()); sent != "P plain" {
				t.Fatalf("engines got %s", sent)
			}
		}
	})
}

func TestMooncakeWithAWrongBootstrapPortSendsRequestsUnsplit(t *testing.T) {
	for name, owner := range map[string]string{"no bootstrap server": "d0", "another prefill engine's": "p1"} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				g := newSplitRig(t, engine.Mooncake, "p0 p1 d0")
				g.pool.Drain("p1")
				p0 := g.pool.Of(g.facts("p0"))
				c := p0.Config()
				c.BootstrapPort = g.pool.Of(g.facts(owner)).BootstrapPort()
				if err := g.pool.Change(c); err != nil {
					t.Fatal(err)
				}
				for i := range 5 {
					g.expect(200, chatPath, splitChat(i, false))
					if sent := kinds(g.settle()); sent != "plain" {
						t.Fatalf("engines got %s", sent)
					}
				}
				if !p0.Status().TransfersPaused || !strings.Contains(g.log.String(), "bootstrap_port") {
					t.Errorf("want a pause, and advice in the log:\n%s", g.log)
				}
			})
		})
	}
}

func TestMooncakeEngineWithoutARoleGetsNoSplitRequest(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newSplitRig(t, engine.Mooncake, "p0 p1")
		c := g.pool.Of(g.facts("p1")).Config()
		c.Role = "" // a decode request would crash this kv_producer
		if err := g.pool.Change(c); err != nil {
			t.Fatal(err)
		}
		g.expect(200, chatPath, splitChat(1, false))
		if sent := kinds(g.settle()); sent != "plain" {
			t.Errorf("engines got %s", sent)
		}
	})
}

// addPair adds the prefill engine p and the decode engine d. Both serve path with the same handler.
func (d *diagnosed) addPair(path string, answer http.HandlerFunc) {
	for id, role := range map[string]string{"p": "prefill", "d": "decode"} {
		d.add(id, chatAnswer).route(path, answer)
		config := d.pool.Of(d.facts(id)).Config()
		config.Role = role
		d.must(d.pool.Change(config))
	}
}

func TestIdlePrefillEnginesAreReportedWithTheCause(t *testing.T) {
	const skyRL = "/skyrl/v1/generate"
	for _, c := range []struct {
		name, path, sampling string
		mode                 reserve.SplitMode
		obstacle             string
	}{
		{"a member", tokensPath, `"n":4,`, reserve.SplitAlways, "the field sampling_params.n"},
		{"a path", skyRL, "", reserve.SplitByCost, "the path " + skyRL},
		{"splitting is off", tokensPath, `"n":4,`, reserve.SplitNever, ""},
		{"splitting does not pay", tokensPath, "", reserve.SplitByCost, ""},
		{"no work", "/tokenize", "", reserve.SplitAlways, ""},
	} {
		inDiagnosedFleet(t, c.name, func(d *diagnosed) {
			d.addPair(c.path, chatAnswer)
			for i := range 12 {
				d.want(d.ask(c.path, rollout(i, false, c.sampling)), 200)
			}
			if c.obstacle == "" {
				d.wantNone(10 * time.Second)
				return
			}
			d.wantOnly(finding.IdlePrefill, "m", c.obstacle, "12 of")
			time.Sleep(time.Minute)
			d.wantNone(2 * time.Second)
		}, func(pc *rigConfig, rc *router.Config, _ *poolConfig) {
			pc.Paths = []string{skyRL}
			rc.Split.Mode = c.mode
			rc.Split.Overhead = time.Minute
		})
	}
}

// The finding compares engines of the same model, so one engine gets rollouts and the other chats.
func TestResponseWithOnlyTokenIDsIsNotEmpty(t *testing.T) {
	const answer = `{"choices":[{"finish_reason":"length","token_ids":[1,2,3]}],"usage":{"prompt_tokens":801,"completion_tokens":3}}`
	inDiagnosedFleet(t, "", func(d *diagnosed) {
		d.add("a", chatAnswer).route(tokensPath, answersJSON(answer))
		for i := range 40 {
			d.want(d.ask(tokensPath, rollout(i, false, "")), 200)
			time.Sleep(time.Second)
		}
		d.add("b", answersJSON(`{"choices":[{"message":{"content":"Hello"},"finish_reason":"stop"}]}`))
		d.pool.Drain("a")
		for range 60 {
			d.want(d.ask(chatPath, chat("hi")), 200)
		}
		d.wantNone(4 * time.Second)
	})
}

const chatPath = "/v1/chat/completions"

var protocols = map[string]engine.Protocol{
	"pull": engine.NIXLPull, "push": engine.NIXLPush, "push before 0.36": engine.NIXLPushByRequestID,
	"sglang": engine.SGLangRooms, "mooncake": engine.Mooncake,
}

// splitRig is a gateway that uses disaggregated prefill whenever it can, in front of simulated
// engines that validate the protocol. Backends whose ID begins with p are prefill engines, and the
// others decode engines. A backend whose ID ends in "ranks" has three data-parallel ranks.
type splitRig struct {
	*rig
	fabric  *engine.Fabric
	servers map[string]*httptest.Server
	stop    map[string]func()

	mu     sync.Mutex
	faults map[byte][]fault // for the next requests, by first letter of the backend ID
	calls  []*engineCall
	open   int // calls that have not ended
}

// fault serves a request in place of the engine.
type fault func(w http.ResponseWriter, r *http.Request, engine http.Handler)

// engineCall is one request that reached an engine.
type engineCall struct {
	http.ResponseWriter
	backend, body string
	header        http.Header
	wrote         syncBuffer
}

func (c *engineCall) Write(b []byte) (int, error) { c.wrote.Write(b); return c.ResponseWriter.Write(b) }
func (c *engineCall) Flush()                      { c.ResponseWriter.(http.Flusher).Flush() }

// kind returns "P" for a prefill request, "D" for a decode request, and "plain" for an unsplit one.
func (c *engineCall) kind() string {
	if strings.Contains(c.body, `"kv_transfer_params"`) || strings.Contains(c.body, `"bootstrap_room"`) {
		return strings.ToUpper(c.backend[:1])
	}
	return "plain"
}

func alwaysSplit(_ *rigConfig, rc *router.Config, pc *poolConfig) {
	rc.Split.Mode, pc.HealthInterval = reserve.SplitAlways, time.Hour
}

func withLease(d time.Duration) rigOption {
	return func(c *rigConfig, _ *router.Config, _ *poolConfig) { c.KVLease = d }
}

func newSplitRig(t *testing.T, protocol engine.Protocol, ids string, options ...rigOption) *splitRig {
	g := &splitRig{
		rig:    newRig(t, 0, append([]rigOption{alwaysSplit}, options...)...),
		fabric: engine.NewFabric(engine.FabricConfig{Protocol: protocol}), servers: map[string]*httptest.Server{}, stop: map[string]func(){},
	}
	for id := range strings.FieldsSeq(ids) {
		c, transfer := backend.Config{ID: id, Role: "decode"}, engine.Transfer{Fabric: g.fabric, Role: engine.RoleDecode}
		if id[0] == 'p' {
			c.Role, transfer.Role = "prefill", engine.RolePrefill
		}
		if protocol == engine.SGLangRooms {
			c.Role = "" // SGLang reports its own role
		}
		ranks := 1
		if strings.HasSuffix(id, "ranks") {
			ranks = 3
		}
		e := engine.NewServer(engine.ServerConfig{Model: "m", Speedup: 200, Transfer: transfer, Ranks: ranks})
		e.Start(t.Context())
		g.servers[id] = g.startServer(g.record(id, e))
		g.stop[id] = sync.OnceFunc(e.Close)
		t.Cleanup(func() { g.kill(id); g.servers[id].Close() })
		c.URL = g.servers[id].URL
		if protocol == engine.Mooncake {
			c.BootstrapPort, _ = strconv.Atoi(c.URL[strings.LastIndex(c.URL, ":")+1:])
		}
		if err := g.pool.Add(c); err != nil {
			t.Fatal(err)
		}
		g.await(id+" available", func() bool { return g.facts(id).Standing() == fleet.Available })
		if protocol == engine.Mooncake {
			g.await(id+"'s connector", func() bool { return g.pool.Of(g.facts(id)).Status().KVTransfer == dialect.TransferMooncake })
		}
	}
	return g
}

func (g *splitRig) kill(id string) {
	g.servers[id].Listener.Close()
	g.servers[id].CloseClientConnections()
	g.stop[id]()
}

// record records an engine's requests and applies the faults. Each request gets a new connection
// unless it sets X-Reuse, so that the gateway does not mistake a fault for a stale connection.
func (g *splitRig) record(id string, e http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost {
			e.ServeHTTP(w, r)
			return
		}
		body, err := io.ReadAll(r.Body)
		if err != nil {
			return
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		if r.Header.Get("X-Reuse") == "" {
			w.Header().Set("Connection", "close")
		}
		call, serve := &engineCall{ResponseWriter: w, backend: id, body: string(body), header: r.Header}, fault(works)
		g.mu.Lock()
		if list := g.faults[id[0]]; len(list) > 0 {
			serve, g.faults[id[0]] = list[0], list[1:]
		}
		g.calls, g.open = append(g.calls, call), g.open+1
		g.mu.Unlock()
		defer func() { g.mu.Lock(); g.open--; g.mu.Unlock() }()
		serve(call, r, e)
	}
}

func (g *splitRig) fail(prefill, decode []fault) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.faults = map[byte][]fault{'p': prefill, 'd': decode}
}

// settle checks that the requests so far have leaked nothing, and returns the calls to the engines.
func (g *splitRig) settle() (calls []*engineCall) {
	g.Helper()
	g.atRest()
	g.await("no leg alone", func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		calls, g.calls = append(calls, g.calls...), nil
		return g.open == 0
	})
	if g.fabric.Stats().Violations > 0 {
		g.Fatal(g.fabric.Check())
	}
	return calls
}

func kinds(calls []*engineCall) string {
	var list []string
	for _, c := range calls {
		list = append(list, c.kind())
	}
	return strings.Join(list, " ")
}

// wroteIt reports whether text is an engine's response to a decode request or an unsplit request,
// with or without the usage event.
func wroteIt(calls []*engineCall, text string) bool {
	return slices.ContainsFunc(calls, func(c *engineCall) bool {
		return c.kind() != "P" && (c.wrote.String() == text || eventWithoutChoices.ReplaceAllString(c.wrote.String(), "") == text)
	})
}

var eventWithoutChoices = regexp.MustCompile(`data: .*"choices":\[\].*\n\n`)

func splitChat(seed int, stream bool) string {
	return withMembers(chat(long(seed, 3000)), fmt.Sprintf(`"max_tokens":6,"stream":%t`, stream))
}

func withMembers(body, members string) string { return "{" + members + "," + body[1:] }

func works(w http.ResponseWriter, r *http.Request, e http.Handler) { e.ServeHTTP(w, r) }

func refuses(code int) fault {
	return func(w http.ResponseWriter, r *http.Request, _ http.Handler) { status(code)(w, r) }
}

func breaks(http.ResponseWriter, *http.Request, http.Handler) { panic(http.ErrAbortHandler) }

func hangs(_ http.ResponseWriter, r *http.Request, _ http.Handler) { <-r.Context().Done() }

func slowBy(d time.Duration) fault {
	return func(w http.ResponseWriter, r *http.Request, e http.Handler) {
		ctx, cancel := context.WithTimeout(r.Context(), d)
		defer cancel()
		if <-ctx.Done(); r.Context().Err() == nil {
			e.ServeHTTP(w, r)
		}
	}
}

// rewrites lets the engine serve the request, and then changes its response.
func rewrites(change func(string) string) fault {
	return func(w http.ResponseWriter, r *http.Request, e http.Handler) {
		whole := httptest.NewRecorder()
		e.ServeHTTP(whole, r)
		w.Header().Set("Content-Type", whole.Header().Get("Content-Type"))
		w.WriteHeader(whole.Code)
		io.WriteString(w, change(whole.Body.String()))
	}
}

func replaces(old, with string) fault {
	return rewrites(func(s string) string { return strings.Replace(s, old, with, 1) })
}

// breaksAfter sends the given fraction of the engine's response, and then breaks the connection.
func breaksAfter(share float64) fault {
	return func(w http.ResponseWriter, r *http.Request, e http.Handler) {
		rewrites(func(s string) string { return s[:int(share*float64(len(s)))] })(w, r, e)
		w.(http.Flusher).Flush()
		panic(http.ErrAbortHandler)
	}
}

// failsInStream imitates vLLM's chat stream after a failed KV transfer.
func failsInStream(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
	w.Header().Set("Content-Type", "text/event-stream")
	io.WriteString(w, `data: {"choices":[{"delta":{"role":"assistant","content":""}}]}`+"\n\n")
	w.(http.Flusher).Flush()
	time.Sleep(5 * time.Millisecond) // so that the gateway reads the events one by one
	io.WriteString(w, `data: {"error":{"message":"Internal server error","code":500}}`+"\n\ndata: [DONE]\n\n")
}
