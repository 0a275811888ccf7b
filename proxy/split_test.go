package proxy

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/kvindex/kvlookup"
	"kvca/proxy/request/prompt"
	"kvca/router"
	"kvca/router/fleet"
)

func TestASplitRequestGetsTheDecodeEnginesAnswer(t *testing.T) {
	longtest.SkipIfShort(t)
	bodies := map[string]string{
		chatPath:          `"max_completion_tokens":5,"min_tokens":2,"messages":[{"role":"user","content":%q}]`,
		"/v1/completions": `"max_tokens":5,"prompt":%q`,
		"/v1/responses":   `"max_output_tokens":5,"input":%q`,
		"/v1/messages":    `"max_tokens":5,"messages":[{"role":"user","content":%q}]`,
	}
	for name, protocol := range protocols {
		t.Run(name, func(t *testing.T) {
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
	}
}

func TestEachFailureOfAVLLMPairHasItsAnswer(t *testing.T) {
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
	}
}

// reserved returns the decode engine that has a request booked.
func (g *splitRig) reserved() string {
	all := g.pool.All()
	return all[slices.IndexFunc(all, func(b *fleet.Backend) bool { return b.ID[0] == 'd' && g.ledger.Load(b.Number).Active > 0 })].ID
}

func TestParametersThatReachedNoEngineGoToTheNext(t *testing.T) {
	g := newSplitRig(t, engine.NIXLPush, "p0 d0 d1")
	g.fail([]fault{rewrites(func(s string) string { g.kill(g.reserved()); return s })}, nil)
	g.expect(200, chatPath, splitChat(1, false))
	if sent := kinds(g.settle()); sent != "P D" || g.fabric.Stats().Transfers != 1 {
		t.Errorf("engines got %s, %+v", sent, g.fabric.Stats())
	}
}

func TestALegIsNotSentAgainOnAFreshConnection(t *testing.T) {
	g := newSplitRig(t, engine.NIXLPull, "p0 d0 d1")
	for range 3 { // the second and third go where the first has left a connection
		g.fail(nil, nil)
		g.expect(200, chatPath, splitChat(1, false), "X-Reuse", "1")
	}
	g.settle()
	g.fail(nil, []fault{breaks})
	g.expect(200, chatPath, splitChat(1, false), "Idempotency-Key", "k")
	if sent := kinds(g.settle()); sent != "P D plain" {
		t.Errorf("engines got %s", sent)
	}
}

func TestParametersDoNotWaitForAConnectionBeyondTheLease(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		g := newSplitRig(t, engine.NIXLPull, "p0 d0", inMemory(t), withLease(1500*time.Millisecond), func(_ *rigConfig, _ *router.Config, pc *poolConfig) { pc.MaxConns = 1 })
		busy, done := make(chan struct{}), make(chan struct{})
		g.fail(nil, []fault{func(w http.ResponseWriter, r *http.Request, e http.Handler) {
			close(busy)
			slowBy(2*time.Second)(w, r, e) // an answer may take longer than the lease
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

func TestAnSGLangPairIsSentAgainAsAWhole(t *testing.T) {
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
		}
	}
}

// randomFaults draws what happens to the first three requests at one side, and counts the failures.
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
				r := rand.New(rand.NewPCG(seeded(t)(), 0))
				g := newSplitRig(t, protocol, "p0 p1 p2 d0 d1 d2")
				for i := range 25 {
					g.sendWithRandomFailures(r, i)
				}
			})
		}
	}
}

// lacksSpareEngine reports whether the failures of earlier requests have taken all but one engine of a
// role out of service.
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
	isWhole := strings.Count(sent, "plain") == len(calls) // as when no decode engine is in service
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
	g := newSplitRig(t, engine.NIXLPull, "p0 d0")
	for _, want := range []string{"d0", "p0"} {
		g.expect(200, chatPath, withMembers(splitChat(1, false), `"truncate_prompt_tokens":-1`))
		if calls := g.settle(); kinds(calls) != "plain" || calls[0].backend != want {
			t.Errorf("engines got %s, first %s; want one plain request at %s", kinds(calls), calls[0].backend, want)
		}
		g.kill("d0")
	}
}

func TestAWholeRequestHasThreeAttemptsAtPrefillEngines(t *testing.T) {
	g := newSplitRig(t, engine.NIXLPull, "p0 p1 p2 p3")
	g.fail(slices.Repeat([]fault{refuses(503)}, 4), nil)
	g.expect(503, chatPath, splitChat(1, false))
	if sent := kinds(g.settle()); sent != "plain plain plain" {
		t.Errorf("engines got %s", sent)
	}
}

func TestRolesHaveNoEffectWhileTheyWait(t *testing.T) {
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
}

func TestTransferFieldsReachGuardedEnginesFromTrustedClientsOnly(t *testing.T) {
	g := newSplitRig(t, engine.NIXLPull, "p0 d0") // its Steering lets everything pass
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
}

func TestTheKVIndexChoosesAndJudgesThePrefillEngine(t *testing.T) {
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
}

func TestPrefillEnginesAddNoRoomToTheQueue(t *testing.T) {
	g := newSplitRig(t, engine.NIXLPull, "p0 p1 d0")
	for _, want := range []int{4, 8} {
		if free := g.router.Room(g.pool.All(), 4); free != want {
			t.Errorf("room for %d requests, want %d", free, want)
		}
		g.pool.Drain("d0")
	}
}

func TestRetryOfASplitRequestWaitsForASlot(t *testing.T) {
	for name, protocol := range protocols {
		t.Run(name, func(t *testing.T) {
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
	}
}

// leaveAfter cancels a request some time after the gateway has begun to serve it. A client that left
// earlier could have its request start while the test looks for leaks. It returns when ctx ends.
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
