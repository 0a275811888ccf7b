package proxy

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/admin/workers"
	"kvca/proxy/backend"
	"kvca/proxy/backend/control"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/plan"
	"kvca/state"
	"kvca/state/quota"
)

func (g *rig) adminDo(method, path, body string) (int, string) {
	g.Helper()
	req, err := http.NewRequest(method, g.admin.URL+path, strings.NewReader(body))
	if err != nil {
		g.Fatal(err)
	}
	resp, err := g.admin.Client().Do(req)
	if err != nil {
		g.Fatal(err)
	}
	return resp.StatusCode, read(g, resp)
}

func TestStatusHasTheNamesThatScriptsRelyOn(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 2)
		g.expect(200, "/v1/chat/completions", chat(long(1, 2000)))
		code, text := g.adminDo("GET", "/cluster/status", "")
		var s map[string]json.RawMessage
		if err := json.Unmarshal([]byte(text), &s); err != nil || code != 200 {
			t.Fatalf("%d %v: %s", code, err, text)
		}
		has := func(where string, raw json.RawMessage, names string) {
			t.Helper()
			var m map[string]json.RawMessage
			if err := json.Unmarshal(raw, &m); err != nil {
				t.Fatalf("%s: %v in %s", where, err, raw)
			}
			for _, name := range strings.Fields(names) {
				if _, ok := m[name]; !ok {
					t.Errorf("%s lacks %q: %s", where, name, raw)
				}
			}
		}
		first := func(raw json.RawMessage) json.RawMessage {
			var list []json.RawMessage
			if err := json.Unmarshal(raw, &list); err != nil || len(list) == 0 {
				t.Fatalf("no list: %s", raw)
			}
			return list[0]
		}
		has("status", json.RawMessage(text), "node cluster version ready members backends block_map reservations divergence")
		has("a member", first(s["members"]), "name address state ready boot lag_ms dirty")
		has("a backend", first(s["backends"]), "id url models health owner generation active novel_blocks running waiting kv_usage")
		has("block_map", s["block_map"], "blocks locations bytes max_bytes expired evicted")
		has("reservations", s["reservations"], "held granted refused degraded")
		if !strings.Contains(text, `"health": "healthy"`) || !strings.Contains(text, `"state": "alive"`) {
			t.Errorf("status %s", text)
		}
	})
}

func TestExplainGivesReasonsWithoutSideEffects(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 3)
		first := g.post("/v1/chat/completions", chat(long(1, 3000)))
		read(t, first)
		at := first.Header.Get("X-KVCA-Backend")
		before, served := g.blocks.Stats(), g.engines[0].served.Load()
		var d plan.Decision
		for range 5 {
			code, text := g.adminDo("POST", "/explain", chat(long(1, 3000), "fine", "more"))
			if err := json.Unmarshal([]byte(text), &d); err != nil || code != 200 {
				t.Fatalf("%d %v: %s", code, err, text)
			}
		}
		if d.Backend != at || d.Phase != "follow-up" || d.Reason != plan.ReasonHit || d.MatchedBlocks < 5 || len(d.Candidates) != 3 || d.BlockUnit != "cbr" {
			t.Errorf("decision %+v, served by %s", d, at)
		}
		if g.blocks.Stats() != before || g.engines[0].served.Load() != served || g.ledger.Counters().Granted != 1 {
			t.Error("explaining changed something")
		}
		for body, want := range map[string]string{`{`: "invalid_json", `{"model":"x"}`: "model_not_found"} {
			if _, text := g.adminDo("POST", "/explain", body); codeOf(t, text) != want {
				t.Errorf("%s: %s", body, text)
			}
		}
		if code, text := g.adminDo("POST", "/explain?endpoint=/v1/completions", `{"model":"m","prompt":"x"}`); code != 200 {
			t.Errorf("%d: %s", code, text)
		}
		if code, text := g.adminDo("POST", "/explain?endpoint=/nope", `{}`); code != 400 || codeOf(t, text) != "unknown_endpoint" {
			t.Errorf("%d: %s", code, text)
		}
	})
}

func TestBackendsAreAddedDrainedAndRemovedAtRuntime(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		extra := g.addEngine("late", "m2")
		g.waitReady()
		g.expect(200, "/v1/chat/completions", strings.Replace(chat("hi"), `"m"`, `"m2"`, 1))
		if code, text := g.adminDo("POST", "/backends", `{"id":"late","url":"`+extra.URL+`"}`); code != 409 || codeOf(t, text) != "backend_exists" {
			t.Errorf("%d: %s", code, text)
		}
		for _, body := range []string{`{`, `{"url":"ftp://x"}`, `{"url":"http://x","speed":1}`, `{"id":"y","url":"http://x","weight":-1}`} {
			if code, text := g.adminDo("POST", "/backends", body); code != 400 {
				t.Errorf("%s: %d %s", body, code, text)
			}
		}
		if code, text := g.adminDo("POST", "/backends", `{"url":"http://127.0.0.1:1/v1"}`); code != 201 || !strings.Contains(text, `"id": "127.0.0.1:1"`) {
			t.Errorf("added without an id: %d %s", code, text)
		}
		if code, _ := g.adminDo("DELETE", "/backends/127.0.0.1:1", ""); code != 204 {
			t.Errorf("remove: %d", code)
		}
		if code, _ := g.adminDo("POST", "/backends/late/drain", ""); code != 204 {
			t.Errorf("drain: %d", code)
		}
		g.expect(503, "/v1/chat/completions", strings.Replace(chat("hi"), `"m"`, `"m2"`, 1))
		if code, _ := g.adminDo("POST", "/backends/late/undrain", ""); code != 204 {
			t.Errorf("undrain: %d", code)
		}
		g.await("available again", func() bool { return g.facts("late").Standing() == fleet.Available })
		if code, _ := g.adminDo("DELETE", "/backends/late", ""); code != 204 {
			t.Errorf("remove: %d", code)
		}
		if code, text := g.adminDo("DELETE", "/backends/late", ""); code != 404 || codeOf(t, text) != "backend_not_found" {
			t.Errorf("%d: %s", code, text)
		}
		if code, _ := g.adminDo("POST", "/backends", `{"id":"late","url":"`+extra.URL+`","weight":2,"models":["m2"]}`); code != 201 {
			t.Errorf("add: %d", code)
		}
		g.waitReady()
		g.expect(200, "/v1/chat/completions", strings.Replace(chat("hi"), `"m"`, `"m2"`, 1))
		_, text := g.adminDo("GET", "/backends", "")
		if !strings.Contains(text, `"weight": 2`) {
			t.Errorf("backends %s", text)
		}
	})
}

func TestBackendsWithInvalidIDsAreNotAdded(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		for _, id := range []string{"*", "a b", "a/b", "gpu\\u202e1", "a\\n", strings.Repeat("x", 129)} {
			code, text := g.adminDo("POST", "/backends", `{"id":"`+id+`","url":"http://127.0.0.1:9"}`)
			if code != 400 || codeOf(t, text) != "invalid_backend" || !strings.Contains(text, "want 1 to 128 letters") {
				t.Errorf("%s: %d %s", id, code, text)
			}
		}
		if n := len(g.pool.All()); n != 1 {
			t.Errorf("there are %d backends", n)
		}
	})
}

func TestHealthReadinessAndTheOtherPaths(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		for path, want := range map[string]string{"/healthz": "ok", "/readyz": "ready", "/internal/kv-index": `"block_count": 0`, "/debug/pprof/goroutine?debug=1": "goroutine profile"} {
			if code, text := g.adminDo("GET", path, ""); code != 200 || !strings.Contains(text, want) {
				t.Errorf("%s: %d %s", path, code, text)
			}
		}
		if code, _ := g.adminDo("GET", "/nope", ""); code != 404 {
			t.Errorf("/nope: %d", code)
		}
		draining := NewAdmin(AdminConfig{Proxy: g.proxy, Map: g.blocks, Ledger: g.ledger, Gatherer: g.registry, Draining: func() bool { return true }})
		s := g.startListener(draining, g.proxy.env.Logger)
		if resp := g.getURL(s.URL + "/readyz"); resp.StatusCode != 503 {
			t.Errorf("draining: %d", resp.StatusCode)
		} else {
			read(t, resp)
		}
	})
}

// This runs the same lint library as `promtool check metrics`.
func TestMetricsAreClean(t *testing.T) {
	g := newRig(t, 2, onLoopback)
	g.expect(200, "/v1/chat/completions", chat(long(1, 2000)))
	g.expect(200, "/v1/chat/completions", chat(long(1, 2000), "fine", "more"))
	text := g.metrics()
	problems, err := promlint.New(strings.NewReader(text)).Lint()
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range problems {
		t.Errorf("%s: %s", p.Metric, p.Text)
	}
	for _, want := range []string{
		`kvca_requests_total{code="200",endpoint="/v1/chat/completions",model="m"} 2`,
		`kvca_decisions_total{policy="cost",reason="miss"} 1`, `kvca_decisions_total{policy="cost",reason="hit"} 1`,
		"kvca_matched_blocks_total", "kvca_novel_blocks_total", "kvca_chain_blocks_total", "kvca_predicted_cached_tokens_total",
		"kvca_time_to_first_byte_seconds_bucket", "kvca_request_duration_seconds_bucket", "kvca_gateway_seconds_bucket",
		"kvca_block_map_blocks", "kvca_block_map_bytes", "kvca_block_map_expired_total", "kvca_block_map_evicted_total", "kvca_build_info",
		`kvca_backend_active_requests{backend="e0"} 0`, `kvca_backend_novel_bytes{backend="e0"} 0`, `kvca_backend_up{backend="e0"}`, "kvca_backend_breaker_opens_total",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("the metrics lack %s", want)
		}
	}
	var names []string
	for line := range strings.Lines(text) {
		if name, ok := strings.CutPrefix(line, "# TYPE "); ok {
			names = append(names, strings.Fields(name)[0])
		}
	}
	manual, err := os.ReadFile("../docs/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if !strings.Contains(string(manual), "`"+name+"`") {
			t.Errorf("docs/metrics.md does not list the metric %s", name)
		}
	}
	if i := slices.IndexFunc(names, func(n string) bool { return !strings.HasPrefix(n, "kvca_") }); i >= 0 {
		t.Errorf("%s lacks the prefix", names[i])
	}
}

func TestCrossSitePagesCannotStartProfiles(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		for site, want := range map[string]int{"cross-site": 403, "same-site": 403, "same-origin": 200, "none": 200, "": 200} {
			r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, g.admin.URL+"/debug/pprof/cmdline", http.NoBody)
			if err != nil {
				t.Fatal(err)
			}
			if site != "" {
				r.Header.Set("Sec-Fetch-Site", site)
			}
			answer, err := g.admin.Client().Do(r)
			if err != nil {
				t.Fatal(err)
			}
			if answer.Body.Close(); answer.StatusCode != want {
				t.Errorf("from %q: %s, want %d", site, answer.Status, want)
			}
		}
	})
}

// pair is a fake cluster of two nodes.
type pair struct {
	ready   atomic.Bool
	drained []string
	changed []string
	refuse  error
}

func (p *pair) Added(c backend.Config) error {
	if p.refuse == nil {
		p.changed = append(p.changed, "added "+c.ID+" "+c.URL)
	}
	return p.refuse
}

func (p *pair) Limits(int) []quota.Status {
	return []quota.Status{{Tenant: "acme", Owner: "there", Limit: quota.Rates{Requests: 10}, Here: quota.Rates{Requests: 2}}}
}

func (p *pair) Removed(id string) { p.changed = append(p.changed, "removed "+id) }

func (p *pair) Ready() bool { return p.ready.Load() }

func (p *pair) Drained(id string, on bool) {
	if on {
		p.drained = append(p.drained, id)
	} else {
		p.drained = append(p.drained, "not "+id)
	}
}

func (p *pair) Status() state.ClusterStatus {
	return state.ClusterStatus{
		Members: []state.Member{
			{Name: "here", State: "alive", Ready: true, Link: "self", Owned: 1},
			{Name: "there", State: "suspect", Link: "down", RTTMS: 0.5, Owned: 1, Held: 3, Dirty: true},
		},
		Owner:      func(id string) string { return map[string]string{"e0": "here"}[id] },
		Generation: func(string) uint64 { return 7 },
		Health:     map[string]map[string]string{"e0": {"there": "unhealthy"}},
		Refused:    2, Degraded: 1,
		Divergence: map[string]int64{"there": 12},
	}
}

// inPair restarts the rig's admin API as a member of a fake two-node cluster.
func inPair(g *rig) *pair {
	p := new(pair)
	p.ready.Store(true)
	g.admin = g.startListener(NewAdmin(AdminConfig{Proxy: g.proxy, Map: g.blocks, Ledger: g.ledger, Gatherer: g.registry, Cluster: p}), g.proxy.env.Logger)
	return p
}

func TestStatusShowsTheCluster(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		inPair(g)
		_, text := g.adminDo("GET", "/cluster/status", "")
		var s struct {
			Members  []state.Member
			Backends []struct {
				Owner      string
				Generation uint64
				Health     string
				Peers      map[string]string
			}
			Reservations struct{ Refused, Degraded int }
			Divergence   map[string]int64
		}
		if err := json.Unmarshal([]byte(text), &s); err != nil {
			t.Fatal(err)
		}
		want := new(pair).Status().Members
		want[0].Version = g.proxy.config().Version
		if !reflect.DeepEqual(s.Members, want) {
			t.Errorf("members %+v", s.Members)
		}
		b := s.Backends[0]
		if b.Owner != "here" || b.Generation != 7 || b.Health != "healthy" || b.Peers["there"] != "unhealthy" {
			t.Errorf("backend %+v", b)
		}
		if s.Reservations.Refused != 2 || s.Reservations.Degraded != 1 || s.Divergence["there"] != 12 {
			t.Errorf("reservations %+v, divergence %v", s.Reservations, s.Divergence)
		}
	})
}

func TestMetricsSayWhatTheClusterKnowsOfBackends(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, func(c *rigConfig, _ *router.Config, _ *backend.PoolConfig) { c.Node = "here" })
		if err := g.proxy.RegisterCluster(g.registry, inPair(g)); err != nil {
			t.Fatal(err)
		}
		text := g.metrics()
		for _, want := range []string{
			`kvca_backend_owned{backend="e0"} 1`, `kvca_backend_generation{backend="e0"} 7`, `kvca_backend_health_differs{backend="e0"} 1`,
			`kvca_backend_own_requests{backend="e0"} 0`,
		} {
			if !strings.Contains(text, want) {
				t.Errorf("the metrics lack %s", want)
			}
		}
	})
}

func TestNodeIsReadyOnlyAfterSyncingWithPeers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		p := inPair(g)
		for _, ready := range []bool{true, false, true} {
			p.ready.Store(ready)
			want := map[bool]int{true: 200, false: 503}[ready]
			if code, _ := g.adminDo("GET", "/readyz", ""); code != want {
				t.Errorf("cluster ready %v: status %d, want %d", ready, code, want)
			}
		}
	})
}

func TestPeersAreNotifiedOfDrains(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		p := inPair(g)
		for _, path := range []string{"/backends/e0/drain", "/backends/none/drain", "/backends/e0/undrain"} {
			g.adminDo("POST", path, "")
		}
		if want := []string{"e0", "not e0"}; !reflect.DeepEqual(p.drained, want) {
			t.Errorf("told %q, want %q", p.drained, want)
		}
	})
}

func TestPeersAreNotifiedOfAddedAndRemovedBackends(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		p := inPair(g)
		if err := g.pool.Add(backend.Config{ID: "learned", URL: g.engines[0].URL, Learned: true}); err != nil {
			t.Fatal(err)
		}
		g.adminDo("POST", "/backends", `{"url":"http://127.0.0.1:9"}`)
		g.adminDo("POST", "/backends", `{"id":"e0","url":"http://127.0.0.1:9"}`)
		for _, id := range []string{"127.0.0.1:9", "none", "learned", "e0"} {
			want := map[bool]int{true: 404, false: 204}[id == "none"]
			if code, text := g.adminDo("DELETE", "/backends/"+id, ""); code != want {
				t.Errorf("removing %s: %d %s", id, code, text)
			}
		}
		want := []string{"added 127.0.0.1:9 http://127.0.0.1:9", "removed 127.0.0.1:9", "removed learned", "removed e0"}
		if !reflect.DeepEqual(p.changed, want) || len(g.pool.All()) != 0 {
			t.Errorf("told %q, want %q; %d are left", p.changed, want, len(g.pool.All()))
		}
	})
}

func TestBackendThatCannotBeSharedWithPeersIsNotAdded(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		inPair(g).refuse = errors.New("too long for them")
		code, text := g.adminDo("POST", "/backends", `{"id":"x","url":"http://127.0.0.1:9"}`)
		if code != 400 || !strings.Contains(text, "too long for them") || len(g.pool.All()) != 1 {
			t.Errorf("%d %s; %d backends", code, text, len(g.pool.All()))
		}
	})
}

func (p people) Tenants() []*tenant.Tenant { return slices.Collect(maps.Values(p)) }

func TestExplainKnowsTenants(t *testing.T) {
	for _, c := range []struct {
		tenant, key      string
		readOnly, hidden bool
	}{{"salted", "salted-key", false, false}, {"salted", "salted-key", true, true}, {"single", "single", false, false}, {"single", "single", true, true}} {
		inVirtualFleet(t, c.tenant, func(f *rig) {
			f.add("a", chatAnswer)
			f.ask(chatPath, chat(long(1, 4000)), "Authorization", c.key)
			next := chat(long(1, 4000), "yes", "go on")
			w, r := httptest.NewRecorder(), httptest.NewRequest("POST", "/explain?tenant="+c.tenant, strings.NewReader(next))
			if c.readOnly {
				r = WithReadOnlyAccess(r)
			}
			(&AdminConfig{Proxy: f.proxy}).explain(w, r)
			var e explanation
			f.must(json.Unmarshal(w.Body.Bytes(), &e))
			matched, _ := strconv.Atoi(f.ask(chatPath, next, "Authorization", c.key).header.Get("X-Kvca-Matched-Blocks"))
			if want := map[bool]int{false: matched}[c.hidden]; matched == 0 || e.MatchedBlocks != want || (e.Note != "") != c.hidden {
				f.Errorf("%+v: the request matched %d blocks, and explain says %s", c, matched, w.Body)
			}
		}, withTenants)
	}
}

func TestAReaderCannotExplainWithATenantsSalt(t *testing.T) {
	inVirtualFleet(t, "defaults", func(f *rig) {
		var in inbox
		f.add("e", in.serve)
		salted := in.sent(f, "a", chatPath, chat(long(1, 4000)))
		w := httptest.NewRecorder()
		(&AdminConfig{Proxy: f.proxy}).explain(w, WithReadOnlyAccess(httptest.NewRequest("POST", "/explain", strings.NewReader(salted))))
		var e explanation
		f.must(json.Unmarshal(w.Body.Bytes(), &e))
		if operator := f.explain("", salted); e.MatchedBlocks != 0 || operator.MatchedBlocks == 0 {
			f.Errorf("a reader sees %d cached blocks, and the operator %d", e.MatchedBlocks, operator.MatchedBlocks)
		}
	}, withSomeTenants(nil))
}

// openOperatorPorts serves the admin API at http://admin and the trusted API at http://trusted.
func (f *rig) openOperatorPorts() {
	f.serve(f.listen("admin"), &http.Server{Handler: NewAdmin(AdminConfig{Proxy: f.proxy, Map: f.blocks, Ledger: f.ledger, Gatherer: f.registry})})
	f.serve(f.listen("trusted"), &http.Server{Handler: f.proxy.Trusted()})
}

func answersJSON(text string) http.HandlerFunc { return answers(200, "application/json", text) }

func TestClientsCanNeitherChangeNorReadTheFleet(t *testing.T) {
	inVirtualFleet(t, "each route", func(f *rig) {
		f.openOperatorPorts()
		e := f.start("hidden-host", chatAnswer)
		listing := answersJSON(`{"models":[{"name":"m:latest","remote_host":"hidden-host","details":{"parent_model":"/hidden"}}]}`)
		e.route("/v1/models", answersJSON(`{"data":[{"id":"m:latest","owned_by":"library"}]}`))
		e.route("/api/tags", listing)
		e.route("/api/ps", listing)
		f.register(backend.Config{ID: e.id, APIKey: "hidden-key"})
		check := func(r reply, status int, word string) {
			f.Helper()
			if !r.has(status, word) || strings.Contains(r.text, "hidden") {
				f.Errorf("%v, want %d with %q and no secret", r, status, word)
			}
		}
		for _, path := range slices.Concat(workers.Paths, slices.Collect(maps.Keys(control.Commands)), []string{"/workers/hidden-host"}) {
			target := path + "?url=http://hidden-host"
			for _, method := range f.proxy.config().EndpointOf(path).Methods {
				for _, key := range []string{"", "plain", "steers"} {
					check(f.request(method, "http://gateway"+target, `{"url":"http://new"}`, "Authorization", key), 403, "--trusted-listen")
				}
				check(f.request(method, "http://gateway/llm"+target, ""), 403, "operator_only")
				check(f.request(method, "http://trusted"+target, "", "Origin", "http://trusted"), 403, "web pages")
			}
		}
		if len(f.pool.All()) != 1 || e.served.Load() > 0 {
			f.Errorf("%d backends, %d requests at the engine", len(f.pool.All()), e.served.Load())
		}
		for _, open := range []string{"admin/health", "admin/liveness", "admin/readiness", "admin/health_generate", "gateway/api/tags", "gateway/api/ps"} {
			check(f.request("GET", "http://"+open, "", "Authorization", "plain"), 200, "")
		}
		e.answer(aborts)
		check(f.ask("/api/generate", `{"model":"m","keep_alive":0}`, "Authorization", "steers"), 502, "0 of 1")
		check(f.ask("/inference/v1/generate", `{"token_ids":[1]}`, "Authorization", "plain"), 502, "backend_failed")
	}, with(func(c *rigConfig) {
		c.PathPrefixes = []string{"/llm"}
		c.Tenants = people{"plain": {Name: "plain"}, "steers": {Name: "steers", Trusted: true}}
	}))
}

func TestWorkerRoutesChangeAndListTheFleet(t *testing.T) {
	for _, host := range []string{"admin", "trusted"} {
		inVirtualFleet(t, host, func(f *rig) {
			f.openOperatorPorts()
			do := func(method, path, body string) reply { return f.request(method, "http://"+host+path, body) }
			f.want(f.request("GET", "http://admin/health", ""), 200)
			f.want(f.request("GET", "http://admin/readiness", ""), 503, "no worker")
			for _, id := range []string{"a", "b", "c"} {
				f.start(id, chatAnswer).route("/health", delayed(time.Second, chatAnswer))
			}
			f.want(do("POST", "/workers", `{"url":"http://a","worker_type":"regular","labels":{},"api_key":null}`), 200, `"worker_id": "a:80"`)
			f.want(f.ask(chatPath, chat("at once")), 200)
			f.want(do("POST", "/workers", `{"url":"http://A:80/"}`), 200, `"worker_id": "a:80"`)
			f.want(do("POST", "/workers", `{"url":"http://b","worker_type":"prefill","bootstrap_port":9000}`), 200)
			f.want(do("POST", "/add_worker?url=http://c", ""), 200, "Successfully added worker: http://c")
			for body, word := range map[string]string{`[`: "invalid_json", `{"url":"d"}`: "no scheme", `{"url":"http://d","api_key":"k"}`: "api_key_file", `{"url":"http://d","worker_type":"x"}`: "ole"} {
				f.want(do("POST", "/workers", body), 400, word)
			}
			f.want(do("GET", "/workers", ""), 200, `"total": 3`, `"prefill_count": 1`, `"regular_count": 2`, `"model_id": "m"`)
			f.want(do("GET", "/workers/a:80", ""), 200, `"is_healthy": true`)
			f.want(do("GET", "/get_loads", ""), 200, `"worker": "http://c"`)
			f.want(do("DELETE", "/workers/a:80", ""), 200)
			f.want(do("DELETE", "/workers/a:80", ""), 404, "backend_not_found")
			f.want(do("DELETE", "/workers/"+url.QueryEscape("http://b"), ""), 200)
			f.want(do("POST", "/remove_worker?url=http://c", ""), 200)
			f.want(do("GET", "/list_workers", ""), 200, `"urls": []`)
		})
	}
}

func TestServerInfoHasTheEnginesSettingsWithoutItsKeys(t *testing.T) {
	inVirtualFleet(t, "SGLang", func(f *rig) {
		f.openOperatorPorts()
		f.start("a", http.NotFound).route("/server_info", answersJSON(`{"random_seed":9007199254740993,"max_total_tokens":7,"api_key":"hidden-1",`+
			`"states":[{"admin_api_key":"hidden-2"}],"command":"serve --api-key hidden-3","argv":["--api-key","hidden-4"],"other":"hidden-own"}`))
		f.register(backend.Config{ID: "a", APIKey: "hidden-own"})
		r := f.request("GET", "http://trusted/get_server_info", "")
		if !r.has(200, "9007199254740993", `"max_total_tokens": 7`, `"workers_count": 1`) || strings.Contains(r.text, "hidden") {
			f.Error(r)
		}
		f.want(f.request("GET", "http://trusted/get_model_info", ""), 200, `"model_path": "m"`)
	})
}

func TestCommandReachesEveryEngineAndInvalidatesItsCache(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, target := range []string{"admin/flush_cache", "trusted/reset_prefix_cache", "gateway/update_weights_from_disk"} {
		for name, c := range map[string]struct {
			second http.HandlerFunc
			status int
			kept   bool
		}{
			"succeeds":        {answers(200, "text/plain", "done"), 200, false},
			"refuses":         {status(400), 502, true},
			"fails under 200": {answersJSON(`{"success":false}`), 502, true},
			"breaks":          {aborts, 502, false},
		} {
			inVirtualFleet(t, target+" "+name, func(f *rig) {
				f.openOperatorPorts()
				second := f.add("host-b", chatAnswer)
				f.ask(chatPath, chat(long(1, 3000)))
				second.answer(delayed(time.Minute, c.second))
				f.must(f.pool.Drain("host-b"))
				f.add("host-a", delayed(time.Minute, func(w http.ResponseWriter, r *http.Request) {
					answersJSON(fmt.Sprintf(`{"num_paused_requests":0,"key":%q}`, r.Header.Get("Authorization")))(w, r)
				}))
				r := f.request("POST", "http://"+target, `{"model_path":"/next"}`, "Authorization", "Bearer token")
				if !r.has(c.status, `"total_workers":2`, "num_paused_requests") || r.took != time.Minute {
					f.Error(r)
				}
				if r.has(c.status, "host-") == (target[0] == 'g') || r.has(c.status, "Bearer") == (target[0] == 'a') {
					f.Errorf("want addresses for operators only, and no admin token at engines: %v", r)
				}
				// Without this, an engine that has failed an update would get no requests.
				f.want(f.command("/forget_weight_update"), 200)
				f.must(f.pool.Undrain("host-b"))
				explained := f.request("POST", "http://admin/explain", chat(long(1, 3000), "a", "b"))
				if explained.has(200, `"reason": "hit"`) != c.kept {
					f.Errorf("want the cache kept: %t; %v", c.kept, explained)
				}
			}, with(func(c *rigConfig) { c.Paths = []string{"/update_weights_from_disk"} }))
		}
	}
}

func TestCommandStaysWithinItsModel(t *testing.T) {
	inVirtualFleet(t, "two models", func(f *rig) {
		f.openOperatorPorts()
		f.add("a", chatAnswer).route("/flush_cache", http.NotFound)
		other := f.addListing("b", `{"id":"other"}`, chatAnswer)
		f.want(f.request("POST", "http://trusted/update_weights_from_disk", "{}"), 400, "missing_model")
		f.want(f.request("POST", "http://trusted/update_weights_from_disk?model=m", "{}"), 200, `"total_workers":1`)
		f.want(f.ask("/flush_cache", ""), 400, "missing_model")
		f.want(f.ask("/flush_cache?model=other", ""), 403)
		f.want(f.ask("/flush_cache", `{"model":"m"}`), 200, `"workers_flushed":1`)
		if other.served.Load() > 0 {
			f.Error("the other model's engine got a command")
		}
		f.want(f.request("POST", "http://trusted/flush_cache", ""), 200, `"workers_flushed":2`)
	}, with(func(c *rigConfig) {
		c.Paths, c.Tenants = []string{"/flush_cache"}, people{"": {Name: "limited", Models: []string{"m"}}}
	}))
}

// slowRemoval is a router that frees a removed backend's slot only when goOn lets it.
type slowRemoval struct {
	*router.Router
	goOn  chan struct{}
	calls chan string
}

func (s slowRemoval) Add(id string) (*fleet.Backend, error) {
	s.calls <- "add"
	return s.Router.Add(id)
}

func (s slowRemoval) Remove(b *fleet.Backend) {
	<-s.goOn
	s.Router.Remove(b)
	s.calls <- "remove"
}

func TestBackendIsAddedAgainOnlyAfterItsRemoval(t *testing.T) {
	inVirtualFleet(t, "at the same moment", func(f *rig) {
		slots := slowRemoval{f.router, make(chan struct{}), make(chan string, 4)}
		pool, err := backend.NewPool(poolConfig{Dial: f.dialFrom("gateway")}, slots)
		f.must(err)
		defer pool.Close()
		a := backend.Config{ID: "a", URL: "http://a"}
		f.must(pool.Add(a))
		go pool.Remove("a")
		synctest.Wait()
		added := make(chan error, 1)
		go func() { added <- pool.Add(a) }()
		synctest.Wait()
		close(slots.goOn)
		f.must(<-added)
		if order := <-slots.calls + " " + <-slots.calls + " " + <-slots.calls; order != "add remove add" {
			f.Errorf("the slots saw: %s", order)
		}
	})
}
