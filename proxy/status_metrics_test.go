package proxy

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/goccy/go-yaml"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/status/accounting"
	"kvca/proxy/tenant"
	"kvca/router/fleet"
	"kvca/router/ticket"
)

const (
	dashboardFile  = "../deploy/grafana/kvca.json"
	alertsFile     = "../deploy/prometheus/alerts.yaml"
	alertTestsFile = "../deploy/prometheus/alerts_test.yaml"
)

// knownMetrics returns the metrics in the manual's table, with their labels. Other tests check that
// table against the registry.
func knownMetrics(t *testing.T) map[string][]string {
	t.Helper()
	manual, err := os.ReadFile("../docs/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	known := make(map[string][]string)
	for _, row := range regexp.MustCompile("(?m)^\\| `(kvca_[a-z_]+)` \\| ([a-z_, ]*) ?\\|").FindAllStringSubmatch(string(manual), -1) {
		known[row[1]] = strings.FieldsFunc(row[2], func(r rune) bool { return r == ',' || r == ' ' })
	}
	if len(known) < 50 {
		t.Fatalf("the manual's table has only %d metrics", len(known))
	}
	return known
}

var (
	metricName  = regexp.MustCompile(`kvca_[a-z_]+`)
	selector    = regexp.MustCompile(`(kvca_[a-z_]+)\{([^}]*)\}`)
	matcherName = regexp.MustCompile(`([a-z_]+)\s*(?:=~|!~|!=|=)\s*"`)
)

// base returns the metric that a histogram series belongs to.
func base(name string, known map[string][]string) string {
	for _, suffix := range []string{"_bucket", "_sum", "_count"} {
		if of, ok := strings.CutSuffix(name, suffix); ok && known[of] != nil {
			return of
		}
	}
	return name
}

// checkExpression checks that all metrics and labels in a PromQL expression exist.
func checkExpression(t *testing.T, where, expr string, known map[string][]string) {
	t.Helper()
	for _, name := range metricName.FindAllString(expr, -1) {
		if _, ok := known[base(name, known)]; !ok {
			t.Errorf("%s: there is no metric %s", where, name)
		}
	}
	for _, s := range selector.FindAllStringSubmatch(expr, -1) {
		labels := known[base(s[1], known)]
		for _, m := range matcherName.FindAllStringSubmatch(s[2], -1) {
			if !slices.Contains(labels, m[1]) && !slices.Contains([]string{"job", "instance", "le"}, m[1]) {
				t.Errorf("%s: %s has no label %s, only %v", where, s[1], m[1], labels)
			}
		}
	}
}

func TestDashboardUsesOnlyExistingMetrics(t *testing.T) {
	known := knownMetrics(t)
	type panel struct {
		ID      int
		Title   string
		GridPos struct{ X, Y, W, H int }
		Targets []struct{ Expr string }
		Panels  []panel // of a folded row
	}
	var board struct {
		Panels     []panel
		Templating struct {
			List []struct{ Definition string }
		}
	}
	text, err := os.ReadFile(dashboardFile)
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(text, &board); err != nil {
		t.Fatal(err)
	}
	for _, row := range board.Panels {
		board.Panels = append(board.Panels, row.Panels...)
	}
	expressions := 0
	ids := make(map[int]bool)
	for _, p := range board.Panels {
		if ids[p.ID] || p.GridPos.X+p.GridPos.W > 24 {
			t.Errorf("panel %q has an id that is taken, or is wider than the board", p.Title)
		}
		ids[p.ID] = true
		for _, target := range p.Targets {
			expressions++
			checkExpression(t, "panel "+p.Title, target.Expr, known)
		}
	}
	for _, v := range board.Templating.List {
		checkExpression(t, "variable", v.Definition, known)
	}
	if expressions < 50 {
		t.Errorf("only %d expressions were looked at", expressions)
	}
}

type alert struct {
	Alert, Expr         string
	Labels, Annotations map[string]string
}

func readAlerts(t *testing.T) []alert {
	t.Helper()
	text, err := os.ReadFile(alertsFile)
	if err != nil {
		t.Fatal(err)
	}
	var file struct {
		Groups []struct{ Rules []alert }
	}
	if err := yaml.Unmarshal(text, &file); err != nil {
		t.Fatal(err)
	}
	var all []alert
	for _, g := range file.Groups {
		all = append(all, g.Rules...)
	}
	if len(all) < 15 {
		t.Fatalf("only %d alerts were read", len(all))
	}
	return all
}

func TestAlertsUseOnlyExistingMetricsAndSayWhatToDo(t *testing.T) {
	known := knownMetrics(t)
	tests, err := os.ReadFile(alertTestsFile)
	if err != nil {
		t.Fatal(err)
	}
	for _, a := range readAlerts(t) {
		checkExpression(t, "alert "+a.Alert, a.Expr, known)
		for _, key := range []string{"summary", "meaning", "action"} {
			if a.Annotations[key] == "" {
				t.Errorf("alert %s has no annotation %s", a.Alert, key)
			}
			checkExpression(t, "alert "+a.Alert+", "+key, a.Annotations[key], known)
		}
		if !slices.Contains([]string{"critical", "warning", "info"}, a.Labels["severity"]) {
			t.Errorf("alert %s has severity %q", a.Alert, a.Labels["severity"])
		}
		if !strings.Contains(string(tests), `alertname="`+a.Alert+`"`) {
			t.Errorf("no rule test expects alert %s", a.Alert)
		}
	}
	checkExpression(t, "rule tests", string(tests), known)
}

// promtool runs Prometheus's own checker.
func promtool(t *testing.T, stdin string, args ...string) {
	t.Helper()
	path, err := exec.LookPath("promtool")
	if err != nil {
		t.Skip("promtool is not installed (Debian's package prometheus has it)")
	}
	c := exec.CommandContext(t.Context(), path, args...)
	c.Stdin = strings.NewReader(stdin)
	if out, err := c.CombinedOutput(); err != nil {
		t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
	}
}

func TestPromtoolAcceptsAlerts(t *testing.T) {
	longtest.SkipIfShort(t)
	promtool(t, "", "check", "rules", alertsFile)
}

func TestAlertsFireOnTheirConditions(t *testing.T) {
	longtest.SkipIfShort(t)
	longtest.SkipIfRaced(t)
	promtool(t, "", "test", "rules", alertTestsFile)
}

func TestPromtoolAcceptsLiveMetrics(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 2)
		g.expect(200, "/v1/chat/completions", chat(long(1, 2000)))
		promtool(t, g.metrics(), "check", "metrics")
	})
}

// cachesNothing reports one prompt token for every four bytes of the body. details holds extra
// fields for its usage.
func cachesNothing(details string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		bytes, _ := io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"choices":[{"message":{"content":"fine"},"finish_reason":"stop"}],"usage":{"prompt_tokens":%d,"completion_tokens":1%s}}`, bytes/4, details)
	}
}

const noneCached = `,"prompt_tokens_details":{"cached_tokens":0}`

// cacheWindow is the uptime after which a node no longer counts as recently started.
const cacheWindow = 10 * time.Minute

// cacheOverview returns the answer of GET /cache.
func (f *rig) cacheOverview() (o accounting.CacheOverview) {
	time.Sleep(time.Second) // a request is counted after its answer
	w := httptest.NewRecorder()
	(&AdminConfig{Proxy: f.proxy}).serveCache(w, httptest.NewRequest(http.MethodGet, "/cache", nil))
	f.must(json.Unmarshal(w.Body.Bytes(), &o))
	return o
}

// wantCacheLine checks the only model's summary text, and the words of its only remedy. An empty
// cause means that no remedy is expected.
func (f *rig) wantCacheLine(text string, cause ticket.MissCause, remedy string) {
	f.Helper()
	o := f.cacheOverview()
	if len(o.Models) != 1 {
		f.Fatalf("want one model: %+v", o)
	}
	m := o.Models[0]
	hasRemedy := len(m.Remedies) == 1 && m.Remedies[0].Cause == cause && strings.Contains(m.Remedies[0].Text, remedy)
	if m.Text != text || cause != "" && !hasRemedy || cause == "" && len(m.Remedies) > 0 {
		f.Errorf("got %q with %+v,\nwant %q with %q for %q", m.Text, m.Remedies, text, remedy, cause)
	}
}

func TestCacheLineNamesTheCauseAndItsRemedy(t *testing.T) {
	opening, question := long(1, 20_000), long(2, 10_000)
	turns := func(f *rig, between func()) {
		time.Sleep(cacheWindow)
		f.want(f.ask(chatPath, chat(opening)), 200)
		between()
		f.want(f.ask(chatPath, chat(opening, "fine", question)), 200)
	}
	const allows = "0 % of prompt tokens cached, of 40 % that the traffic allows. "
	viaHTTPAndPicker(t, "evicted", func(f *rig) {
		f.add("a", cachesNothing(noneCached))
		turns(f, func() { f.want(f.ask("/v1/embeddings", `{"model":"m","input":"`+question+`"}`), 200) })
		f.wantCacheLine(allows+"Missed: 40 % evicted.", ticket.MissEvicted, "report it. The caches are too small")
	})
	inVirtualFleet(t, "slots", func(f *rig) {
		f.add("a", cachesNothing(noneCached))
		turns(f, func() {
			f.facts("a").Describe(fleet.Capacity{Kind: fleet.Sourced[fleet.CacheKind]{Value: fleet.CacheSlots, From: fleet.FromEngine}})
		})
		f.wantCacheLine(allows+"Missed: 40 % evicted.", ticket.MissEvicted, "--parallel")
	})
	inVirtualFleet(t, "lost", func(f *rig) {
		f.add("a", cachesNothing(noneCached))
		turns(f, func() {
			f.add("b", cachesNothing(noneCached))
			f.must(f.pool.Drain("a"))
		})
		f.wantCacheLine(allows+"Missed: 40 % lost by an engine.", ticket.MissLost, "restarted")
	})
	inVirtualFleet(t, "elsewhere", func(f *rig) {
		f.must(f.router.SetPolicies("round-robin", nil))
		f.add("a", cachesNothing(noneCached))
		f.add("b", cachesNothing(noneCached))
		turns(f, func() {})
		f.wantCacheLine(allows+"Missed: 40 % on another engine.", ticket.MissElsewhere, "--policy cost")
	})
	inVirtualFleet(t, "forgotten", func(f *rig) {
		f.must(f.router.SetPolicies("round-robin", nil))
		f.add("a", cachesNothing(noneCached))
		f.add("b", cachesNothing(noneCached))
		turns(f, func() { f.blocks.RemoveExpired(48*time.Hour, 1<<20) })
		f.wantCacheLine(allows+"Missed: 40 % on another engine.", ticket.MissElsewhere, "longer --ttl")
	})
	inVirtualFleet(t, "no counts", func(f *rig) {
		f.add("a", cachesNothing(""))
		turns(f, func() {})
		f.wantCacheLine("1 of 1 follow-ups went to the engine of their previous request. Its engines report no cached tokens.", "", "")
	})
	inVirtualFleet(t, "changed", func(f *rig) {
		f.add("a", cachesNothing(noneCached))
		time.Sleep(cacheWindow)
		for minute, body := range []string{chat(opening), chat(opening, "fine", question)} {
			f.want(f.ask(chatPath, strings.Replace(body, `[`, fmt.Sprintf(`[{"role":"system","content":"It is 12:0%d."},`, minute), 1)), 200)
		}
		f.wantCacheLine("Too few prompts share a prefix with an earlier one to judge the caches: 0 of 12565 prompt tokens cached. Changed prompts cost another 40 %.", ticket.MissChanged, "--drop-system-line")
	})
}

func TestYoungNodeSaysThatEarlierPromptsCountAsNew(t *testing.T) {
	inVirtualFleet(t, "a long prompt", func(f *rig) {
		f.add("a", cachesNothing(noneCached))
		time.Sleep(2 * time.Minute)
		f.want(f.ask(chatPath, chat(long(1, 20_000))), 200)
		if text := f.cacheOverview().Models[0].Text; !strings.Contains(text, "KVCA started 2m") {
			f.Errorf("got %q", text)
		}
	})
}

func TestUncacheableRequestsCountInNoHitRate(t *testing.T) {
	inVirtualFleet(t, "beside a chat", func(f *rig) {
		e := f.add("a", chatAnswer)
		f.want(f.ask(chatPath, chat("hi")), 200)
		e.answer(cachesNothing(noneCached))
		f.want(f.ask("/v1/embeddings", `{"model":"m","input":"`+long(1, 4000)+`"}`), 200)
		f.want(f.ask("/v1/rerank", `{"model":"m","query":"q","documents":["`+long(2, 4000)+`"]}`), 200)
		f.want(f.ask(chatPath, chatWith(`"prompt_logprobs":1,`)), 200)
		f.wantCacheLine("Too little traffic to judge: 60 of 100 prompt tokens cached.", "", "")
		minute, _ := f.proxy.backendStats.LastMinute()
		for name, share := range map[string]*float64{"total": f.proxy.env.Accounts.Overview(nil).Total.CachedShare, "backend": new(minute["a"]).Figures().CachedShare} {
			if share == nil || *share != 0.6 {
				f.Errorf("the hit rate of the %s is not 0.6", name)
			}
		}
	})
}

// timedTurn is a turn of a conversation whose system text has the time at byte 79.
func timedTurn(n int) string {
	system := fmt.Sprintf("%s\nTime: %d\n%s", strings.Repeat("x", 72), n, long(1, 4000))
	history := strings.Repeat(`,{"role":"assistant","content":"yes"},{"role":"user","content":"more"}`, n)
	return fmt.Sprintf(`{"model":"m","messages":[{"role":"system","content":%q},{"role":"user","content":"hello"}%s]}`, system, history)
}

func TestChangingSystemTextIsReported(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 2, with(func(c *rigConfig) { c.Tenants = people{"a": {Name: "acme"}} }))
		for n := range 3 {
			g.expect(200, "/v1/chat/completions", timedTurn(n), "Authorization", "Bearer a")
		}
		const where = "byte 79 of the system text"
		for tenant, want := range map[string]bool{"acme": true, "other": false} {
			if _, text := g.adminDo("POST", "/explain?tenant="+tenant, timedTurn(3)); strings.Contains(text, where) != want {
				t.Errorf("explained for %s: %s", tenant, text)
			}
		}
		list := g.proxy.prompts.PrefixChanges.List()
		if len(list) != 1 || list[0].Requests != 2 || list[0].Tenant != "acme" || list[0].LostTokens == 0 {
			t.Fatalf("changes %+v", list)
		}
		for path, want := range map[string]string{
			"/cluster/status": where,
			"/metrics":        fmt.Sprintf(`kvca_prefix_change_lost_tokens_total{model="m"} %d`, list[0].LostTokens),
		} {
			if _, text := g.adminDo("GET", path, ""); !strings.Contains(text, want) {
				t.Errorf("%s lacks %s", path, want)
			}
		}
	})
}

func TestDroppedSystemLineRestoresTheMatch(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		records := new(book)
		g := newRig(t, 1, with(func(c *rigConfig) { c.DropSystemLines, c.Observers = []string{"Time:"}, append(c.Observers, records) }))
		for n := range 2 {
			g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
				if body, _ := io.ReadAll(r.Body); string(body) != strings.Replace(timedTurn(n), fmt.Sprintf(`Time: %d\n`, n), "", 1) {
					t.Errorf("the engine got %.200s", body)
				}
				io.WriteString(w, saying(""))
			})
			g.expect(200, "/v1/chat/completions", timedTurn(n))
			records.last(g, n+1)
		}
		if d := records.last(g, 2).Decision; d.MatchedBlocks < 7 || len(g.proxy.prompts.PrefixChanges.List()) > 0 {
			t.Errorf("decision %v, changes %+v", d, g.proxy.prompts.PrefixChanges.List())
		}
	})
}

func (f *diagnosed) wantMetrics(want map[string]float64) {
	f.Helper()
	scrape := httptest.NewRecorder()
	f.admin.ServeHTTP(scrape, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	for series, value := range want {
		if !strings.Contains(scrape.Body.String(), fmt.Sprintln(series, value)) {
			f.Errorf("the metrics lack %s %v", series, value)
		}
	}
}

func TestTenantsWithoutLimitsAreAccountedFor(t *testing.T) {
	api := streamAPIs["chat"]
	inDiagnosedFleet(t, "a chat waits behind a job", func(f *diagnosed) {
		e := f.add("e", api.sends(api.whole(), nil))
		e.route("/v1/completions", delayed(4*time.Second, answers(200, "application/json", `{"usage":{"prompt_tokens":10,"completion_tokens":90}}`)))
		f.wantMetrics(map[string]float64{`kvca_tenant_prompt_tokens_total{model="m",tenant="chat"}`: 0})

		job := f.begin("/v1/completions", `{"model":"m","prompt":"go"}`, "Authorization", "job")
		stream := f.begin(api.path, api.body("hello"), "Authorization", "chat")
		time.Sleep(3 * time.Second)
		f.wantMetrics(map[string]float64{
			`kvca_tenant_in_flight{tenant="job"}`: 1, `kvca_tenant_waiting{tenant="job"}`: 0,
			`kvca_tenant_waiting{tenant="chat"}`: 1, `kvca_tenant_longest_wait_seconds{tenant="chat"}`: 3,
		})
		f.want(<-job, 200)
		f.want(<-stream, 200)
		f.want(f.ask(chatPath, `{"model":"unknown"}`, "Authorization", "job"), 404)
		f.wantMetrics(map[string]float64{
			`kvca_tenant_tokens_total{tenant="chat"}`: 702, `kvca_tenant_in_flight{tenant="chat"}`: 0,
			`kvca_tenant_cached_tokens_total{model="m",tenant="chat"}`:               512,
			`kvca_tenant_output_tokens_total{model="m",tenant="job"}`:                90,
			`kvca_tenant_requests_total{model="",result="invalid",tenant="job"}`:     1,
			`kvca_tenant_wait_seconds_bucket{model="m",tenant="chat",le="2"}`:        0,
			`kvca_tenant_wait_seconds_bucket{model="m",tenant="chat",le="5"}`:        1,
			`kvca_tenant_first_token_seconds_bucket{model="m",tenant="chat",le="3"}`: 0,
			`kvca_tenant_first_token_seconds_bucket{model="m",tenant="chat",le="5"}`: 1,
			`kvca_tenant_first_token_seconds_count{model="m",tenant="job"}`:          0,
		})
	}, withQueue(1), withRoster(tenant.Tenant{Name: "chat"}, tenant.Tenant{Name: "job"}))

	inDiagnosedFleet(t, "a reranker reports only its total", func(f *diagnosed) {
		f.add("e", answers(200, "application/json", `{"results":[],"usage":{"total_tokens":3000}}`))
		f.want(f.ask("/v1/rerank", `{"model":"m","query":"q","documents":["d"]}`), 200)
		f.wantMetrics(map[string]float64{`kvca_tenant_prompt_tokens_total{model="m",tenant="(none)"}`: 3000})
	})
}
