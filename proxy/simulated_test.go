package proxy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/kvindex/events"
	"kvca/proxy/kvindex/kvlookup"
	"kvca/proxy/request/answer"
	"kvca/router/fleet"
	"kvca/state/kvindex"
)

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
	g := &simulated{indexRig: newIndexRig(t, 0, nil), engine: engine.NewServer(cfg)}
	g.engine.Start(t.Context())
	t.Cleanup(g.engine.Close)
	server := httptest.NewServer(g.engine)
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
		for i := range 30 { // more on each rank than reservations that leak would allow
			g.wantHit("/v1/chat/completions", chat(long(i%2, 2000), "ok", long(i, 100)))
		}
	}
}

func TestAMissOnAnotherRankIsNoWrongPrediction(t *testing.T) {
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

func TestAPrefixInTheCPUTierIsPredicted(t *testing.T) {
	small := engine.Profile8B
	small.KVTokens = 1024
	g := newSimulated(t, engine.ServerConfig{Profile: small, OffloadBlocks: 1000})
	for i := range 4 { // evict the first from the GPU
		g.cached("/v1/chat/completions", chat(long(i, 2000)))
	}
	g.wantHit("/v1/chat/completions", chat(long(0, 2000)))
}

func TestBackendStatusHasTheSizeOfTheCPUTier(t *testing.T) {
	small := engine.Profile8B
	small.KVTokens = 100 * small.BlockTokens
	g := newSimulated(t, engine.ServerConfig{Profile: small, CPUTier: 3})
	g.await("the tier's size", func() bool { return g.pool.Get("sim").Status().CPUTierSize > 0 })
	if got := g.pool.Get("sim").Status().CPUTierSize; got < 2.9 || got > 3.1 {
		t.Errorf("the tier has %v GPU caches, want 3", got)
	}
}

func TestBlocksOfASourceThatIsDownAreNotListed(t *testing.T) {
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
}

// A hybrid model announces small blocks and hits in large steps.
func TestHitsThatTheEngineRoundsDownAreNoEviction(t *testing.T) {
	g := newIndexRig(t, 0, nil)
	e := &testEngine{model: "m"}
	e.answer(g.renders(t, 100, 64))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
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
}
