package proxy

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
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

func TestAProviderServesAsAFallbackWhateverItsModelListDoes(t *testing.T) {
	for name, list := range map[string]http.HandlerFunc{
		"missing": status(404), "forbidden": status(403), "rate limited": status(429), "broken": status(500),
		"a web page": answers(200, "text/html", "<html>"), "slow": delayed(7*time.Second, answersJSON(`{"data":[]}`)),
	} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			f.add("own", status(503))
			hosted := f.start("hosted", chatAnswer)
			hosted.route("/health", status(400))
			hosted.route("/v1/models", list)
			f.register(backend.Config{ID: "hosted", APIKey: "k", Models: []string{"big"}})
			for range 3 {
				time.Sleep(25 * time.Minute)
				if r := f.ask(chatPath, chat("hi")); r.status != 200 || f.statusOf("hosted").Health != "healthy" {
					f.Errorf("%v; the provider is %+v", r, f.statusOf("hosted"))
				}
			}
		}, with(withProviderAsFallback))
	}
}

// addHosted adds a provider of the model big at a base path. Its handler gets every request, probes too.
func (f *virtualFleet) addHosted(c backend.Config, basePath string, handler http.HandlerFunc) {
	f.serve(f.listen("hosted"), &http.Server{Handler: handler})
	c.ID, c.URL = "hosted", "http://hosted"+basePath
	f.must(f.pool.Add(c))
	synctest.Wait()
}

func TestAnIdleProviderIsLeftAloneUntilRequestsFail(t *testing.T) {
	inVirtualFleet(t, "provider", func(f *virtualFleet) {
		var asked atomic.Int64
		f.addHosted(backend.Config{Kind: backend.KindProvider, Models: []string{"big"}}, "", func(w http.ResponseWriter, r *http.Request) {
			asked.Add(1)
			status(401)(w, r)
		})
		asked.Store(0)
		f.want(f.ask(chatPath, `{"model":"unknown"}`), 404)
		time.Sleep(20 * time.Minute)
		if asked.Load() != 0 {
			f.Errorf("the provider got %d probes", asked.Load())
		}
		f.servers[len(f.servers)-1].Close()
		f.want(f.ask(chatPath, `{"model":"big"}`), 502)
		if health := f.statusOf("hosted").Health; health != "unhealthy" {
			f.Errorf("after a refused connection it is %s", health)
		}
		f.start("hosted", chatAnswer)
		time.Sleep(5 * time.Second)
		if health := f.statusOf("hosted").Health; health != "healthy" {
			f.Errorf("after its return it is %s", health)
		}
	})
}

func TestABaseURLWithAVersionGetsNoSecondOne(t *testing.T) {
	for _, c := range []struct{ kind, base, root string }{
		{backend.KindProvider, "/api/v3", "/api/v3"},
		{backend.KindProvider, "/v1beta/openai/", "/v1beta/openai"},
		{backend.KindProvider, "/v2/abc/openai/v1", "/v2/abc/openai/v1"},
		{backend.KindProvider, "/v2/abc/openai", "/v2/abc/openai/v1"},
		{backend.KindProvider, "/vendor", "/vendor/v1"},
		{backend.KindEngine, "/api/v1/services/e/proxy", "/api/v1/services/e/proxy/v1"},
	} {
		inVirtualFleet(t, c.base, func(f *virtualFleet) {
			routes := http.NewServeMux()
			routes.Handle(c.root+"/models", answersJSON(`{"data":[{"id":"big","owned_by":"vllm"}]}`))
			routes.HandleFunc(c.root+"/chat/completions", chatAnswer)
			f.addHosted(backend.Config{Kind: c.kind}, c.base, routes.ServeHTTP)
			time.Sleep(time.Hour)
			f.want(f.ask(chatPath, `{"model":"big"}`), 200)
		})
	}
}

func TestAnthropicGetsItsVersionAndKeyWithoutSettings(t *testing.T) {
	inVirtualFleet(t, "provider", func(f *virtualFleet) {
		f.addHosted(backend.Config{Kind: backend.KindProvider, APIKey: "sk-ant-api03-k"}, "", func(w http.ResponseWriter, r *http.Request) {
			switch h := r.Header; {
			case h.Get("Anthropic-Version") == "" || h.Get("X-Api-Key") != "sk-ant-api03-k" || h.Get("Authorization") != "":
				status(400)(w, r)
			case r.URL.Path == "/v1/models":
				answersJSON(`{"data":[{"id":"big"}]}`)(w, r)
			default:
				answersJSON(`{"type":"message","content":[],"stop_reason":"end_turn"}`)(w, r)
			}
		})
		f.want(f.ask("/v1/messages", `{"model":"big"}`), 200)
	})
}

func TestFurtherModelsInABodyMustBeAllowedToo(t *testing.T) {
	tenants := with(func(c *rigConfig) {
		c.Tenants = people{"free": {Name: "free"}, "bound": {Name: "bound", Models: []string{"big", "huge"}}}
	})
	atBothDoors(t, "tenants", func(f *virtualFleet) {
		f.start("hosted", chatAnswer)
		f.register(backend.Config{ID: "hosted", Kind: backend.KindProvider, Models: []string{"big", "small"}})
		for fields, want := range map[string][2]int{
			`"models":["big"],"fallbacks":null`:               {200, 200},
			`"models":["big","small"]`:                        {200, 403},
			`"fallbacks":[{"model":"small"}]`:                 {200, 403},
			`"fallbacks":[{"model":"big","Model":"huge"}]`:    {403, 403},
			`"fallbacks":"default"`:                           {403, 403},
			`"context_window_fallbacks":[{"big":["costly"]}]`: {403, 403},
		} {
			for i, name := range []string{"free", "bound"} {
				f.want(f.ask(chatPath, `{"model":"big",`+fields+`}`, "Authorization", name), want[i])
			}
		}
	}, tenants)
}

func TestLoginTokensReachNoBackend(t *testing.T) {
	atBothDoors(t, "engine", func(f *virtualFleet) {
		var in inbox
		f.add("e", in.serve)
		for _, path := range []string{chatPath, "/own"} {
			in.sent(f, "", path, chat("hi"), "Cf-Access-Jwt-Assertion", "login", "X-Auth-Request-Access-Token", "login",
				"X-Forwarded-Access-Token", "login", "Cookie", "_oauth2_proxy_0=login; theme=dark; CF_Authorization=login")
			if strings.Contains(fmt.Sprint(in.header), "login") || path == "/own" && in.header.Get("Cookie") != "theme=dark" {
				f.Errorf("%s: the engine got %v", path, in.header)
			}
		}
	}, with(func(c *rigConfig) { c.Paths = []string{"/own"} }))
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
