package dashboard

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/proxy/status/accounting"
	"kvca/proxy/status/clusterstatus"
	"kvca/proxy/status/observe"
	"kvca/router/plan"
)

// fakeNode responds like a node of a cluster, and generates its own traffic.
type fakeNode struct {
	decided int // requests so far
	*httptest.Server
	nodes, backends int
	stepped         bool // each request for /live advances the clock by a second
	token           string
	// explainedName replaces the backend in a decision of /explain, and is also the name of an
	// unknown model.
	explainedName string
	cachingTenant string // if set, the only tenant for which /explain finds a hit

	mu           sync.Mutex
	down         bool
	frozen       bool   // it accepts requests, and never responds
	statusOnly   bool   // it denies this browser the requests and decisions
	refused      int    // calls rejected because of statusOnly
	readOnly     bool   // it accepts no changes from this browser
	losesAnswers bool   // it applies a change, but sends no response
	missing      string // a file of the page that does not load
	ill          bool   // some backends and a node are unhealthy
	asked        int
	extra        object            // overrides fields of the status
	peerRequests map[string][]byte // the peers' answers to any search
	peerSeconds  map[string][]byte // the peers' reports for /live
	accounts     []object          // the models of /cache after the first
	drained      map[string]bool
	random       *rand.Rand
	began        time.Time
	clock        time.Time
	live         *History
	active       []int
}

func newFake(t testing.TB, nodes, backends int, options ...func(*fakeNode)) *fakeNode {
	f := &fakeNode{
		nodes: nodes, backends: backends, drained: map[string]bool{},
		random: rand.New(rand.NewPCG(1, 2)), began: time.Now(), active: make([]int, backends),
	}
	for _, o := range options {
		o(f)
	}
	f.live = NewHistory(HistoryConfig{
		Node:        nodeName(0),
		AskRequests: func(context.Context, []byte) map[string][]byte { return f.peerRequests },
		AskPeers:    func(context.Context, uint16) map[string][]byte { return f.peerSeconds },
		Now:         func() time.Time { return f.clock },
		InFlight:    func() int64 { return int64(20 + 8*f.wave(90) + f.random.Float64()*4) },
		Queued:      func() int64 { return int64(max(0, 6*f.wave(200)-2)) },
	})
	f.clock = f.began.Add(-10 * time.Minute)
	f.play(f.began)
	f.Server = httptest.NewServer(f)
	t.Cleanup(f.Server.Close)
	return f
}

// wave returns a triangle wave between -1 and 1, with the period in seconds.
func (f *fakeNode) wave(period float64) float64 {
	x := float64(f.clock.Unix()) / period
	return 4*abs(x-float64(int64(x))-.5) - 1
}

func abs(x float64) float64 { return max(x, -x) }

// play generates traffic until the fake's clock reaches at.
func (f *fakeNode) play(at time.Time) {
	for ; f.clock.Before(at); f.clock = f.clock.Add(time.Second) {
		f.beat()
		if f.backends == 0 {
			continue
		}
		for range int(38 + 14*f.wave(140) + f.random.Float64()*9) {
			f.live.Ended(f.request())
		}
		for i := range f.active {
			f.active[i] = min(max(f.active[i]+f.random.IntN(5)-2, 0), 12)
		}
	}
}

// beat calls ServeLive to advance the history, as live.Run would.
func (f *fakeNode) beat() {
	w := httptest.NewRecorder()
	f.live.ServeLive(w, httptest.NewRequest(http.MethodGet, "/live?since=9000000000", nil))
}

var fakeReasons = []plan.Reason{
	plan.ReasonHit, plan.ReasonHit, plan.ReasonHit, plan.ReasonHit, plan.ReasonHit, plan.ReasonHit, plan.ReasonHit, plan.ReasonHit,
	plan.ReasonMiss, plan.ReasonMiss, plan.ReasonLoadOverride, plan.ReasonNoChain, plan.ReasonPinned,
}

func (f *fakeNode) request() *observe.Record {
	n := f.random.Uint64()
	chosen := backendName(f.random.IntN(f.backends))
	blocks := 4 + f.random.IntN(60)
	d := &plan.Decision{
		Phase: "follow-up", Policy: "cost", Reason: fakeReasons[f.random.IntN(len(fakeReasons))], ChainBlocks: blocks,
		Backend: chosen, Owner: nodeName(f.random.IntN(f.nodes)), BlockUnit: "cbr",
	}
	switch d.Reason {
	case plan.ReasonMiss:
	case plan.ReasonNoChain:
		d.ChainBlocks = 0
	default:
		d.MatchedBlocks = blocks - f.random.IntN(3)
	}
	d.NovelBlocks = d.ChainBlocks - d.MatchedBlocks
	f.decided++
	r := &observe.Record{
		ID: fmt.Sprintf("%016x%016x", n, n*31), Endpoint: "/v1/chat/completions", Model: "llama-3.1-8b-instruct", Tenant: "research",
		Began: f.clock, Status: 200, Attempts: 1, BodyBytes: int64(512 * d.ChainBlocks), Streamed: true,
		FirstByte: time.Duration(40+200*f.random.ExpFloat64()*float64(d.NovelBlocks+2)/20) * time.Millisecond, Gateway: 180 * time.Microsecond, Sent: 180 * time.Microsecond,
		PromptTokens: int64(128*d.ChainBlocks + 40), CachedTokens: int64(128 * d.MatchedBlocks), OutputTokens: 120,
		Decision: d,
	}
	r.Duration = r.FirstByte + 2*time.Second
	if f.ill && n%97 == 0 {
		r.Status, r.Code, r.FirstByte = 502, "backend_failed", 0
	}
	if n%211 == 0 {
		r.Status = 499
	}
	return r
}

func (f *fakeNode) candidates(d *plan.Decision, n int) []plan.Candidate {
	list := []plan.Candidate{{Backend: d.Backend, Eligible: true, Why: "chosen", MatchedBlocks: d.MatchedBlocks, Index: "map", Load: 21_000, Cost: 24_000}}
	list[0].Terms = plan.CostTerms{Queue: 21_000, Prefill: 1000, Decode: 5000, Session: -3000}
	for i := 0; len(list) < n; i++ {
		if name := backendName(i); name != d.Backend {
			c := plan.Candidate{Backend: name, Eligible: i%9 != 5, Why: "costs more", MatchedBlocks: d.MatchedBlocks * (i % 3) / 3, Index: "map", Load: float64(9000 * (i % 7))}
			c.Cost = c.Load + float64(512*(d.ChainBlocks-c.MatchedBlocks)) + 25_000
			c.Terms = plan.CostTerms{Queue: c.Load, Prefill: c.Cost - c.Load - 25_000, Decode: 15_000, Loading: 10_000}
			if !c.Eligible {
				c.Why, c.Cost, c.Terms = "unhealthy", 0, plan.CostTerms{}
			}
			list = append(list, c)
		}
	}
	return list
}

func nodeName(i int) string    { return fmt.Sprintf("gw-%d", i+1) }
func backendName(i int) string { return fmt.Sprintf("gpu-%03d", i+1) }

func (f *fakeNode) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var isFrozen bool
	f.set(func() { isFrozen = f.frozen })
	if isFrozen {
		<-r.Context().Done()
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.missing != "" && r.URL.Path == f.missing {
		panic(http.ErrAbortHandler)
	}
	if r.URL.Path == "/" || strings.HasPrefix(r.URL.Path, "/page/") {
		Handler().ServeHTTP(w, r)
		return
	}
	f.asked++
	if f.down {
		panic(http.ErrAbortHandler)
	}
	if f.token != "" && r.Header.Get("Authorization") != "Bearer "+f.token {
		fakeError(w, http.StatusUnauthorized, "unauthorized", "The admin API asks for a token.")
		return
	}
	switch {
	case !f.stepped:
		f.play(time.Now())
	case r.URL.Path == "/live":
		f.play(f.clock.Add(time.Second))
	}
	f.answer(w, r)
}

func (f *fakeNode) answer(w http.ResponseWriter, r *http.Request) {
	id, verb, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/backends/"), "/")
	switch {
	case r.URL.Path == "/live":
		f.live.ServeLive(w, r)
	case f.statusOnly && (r.URL.Path == "/requests" || r.URL.Path == "/explain"):
		f.refused++
		fakeError(w, http.StatusForbidden, "admin_status_only", "Other hosts get only status: set --admin-open.")
	case r.URL.Path == "/requests":
		f.live.ServeRequests(w, r)
	case r.URL.Path == "/cache":
		json.NewEncoder(w).Encode(f.cache())
	case r.URL.Path == "/cluster/status":
		json.NewEncoder(w).Encode(f.status())
	case r.URL.Path == "/explain" && r.Method == http.MethodPost:
		f.explain(w, r)
	case f.readOnly && r.Method == http.MethodPost:
		fakeError(w, http.StatusForbidden, "admin_read_only", "From other hosts it may only be read.")
	case r.Method == http.MethodPost && (verb == "drain" || verb == "undrain"):
		f.drained[id] = verb == "drain"
		if f.losesAnswers {
			panic(http.ErrAbortHandler)
		}
		w.WriteHeader(http.StatusNoContent)
	default:
		http.NotFound(w, r)
	}
}

func fakeError(w http.ResponseWriter, status int, code, message string) {
	w.WriteHeader(status)
	json.NewEncoder(w).Encode(map[string]any{"error": map[string]any{"message": message, "code": code, "type": "invalid_request_error", "param": nil}})
}

func (f *fakeNode) explain(w http.ResponseWriter, r *http.Request) {
	b, _ := io.ReadAll(r.Body)
	if !json.Valid(b) {
		fakeError(w, http.StatusBadRequest, "invalid_json", "The body is not JSON: it ends early.")
		return
	}
	if strings.Contains(string(b), `"unknown"`) {
		fakeError(w, http.StatusNotFound, "model_not_found", "No backend serves "+f.explainedName+".")
		return
	}
	d := f.request().Decision
	d.Backend = cmp.Or(f.explainedName, d.Backend)
	d.Reason, d.ChainBlocks, d.MatchedBlocks, d.NovelBlocks = plan.ReasonHit, 14, 12, 2
	note := ""
	if f.cachingTenant != "" && r.URL.Query().Get("tenant") != f.cachingTenant {
		d.Reason, d.MatchedBlocks, d.NovelBlocks = plan.ReasonMiss, 0, 14
		note = "Each tenant has its own cache."
	}
	d.Candidates = f.candidates(d, f.backends)
	json.NewEncoder(w).Encode(struct {
		*plan.Decision
		Note string `json:"note,omitempty"`
	}{d, note})
}

type object = map[string]any

func (f *fakeNode) status() object {
	s := object{
		"node": "gw-1", "cluster": "production", "version": "v0.7.0", "ready": true, "in_flight": 23,
		"members": f.members(), "backends": f.backendList(),
		"block_map":    object{"blocks": 412_033, "locations": 530_112, "tentative": 31, "bytes": 58_720_256, "max_bytes": 100_663_296, "expired": 91_022, "evicted": 0},
		"reservations": object{"held": 23, "granted": 90_112, "refused": 1201, "degraded": 2},
		"divergence":   object{"gw-2": 0, "gw-3": 12},
		"index":        object{"status": "disabled", "sources": []any{}, "tokenizers": []any{}, "lost": []any{}, "distrusted": []any{}},
	}
	if f.backends > 0 {
		s["limits"] = []object{
			{"tenant": "research", "owner": "gw-2", "limit": object{"requests_per_second": 20, "tokens_per_second": 200_000, "concurrent": 64}, "here": object{"requests_per_second": 4.2, "tokens_per_second": 31_000, "concurrent": 12}},
			{"tenant": "product", "model": "llama", "owner": "gw-1", "limit": object{"concurrent": 8}, "here": object{"concurrent": 2}, "cluster": object{"concurrent": 6}},
		}
		s["queue"] = object{"waiting": 2, "limited": true, "shares": []object{{"model": "llama", "slots": 32, "tenant": "research", "class": 5, "weight": 1, "reserved": 0, "held": 23, "waiting": 2, "due": 24}}}
		s["index"] = f.index()
	}
	s["usage"] = f.usage()
	maps.Copy(s, f.extra)
	var typed clusterstatus.Status
	if text, _ := json.Marshal(s); json.Unmarshal(text, &typed) != nil {
		panic("the fake's status is none of a node")
	}
	s["summary"] = clusterstatus.Summarize(&typed)
	return s
}

func (f *fakeNode) usage() *accounting.Overview {
	if f.backends == 0 {
		return &accounting.Overview{Tenants: []accounting.Row{}, Models: []accounting.Row{}}
	}
	total := accounting.Row{
		Requests: 2400, Refused: 11, PromptTokens: 9_100_000, OutputTokens: 288_000,
		CachedShare: new(.82), FirstTokenP50: new(61.), FirstTokenP90: new(138.), Running: 23, Share: new(1.),
	}
	tenant, model := total, total
	tenant.Name = "research"
	model.Name = "llama-3.1-8b-instruct"
	return &accounting.Overview{Tenants: []accounting.Row{tenant}, Models: []accounting.Row{model}, Total: total}
}

// account returns one model's entry of /cache. missed has the tokens per 1,000 prompt tokens that
// were evicted, elsewhere, lost and changed. These misses occur only in the second half of the
// series. If missed is nil, the engines report no cached tokens.
func (f *fakeNode) account(model string, missed []int, remedies ...object) object {
	counts := func(times, missing int) object {
		o := object{
			"prompt_tokens": 1000 * times, "follow_ups": 10 * times, "follow_ups_kept": 9 * times, "unreported_tokens": 0,
			"cached_tokens": nil, "new_tokens": nil, "missed_tokens": nil, "changed_tokens": nil,
		}
		if missed != nil {
			o["missed_tokens"] = object{"evicted": missed[0] * missing, "elsewhere": missed[1] * missing, "lost": missed[2] * missing}
			o["changed_tokens"] = missed[3] * missing
			o["new_tokens"] = 100*times + missed[3]*missing
			o["cached_tokens"] = 900*times - (missed[0]+missed[1]+missed[2]+missed[3])*missing
		}
		return o
	}
	var series []object
	for i := range 60 {
		step := counts(1, i/30*2)
		step["at_ms"] = f.clock.Add(time.Duration(i-59) * 10 * time.Second).UnixMilli()
		series = append(series, step)
	}
	o := counts(60, 60)
	maps.Copy(o, object{"model": model, "text": "The node's sentence.", "remedies": append([]object{}, remedies...), "series": series})
	return o
}

func (f *fakeNode) cache() object {
	models := []object{}
	if f.backends > 0 {
		models = append(models, f.account("llama-3.1-8b-instruct", []int{110, 40, 20, 30}, object{"cause": "evicted", "text": "The caches are too small."}))
	}
	return object{"window_s": 600, "step_s": 10, "saved_tokens": 123_000_000 * len(models), "models": append(models, f.accounts...)}
}

func (f *fakeNode) index() object {
	sources := []object{}
	for i := range min(f.backends, 12) {
		s := object{"backend": backendName(i), "rank": 0, "by": "events", "state": "live", "blocks": 18_211 + i, "gaps": 0, "problem": ""}
		if f.ill && i == 2 {
			s["state"], s["problem"] = "degraded", "no events for 12 s"
		}
		sources = append(sources, s)
	}
	return object{
		"status": "live", "entries": 90_112, "blocks": 190_022, "bytes": 31_457_280, "max_bytes": 268_435_456, "dropped": 0, "sources": sources,
		"tokenizers": []object{{"model": "llama-3.1-8b-instruct", "way": "render", "problem": "", "ways": object{"render": "in use"}}},
		"lost":       []string{}, "distrusted": []string{},
	}
}

func (f *fakeNode) members() []object {
	list := []object{}
	for i := range f.nodes {
		m := object{
			"name": nodeName(i), "address": fmt.Sprintf("10.0.0.%d:7946", i+1), "state": "alive", "ready": true, "boot": "b", "lag_ms": .4 + float64(i)/10,
			"dirty": false, "link": "up", "rtt_ms": .3 + float64(i)/20, "owned": f.backends / f.nodes, "held": 3, "client": "", "admin": "", "differs": "",
		}
		if i == 0 {
			m["link"] = "self"
		}
		if f.ill && i == 2 {
			m["state"], m["link"], m["ready"] = "suspect", "down", false
		}
		list = append(list, m)
	}
	return list
}

func (f *fakeNode) backendList() []object {
	list := []object{}
	for i := range f.backends {
		b := object{
			"id": backendName(i), "url": fmt.Sprintf("http://10.1.%d.%d:8000", i/250, i%250+1), "learned": false, "models": []string{"llama-3.1-8b-instruct"},
			"health": "healthy", "standing": "available", "breaker": "closed", "generation": i % 3, "active": f.active[i], "running": f.active[i] * 3 / 4,
			"waiting": f.active[i] / 4, "kv_usage": float64(f.active[i]*7+i%11) / 100, "cache_tokens": 240_000, "block_tokens": 16, "weight": 1, "speed": 1,
			"owner": nodeName(i * 7 % f.nodes), "novel_blocks": f.active[i] * 11, "peers": object{"gw-2": "healthy"},
			"last_minute": object{"answers": 1200 + i, "errors": 0, "cached_share": 0.82, "ttft_ms": 140, "tpot_ms": 12.4, "answer_ms": 4100},
		}
		switch {
		case f.drained[backendName(i)]:
			b["health"], b["standing"] = "draining", "draining"
		case f.ill && i%41 == 6:
			b["health"], b["standing"], b["last_error"] = "unhealthy", "unhealthy", "dial tcp 10.1.0.7:8000: connection refused"
		case f.ill && i%67 == 9:
			b["health"] = "starting"
		}
		list = append(list, b)
	}
	return list
}

func (f *fakeNode) set(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
}
