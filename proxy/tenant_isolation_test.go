package proxy

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/status/finding"
	"kvca/proxy/tenant"
)

// someTenants use their names as API keys.
var someTenants = people{
	"a": {Name: "a"}, "b": {Name: "b"}, "router": {Name: "router", Trusted: true},
	"x": {Name: "x", CacheSalt: "group"}, "y": {Name: "y", CacheSalt: "group"}, "odd": {Name: "odd", CacheSalt: "a/b"},
}

func withSomeTenants(edit func(*rigConfig)) rigOption {
	return with(func(c *rigConfig) {
		c.Tenants = someTenants
		if edit != nil {
			edit(c)
		}
	})
}

// inbox is an engine that records the requests that it receives.
type inbox struct {
	mu     sync.Mutex
	bodies []string
	header http.Header
}

func (in *inbox) serve(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	in.mu.Lock()
	in.bodies, in.header = append(in.bodies, string(body)), r.Header.Clone()
	in.mu.Unlock()
	r.Body = io.NopCloser(bytes.NewReader(body))
	chatAnswer(w, r)
}

// sent sends a request as a tenant, and returns the body that the engine received.
func (in *inbox) sent(f *rig, tenant, path, body string, header ...string) string {
	f.Helper()
	f.want(f.ask(path, body, append(header, "Authorization", tenant)...), 200)
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.bodies[len(in.bodies)-1]
}

// member returns a top-level JSON field as Python's parser reads it.
func member(body, name string) string {
	var members map[string]json.RawMessage
	_ = json.Unmarshal([]byte(body), &members) // invalid JSON gives ""
	return string(members[name])
}

func wantDistinct(f *rig, what string, values ...string) {
	f.Helper()
	if sorted := slices.Compact(slices.Sorted(slices.Values(values))); len(sorted) < len(values) || sorted[0] == "" {
		f.Errorf("%s: %q, want all different and none missing", what, values)
	}
}

func TestEachTenantHasItsOwnSaltOnEveryPathThatTakesOne(t *testing.T) {
	viaHTTPAndPicker(t, "defaults", func(f *rig) {
		var in inbox
		f.add("e", in.serve)
		for _, path := range []string{
			chatPath, "/v1/completions", "/v1/responses", "/v1/messages", "/v1/chat/completions/batch", "/inference/v1/generate", "/generate",
			"/v1/embeddings", "/v2/embed", "/v1/rerank", "/score", "/classify", "/pooling", "/v1/decisions", "/generative_scoring",
		} {
			salt := func(tenant string) string { return member(in.sent(f, tenant, path, `{"model":"m"}`), "cache_salt") }
			wantDistinct(f, path, salt("a"), salt("b"), salt("router"), salt("x"), salt("odd"))
			if salt("a") != member(in.sent(f, "a", chatPath, chat("hi")), "cache_salt") || salt("x") != `"group"` || salt("y") != `"group"` {
				f.Errorf("%s: a's salt is another than for a chat, or the group's is %s and %s", path, salt("x"), salt("y"))
			}
			if strings.Contains(salt("odd"), "/") {
				f.Errorf("%s: vLLM refuses the salt %s", path, salt("odd"))
			}
		}
		for _, path := range []string{"/tokenize", "/api/chat", "/v1/audio/speech", "/opened"} {
			if got := in.sent(f, "a", path, `{"model":"m","stream":false}`); got != `{"model":"m","stream":false}` {
				f.Errorf("%s got %s", path, got)
			}
		}
	}, withSomeTenants(func(c *rigConfig) { c.Paths = []string{"/generative_scoring", "/opened"} }))
}

func TestAClientsSaltIsMixedWithItsTenants(t *testing.T) {
	viaHTTPAndPicker(t, "defaults", func(f *rig) {
		var in inbox
		f.add("e", in.serve)
		salt := func(tenant, members string, header ...string) string {
			return member(in.sent(f, tenant, chatPath, `{"model":"m"`+members+`}`, header...), "cache_salt")
		}
		ofB, user := salt("b", ""), `,"cache_salt":"user"`
		wantDistinct(f, "salts", ofB, salt("a", ""), salt("a", user), salt("b", user), salt("x", user), salt("a", `,"cache_salt":"other"`),
			salt("a", `,"cache_salt":`+ofB), salt("a", `,"cache_salt":"group"`), `"group"`)
		if salt("x", user) != salt("y", user) || salt("a", `,"cache\u005fsalt":"us\u0065r"`) != salt("a", user) {
			f.Error("a group's tenants, or two spellings, have different salts")
		}
		if salt("a", "", "X-Cache-Salt", "user") != salt("a", user) || in.header.Get("X-Cache-Salt") != "" {
			f.Error("a salt in the header is not mixed in, or reaches the engine")
		}
		for _, none := range []string{`,"cache_salt":null`, `,"cache_salt":""`, `,"cache_salt":[ ]`, `,"Cache_Salt":"user"`} {
			if got := salt("a", none); got != salt("a", "") {
				f.Errorf("%s gave %s, want the tenant's salt", none, got)
			}
		}
		if got, want := salt("a", `,"cache_salt":["user","user"]`), fmt.Sprintf("[%[1]s,%[1]s]", salt("a", user)); got != want {
			f.Errorf("a batch has %s, want %s", got, want)
		}
		if got := in.sent(f, "a", "/opened", `{"cache_salt":`+ofB+`}`); strings.Contains(got, ofB) {
			f.Errorf("another tenant's salt has passed at an opened path: %s", got)
		}
	}, withSomeTenants(func(c *rigConfig) { c.Paths = []string{"/opened"} }))
}

func TestShareCachesLeavesOnlyTheSaltsOfTheKeysFile(t *testing.T) {
	inVirtualFleet(t, "shared", func(f *rig) {
		var in inbox
		f.add("e", in.serve)
		if a, x := in.sent(f, "a", chatPath, chat("hi")), in.sent(f, "x", chatPath, chat("hi")); a != chat("hi") || member(x, "cache_salt") != `"group"` {
			f.Errorf("the engine got %s and %s", a, x)
		}
	}, withSomeTenants(func(c *rigConfig) { c.ShareCaches = true }))
}

// refusesSalts responds like a server that forbids unknown fields, and counts its rejections.
func refusesSalts(in *inbox, refusals *int) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		for _, field := range []string{"cache_salt", "request_id"} {
			if member(string(body), field) != "" {
				*refusals++
				answers(422, "application/json", `{"detail":[{"type":"extra_forbidden","loc":["body","`+field+`"]}]}`)(w, r)
				return
			}
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		in.serve(w, r)
	}
}

func TestEngineThatRejectsAnAddedFieldGetsRequestsWithoutIt(t *testing.T) {
	inVirtualFleet(t, "unknown engine", func(f *rig) {
		var in inbox
		refusals := 0
		f.add("e", refusesSalts(&in, &refusals))
		wantRefusals := func(want int) {
			f.Helper()
			if refusals != want {
				f.Errorf("%d refusals, want %d", refusals, want)
			}
			refusals = 0
		}
		for _, name := range []string{"a", "a", "b"} {
			in.sent(f, name, chatPath, chat("hi"))
		}
		wantRefusals(2) // the first request, and the gateway's test request
		for _, name := range []string{"a", "b"} {
			in.sent(f, name, "/v1/responses", `{"model":"m","input":"hi"}`)
		}
		wantRefusals(4)
		f.want(f.ask(chatPath, `{"model":"m","cache_salt":"user"}`, "Authorization", "a"), 422)
		wantRefusals(1)
		time.Sleep(time.Hour)
		in.sent(f, "a", chatPath, chat("hi"))
		wantRefusals(2)
	}, withSomeTenants(nil))
}

func TestBehindADataPlaneTheClientsRetryOmitsARejectedSalt(t *testing.T) {
	behindDataPlane(t, "picker", func(f *rig, _ *dataPlane) {
		var in inbox
		f.add("e", refusesSalts(&in, new(int)))
		f.want(f.ask(chatPath, chat("hi"), "Authorization", "a"), 503, "Try again")
		in.sent(f, "a", chatPath, chat("hi"))
	}, withSomeTenants(nil))
}

func TestCraftedRequestCannotDisableTheCacheSalt(t *testing.T) {
	for _, owner := range []string{"vllm", "sglang", "unknown"} {
		viaHTTPAndPicker(t, owner, func(f *rig) {
			var salts []string
			f.addListing("e", `{"id":"m","owned_by":"`+owner+`"}`, func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				salt := member(string(body), "cache_salt")
				salts = append(salts, salt)
				switch {
				case member(string(body), "input") == "": // pydantic's error quotes the request
					answers(400, "application/json", `{"message":"missing: input", "input": `+string(body)+`}`)(w, r)
				case strings.HasPrefix(salt, "["), member(string(body), "image") != "":
					answers(400, "application/json", `{"message":"cache_salt: not a string, or can't fetch http://host/cache_salt"}`)(w, r)
				default:
					chatAnswer(w, r)
				}
			})
			for _, path := range []string{chatPath, "/v1/embeddings"} {
				for _, odd := range []string{`"cache_salt":[[]]`, `"cache_salt":[[[]],[]]`, `"image":"http://host/cache\u005fsalt"`} {
					f.want(f.ask(path, `{"model":"m","input":"hi",`+odd+`}`, "Authorization", "a"), 400)
					f.want(f.ask(path, `{"model":"m","input":"hi"}`, "Authorization", "a"), 200)
				}
			}
			if slices.ContainsFunc(salts, func(salt string) bool { return !strings.Contains(salt, `"`) || strings.Contains(salt, "[]") }) {
				f.Errorf("the engine got the salts %q", salts)
			}
		}, withSomeTenants(nil))
	}
}

func TestMediaUUIDsAreEachTenantsOwn(t *testing.T) {
	const part = `{"type":"image_url","image_url":{"url":"http://host/i"},"uuid":"image-1"}`
	const message = `{"role":"user","content":[{"type":"text","text":"hi"},` + part + `]}`
	renamed := regexp.MustCompile(`d":"([0-9a-f]{32})"}|\["([0-9a-f]{32})"\]`)
	viaHTTPAndPicker(t, "defaults", func(f *rig) {
		var in inbox
		f.add("e", in.serve)
		for _, c := range []struct{ path, members string }{
			{chatPath, `"messages":[` + message + `]`},
			{chatPath, `"messages":[` + strings.Replace(message, "uuid", `\u0075uid`, 1) + `]`},
			{chatPath, `"messages":[` + strings.Replace(message, `"image-1"`, "1", 1) + `]`},
			{"/v1/chat/completions/batch", `"messages":[[` + message + `]]`},
			{"/v1/embeddings", `"input":[` + message + `]`},
			{"/v1/responses", `"input":[{"type":"function_call_output","output":[` + part + `]}]`},
			{"/v1/rerank", `"query":"q","documents":{"content":[` + part + `]}`},
			{"/tokenize", `"messages":[` + message + `]`},
			{"/inference/v1/generate", `"token_ids":[1],"content_parts":[` + part + `]`},
			{"/inference/v1/generate", `"token_ids":[1],"features":{"mm_hashes":{"image":["image-1"]}}`},
		} {
			name := func(tenant string) string {
				return renamed.FindString(in.sent(f, tenant, c.path, `{"model":"m",`+c.members+`}`))
			}
			first := name("a")
			wantDistinct(f, c.members, first, name("b"), name("x"), name("y"))
			if again := name("a"); again != first {
				f.Errorf("%s: a's image is %s and then %s", c.members, first, again)
			}
		}
		const prompt = `{"model":"m","documents":[{"uuid":"d","content":[{"uuid":"d"}]}],"chat_template_kwargs":{"content":{"uuid":"k"}},` +
			`"metadata":{"output":{"uuid":"o"}},"tools":[{"input_schema":{"properties":{"uuid":{"type":"string"}}}}],` +
			`"messages":[{"role":"assistant","content":[{"type":"tool_use","input":{"uuid":"u","content":[{"uuid":"v"}]}}]}]`
		if got := in.sent(f, "a", "/v1/messages", prompt+"}"); !strings.HasPrefix(got, prompt) {
			f.Errorf("the prompt has changed: %s", got)
		}
		const state = `{"model":"m","state":{"content":{"uuid":"s"}}`
		if got := in.sent(f, "a", "/v1/systemone", state+"}"); !strings.HasPrefix(got, state) {
			f.Errorf("the state has changed: %s", got)
		}
		many := `{"model":"m","messages":[{"content":[` + strings.Repeat(`{"uuid":"u"},`, 1<<16) + `{"uuid":"u"}]}]}`
		f.want(f.ask(chatPath, many, "Authorization", "a"), 400, "too_many_ids", "65536")
	}, withSomeTenants(nil))
}

func TestTenantsRIDIsNeverAPrefixOfAnother(t *testing.T) {
	inVirtualFleet(t, "defaults", func(f *rig) {
		var in inbox
		f.add("e", in.serve)
		rid := func(tenant, rid string) string {
			return strings.Trim(member(in.sent(f, tenant, "/generate", `{"text":"hi","rid":`+rid+`}`), "rid"), `["]`)
		}
		all := []string{rid("a", `"1"`), rid("a", `"12"`), rid("b", `"1"`), rid("b", `["12"]`)}
		for i, one := range all {
			for j, other := range all {
				if !strings.HasPrefix(one, "1") || i != j && strings.HasPrefix(other, one) {
					f.Errorf("an abort of %s ends %s, or one of the client's own rid does not end it", one, other)
				}
			}
		}
		if empty, trusted := rid("a", `""`), rid("router", `"1"`); empty != "" || trusted != "1" {
			f.Errorf("an empty rid became %q, and a trusted tenant's %q", empty, trusted)
		}
	}, withSomeTenants(nil))
}

func TestSteeringNeverDropsFieldsThatAffectTheOutput(t *testing.T) {
	const passed, removed, refused = 'p', '-', 'x'
	members := []struct{ member, outcomes string }{ // one letter each for the modes auto, strip and refuse
		{`"kv_transfer_params":{"do_remote_prefill":true}`, "--x"},
		{`"priority":-5`, "--x"},
		{`"encoder_urls":["http://host"]`, "--x"},
		{`"keep_alive":"1s"`, "---"},
		{`"session_params":{"id":"s"}`, "xxx"},
		{`"session_params":null`, "---"},
		{`"custom_logit_processor":"{}"`, "xxx"},
		{`"vllm_xargs":{"kv_transfer_params":"x"}`, "xxx"},
		{`"vllm_xargs":{"ngram_size":30}`, "ppx"},
		{`"sampling_params":{"extra_args":{"kv_hints":1}}`, "xxx"},
		{`"sampling_params":{"temperature":0}`, "ppp"},
		{`"nvext":{"backend_instance_id":1}`, "xxx"},
		{`"nvext":{"guided_choice":["yes"]}`, "ppx"},
		{`"lora_path":"sql"`, "pxx"},
		{`"input_ids":[1]`, "pxx"},
		{`"chat_template":"t"`, "pxx"},
		{`"operators_own":1`, "x-x"},
	}
	for i, mode := range []string{"", bodyfilter.SteeringStrip, bodyfilter.SteeringRefuse} {
		viaHTTPAndPicker(t, "mode "+mode, func(f *rig) {
			var in inbox
			f.add("e", in.serve)
			for _, c := range members {
				body := `{"model":"m",` + c.member + `}`
				name, _, _ := strings.Cut(c.member, ":")
				if want := c.outcomes[i]; want == refused {
					f.want(f.ask(chatPath, body, "Authorization", "a"), 403, "field_not_allowed", "trusted: true", "--steering pass")
				} else if got := in.sent(f, "a", chatPath, body); want == passed && !strings.Contains(got, c.member) || want == removed && strings.Contains(got, name) {
					f.Errorf("%s: the engine got %s, want %c", c.member, got, want)
				}
				if got := in.sent(f, "router", chatPath, body); !strings.Contains(got, c.member) {
					f.Errorf("a trusted tenant has lost %s", c.member)
				}
			}
			if in.sent(f, "a", chatPath, chat("hi"), "X-Override-Rid", "1"); in.header.Get("X-Override-Rid") != "" {
				f.Error("a steering header has reached the engine")
			}
			form := "--b\r\nContent-Disposition: form-data; name=\"vllm_xargs\"\r\n\r\n{\"kv_transfer_params\":1}\r\n--b--\r\n"
			f.want(f.ask("/v1/audio/transcriptions", form, "Authorization", "a", "Content-Type", "multipart/form-data; boundary=b"), 403, "vllm_xargs")
			f.want(f.ask("/api/generate", `{"model":"m","keep_alive":0}`, "Authorization", "a"), 403, "Unloading", "trusted: true")
			f.want(f.ask("/api/generate", `{"model":"m","keep_alive":0}`, "Authorization", "router"), 200)
		}, withSomeTenants(func(c *rigConfig) { c.Steering = bodyfilter.Steering{Mode: mode, Fields: []string{"operators_own"}} }))
	}
}

func TestSteeringPassesWithoutTenantsOrOnRequest(t *testing.T) {
	const members = `{"model":"m","rid":"1","session_params":{"id":"s"},"priority":1,"keep_alive":0`
	for name, option := range map[string]rigOption{
		"no tenants": with(func(*rigConfig) {}),
		"pass":       withSomeTenants(func(c *rigConfig) { c.Steering.Mode = bodyfilter.SteeringPass }),
	} {
		inVirtualFleet(t, name, func(f *rig) {
			var in inbox
			f.add("e", in.serve)
			if got := in.sent(f, "a", chatPath, members+"}"); !strings.HasPrefix(got, members) {
				f.Errorf("the engine got %s", got)
			}
		}, option)
	}
}

func TestVendorKeySentWithATokenReachesNoEngine(t *testing.T) {
	viaHTTPAndPicker(t, "no tenants", func(f *rig) {
		var in inbox
		f.add("e", in.serve)
		for _, c := range []struct{ authorization, apiKey, want string }{
			{"Bearer team", "sk-ant-api03-paid", "Bearer team|"},
			{"Bearer sk-proj-paid", "team", "|team"},
			{"Bearer sk-ant-oat01-paid", "team", "|team"},
			{"Bearer team", "team", "Bearer team|team"},
			{"", "sk-ant-api03-paid", "|sk-ant-api03-paid"},
		} {
			in.sent(f, c.authorization, "/v1/messages", chat("hi"), "X-Api-Key", c.apiKey)
			if got := in.header.Get("Authorization") + "|" + in.header.Get("X-Api-Key"); got != c.want {
				f.Errorf("%q and %q: the engine got %q, want %q", c.authorization, c.apiKey, got, c.want)
			}
		}
	})
}

func TestStatusListsThePathsAtWhichAnEngineLacksSalts(t *testing.T) {
	for _, c := range []struct{ owner, route, page, path string }{
		{"vllm", "/version", `{"version":"0.34.1"}`, "/v1/messages"},
		{"vllm", "/version", `{"version":"0.35.0"}`, ""},
		{"sglang", "/server_info", `{"frontend":"rust"}`, "/v1/completions and /v1/embeddings"},
		{"sglang", "/server_info", `{"frontend":"python"}`, "/v1/embeddings"},
		{"strict", "/none", "", "/v1/completions and /v1/embeddings and /v1/messages"},
	} {
		inVirtualFleet(t, c.owner, func(f *rig) {
			e := f.start("e", chatAnswer)
			e.owner = c.owner
			if c.owner == "strict" {
				e.answer(refusesSalts(new(inbox), new(int)))
			}
			e.route(c.route, answersJSON(c.page))
			f.register(backend.Config{ID: "e"})
			if found := f.proxy.currentFindings(f.blocks); len(found) > 0 {
				f.Errorf("%+v, before any request: %+v", c, found)
			}
			for _, path := range []string{"/v1/messages", "/v1/completions", "/v1/embeddings"} {
				f.want(f.ask(path, `{"model":"m"}`, "Authorization", "a"), 200)
			}
			found := f.proxy.currentFindings(f.blocks)
			if (len(found) > 0) != (c.path != "") || len(found) > 0 && !strings.HasSuffix(found[0].Problem, "cache salts at "+c.path+".") {
				f.Errorf("%+v: %+v", c, found)
			}
		}, withRoster(tenant.Tenant{Name: "a"}, tenant.Tenant{Name: "b"}))
	}
}

// saltlessEngine caches prompts whatever their salt is, and reports the cached tokens exactly. A
// token is four bytes of the messages, and each § adds four more.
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
func (f *rig) shownCached(tenant, path, body string) int {
	f.Helper()
	r := f.ask(path, body, "Authorization", tenant)
	count := cachedCount.FindStringSubmatch(r.text)
	if r.status != 200 || r.err != nil || count == nil {
		f.Fatal(r)
	}
	n, _ := strconv.Atoi(count[1])
	return n
}

func (f *rig) addSaltless(owner, metrics string) *saltlessEngine {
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
		viaHTTPAndPicker(t, name, func(f *rig) {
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
	inVirtualFleet(t, "two tenants", func(f *rig) {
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

func TestCacheHitsStayVisibleIfNoIsolationIsNeeded(t *testing.T) {
	for name, options := range map[string][]rigOption{
		"one tenant":     {withRoster(tenant.Tenant{Name: "a", CacheSalt: "own"})},
		"one salt":       {withRoster(tenant.Tenant{Name: "a", CacheSalt: "group"}, tenant.Tenant{Name: "b", CacheSalt: "group"})},
		"other models":   {withRoster(tenant.Tenant{Name: "a"}, tenant.Tenant{Name: "b", Models: []string{"other"}})},
		"--share-caches": {withTwoTenants, with(func(c *rigConfig) { c.ShareCaches = true })},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			engine, text := f.addSaltless("llamacpp", ""), long(1, 4000)
			engine.prompts = []string{text} // from before the gateway's start
			if got := f.shownCached("a", chatPath, chat(text)); got != len(text)/4 || f.findingOf(finding.CacheSaltIgnored).Backend != "" {
				f.Errorf("the response shows %d cached tokens; the findings are %+v", got, f.proxy.currentFindings(f.blocks))
			}
		}, options...)
	}
}

func TestShareCachesDoesNotOpenTheCacheOfATenantWithASalt(t *testing.T) {
	inVirtualFleet(t, "one salt", func(f *rig) {
		f.addSaltless("library", "")
		body := withMembers(chat(long(1, 4000)), `"stream":false`)
		f.shownCached("a", "/api/chat", body)
		if got := f.shownCached("b", "/api/chat", body); got != 0 {
			f.Errorf("the tenant without a salt sees %d cached tokens", got)
		}
	}, withRoster(tenant.Tenant{Name: "a", CacheSalt: "own"}, tenant.Tenant{Name: "b"}), with(func(c *rigConfig) { c.ShareCaches = true }))
}

func TestVLLMsKVStoresIsolateTenantsOrAreReported(t *testing.T) {
	for metric, want := range map[string]struct {
		isTagged, isLimited bool
		problem             string
	}{
		"lmcache:num_hit_tokens_total":                  {true, true, ""},
		"vllm:hf3fs_save_duration_seconds_count":        {false, true, "e keeps prompts in 3FS"},
		"vllm:lmcache_mp_lookup_duration_seconds_count": {},
	} {
		inVirtualFleet(t, metric, func(f *rig) {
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
		inVirtualFleet(t, name, func(f *rig) {
			var in inbox
			f.add("e", in.serve)
			if r := f.ask(chatPath, body+"}", "Authorization", "a"); r.status != c.want || c.want == 200 && !strings.HasPrefix(in.bodies[0], body) {
				f.Errorf("%v; the engine got %q", r, in.bodies)
			}
		}, c.roster)
	}
}

// storing makes each engine store responses under the ID that the request specifies, as vLLM and
// SGLang do. If own is set, the engine chooses the IDs.
func (g *rig) storing(own bool) {
	for _, e := range g.engines {
		kept := make(map[string]bool) // one request at a time
		e.answer(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			if id, get := strings.CutPrefix(r.URL.Path, "/v1/responses/"); get {
				if id, _, _ = strings.Cut(id, "/"); !kept[id] {
					w.WriteHeader(http.StatusNotFound)
					return
				}
				fmt.Fprintf(w, `{"id":%q,"object":"response"}`, id)
				return
			}
			text, _ := io.ReadAll(r.Body)
			var body struct {
				ID string `json:"request_id"`
			}
			json.Unmarshal(text, &body)
			if own || body.ID == "" {
				body.ID = "resp_" + e.id
			}
			kept[body.ID] = true
			fmt.Fprintf(w, `{"id":%q,"object":"response","usage":{"input_tokens":5,"output_tokens":1}}`, body.ID)
		})
	}
}

func TestStoredResponsesBelongToTheirTenant(t *testing.T) {
	tenants := with(func(c *rigConfig) { c.Tenants = people{"a": {Name: "acme"}, "b": {Name: "other"}} })
	shared := with(func(c *rigConfig) { c.ShareResponses = true })
	for _, c := range []struct {
		name    string
		own     bool // the engines choose the IDs
		options []rigOption
		other   int // the status that another tenant gets
	}{
		{"ids that carry a mark", false, []rigOption{tenants}, 404},
		{"ids of the engine's own", true, []rigOption{tenants}, 404},
		{"shared", true, []rigOption{tenants, shared}, 200},
	} {
		t.Run(c.name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				g := newRig(t, 2, c.options...)
				g.storing(c.own)
				var made struct{ ID string }
				text := g.expect(200, "/v1/responses", `{"model":"m","input":"hi","request_id":"resp_of_another"}`, "Authorization", "Bearer a")
				if err := json.Unmarshal([]byte(text), &made); err != nil || made.ID == "resp_of_another" {
					t.Fatalf("%s %v", text, err)
				}
				ask := func(url, key, method, path, body string) int {
					r, err := http.NewRequestWithContext(t.Context(), method, url+path, strings.NewReader(body))
					if err != nil {
						t.Fatal(err)
					}
					r.Header.Set("Authorization", "Bearer "+key)
					answer, err := g.client.Client().Do(r)
					if err != nil {
						t.Fatal(err)
					}
					answer.Body.Close()
					return answer.StatusCode
				}
				later := g.secondNode().URL
				more := fmt.Sprintf(`{"model":"m","input":"go on","previous_response_id":%q}`, made.ID)
				for _, q := range []struct{ method, path, body string }{
					{"GET", "/v1/responses/" + made.ID, ""},
					{"POST", "/v1/responses/" + made.ID + "/cancel", ""},
					{"POST", "/v1/responses", more},
					{"DELETE", "/v1/responses/" + made.ID, ""},
				} {
					if got := ask(g.client.URL, "b", q.method, q.path, q.body); got != c.other {
						t.Errorf("%s %s of another tenant: %d, want %d", q.method, q.path, got, c.other)
					}
					if got := ask(g.client.URL, "a", q.method, q.path, q.body); got != 200 {
						t.Errorf("%s %s of its tenant: %d", q.method, q.path, got)
					}
					if got := ask(later, "a", q.method, q.path, q.body); got != 200 {
						t.Errorf("%s %s through another node: %d", q.method, q.path, got)
					}
					if got := ask(later, "b", q.method, q.path, q.body); got != c.other {
						t.Errorf("%s %s of another tenant through another node: %d, want %d", q.method, q.path, got, c.other)
					}
				}
			})
		})
	}
}
