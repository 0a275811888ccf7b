package proxy

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/kvindex/kvlookup"
	"kvca/proxy/kvindex/tokens"
	"kvca/proxy/status/clusterstatus"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/plan"
	"kvca/router/query"
	"kvca/state/cbr"
	"kvca/state/chain"
	"kvca/state/kvindex"
)

// indexRig is a rig whose engines tell what they hold, through the test's hands.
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

// renders is an engine whose prompts all have the tokens 0, 1, 2 and so on, as many
// as length says, and that reports so many of them as cached.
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

// stores lets an engine tell that it holds the first blocks of the prompt.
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

func TestARequestGoesToWhomTheIndexSays(t *testing.T) {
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
}

func TestWithoutASourceTheMapDecidesAndItIsSaid(t *testing.T) {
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
}

// When whoever told of a model goes, nobody is to believe that nothing has changed.
func TestTheLossOfAnIndexIsSaid(t *testing.T) {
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
}

func TestEngineThatCantTokenizeIsAFallback(t *testing.T) {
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
}

func TestAPrivateCacheKeyIsNoBusinessOfTheIndex(t *testing.T) {
	g := newIndexRig(t, 2, nil)
	g.stores("e0", 4)
	body := strings.Replace(aboutCaches, `"model"`, `"extra_key":"tenant-1","model"`, 1)
	if why := g.post("/v1/chat/completions", body).Header.Get("X-KVCA-Fallback"); why != "private_key" {
		t.Errorf("fallback %q, want %q", why, "private_key")
	}
}

// The salt is part of a block's name: another tenant's blocks are no hit.
func TestASaltedRequestMatchesItsOwnBlocksOnly(t *testing.T) {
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
}

func TestEvictedBlocksAreForgotten(t *testing.T) {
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
}

// SGLang's events name no cache groups, so the index is an upper bound for a model with checkpoints.
func TestShortHitsWithUntoldCheckpointsLeaveTheIndexAlone(t *testing.T) {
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
}

func TestAnIndexThatIsWrongAllTheTimeIsLeftAlone(t *testing.T) {
	const answersUntilBan = 24
	clock := time.Duration(0)
	g := newIndexRig(t, 1, func(c *kvlookup.Config) {
		c.Now = func() time.Duration { return clock }
		c.Logger = slog.New(slog.DiscardHandler) // it warns, as it should
	})
	g.engines[0].answer(g.renders(t, 100, 80)) // and the index knows of none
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
}

func TestOtherLengthsThanLookedUpAreWrongToo(t *testing.T) {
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
}

func TestOfSeveralPromptsNothingIsJudged(t *testing.T) {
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
}

// SGLang caches a prompt before it makes several choices, and has no renderer to tell of several prompts.
func TestSeveralAnswersOfSGLangAreNotJudged(t *testing.T) {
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
}

func TestLoadDecidesWhereNothingIsToBeBelieved(t *testing.T) {
	g := newIndexRig(t, 2, func(c *kvlookup.Config) { c.LoadOnly = map[string]bool{"m": true} })
	g.post("/v1/chat/completions", aboutCaches)
	for _, s := range g.sources {
		s.SetLive(false)
	}
	if d := g.explain(aboutCaches); d.Reason != plan.ReasonMiss || d.Fallback != "no_source" {
		t.Errorf("%+v, want a miss: nothing is to be believed", d)
	}
}

func TestTheIndexIsListedPageByPage(t *testing.T) {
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
		resp, err := http.Get(g.admin.URL + "/internal/kv-index?" + query)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != code {
			t.Errorf("%s: status %d, want %d", query, resp.StatusCode, code)
		}
	}
}

// post sends a request and reads the answer to its end, so that what it teaches has
// been learned.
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

// askedModels is a KV index that only notes the models which it is asked about.
type askedModels []string

func (a *askedModels) Lookup(_ context.Context, p kvlookup.Prompt, _ *query.Request) *kvlookup.Query {
	*a = append(*a, p.Parsed.Model)
	return nil
}

func TestIndexIsAskedOnceForEachModelOfARequest(t *testing.T) {
	asked := new(askedModels)
	inVirtualFleet(t, "a fallback after 429", func(f *virtualFleet) {
		f.add("a", status(429))
		f.add("b", status(429))
		f.addListing("spare", `{"id":"small"}`, chatAnswer)
		f.want(f.ask(chatPath, chat("hi")), 200, "fine")
		if got := strings.Join(*asked, " "); got != "m small" {
			f.Errorf("the index was asked about %q, want m and small", got)
		}
	}, withFallback, with(func(c *rigConfig) { c.KVIndex = asked }))
}

// shortTokenizer finds one token for every prompt.
type shortTokenizer struct{}

func (shortTokenizer) Tokens(cbr.Endpoint, bodyfilter.Text, string) ([]uint32, error) {
	return []uint32{7}, nil
}

func TestLocalTokenizerThatMiscountsStepsAsideAndTheIndexStays(t *testing.T) {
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
}
