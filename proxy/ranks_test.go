package proxy

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
)

// rankRig is a gateway without KV events before one engine with four ranks. As SGLang it has metrics for
// only two of them.
type rankRig struct {
	*rig
	header, member atomic.Value // the ranks that the last request named, as strings
	responses      atomic.Int64
}

func newRankRig(t *testing.T, owner string) *rankRig {
	g := &rankRig{rig: newRig(t, 0)}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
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
	}
}

func TestStoredResponseKeepsItsRank(t *testing.T) {
	g := newRankRig(t, "sglang")
	for i := range 8 {
		want := g.rankOf("/v1/responses", fmt.Sprintf(`{"model":"m","input":%q}`, long(i, 4000)))
		next := fmt.Sprintf(`{"model":"m","input":"go on","previous_response_id":"resp_%d"}`, g.responses.Load())
		if got := g.rankOf("/v1/responses", next); got != want {
			t.Errorf("response %d went from rank %s to %q", i, want, got)
		}
	}
}

func TestEngineOrClientChoosesTheRankOfSomeRequests(t *testing.T) {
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
}

func TestCacheSizeCountsEachRankOnce(t *testing.T) {
	for _, owner := range []string{"vllm", "sglang"} {
		s := newRankRig(t, owner).pool.Get("e").Status()
		if s.CacheTokens != 400_000 || s.Capacity.Tokens.Value != 400_000 || s.Ranks[3] != (backend.RankStatus{Rank: 3, CacheTokens: 100_000}) {
			t.Errorf("%s: %d tokens, capacity %v, ranks %v", owner, s.CacheTokens, s.Capacity.Tokens, s.Ranks)
		}
	}
}
