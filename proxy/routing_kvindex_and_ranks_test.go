package proxy

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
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
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/kvindex/events"
	"kvca/proxy/kvindex/kvlookup"
	"kvca/proxy/kvindex/tokens"
	"kvca/proxy/request/answer"
	"kvca/proxy/status/clusterstatus"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/plan"
	"kvca/router/query"
	"kvca/state/cbr"
	"kvca/state/chain"
	"kvca/state/kvindex"
)

// indexRig is a rig with a KV index, into which the test writes the engines' KV events directly.
type indexRig struct {
	*rig
	index   *kvindex.Index
	sources map[string]*kvindex.Source
}

func newIndexRig(t *testing.T, engines int, edit func(*kvlookup.Config), options ...rigOption) *indexRig {
	x, err := kvindex.New(kvindex.Config{Key: chain.DeriveKey("test"), MaxBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	prompts := tokens.New(tokens.Config{Budget: 10 * time.Second}) // a test's machine may be slow

	t.Cleanup(prompts.Close)
	g := &indexRig{index: x, sources: make(map[string]*kvindex.Source)}
	g.rig = newRig(t, engines, append(options, func(c *rigConfig, _ *router.Config, _ *backend.PoolConfig) {
		k := kvlookup.Config{Index: x, Prompts: prompts, Logger: c.Logger, Registerer: c.Registerer}
		if edit != nil {
			edit(&k)
		}
		c.lookup = &k
	})...)
	for _, b := range g.pool.All() {
		b.SetPrecise(true)
		s, err := x.Open(kvindex.Origin{Backend: b.Number, Model: "m"})
		if err != nil {
			t.Fatal(err)
		}
		s.SetLive(true)
		g.sources[b.ID] = s
	}
	for _, e := range g.engines {
		e.answer(g.renders(t, 100, 60))
	}
	return g
}

// renders is an engine that tokenizes every prompt as 0, 1, ..., length-1, and reports the given
// number of cached tokens.
func (g *indexRig) renders(t *testing.T, length, cached int) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasSuffix(r.URL.Path, "/render") {
			io.Copy(io.Discard, r.Body)
			w.Header().Set("Content-Type", "application/json")
			fmt.Fprintf(w, `{"id":"c","choices":[],"usage":{"prompt_tokens":%d,"completion_tokens":1,"prompt_tokens_details":{"cached_tokens":%d}}}`, length, cached)
			return
		}
		ids := make([]int, length)
		for i := range ids {
			ids[i] = i
		}
		text, err := json.Marshal(map[string]any{"request_id": "r", "token_ids": ids, "features": nil})
		if err != nil {
			t.Error(err)
		}
		w.Write(text)
	}
}

// stores records in the index that an engine holds the first blocks of the prompt.
func (g *indexRig) stores(id string, blocks int) {
	g.Helper()
	e := kvindex.Stored{BlockSize: 16}
	for i := range blocks {
		e.Hashes = append(e.Hashes, uint64(i+1))
	}
	for i := range 16 * blocks {
		e.Tokens = append(e.Tokens, uint32(i))
	}
	if err := g.sources[id].Store(&e); err != nil {
		g.Fatal(err)
	}
}

const aboutCaches = `{"model":"m","messages":[{"role":"user","content":"What is a prefix cache, and why does it make the time to the first token shorter?"}]}`

func TestRequestGoesToTheBackendThatTheIndexPredicts(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newIndexRig(t, 3, nil)
		g.stores("e1", 4)
		resp := g.post("/v1/chat/completions", aboutCaches)
		if at, tokens := resp.Header.Get("X-KVCA-Backend"), resp.Header.Get("X-KVCA-Predicted-Tokens"); at != "e1" || tokens != "64" {
			t.Errorf("went to %s with %s tokens predicted, want e1 with 64", at, tokens)
		}
		d := g.explain(aboutCaches)
		if d.Backend != "e1" || d.Index != "whole" || d.BlockUnit != "tokens" || d.ChainBlocks != 6 || d.MatchedBlocks != 4 {
			t.Errorf("explained as %+v", d)
		}
	})
}

func TestWithoutKVEventsTheBlockMapDecidesAndThatIsReported(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newIndexRig(t, 2, nil)
		for _, s := range g.sources {
			s.SetLive(false)
		}
		resp := g.post("/v1/chat/completions", aboutCaches)
		if why := resp.Header.Get("X-KVCA-Fallback"); why != "no_source" {
			t.Errorf("fallback %q, want %q", why, "no_source")
		}
		if got := g.metric(`kvca_index_fallback_total{reason="no_source"}`); got != 1 {
			t.Errorf("%v fallbacks counted, want 1", got)
		}
	})
}

// When a model's last event publisher goes away, the response headers and the status must show it.
func TestLossOfAnIndexIsReported(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		clock := time.Duration(0)
		g := newIndexRig(t, 2, func(c *kvlookup.Config) { c.Now = func() time.Duration { return clock } })
		g.post("/v1/chat/completions", aboutCaches)
		for _, b := range g.pool.All() {
			g.sources[b.ID].Close()
			b.SetPrecise(false)
		}
		resp := g.post("/v1/chat/completions", aboutCaches)
		if why := resp.Header.Get("X-KVCA-Fallback"); why != "no_source" {
			t.Errorf("fallback %q, want %q", why, "no_source")
		}
		var s clusterstatus.Status
		g.getJSON("/cluster/status", &s)
		if s.Index.Status != "lost" || len(s.Index.Lost) != 1 || s.Index.Lost[0] != "m" {
			t.Errorf("status of the index: %+v, want the model m to be lost", s.Index)
		}
		clock += time.Hour
		if resp := g.post("/v1/chat/completions", aboutCaches); resp.Header.Get("X-KVCA-Index") != "" {
			t.Errorf("%v later it is still said: %v", time.Hour, resp.Header)
		}
	})
}

func TestEngineThatCannotTokenizeCausesAnIndexFallback(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newIndexRig(t, 2, nil)
		for _, e := range g.engines {
			e.answer(func(w http.ResponseWriter, r *http.Request) {
				if strings.HasSuffix(r.URL.Path, "/completions") {
					chatAnswer(w, r)
					return
				}
				http.NotFound(w, r)
			})
		}
		resp := g.post("/v1/chat/completions", aboutCaches)
		if why := resp.Header.Get("X-KVCA-Fallback"); resp.StatusCode != 200 || why != tokens.NoTokenizer {
			t.Errorf("status %d, fallback %q, want 200 and %q", resp.StatusCode, why, tokens.NoTokenizer)
		}
	})
}

func TestPrivateCacheKeyBypassesTheIndex(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newIndexRig(t, 2, nil)
		g.stores("e0", 4)
		body := strings.Replace(aboutCaches, `"model"`, `"extra_key":"tenant-1","model"`, 1)
		if why := g.post("/v1/chat/completions", body).Header.Get("X-KVCA-Fallback"); why != "private_key" {
			t.Errorf("fallback %q, want %q", why, "private_key")
		}
	})
}

// The salt is part of a block's hash, so another tenant's blocks do not match.
func TestASaltedRequestMatchesItsOwnBlocksOnly(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newIndexRig(t, 1, nil)
		g.stores("e0", 4)
		salted := strings.Replace(aboutCaches, `"model"`, `"cache_salt":"s1","model"`, 1)
		if d := g.explain(salted); d.PredictedTokens != 0 || d.Index != "whole" {
			t.Errorf("a salted prompt: %+v, want nothing held", d)
		}
		e := kvindex.Stored{Hashes: []uint64{91}, BlockSize: 16, Salt: "s1"}
		for i := range 16 {
			e.Tokens = append(e.Tokens, uint32(i))
		}
		if err := g.sources["e0"].Store(&e); err != nil {
			t.Fatal(err)
		}
		if d := g.explain(salted); d.PredictedTokens != 16 {
			t.Errorf("a salted prompt: %+v, want its own block", d)
		}
	})
}

func TestEvictedBlocksAreForgotten(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newIndexRig(t, 1, nil)
		g.stores("e0", 5)
		g.engines[0].answer(g.renders(t, 100, 32))
		g.post("/v1/chat/completions", aboutCaches)
		if d := g.explain(aboutCaches); d.PredictedTokens != 32 {
			t.Errorf("predicted %d tokens after the engine reported 32, want 32", d.PredictedTokens)
		}
		if got := g.metric(`kvca_index_wrong_total{backend="e0",reported="less"}`); got != 1 {
			t.Errorf("%v wrong predictions counted, want 1", got)
		}
	})
}

// SGLang's events specify no cache groups, so the index is only an upper bound for a model with
// state checkpoints.
func TestShortHitsWithUnreportedCheckpointsDoNotDisableTheIndex(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newIndexRig(t, 1, nil)
		g.stores("e0", 5)
		g.engines[0].answer(g.renders(t, 100, 0))
		for range 30 {
			g.pool.All()[0].Describe(fleet.Capacity{Layout: fleet.Layout{Checkpoints: true}})
			g.post("/v1/chat/completions", aboutCaches)
		}
		if d := g.explain(aboutCaches); d.PredictedTokens != 80 || d.Fallback != "" {
			t.Errorf("%+v, want all five blocks predicted by the index", d)
		}
	})
}

func TestIndexThatIsAlwaysWrongIsDisabled(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		const answersUntilBan = 24
		clock := time.Duration(0)
		g := newIndexRig(t, 1, func(c *kvlookup.Config) {
			c.Now = func() time.Duration { return clock }
			c.Logger = slog.New(slog.DiscardHandler) // a warning is expected
		})
		g.engines[0].answer(g.renders(t, 100, 80)) // the index knows none of the 80 cached tokens
		for range answersUntilBan {
			if why := g.post("/v1/chat/completions", aboutCaches).Header.Get("X-KVCA-Fallback"); why != "" {
				t.Fatalf("fallback %q before %d answers", why, answersUntilBan)
			}
		}
		if why := g.post("/v1/chat/completions", aboutCaches).Header.Get("X-KVCA-Fallback"); why != "distrusted" {
			t.Errorf("fallback %q after %d wrong predictions, want %q", why, answersUntilBan, "distrusted")
		}
		clock += time.Minute
		if why := g.post("/v1/chat/completions", aboutCaches).Header.Get("X-KVCA-Fallback"); why != "" {
			t.Errorf("fallback %q after %v, want another try", why, time.Minute)
		}
	})
}

func TestPromptLengthMismatchIsCounted(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newIndexRig(t, 1, nil)
		render := g.renders(t, 100, 0)
		g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
			if strings.HasSuffix(r.URL.Path, "/render") {
				render(w, r)
				return
			}
			g.renders(t, 101, 0)(w, r)
		})
		g.post("/v1/chat/completions", aboutCaches)
		if got := g.metric("kvca_index_length_mismatch_total"); got != 1 {
			t.Errorf("%v mismatches of length counted, want 1", got)
		}
	})
}

func TestPredictionsAreNotCheckedForSeveralPrompts(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newIndexRig(t, 1, nil)
		g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
			if strings.HasSuffix(r.URL.Path, "/render") {
				io.WriteString(w, `[{"token_ids":[0,1,2]},{"token_ids":[3,4]}]`)
				return
			}
			g.renders(t, 5, 0)(w, r)
		})
		for _, body := range []string{
			`{"model":"m","prompt":["some text","other text"]}`,
			`{"model":"m","prompt":[ [0,1,2] , [3,4] ]}`,
		} {
			g.post("/v1/completions", body)
			if got := g.metric("kvca_index_length_mismatch_total"); got != 0 {
				t.Errorf("%s: %v mismatches of length counted, want 0", body, got)
			}
		}
		g.post("/v1/completions", `{"model":"m","prompt":[ [0,1,2] ]}`)
		if got := g.metric("kvca_index_length_mismatch_total"); got != 1 {
			t.Errorf("%v mismatches of length counted of one prompt in a list, want 1", got)
		}
	})
}

// SGLang caches a prompt before it generates several choices. It also has no render endpoint that
// would reveal a request with several prompts.
func TestPredictionsAreNotCheckedForSeveralSGLangChoices(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newIndexRig(t, 1, nil)
		for body, reported := range map[string]int{`{"model":"m","prompt":"text","n":4}`: 100, `{"model":"m","prompt":["text","more"]}`: 200} {
			g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
				switch r.URL.Path {
				case "/tokenize":
					io.WriteString(w, `{"count":100,"tokens":[`+strings.Repeat("7,", 99)+`7]}`)
				case "/v1/completions":
					g.renders(t, reported, 96)(w, r)
				default:
					http.NotFound(w, r)
				}
			})
			resp := g.post("/v1/completions", body)
			g.atRest()
			if why := resp.Header.Get("X-KVCA-Fallback"); why != "" {
				t.Fatalf("%s was not looked up: %s", body, why)
			}
			if g.metric("kvca_index_length_mismatch_total") != 0 || strings.Contains(g.metrics(), "kvca_index_wrong_total{") {
				t.Errorf("%s counts as a wrong prediction", body)
			}
		}
	})
}

func TestLoadOnlyModelIgnoresTheBlockMapWithoutKVEvents(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newIndexRig(t, 2, func(c *kvlookup.Config) { c.LoadOnly = map[string]bool{"m": true} })
		g.post("/v1/chat/completions", aboutCaches)
		for _, s := range g.sources {
			s.SetLive(false)
		}
		if d := g.explain(aboutCaches); d.Reason != plan.ReasonMiss || d.Fallback != "no_source" {
			t.Errorf("%+v, want a miss: nothing is to be believed", d)
		}
	})
}

func TestTheIndexIsListedPageByPage(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newIndexRig(t, 2, nil)
		g.stores("e0", 6)
		g.stores("e1", 3)
		seen, pages := 0, 0
		shared := 0
		for cursor := ""; ; {
			var page struct {
				Status     string   `json:"status"`
				BlockCount int      `json:"block_count"`
				Models     []string `json:"models"`
				Next       string   `json:"next"`
				Blocks     []kvlookup.Block
			}
			g.getJSON("/internal/kv-index?limit=2&tier=gpu&model=m&cursor="+cursor, &page)
			if page.Status != "live" || page.BlockCount != 6 || len(page.Models) != 1 {
				t.Fatalf("%+v", page)
			}
			for _, b := range page.Blocks {
				seen++
				if b.Tier != "gpu" || b.TokenCount != 16 || len(b.TokenSample) != 2 || b.TokenSample[1] != b.TokenSample[0]+1 {
					t.Errorf("block %+v", b)
				}
				if len(b.Workers) == 2 {
					shared++
				}
			}
			if pages++; pages > 6 {
				t.Fatal("the pages don't end")
			}
			if cursor = page.Next; cursor == "" {
				break
			}
		}
		if seen != 6 || shared != 3 {
			t.Errorf("%d blocks, %d of both workers, want 6 and 3", seen, shared)
		}
		for query, code := range map[string]int{"worker=e9": 404, "tier=tape": 400, "limit=0": 400, "limit=x": 400, "cursor=x": 400} {
			resp, err := g.admin.Client().Get(g.admin.URL + "/internal/kv-index?" + query)
			if err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
			if resp.StatusCode != code {
				t.Errorf("%s: status %d, want %d", query, resp.StatusCode, code)
			}
		}
	})
}

// post sends a request and reads the whole response, so that the gateway has learned from it.
func (g *indexRig) post(path, body string) *http.Response {
	g.Helper()
	resp := g.rig.post(path, body)
	read(g, resp)
	return resp
}

func (g *indexRig) explain(body string) (d plan.Decision) {
	g.Helper()
	status, text := g.adminDo(http.MethodPost, "/explain", body)
	if err := json.Unmarshal([]byte(text), &d); err != nil || status != http.StatusOK {
		g.Fatalf("explain: status %d, %s", status, text)
	}
	return d
}

func (g *indexRig) getJSON(path string, into any) {
	g.Helper()
	status, text := g.adminDo(http.MethodGet, path, "")
	if err := json.Unmarshal([]byte(text), into); err != nil || status != http.StatusOK {
		g.Fatalf("GET %s: status %d, %s", path, status, text)
	}
}

// metric is the value of one series.
func (g *rig) metric(series string) (value float64) {
	g.Helper()
	for line := range strings.Lines(g.metrics()) {
		if rest, ok := strings.CutPrefix(line, series+" "); ok {
			if _, err := fmt.Sscan(rest, &value); err != nil {
				g.Fatal(err)
			}
			return value
		}
	}
	g.Fatalf("no series %s", series)
	return 0
}

// askedModels is a KV index that only records the models of its lookups.
type askedModels []string

func (a *askedModels) Lookup(_ context.Context, p kvlookup.Prompt, _ *query.Request) *kvlookup.Query {
	*a = append(*a, p.Parsed.Model)
	return nil
}

func TestIndexIsAskedOnceForEachModelOfARequest(t *testing.T) {
	asked := new(askedModels)
	inVirtualFleet(t, "a fallback after 429", func(f *rig) {
		f.add("a", status(429))
		f.add("b", status(429))
		f.addListing("spare", `{"id":"small"}`, chatAnswer)
		f.want(f.ask(chatPath, chat("hi")), 200, "fine")
		if got := strings.Join(*asked, " "); got != "m small" {
			f.Errorf("the index was asked about %q, want m and small", got)
		}
	}, withFallback, with(func(c *rigConfig) { c.KVIndex = asked }))
}

// shortTokenizer returns one token for every prompt.
type shortTokenizer struct{}

func (shortTokenizer) Tokens(cbr.Endpoint, bodyfilter.Text, string) ([]uint32, error) {
	return []uint32{7}, nil
}

func TestLocalTokenizerThatMiscountsIsDisabledAndTheIndexStays(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		prompts := tokens.New(tokens.Config{Budget: time.Minute, Preference: tokens.PreferLocal, Local: func(string) tokens.Local { return shortTokenizer{} }})
		t.Cleanup(prompts.Close)
		g := newIndexRig(t, 1, func(c *kvlookup.Config) { c.Prompts = prompts })
		g.engines[0].answer(g.renders(t, 100, 64))
		g.stores("e0", 4)
		for range 30 {
			g.expect(200, chatPath, aboutCaches)
			g.atRest()
		}
		if d, log := g.explain(aboutCaches), g.log.String(); d.MatchedBlocks != 4 || d.Index != "whole" || strings.Count(log, "does not match the engine") != 1 {
			t.Errorf("explained as %+v:\n%s", d, log)
		}
	})
}

// simulated is a gateway whose KV index follows the event sockets of one simulated engine.
type simulated struct {
	*indexRig
	engine *engine.Server
	url    string
	reader *events.Reader
}

type eventSource struct{ *kvindex.Source }

func (eventSource) SetProblem(string) {}

func newSimulated(t *testing.T, cfg engine.ServerConfig) *simulated {
	cfg.Model, cfg.Speedup = "m", 200
	cfg.Events.Endpoint, cfg.Events.Replay, cfg.Events.Bind = "tcp://127.0.0.1:0", "tcp://127.0.0.1:0", true
	g := &simulated{indexRig: newIndexRig(t, 0, nil, onLoopback), engine: engine.NewServer(cfg)}
	g.engine.Start(t.Context())
	t.Cleanup(g.engine.Close)
	server := g.startServer(g.engine)
	t.Cleanup(server.Close)
	g.url = server.URL
	if err := errors.Join(g.engine.OpenEvents(), g.pool.Add(backend.Config{ID: "sim", URL: g.url})); err != nil {
		t.Fatal(err)
	}
	facts := g.facts("sim")
	facts.SetPrecise(true)
	g.reader = events.New(events.Config{
		Fleet: func() []events.Backend {
			return []events.Backend{{ID: "sim", Host: "127.0.0.1", Events: "auto", Do: g.askEngine}}
		},
		Open: func(_ string, rank int) (events.Source, error) {
			s, err := g.index.Open(kvindex.Origin{Backend: facts.Number, Rank: rank, Model: "m"})
			return eventSource{s}, err
		},
	})
	var reading sync.WaitGroup
	reading.Go(func() { g.reader.Run(t.Context()) })
	t.Cleanup(reading.Wait)
	g.await("engine available", func() bool { return facts.Standing() == fleet.Available })
	g.awaitEvents()
	return g
}

func (g *simulated) askEngine(_ context.Context, method, target string) ([]byte, int, error) {
	w := httptest.NewRecorder()
	g.engine.ServeHTTP(w, httptest.NewRequest(method, target, nil))
	return w.Body.Bytes(), w.Code, nil
}

// awaitEvents waits until the index has all that the engine has published.
func (g *simulated) awaitEvents() {
	g.Helper()
	g.await("all events applied", func() bool {
		var state engine.State
		text, _, _ := g.askEngine(g.Context(), http.MethodGet, "/sim/state")
		json.Unmarshal(text, &state)
		feeds := g.reader.Status()
		for _, s := range feeds {
			if state.Batches -= s.Feed.Batches; s.Feed.State != "live" {
				return false
			}
		}
		return len(feeds) > 0 && state.Subscribers == len(feeds) && state.Batches == 0 && g.proxy.InFlight() == 0
	})
}

// cached sends a request, and returns the cached tokens that were predicted and reported.
func (g *simulated) cached(path, body string, header ...string) (predicted, reported int64) {
	g.Helper()
	resp := g.rig.post(path, body, header...)
	text := read(g, resp)
	predicted, err := strconv.ParseInt(resp.Header.Get("X-KVCA-Predicted-Tokens"), 10, 64)
	if resp.StatusCode != 200 || err != nil {
		g.Fatalf("status %d, header %v: %s", resp.StatusCode, resp.Header, text)
	}
	g.awaitEvents()
	scanner := answer.NewScanner(resp, g.proxy.current.Load().EndpointOf(path).API())
	scanner.Feed([]byte(text))
	scanner.End()
	usage, _ := scanner.Usage()
	return predicted, usage.Cached
}

func (g *simulated) wantHit(path, body string) {
	g.Helper()
	if predicted, reported := g.cached(path, body); predicted != reported || reported < 400 {
		g.Errorf("%s: %d tokens predicted, %d reported; want a hit", path, predicted, reported)
	}
}

func TestARequestGoesToTheRankThatHoldsItsPrefix(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, first := range []int{0, 4} {
		g := newSimulated(t, engine.ServerConfig{Ranks: 4, Events: engine.Events{Rank: first}})
		for i := range 5 {
			g.cached("/v1/chat/completions", chat(long(i, 2000)))
		}
		for i := range 30 { // enough requests per rank to expose leaked reservations
			g.wantHit("/v1/chat/completions", chat(long(i%2, 2000), "ok", long(i, 100)))
		}
	}
}

func TestMissOnAnotherRankIsNotAWrongPrediction(t *testing.T) {
	g := newSimulated(t, engine.ServerConfig{Ranks: 2})
	body := chat(long(1, 2000))
	g.cached("/v1/chat/completions", body, "X-data-parallel-rank", "0")
	held := g.reader.Status()[0].Held.Blocks
	if _, reported := g.cached("/v1/chat/completions", body, "X-data-parallel-rank", "1"); reported != 0 {
		t.Errorf("%d cached tokens: the client's rank was replaced", reported)
	}
	if after := g.reader.Status()[0].Held.Blocks; after != held {
		t.Errorf("rank 0 has %d of its %d blocks left in the index", after, held)
	}
}

func TestARankIsNotSentToTheNextBackend(t *testing.T) {
	g := newSimulated(t, engine.ServerConfig{Ranks: 2})
	body := chat(long(1, 2000))
	g.cached("/v1/chat/completions", body)
	g.addEngine("plain", "m").answer(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, saying(fmt.Sprint("rank", r.Header["X-Data-Parallel-Rank"])))
	})
	g.waitReady()
	g.engine.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/sim/fail", strings.NewReader(`{"mode":"503"}`)))
	if got := g.expect(200, "/v1/chat/completions", body); got != saying("rank[]") || g.metric("kvca_retries_total") != 1 {
		t.Errorf("got %q, want one retry without a rank", got)
	}
}

func TestTheKVIndexAnswersForAgentAPIs(t *testing.T) {
	g := newSimulated(t, engine.ServerConfig{})
	for path, form := range map[string]string{
		"/v1/messages":  `{"model":"m","max_tokens":4,"stream":true,"system":%q,"messages":[{"role":"user","content":%q}]}`,
		"/v1/responses": `{"model":"m","max_output_tokens":4,"stream":true,"instructions":%q,"input":%q}`,
	} {
		g.cached(path, fmt.Sprintf(form, long(len(path), 2000), "one"))
		g.wantHit(path, fmt.Sprintf(form, long(len(path), 2000), "two"))
	}
	if got := g.metric("kvca_index_length_mismatch_total"); got != 0 {
		t.Errorf("%v prompts had other tokens than were looked up", got)
	}
	for path, body := range map[string]string{
		"/v1/responses":         `{"model":"m","input":"more","previous_response_id":"resp_1"}`,
		"/v1/responses/compact": `{"model":"m","input":"all"}`,
	} {
		resp := g.rig.post(path, body)
		if read(t, resp); resp.Header.Get("X-KVCA-Fallback") != "unsupported_endpoint" {
			t.Errorf("%s, whose body is not its prompt: %v", path, resp.Header)
		}
	}
}

func TestPrefixOffloadedToCPUIsPredicted(t *testing.T) {
	small := engine.Profile8B
	small.KVTokens = 1024
	g := newSimulated(t, engine.ServerConfig{Profile: small, OffloadBlocks: 1000})
	for i := range 4 { // evict the first from the GPU
		g.cached("/v1/chat/completions", chat(long(i, 2000)))
	}
	g.wantHit("/v1/chat/completions", chat(long(0, 2000)))
}

func TestBackendStatusHasTheSizeOfTheOffloadedCache(t *testing.T) {
	small := engine.Profile8B
	small.KVTokens = 100 * small.BlockTokens
	g := newSimulated(t, engine.ServerConfig{Profile: small, CPUTier: 3})
	g.await("the tier's size", func() bool { return g.pool.Get("sim").Status().CPUTierSize > 0 })
	if got := g.pool.Get("sim").Status().CPUTierSize; got < 2.9 || got > 3.1 {
		t.Errorf("the tier has %v GPU caches, want 3", got)
	}
}

func TestBlocksOfASourceThatIsDownAreNotListed(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newIndexRig(t, 1, func(c *kvlookup.Config) {
			c.Sources = func() []kvlookup.Source { return []kvlookup.Source{{Backend: "e0", State: "connecting", Batches: 1}} }
		})
		g.stores("e0", 4)
		g.sources["e0"].SetLive(false)
		var page struct {
			Status string
			Blocks []any
		}
		if g.getJSON("/internal/kv-index", &page); page.Status != "lost" || len(page.Blocks) > 0 {
			t.Errorf("got %+v, want the status lost and no blocks", page)
		}
		var status struct{ Index kvlookup.Status }
		if g.getJSON("/cluster/status", &status); !slices.Equal(status.Index.Lost, []string{"m"}) {
			t.Errorf("lost models: %v, want m", status.Index.Lost)
		}
	})
}

// A hybrid model publishes small blocks, but rounds its cache hits down to a larger alignment.
func TestHitsThatTheEngineRoundsDownAreNotEvictions(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newIndexRig(t, 0, nil)
		e := &testEngine{model: "m"}
		e.answer(g.renders(t, 100, 64))
		server := g.startServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/metrics" {
				io.WriteString(w, `vllm:cache_config_info{block_size="16",cache_hit_alignment_tokens="64"} 1`)
				return
			}
			e.ServeHTTP(w, r)
		}))
		defer server.Close()
		if err := g.pool.Add(backend.Config{ID: "e", URL: server.URL}); err != nil {
			t.Fatal(err)
		}
		g.await("engine available", func() bool { return g.facts("e").Standing() == fleet.Available })
		g.facts("e").SetPrecise(true)
		source, err := g.index.Open(kvindex.Origin{Backend: g.facts("e").Number})
		if err != nil {
			t.Fatal(err)
		}
		source.SetLive(true)
		g.sources["e"] = source
		g.stores("e", 6)
		g.expect(200, "/v1/chat/completions", aboutCaches)
		g.atRest()
		if got := g.metric(`kvca_index_predicted_tokens_total{backend="e"}`); got != 64 || source.Stats().Blocks != 6 {
			t.Errorf("%v tokens predicted and %d blocks left, want 64 and 6", got, source.Stats().Blocks)
		}
	})
}

// rankRig is a gateway without KV events in front of one engine with four data-parallel ranks. When
// the engine acts as SGLang, it has metrics for only two of them.
type rankRig struct {
	*rig
	header, member atomic.Value // the last request's rank in its header and body, as strings
	responses      atomic.Int64
}

func newRankRig(t *testing.T, owner string) *rankRig {
	g := &rankRig{rig: newRig(t, 0)}
	server := g.startServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method == http.MethodPost:
			g.answer(w, r)
		case r.URL.Path == "/v1/models":
			fmt.Fprintf(w, `{"data":[{"id":"m","owned_by":%q}]}`, owner)
		case r.URL.Path == "/metrics" && owner == "vllm":
			for rank := 4; rank < 8; rank++ {
				fmt.Fprintf(w, "vllm:num_requests_running{engine=\"%d\"} 0\n", rank)
				fmt.Fprintf(w, "vllm:cache_config_info{engine=\"%d\",block_size=\"10\",num_gpu_blocks=\"40000\"} 1\n", rank)
			}
		case r.URL.Path == "/metrics":
			for rank := range 2 {
				fmt.Fprintf(w, "sglang:num_running_reqs{dp_rank=\"%d\"} 0\nsglang:max_total_num_tokens{dp_rank=\"%d\"} 100000\n", rank, rank)
			}
		default:
			fmt.Fprint(w, `{"dp_size":1,"attn_dp_size":4}`)
		}
	}))
	t.Cleanup(server.Close)
	if err := g.pool.Add(backend.Config{ID: "e", URL: server.URL}); err != nil {
		t.Fatal(err)
	}
	g.await("the ranks are known", func() bool {
		s := g.pool.Get("e").Status()
		return s.Health == "healthy" && len(s.Ranks) == 4 && s.Ranks[3].CacheTokens > 0
	})
	return g
}

func (g *rankRig) answer(w http.ResponseWriter, r *http.Request) {
	var body struct {
		Rank json.Number `json:"routed_dp_rank"`
	}
	json.NewDecoder(r.Body).Decode(&body)
	g.header.Store(r.Header.Get("X-Data-Parallel-Rank"))
	g.member.Store(body.Rank.String())
	w.Header().Set("Content-Type", "application/json")
	fmt.Fprintf(w, `{"id":"resp_%d","object":"response","choices":[],"content":[]}`, g.responses.Add(1))
}

// rankOf sends a request, and returns the rank that SGLang would take from it.
func (g *rankRig) rankOf(path, body string, header ...string) string {
	g.Helper()
	g.expect(200, path, body, header...)
	if path == "/generate" {
		return g.member.Load().(string)
	}
	return cmp.Or(g.header.Load().(string), g.member.Load().(string))
}

func TestFollowUpsReachTheirRankOnEachAPIWithoutEvents(t *testing.T) {
	longtest.SkipIfShort(t)
	const turns = `[{"role":"user","content":%q}%s]`
	more := `,{"role":"assistant","content":"a"},{"role":"user","content":"q"}`
	for path, form := range map[string]string{
		"/v1/chat/completions": `{"model":"m","routed_dp_rank":null,"messages":` + turns + `}`,
		"/v1/messages":         `{"model":"m","messages":` + turns + `}`,
		"/v1/responses":        `{"model":"m","input":` + turns + `}`,
		"/v1/completions":      `{"model":"m","prompt":"%s%s"}`,
		"/generate":            `{"text":"%s%s"}`,
	} {
		t.Run(path, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				g, next := newRankRig(t, "sglang"), more
				if !strings.Contains(form, turns) {
					next = strings.Repeat("and so on ", 100)
				}
				var ranks string
				for i := range 8 {
					ranks += g.rankOf(path, fmt.Sprintf(form, long(i, 4000), ""))
				}
				for rank := range 4 {
					if n := strings.Count(ranks, fmt.Sprint(rank)); n != 2 {
						t.Fatalf("first turns went to the ranks %s", ranks)
					}
				}
				for i := 7; i >= 0; i-- {
					if got := g.rankOf(path, fmt.Sprintf(form, long(i, 4000), next)); got != ranks[i:i+1] {
						t.Errorf("conversation %d went from rank %c to %q", i, ranks[i], got)
					}
				}
			})
		})
	}
}

func TestStoredResponseKeepsItsRank(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRankRig(t, "sglang")
		for i := range 8 {
			want := g.rankOf("/v1/responses", fmt.Sprintf(`{"model":"m","input":%q}`, long(i, 4000)))
			next := fmt.Sprintf(`{"model":"m","input":"go on","previous_response_id":"resp_%d"}`, g.responses.Load())
			if got := g.rankOf("/v1/responses", next); got != want {
				t.Errorf("response %d went from rank %s to %q", i, want, got)
			}
		}
	})
}

func TestEngineOrClientChoosesTheRankOfSomeRequests(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRankRig(t, "vllm")
		for name, c := range map[string]struct{ path, body, want string }{
			"a batch":                   {"/v1/completions", fmt.Sprintf(`{"model":"m","prompt":[%q,"b"]}`, long(1, 4000)), ""},
			"embeddings":                {"/v1/embeddings", `{"model":"m","input":"a"}`, ""},
			"a path that takes no rank": {"/v1/responses", `{"model":"m","input":"a"}`, ""},
			"the client's own":          {"/v1/chat/completions", withMembers(chat("a"), `"routed_dp_rank":7`), "7"},
		} {
			if got := g.rankOf(c.path, c.body); got != c.want {
				t.Errorf("%s: rank %q, want %q", name, got, c.want)
			}
		}
		if got := g.rankOf("/v1/chat/completions", chat("a")); got < "0" || got > "3" {
			t.Errorf("a server with the ranks 4 to 7 got %q, want 0 to 3", got)
		}
	})
}

func TestCacheSizeCountsEachRankOnce(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		for _, owner := range []string{"vllm", "sglang"} {
			s := newRankRig(t, owner).pool.Get("e").Status()
			if s.CacheTokens != 400_000 || s.Capacity.Tokens.Value != 400_000 || s.Ranks[3] != (backend.RankStatus{Rank: 3, CacheTokens: 100_000}) {
				t.Errorf("%s: %d tokens, capacity %v, ranks %v", owner, s.CacheTokens, s.Capacity.Tokens, s.Ranks)
			}
		}
	})
}

// shrinkingEngine is a vLLM whose metrics have four ranks, however many are left.
type shrinkingEngine struct {
	ranks, refusals atomic.Int64
	named           atomic.Value // the rank of the last request, as a string
}

func (f *rig) addShrinking(version string, refuse func(text string) http.HandlerFunc) *shrinkingEngine {
	s := new(shrinkingEngine)
	s.ranks.Store(4)
	e := f.start("a", func(w http.ResponseWriter, r *http.Request) {
		s.named.Store(r.Header.Get(dialect.RankHeader))
		if rank, _ := strconv.ParseInt(r.Header.Get(dialect.RankHeader), 10, 64); rank >= s.ranks.Load() {
			s.refusals.Add(1)
			refuse(fmt.Sprintf("data_parallel_rank %d is out of range [0, %d).", rank, s.ranks.Load()))(w, r)
			return
		}
		chatAnswer(w, r)
	})
	e.route("/version", answersJSON(`{"version":"`+version+`"}`))
	e.route("/metrics", func(w http.ResponseWriter, _ *http.Request) {
		for rank := range 4 {
			fmt.Fprintf(w, "vllm:num_requests_running{engine=\"%d\"} 0\n", rank)
		}
	})
	f.register(backend.Config{ID: "a"})
	return s
}

func badRequest(text string) http.HandlerFunc {
	return answers(400, "application/json", fmt.Sprintf(`{"error":{"message":%q,"code":400}}`, text))
}

func TestRefusedRankIsDropped(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["chat"]
	inStream := func(text string) http.HandlerFunc {
		return api.sends(fmt.Sprintf(api.failure, 400, "BadRequestError", text), nil)
	}
	for name, refuse := range map[string]func(string) http.HandlerFunc{"by status": badRequest, "in a stream": inStream} {
		for _, left := range []int{2, 1} {
			viaHTTPAndPicker(t, fmt.Sprint(name, ", ranks left: ", left), func(f *rig) {
				s := f.addShrinking("0.35.0", refuse)
				s.ranks.Store(int64(left))
				failed := f.flood(20, time.Second, "fine", func(i int) <-chan reply { return f.begin(chatPath, api.body(long(i, 4000))) })
				retries := int(f.retries()) // always 0 through the picker
				if failed+retries != 1 || retries == 0 && !f.isPicker() || s.refusals.Load() != 1 || f.pool.Get("a").Facts().Ranks() != left {
					f.Errorf("%d requests failed after %d refusals, and the log is\n%s", failed, s.refusals.Load(), f.log)
				}
				s.ranks.Store(4)
				time.Sleep(6 * time.Minute)
				if n := f.pool.Get("a").Facts().Ranks(); n != 4 {
					f.Errorf("%d ranks after it has grown again", n)
				}
			})
		}
	}
}

func (f *rig) isPicker() bool { return strings.Contains(f.Name(), "/picker/") }

func TestClientGetsTheRefusalOfItsOwnRank(t *testing.T) {
	inVirtualFleet(t, "header", func(f *rig) {
		s := f.addShrinking("0.35.0", badRequest)
		f.want(f.ask(chatPath, chat("hi"), dialect.RankHeader, "7"), 400, "out of range")
		if n := s.refusals.Load(); n != 1 {
			f.Errorf("sent %d times", n)
		}
	})
}

func TestPickersClientMayRetryARefusedRank(t *testing.T) {
	behindDataPlane(t, "no rank is left", func(f *rig, _ *dataPlane) {
		f.addShrinking("0.35.0", badRequest).ranks.Store(0)
		f.want(f.ask(chatPath, chat(long(1, 4000))), 502, "Try again")
	})
}

func TestRankErrorQuotedFromTheRequestDropsNoRank(t *testing.T) {
	inVirtualFleet(t, "an error repeats the request", func(f *rig) {
		s := f.addShrinking("0.35.0", func(text string) http.HandlerFunc { return badRequest(`invalid input: {"message":"` + text + `"}`) })
		s.ranks.Store(0)
		f.want(f.ask(chatPath, chat(long(1, 4000))), 400)
		if n := f.pool.Get("a").Facts().Ranks(); n != 4 {
			f.Errorf("%d ranks are left", n)
		}
	})
}

func TestVLLMGetsARankForResponsesByItsVersion(t *testing.T) {
	for version, want := range map[string]bool{"0.32.0": false, "0.35.0": true, "0.100.1rc1.dev2": true, "1.0.0": true, "dev": false} {
		inVirtualFleet(t, version, func(f *rig) {
			s := f.addShrinking(version, badRequest)
			f.want(f.ask("/v1/responses", fmt.Sprintf(`{"model":"m","input":%q}`, long(1, 4000))), 200)
			if named := s.named.Load() != ""; named != want {
				f.Errorf("a rank is named: %t, want %t", named, want)
			}
		})
	}
}
