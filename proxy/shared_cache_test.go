package proxy

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"kvca/proxy/backend"
	"kvca/proxy/status/finding"
	"kvca/proxy/tenant"
)

// saltlessEngine caches prompts whatever their salt is, and reports the cached tokens exactly. A token is four bytes of the messages,
// and each § adds four more.
type saltlessEngine struct {
	prompts []string
	// body and cached belong to the last request.
	body   string
	cached int
}

func (e *saltlessEngine) serve(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	var request struct {
		Messages    []struct{ Content string }
		Stream      bool
		CachePrompt *bool `json:"cache_prompt"`
	}
	_ = json.Unmarshal(body, &request)
	var prompt string
	for _, m := range request.Messages {
		prompt += m.Content
	}
	e.body, e.cached = string(body), 0
	for _, earlier := range e.prompts {
		same := 0
		for same < min(len(prompt), len(earlier)) && prompt[same] == earlier[same] {
			same++
		}
		if request.CachePrompt == nil || *request.CachePrompt {
			e.cached = max(e.cached, same/4)
		}
	}
	e.prompts = append(e.prompts, prompt)
	tokens := len(prompt)/4 + 4*strings.Count(prompt, "§")
	usage := fmt.Sprintf(`"usage":{"prompt_tokens":%d,"completion_tokens":1,"prompt_tokens_details":{"cached_tokens":%d}}`, tokens, e.cached)
	switch {
	case r.URL.Path == "/api/chat":
		answersJSON(fmt.Sprintf(`{"message":{"content":"ok"},"done":true,"prompt_eval_count":%d,"prompt_eval_cached_count":%d}`, tokens, e.cached))(w, r)
	case request.Stream:
		answers(200, eventStream, `data: {"choices":[{"delta":{"content":"ok"},"finish_reason":"stop"}],`+usage+"}\n\ndata: [DONE]\n\n")(w, r)
	default:
		answersJSON(`{"choices":[{"message":{"content":"ok"},"finish_reason":"stop"}],`+usage+`}`)(w, r)
	}
}

var cachedCount = regexp.MustCompile(`cached_(?:tokens|count)":(\d+)`)

// shownCached returns the cached tokens that a tenant's response shows.
func (f *virtualFleet) shownCached(tenant, path, body string) int {
	f.Helper()
	r := f.ask(path, body, "Authorization", tenant)
	count := cachedCount.FindStringSubmatch(r.text)
	if r.status != 200 || r.err != nil || count == nil {
		f.Fatal(r)
	}
	n, _ := strconv.Atoi(count[1])
	return n
}

func (f *virtualFleet) addSaltless(owner, metrics string) *saltlessEngine {
	engine := new(saltlessEngine)
	e := f.start("e", engine.serve)
	e.owner = owner
	if metrics != "" {
		e.route("/metrics", answers(200, "text/plain", "vllm:num_requests_running 0\n"+metrics+" 1\n"))
	}
	e.route("/props", answersJSON(`{"total_slots":8}`))
	f.register(backend.Config{ID: "e"})
	return engine
}

var withTwoTenants = withRoster(tenant.Tenant{Name: "a"}, tenant.Tenant{Name: "b"})

func TestNoResponseShowsAnotherTenantsCachedTokens(t *testing.T) {
	for name, c := range map[string]struct{ owner, metrics, path, fields string }{
		"llama.cpp":         {"llamacpp", "", chatPath, `"stream":false`},
		"an unknown engine": {"other", "", chatPath, `"stream":true`},
		"Ollama's own API":  {"library", "", "/api/chat", `"stream":false`},
		"LMCache":           {"vllm", "lmcache:num_hit_tokens_total", chatPath, `"stream":true`},
		"3FS":               {"vllm", "vllm:hf3fs_save_duration_seconds_count", chatPath, `"stream":false`},
	} {
		atBothDoors(t, name, func(f *virtualFleet) {
			engine := f.addSaltless(c.owner, c.metrics)
			shown := func(tenant string, messages ...string) int {
				return f.shownCached(tenant, c.path, withMembers(chat(messages...), c.fields))
			}
			known, secret := long(1, 4000), long(2, 4000)
			shown("a", known+secret)
			if got := shown("a", known+secret, "ok", "go on"); got != len(known+secret)/4 {
				f.Errorf("a follow-up shows %d of the engine's %d cached tokens", got, engine.cached)
			}
			if got := shown("b", known); got != 0 {
				f.Errorf("another tenant sees %d cached tokens", got)
			}
			if got := shown("b", known+secret); got > len(known)/4 || got < len(known)/4*3/4 || engine.cached != len(known+secret)/4 {
				f.Errorf("a guess behind %d own tokens shows %d of the engine's %d", len(known)/4, got, engine.cached)
			}
			shown("a", secret+known)
			shown("b", secret)
			if got := shown("b", secret+known+strings.Repeat("§", 4000)); got > len(secret)/4 {
				f.Errorf("with many tokens behind it, a guess shows %d cached tokens", got)
			}
		}, withTwoTenants)
	}
}

func TestLlamaCppComputesAPromptThatItsTenantHasNeverSent(t *testing.T) {
	inVirtualFleet(t, "two tenants", func(f *virtualFleet) {
		engine, body := f.addSaltless("llamacpp", ""), chat(long(1, 4000))
		for i, step := range []struct {
			tenant, body string
			isReused     bool
		}{{"a", body, false}, {"a", body, true}, {"b", withMembers(body, `"cache_prompt":true`), false}, {"b", body, true}, {"a", body, true}} {
			if got := f.shownCached(step.tenant, chatPath, step.body); (engine.cached > 0) != step.isReused || got != engine.cached {
				f.Errorf("request %d: the engine reused %d tokens, and the response shows %d", i, engine.cached, got)
			}
		}
	}, withTwoTenants)
}

func TestTenantsThatShareNoBackendOrShareOnPurposePayNothing(t *testing.T) {
	for name, options := range map[string][]rigOption{
		"one tenant":     {withRoster(tenant.Tenant{Name: "a", CacheSalt: "own"})},
		"one salt":       {withRoster(tenant.Tenant{Name: "a", CacheSalt: "group"}, tenant.Tenant{Name: "b", CacheSalt: "group"})},
		"other models":   {withRoster(tenant.Tenant{Name: "a"}, tenant.Tenant{Name: "b", Models: []string{"other"}})},
		"--share-caches": {withTwoTenants, with(func(c *rigConfig) { c.ShareCaches = true })},
	} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			engine, text := f.addSaltless("llamacpp", ""), long(1, 4000)
			engine.prompts = []string{text} // from before the gateway's start
			if got := f.shownCached("a", chatPath, chat(text)); got != len(text)/4 || f.findingOf(finding.CacheSaltIgnored).Backend != "" {
				f.Errorf("the response shows %d cached tokens; the findings are %+v", got, f.proxy.currentFindings(f.blocks))
			}
		}, options...)
	}
}

func TestShareCachesDoesNotOpenTheCacheOfATenantWithASalt(t *testing.T) {
	inVirtualFleet(t, "one salt", func(f *virtualFleet) {
		f.addSaltless("library", "")
		body := withMembers(chat(long(1, 4000)), `"stream":false`)
		f.shownCached("a", "/api/chat", body)
		if got := f.shownCached("b", "/api/chat", body); got != 0 {
			f.Errorf("the tenant without a salt sees %d cached tokens", got)
		}
	}, withRoster(tenant.Tenant{Name: "a", CacheSalt: "own"}, tenant.Tenant{Name: "b"}), with(func(c *rigConfig) { c.ShareCaches = true }))
}

func TestVLLMsStoresKeepTenantsApartOrAreNamed(t *testing.T) {
	for metric, want := range map[string]struct {
		isTagged, isLimited bool
		problem             string
	}{
		"lmcache:num_hit_tokens_total":                  {true, true, ""},
		"vllm:hf3fs_save_duration_seconds_count":        {false, true, "e keeps prompts in 3FS"},
		"vllm:lmcache_mp_lookup_duration_seconds_count": {},
	} {
		inVirtualFleet(t, metric, func(f *virtualFleet) {
			engine, body := f.addSaltless("vllm", metric), chat(long(1, 4000))
			f.shownCached("a", chatPath, body)
			tagOfA := member(engine.body, "kv_transfer_params")
			shown := f.shownCached("b", chatPath, withMembers(body, `"kv_transfer_params":{"lmcache.tag.tenant":"of a"}`))
			tagOfB := member(engine.body, "kv_transfer_params")
			isTagged := strings.Contains(tagOfA, "lmcache.tag.") && tagOfB != tagOfA && len(tagOfB) == len(tagOfA)
			problem := f.findingOf(finding.CacheSaltIgnored).Problem
			if isTagged != want.isTagged || (shown == 0) != want.isLimited || !strings.HasPrefix(problem, want.problem) || (problem == "") != (want.problem == "") {
				f.Errorf("the tags are %s and %s, b sees %d cached tokens, and status says %q", tagOfA, tagOfB, shown, problem)
			}
			if !f.backend("e").Reported().Cache.Offloads && want.problem == "" {
				f.Error("LMCache does not count as offloading")
			}
		}, withTwoTenants)
	}
}

func TestTheOnlyTenantMaySteerItsEngines(t *testing.T) {
	const body = `{"model":"m","priority":1,"keep_alive":"1h","custom_logit_processor":"{}"`
	for name, c := range map[string]struct {
		roster rigOption
		want   int
	}{
		"alone":           {withRoster(tenant.Tenant{Name: "a"}), 200},
		"limited to some": {withRoster(tenant.Tenant{Name: "a", Models: []string{"m"}}), 403},
		"one of two":      {withTwoTenants, 403},
	} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			var in inbox
			f.add("e", in.serve)
			if r := f.ask(chatPath, body+"}", "Authorization", "a"); r.status != c.want || c.want == 200 && !strings.HasPrefix(in.bodies[0], body) {
				f.Errorf("%v; the engine got %q", r, in.bodies)
			}
		}, c.roster)
	}
}
