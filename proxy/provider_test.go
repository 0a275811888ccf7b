package proxy

import (
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/status/finding"
)

func withProviderAsFallback(c *rigConfig) { c.Fallbacks = map[string][]string{"m": {"big"}} }

// addProvider adds a server with OpenAI's API, the model big and its own key, as the manual sets up a provider.
func (f *virtualFleet) addProvider(kind string, answer http.HandlerFunc) *virtualEngine {
	e := f.start("hosted", answer)
	e.route("/v1/models", answersJSON(`{"data":[{"id":"big"},{"id":"big-next"}]}`))
	f.register(backend.Config{ID: "hosted", Kind: kind, APIKey: "the-operators-key"})
	return e
}

func (f *virtualFleet) findingOf(kind string) (found finding.Finding) {
	for _, one := range f.proxy.currentFindings(f.blocks) {
		if one.Kind == kind {
			found = one
		}
	}
	return found
}

func TestAProviderGetsOnlyWhatItsAPINeeds(t *testing.T) {
	const asked = `{"model":"big","input":"hi","top_k":5,"user":"ada","metadata":{"user_id":"ada"},"safety_identifier":"ada","priority":1,"prompt_cache_key":"ada"}`
	atBothDoors(t, "tenants", func(f *virtualFleet) {
		var in inbox
		f.addProvider("", func(w http.ResponseWriter, r *http.Request) {
			for _, name := range []string{"Set-Cookie", "Openai-Organization", "X-Ratelimit-Remaining-Tokens", "Alt-Svc", "Retry-After"} {
				w.Header().Set(name, "1")
			}
			in.serve(w, r)
		})
		for _, path := range []string{chatPath, "/v1/responses", "/v1/messages", "/v1/embeddings"} {
			for _, name := range []string{"a", "x", "router"} {
				r := f.ask(path, asked, "Authorization", name, "Content-Type", "application/json", "Anthropic-Version", "1", "User-Agent", "ada's laptop",
					"X-Openwebui-User-Email", "ada", "X-Forwarded-Access-Token", "ada", "X-Request-Id", "ada", "Openai-Organization", "ada", "X-Forwarded-For", "192.0.2.7")
				got := in.bodies[len(in.bodies)-1]
				key := member(got, "prompt_cache_key")
				if r.status != 200 || len(key) != 34 || got != `{"model":"big","input":"hi","top_k":5,"prompt_cache_key":`+key+`}` {
					f.Errorf("%s as %s: %v; the provider got %s", path, name, r, got)
				}
				for _, name := range []string{"Content-Length", "Connection", "X-Gateway-Destination-Endpoint"} { // the last ones are a data plane's
					in.header.Del(name)
				}
				want := []string{"Accept-Encoding", "Anthropic-Version", "Authorization", "Cdn-Loop", "Content-Type", "User-Agent"}
				if names := slices.Sorted(maps.Keys(in.header)); !slices.Equal(names, want) || in.header.Get("User-Agent") != "kvca" {
					f.Errorf("%s: the provider got the headers %v", path, in.header)
				}
				if h := r.header; h.Get("Set-Cookie")+h.Get("Openai-Organization")+h.Get("X-Ratelimit-Remaining-Tokens")+h.Get("Alt-Svc") != "" || h.Get("Retry-After") != "1" {
					f.Errorf("%s: the client got the headers %v", path, h)
				}
			}
		}
		const form = "--b\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nbig\r\n--b\r\nContent-Disposition: form-data; name=\"user\"\r\n\r\nAda L.\r\n--b--\r\n"
		if got := in.sent(f, "a", "/v1/images/edits", form, "Content-Type", "multipart/form-data; boundary=b"); strings.Contains(got, "Ada L.") {
			f.Errorf("the provider got the form %s", got)
		}
	}, withSomeTenants(withProviderAsFallback))
}

func TestABackendIsAProviderByItsKeyAndItsUseOrByItsKind(t *testing.T) {
	for name, c := range map[string]struct {
		config backend.Config
		card   string
		want   bool
	}{
		"a fallback with a key":          {backend.Config{APIKey: "k"}, `"id":"big"`, true},
		"a fallback without a key":       {backend.Config{}, `"id":"big"`, false},
		"a known engine as a fallback":   {backend.Config{APIKey: "k"}, `"id":"big","owned_by":"vllm"`, false},
		"an unknown engine with a key":   {backend.Config{APIKey: "k"}, `"id":"m"`, false},
		"a public certificate and a key": {backend.Config{APIKey: "k", URL: "https://e"}, `"id":"m"`, true},
		"a private certificate":          {backend.Config{APIKey: "k", URL: "https://e", InsecureSkipVerify: true}, `"id":"m"`, false},
		"kind engine":                    {backend.Config{APIKey: "k", Kind: "engine"}, `"id":"big"`, false},
		"kind provider":                  {backend.Config{Kind: "provider"}, `"id":"m","owned_by":"vllm"`, true},
	} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			f.start("e", chatAnswer).route("/v1/models", answersJSON(`{"data":[{`+c.card+`}]}`))
			if c.config.ID = "e"; c.config.URL == "" {
				f.register(c.config)
			} else {
				f.must(f.pool.Add(c.config))
			}
			if got := f.statusOf("e").Kind == backend.KindProvider; got != c.want {
				f.Errorf("it is a provider: %t", got)
			}
		}, with(withProviderAsFallback))
	}
}

func TestAClientsOrganizationGoesOnlyWithItsOwnKey(t *testing.T) {
	for _, key := range []string{"", "the-operators-key"} {
		for _, kind := range []string{backend.KindEngine, backend.KindProvider} {
			inVirtualFleet(t, kind+key, func(f *virtualFleet) {
				var in inbox
				f.start("e", in.serve)
				f.register(backend.Config{ID: "e", Kind: kind, APIKey: key})
				in.sent(f, "Bearer own", chatPath, chat("hi"), "Openai-Organization", "org", "Openai-Project", "project")
				if got := in.header.Get("Openai-Organization") + in.header.Get("Openai-Project"); (got == "orgproject") != (key == "") || key != "" && got != "" {
					f.Errorf("the backend got %v", in.header)
				}
			})
		}
	}
}

func TestAProviderMayAnswerUnderAnyName(t *testing.T) {
	inVirtualFleet(t, "provider", func(f *virtualFleet) {
		f.addProvider(backend.KindProvider, answersAs("big-next"))
		f.want(f.ask(chatPath, `{"model":"big"}`), 200, "by big-next")
	})
}

func TestStatusNamesAFallbackThatRejectsRequests(t *testing.T) {
	for code, needed := range map[int]int{402: 1, 400: 5, 429: 5} {
		inVirtualFleet(t, http.StatusText(code), func(f *virtualFleet) {
			f.add("own", status(503))
			hosted := f.addProvider("", answers(code, "application/json", `{"error":{"message":"no credit"}}`))
			for hosted.served.Load() < int64(needed) {
				if found := f.findingOf(finding.RejectedRequests); found.Backend != "" {
					f.Fatalf("after %d requests: %+v", hosted.served.Load(), found)
				}
				f.ask(chatPath, chat("hi"))
				time.Sleep(time.Second)
			}
			if found := f.findingOf(finding.RejectedRequests); found.Backend != "hosted" || !strings.Contains(found.Problem, http.StatusText(code)) {
				f.Errorf("the finding is %+v", found)
			}
			hosted.answer(chatAnswer)
			f.want(f.ask(chatPath, `{"model":"big"}`), 200)
			if found := f.findingOf(finding.RejectedRequests); found.Backend != "" {
				f.Errorf("after a response: %+v", found)
			}
		}, with(withProviderAsFallback))
	}
}

func TestARateLimitOnTheHealthCheckIsNoOutage(t *testing.T) {
	inVirtualFleet(t, "provider", func(f *virtualFleet) {
		hosted := f.addProvider("", chatAnswer)
		hosted.route("/health", status(404))
		hosted.route("/v1/models", status(429))
		time.Sleep(time.Minute)
		if s := f.statusOf("hosted"); s.Health != "healthy" {
			f.Errorf("the provider is %s: %s", s.Health, s.LastError)
		}
	})
}

func TestAProviderGetsNoIdentityBesideTheHeadersAndTheBody(t *testing.T) {
	atBothDoors(t, "tenants", func(f *virtualFleet) {
		var in inbox
		var target string
		f.addProvider("", func(w http.ResponseWriter, r *http.Request) {
			target = r.RequestURI
			in.serve(w, r)
		})
		f.ask(chatPath+"?user=ada&api-version=1", `{"model":"big","input":"hi"}`, "Authorization", "a", "Sec-Websocket-Protocol", "realtime, openai-project.ada")
		if protocols := in.header["Sec-Websocket-Protocol"]; target != chatPath+"?api-version=1" || strings.Contains(strings.Join(protocols, ""), "ada") {
			f.Errorf("the provider got %s with the subprotocols %q", target, protocols)
		}
	}, withSomeTenants(withProviderAsFallback))
}
