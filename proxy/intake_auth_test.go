package proxy

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/intake"
	"kvca/proxy/request/setup"
	"kvca/proxy/status/observe"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/queue"
)

// people maps API keys to tenants.
type people map[string]*tenant.Tenant

func (p people) Find(h http.Header) (tenant.Match, error) {
	t, err := p.FindAgain(h)
	return tenant.Match{Tenant: t}, err
}

func (p people) FindAgain(h http.Header) (*tenant.Tenant, error) {
	if t := p[strings.TrimPrefix(h.Get("Authorization"), "Bearer ")]; t != nil {
		return t, nil
	}
	return nil, errors.New("no such key")
}

// A client that puts a key in the query string, where the gateway does not read it, wants to be
// authenticated. It must not be served as anonymous.
func TestKeyInTheQueryIsNotServedAsAnonymous(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, with(func(c *rigConfig) { c.Tenants = people{"": {Name: "anonymous"}, "a": {Name: "acme"}} }))
		for query, status := range map[string]int{"": 200, "?api-key=a": 401, "?api%5fkey=a": 401, "?Key=a": 401, "?keys=a": 200} {
			g.expect(status, "/v1/chat/completions"+query, chat("hi"))
		}
		g.expect(200, "/v1/chat/completions?key=a", chat("hi"), "Authorization", "Bearer a")
	})
}

// book is an observer that keeps all request records.
type book struct {
	mu   sync.Mutex
	list []observe.Record
}

func (b *book) Ended(r *observe.Record) {
	b.mu.Lock()
	defer b.mu.Unlock()
	c := *r
	if r.Decision != nil {
		d := *r.Decision
		c.Decision = &d
	}
	b.list = append(b.list, c)
}

// last waits for the n-th record.
func (b *book) last(g *rig, n int) (r observe.Record) {
	g.Helper()
	g.await(fmt.Sprintf("record %d", n), func() bool {
		b.mu.Lock()
		defer b.mu.Unlock()
		if len(b.list) < n {
			return false
		}
		r = b.list[n-1]
		return true
	})
	return r
}

func with(edit func(*rigConfig)) rigOption {
	return func(c *rigConfig, _ *router.Config, _ *poolConfig) { edit(c) }
}

func TestKeysDoNotReachBackendsAndPriorityIsTheTenants(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, with(func(c *rigConfig) {
			c.EnginePriority = true
			c.Tenants = people{
				"gold": {Name: "gold", Priority: 100},
				"us":   {Name: "us", Trusted: true},
			}
		}))
		var seen http.Header
		g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
			seen = r.Header.Clone()
			chatAnswer(w, r)
		})
		for _, c := range []struct{ key, sent, want, vllm string }{
			{"gold", "", "100", "-100"},
			{"gold", "7", "100", "-100"},
			{"us", "7", "7", "7"},
		} {
			g.expect(200, "/v1/chat/completions", chat("hi"), "Authorization", "Bearer "+c.key, "X-Api-Key", c.key, "X-Gateway-Priority", c.sent, "X_Gateway_Priority", "9",
				"X-Vllm-Priority", c.sent, "X-Override-Priority", c.sent)
			for name, want := range map[string]string{"X-Gateway-Priority": c.want, "X-Override-Priority": c.want, "X-Vllm-Priority": c.vllm} {
				if got := seen.Get(name); got != want {
					t.Errorf("key %s, priority %q sent: the backend is told %s: %q, want %q", c.key, c.sent, name, got, want)
				}
			}
			for name := range seen {
				if slices.Contains(intake.KeyHeaders, name) || c.key != "us" && strings.Contains(name, "_") {
					t.Errorf("key %s: the backend is sent %s", c.key, name)
				}
			}
		}
		if code := codeOf(t, g.expect(401, "/v1/messages", `{"model":"m","max_tokens":1,"messages":[{"role":"user","content":"hi"}]}`, "Authorization", "Bearer x")); code != "invalid_api_key" {
			t.Errorf("code %s", code)
		}
	})
}

func TestATenantSeesItsModelsOnly(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, with(func(c *rigConfig) {
			c.Tenants = people{"a": {Name: "a", Models: []string{"m"}}, "b": {Name: "b", Models: []string{"other*"}}}
			c.Aliases = map[string]string{"alias": "m"}
		}))
		g.addEngine("e1", "other-model")
		g.waitReady()
		g.await("both models", func() bool { return len(g.pool.Models()) == 2 })
		for key, want := range map[string]string{"a": "alias m", "b": "other-model"} {
			req := httptest.NewRequest(http.MethodGet, "/v1/models", nil)
			req.Header.Set("Authorization", "Bearer "+key)
			w := httptest.NewRecorder()
			g.proxy.ServeHTTP(w, req)
			for _, id := range []string{"m", "alias", "other-model"} {
				listed := strings.Contains(w.Body.String(), `"id": "`+id+`"`)
				if allowed := slices.Contains(strings.Fields(want), id); listed != allowed {
					t.Errorf("key %s: %s listed %v, want %v", key, id, listed, allowed)
				}
			}
		}
		for _, model := range []string{"m", "alias"} {
			body := strings.Replace(chat("hi"), `"model":"m"`, `"model":"`+model+`"`, 1)
			if code := codeOf(t, g.expect(403, "/v1/chat/completions", body, "Authorization", "Bearer b")); code != "model_not_allowed" {
				t.Errorf("%s: %s", model, code)
			}
			g.expect(200, "/v1/chat/completions", body, "Authorization", "Bearer a")
		}
	})
}

func TestSteeringFieldsAreRemovedForAnyContentType(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, with(func(c *rigConfig) {
			c.Tenants = people{"a": {Name: "a", CacheSalt: "salt of a"}, "us": {Name: "us", Trusted: true}}
		}))
		var seen string
		var header http.Header
		g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
			b, _ := io.ReadAll(r.Body)
			seen, header = string(b), r.Header.Clone()
			chatAnswer(w, r)
		})
		const body = `{"model":"m","id_slot":7,"bootstrap_room":1,"messages":[{"role":"user","content":"hi"}]}`
		for _, kind := range []string{"application/json", "text/plain", "multipart/form-data; boundary=x", "nonsense"} {
			g.expect(200, "/v1/chat/completions", body, "Authorization", "Bearer a", "Content-Type", kind, "X-Data-Parallel-Rank", "1")
			if strings.Contains(seen, "id_slot") || strings.Contains(seen, "bootstrap") || !strings.Contains(seen, `"cache_salt":"salt of a"`) {
				t.Errorf("as %s the backend is sent %s", kind, seen)
			}
			if header.Get("X-Data-Parallel-Rank") != "" {
				t.Errorf("as %s the backend is told a rank", kind)
			}
		}
		g.expect(200, "/v1/messages", `{"model":"m","max_tokens":1,"messages":[{"role":"user","content":"hi"}]}`, "Authorization", "Bearer a")
		if !strings.Contains(seen, `"cache_salt":"salt of a"`) {
			t.Errorf("messages were sent %s", seen)
		}
		g.expect(200, "/v1/chat/completions", body, "Authorization", "Bearer us")
		if !strings.HasPrefix(seen, strings.TrimSuffix(body, "}")) {
			t.Errorf("a trusted client's body became %s", seen)
		}
		g.expect(200, "/v1/embeddings", `{"model":"m","input":"x","id_slot":1}`, "Authorization", "Bearer a", "Content-Type", "text/plain")
		if seen != `{"model":"m","input":"x","cache_salt":"salt of a"}` {
			t.Errorf("embeddings were sent %s", seen)
		}
	})
}

func TestNoBodyGetsAroundATenantsModels(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, with(func(c *rigConfig) {
			c.Tenants = people{"a": {Name: "a", Models: []string{"small"}}}
			c.Paths = []string{"/own"}
		}))
		g.addEngine("e1", "small")
		g.waitReady()
		g.await("both models", func() bool { return len(g.pool.Models()) == 2 })
		var bodies []string
		for _, e := range g.engines {
			e.answer(func(w http.ResponseWriter, r *http.Request) {
				b, _ := io.ReadAll(r.Body)
				bodies = append(bodies, r.URL.Path+" "+string(b))
				chatAnswer(w, r)
			})
		}
		for path, e := range g.proxy.config().Endpoints {
			if e.Local != setup.NotLocal || e.Socket || e.AnyBackend {
				continue
			}
			for _, body := range []string{
				`{"model":"m","prompt":"x","messages":[]}`, `{"model":"small","Model":"m"}`, `{"model":"m","model":"small"}`, `{"mod\u0065l":"m","model":"small"}`,
				"\ufeff" + `{"model":"m"}`, `{"name":"m","model":"small"}`, `{"name":"m"}`, "model=m",
			} {
				if strings.Contains(body, "name") && e.Style != apierror.Ollama {
					continue // outside Ollama's API, "name" is an ordinary field
				}
				kinds := []string{"application/json", "text/plain", "application/x-www-form-urlencoded", ""}
				if !e.Form && !e.Custom {
					kinds = append(kinds, "multipart/form-data; boundary=b")
				}
				for _, kind := range kinds {
					if strings.HasPrefix(kind, "multipart") {
						body += "\r\n--b\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nsmall\r\n--b--\r\n"
					}
					resp := g.post(path, body, "Authorization", "Bearer a", "Content-Type", kind)
					if text := read(t, resp); resp.StatusCode < 400 {
						t.Errorf("%s as %q: %s: %d %s", path, kind, body, resp.StatusCode, text)
					}
				}
			}
		}
		for _, body := range bodies {
			t.Errorf("a backend was sent %s", body)
		}
		bodies = nil
		g.expect(200, "/api/chat", `{"model":"small","messages":[{"role":"user","content":"hi"}]}`, "Authorization", "Bearer a", "Content-Type", "application/x-www-form-urlencoded")
		if len(bodies) != 1 {
			t.Errorf("the tenant's own model: %q", bodies)
		}
	})
}

func TestEachRequestHasARecord(t *testing.T) {
	b := new(book)
	g := newRig(t, 2, onLoopback, with(func(c *rigConfig) {
		c.Observers = []observe.Observer{b}
		c.Tenants = people{"a": {Name: "acme"}}
		c.Aliases = map[string]string{"alias": "m"}
		c.TrustedProxies = prefixes("127.0.0.0/8", "10.0.0.0/8")
	}))
	g.engines[0].answer(status(503))
	auth := []string{"Authorization", "Bearer a", "X-Forwarded-For", "203.0.113.9, 198.51.100.7, 10.1.1.1", "X-Request-Id", "id-1"}
	body := strings.Replace(chat(long(1, 3000)), `"model":"m"`, `"model":"alias"`, 1)
	g.expect(200, "/v1/chat/completions", body, auth...)
	r := b.last(g, 1)
	if r.ID != "id-1" || r.Client != netip.MustParseAddr("198.51.100.7") || r.Method != "POST" || r.Endpoint != "/v1/chat/completions" ||
		r.Model != "m" || r.Alias != "alias" || r.Tenant != "acme" || r.Status != 200 || r.Code != "" || r.BodyBytes != int64(len(body)) ||
		r.PromptTokens != 100 || r.CachedTokens != 60 || r.OutputTokens != 1 || r.Streamed {
		t.Errorf("%+v", r)
	}
	if r.Attempts < 1 || r.Attempts > 2 || r.Gateway <= 0 || r.FirstByte < r.Gateway || r.Duration < r.FirstByte || r.Decision == nil || r.Decision.Backend != "e1" {
		t.Errorf("%+v, decision %+v", r, r.Decision)
	}
	g.expect(401, "/v1/chat/completions", body)
	if r := b.last(g, 2); r.Status != 401 || r.Code != "invalid_api_key" || r.Tenant != "" || r.Decision != nil || r.PromptTokens != -1 || r.Attempts != 0 {
		t.Errorf("%+v", r)
	}
	g.expect(404, "/no/such/path", "", auth...)
	if r := b.last(g, 3); r.Endpoint != "other" || r.Code != "unknown_path" {
		t.Errorf("%+v", r)
	}
}

func TestRequestsQueueInFrontOfASaturatedPool(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		queue := queue.New(queue.Config{MaxWaiting: 4, MaxWait: time.Minute}, nil)
		b := new(book)
		g := newRig(t, 2, with(func(c *rigConfig) { c.MaxActive, c.Queue, c.Observers = 1, queue, []observe.Observer{b} }))
		inside, let := make(chan string, 16), make(chan struct{})
		for _, e := range g.engines {
			e.answer(func(w http.ResponseWriter, r *http.Request) {
				inside <- e.id
				simtest.Receive(t, let)
				chatAnswer(w, r)
			})
		}
		var clients sync.WaitGroup
		codes := make(chan int, 16)
		send := func() {
			clients.Go(func() {
				resp, err := g.try("/v1/chat/completions", chat("hi"))
				if err != nil {
					t.Error(err)
					return
				}
				read(t, resp)
				codes <- resp.StatusCode
			})
		}
		for i := range 6 { // one by one, since two at once may both take the last slot
			send()
			g.await(fmt.Sprintf("request %d is served or waits", i+1), func() bool { return len(inside) == min(i+1, 2) && queue.WaitingAll() == int64(max(i-1, 0)) })
		}
		if text := g.expect(429, "/v1/chat/completions", chat("one too many")); codeOf(t, text) != "queue_full" {
			t.Errorf("%s", text)
		}
		for range 6 {
			let <- struct{}{}
		}
		clients.Wait()
		close(codes)
		for code := range codes {
			if code != 200 {
				t.Errorf("status %d", code)
			}
		}
		waited := 0
		for n := range 7 {
			if r := b.last(g, n+1); r.Status == 200 && r.Queued > 0 {
				waited++
			}
		}
		if waited != 4 || queue.WaitingAll() != 0 {
			t.Errorf("%d requests waited, %d still do", waited, queue.WaitingAll())
		}
	})
}

func TestChangedConfigurationAppliesToTheNextRequest(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		began, let := make(chan struct{}), make(chan struct{})
		g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
			began <- struct{}{}
			simtest.Receive(t, let)
			chatAnswer(w, r)
		})
		var answer *http.Response
		var one sync.WaitGroup
		one.Go(func() { answer = g.post("/v1/chat/completions", chat("hi")) })
		simtest.Receive(t, began)
		next := g.proxy.config().Config
		next.DebugHeaders, next.Aliases = false, map[string]string{"alias": "m"}
		if err := g.proxy.Reconfigure(next); err != nil {
			t.Fatal(err)
		}
		let <- struct{}{}
		one.Wait()
		if read(t, answer); answer.Header.Get("X-KVCA-Node") == "" {
			t.Error("a request that was under way goes by another configuration")
		}
		g.engines[0].answer(chatAnswer)
		resp := g.post("/v1/chat/completions", strings.Replace(chat("hi"), `"model":"m"`, `"model":"alias"`, 1))
		if text := read(t, resp); resp.StatusCode != 200 || resp.Header.Get("X-KVCA-Node") != "" {
			t.Errorf("%d %s %v", resp.StatusCode, text, resp.Header)
		}
		next.Attempts = 0
		if err := g.proxy.Reconfigure(next); err == nil || g.proxy.config().Attempts == 0 {
			t.Errorf("a configuration at fault is in force: %v", err)
		}
	})
}

func TestRealtimeURLSpecifiesOneModel(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		for _, query := range []string{"model=m&model=other", "mod%65l=other&model=m", "model=other;&model=m"} {
			r := httptest.NewRequest(http.MethodGet, "/v1/realtime?"+query, nil)
			for name, value := range map[string]string{"Connection": "Upgrade", "Upgrade": "websocket", "Sec-Websocket-Version": "13", "Sec-Websocket-Key": "dGhlIHNhbXBsZSBub25jZQ=="} {
				r.Header.Set(name, value)
			}
			w := httptest.NewRecorder()
			g.proxy.ServeHTTP(w, r)
			if w.Code != http.StatusBadRequest {
				t.Errorf("%s: %d %s", query, w.Code, w.Body)
			}
		}
		if n := g.engines[0].served.Load(); n != 0 {
			t.Errorf("%d requests reached the backend", n)
		}
	})
}

// A tenant's model list also restricts adapters, whichever field of the body specifies them.
func TestAdapterFieldsAreCheckedAgainstTheTenantsModels(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, with(func(c *rigConfig) {
			c.Tenants = people{"key": {Name: "acme", Models: []string{"m", "our-*"}}, "all": {Name: "all"}}
		}))
		send := func(status int, key, more string) string {
			return g.expect(status, "/v1/chat/completions", `{"model":"m","messages":[{"role":"user","content":"hi"}]`+more+`}`, "Authorization", "Bearer "+key)
		}
		for _, more := range []string{``, `,"lora_path":"our-lora"`, `,"lora_path":null`, `,"lora_path":["our-a",null]`, `,"lora":[]`, `,"parameters":{"adapter_id":"our-lora"}`, `,"parameters":null`} {
			send(200, "key", more)
		}
		for _, more := range []string{
			`,"lora_path":"secret"`, `,"LoRA_Path":"secret"`, `,"lora\u005fpath":"secret"`, `,"lora_path":["our-a","secret"]`, `,"lora_path":"our-a","lora_path":"secret"`,
			`,"lora":[{"id":0,"scale":1}]`, `,"adapter_id":"secret"`, `,"parameters":{"a":1,"adapter_id":"secret"}`,
		} {
			if code := codeOf(t, send(403, "key", more)); code != "model_not_allowed" {
				t.Errorf("%s: code %s", more, code)
			}
			send(200, "all", more)
		}
	})
}

// chatWith returns a chat body with extra fields, each of which must end with a comma.
func chatWith(members string) string { return "{" + members + chat("hi")[1:] }

func TestEndUserComesFromHeadersOrElseFromTheBody(t *testing.T) {
	const owner, endUser = "x-litellm-user_api_key_user_id", "x-litellm-user_api_key_end_user_id"
	var last lastRecord
	viaHTTPAndPicker(t, "names", func(f *rig) {
		f.add("a", chatAnswer)
		for _, c := range []struct {
			want, members string
			header        []string
		}{
			{"", `"user":7,"metadata":null,`, nil},
			{"ann", `"user":"other",`, []string{"X-OpenWebUI-User-Id", "ann", endUser, "other"}},
			{"bob", "", []string{owner, "other", endUser, "bob"}},
			{"cy", "", []string{owner, "cy"}},
			{"di", `"user":"other","safety_identifier":"di",`, nil},
			{"web_session_1", `"user":"web_session_1","metadata":{"user_id":"other"},`, nil},
			{"f0", `"metadata":{"user_id":"{\"device_id\":\"f0\",\"session_id\":\"1\"}"},`, nil},
			{"user_f0_account_", `"metadata":{"user_id":"user_f0_account__session_1"},`, nil},
		} {
			f.want(f.ask(chatPath, chatWith(c.members), c.header...), 200)
			if got := last.Load().User; got != c.want {
				f.Errorf("%s with %q is of %q, want %q", c.members, c.header, got, c.want)
			}
		}
		f.ask("/v1/embeddings", `{"model":"m","input":"x","user":"gil"}`)
		if got := last.Load().User; got != "gil" {
			f.Errorf("an embedding is of %q, want gil", got)
		}
	}, last.option())
}

func TestOrderOfUsersAndServiceTiers(t *testing.T) {
	type sent struct{ tenant, members string }
	flood, flex, late := sent{"early", `"user":"script",`}, sent{"early", `"service_tier":"flex",`}, sent{"late", ""}
	tenants := with(func(c *rigConfig) { c.Tenants = people{"early": {Name: "early"}, "late": {Name: "late", Class: 9}} })
	for name, c := range map[string]struct {
		requests []sent
		turns    []int
	}{
		"users take turns":            {[]sent{flood, flood, flood, flood, {"early", `"user":"ann",`}}, []int{1, 2, 4, 5, 3}},
		"flex goes after all classes": {[]sent{flex, flex, late, late}, []int{1, 4, 2, 3}},
		"nothing raises a class":      {[]sent{flood, {"late", `"user":"ann","service_tier":"priority",`}, flood, flood}, []int{1, 4, 2, 3}},
	} {
		viaHTTPAndPicker(t, name, func(f *rig) {
			f.add("a", delayed(time.Second, chatAnswer))
			var pending []<-chan reply
			for _, r := range c.requests {
				pending = append(pending, f.begin(chatPath, chatWith(r.members), "Authorization", r.tenant))
			}
			var turns []int
			for _, done := range pending {
				turns = append(turns, int((<-done).took/time.Second))
			}
			if !slices.Equal(turns, c.turns) {
				f.Errorf("the requests had the turns %v, want %v", turns, c.turns)
			}
		}, withQueue(1), tenants)
	}
}

// The engine holds 100 kB, and two prompts of 60 kB are waiting. The gateway sends the second one
// to the engine's own queue only if no other user or tenant competes.
func TestNewCompetitorHoldsBackRequestsThatAreAlreadyQueued(t *testing.T) {
	team := tenant.Tenant{Name: "team"}
	for name, c := range map[string]struct {
		user     string
		reloaded []tenant.Tenant
		want     int
	}{
		"the same user":   {"script", []tenant.Tenant{team}, 4},
		"a second user":   {"ann", []tenant.Tenant{team}, 3},
		"a second tenant": {"script", []tenant.Tenant{team, {Name: "other"}}, 3},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			e := f.start("a", delayed(5*time.Second, answers(200, "application/json", `{"choices":[{"message":{"content":"a"},"finish_reason":"stop"}]}`)))
			f.register(backend.Config{ID: "a", CacheTokens: 25_000})
			var pending []<-chan reply
			for i, bytes := range []int{110_000, 60_000, 60_000} {
				pending = append(pending, f.begin(chatPath, chat(long(i, bytes)), "Authorization", "Bearer team", "X-OpenWebUI-User-Id", "script"))
			}
			time.Sleep(4 * time.Second)
			f.proxy.RequireKeys(listPeople(c.reloaded...))
			pending = append(pending, f.begin(chatPath, chat("hi"), "Authorization", "Bearer team", "X-OpenWebUI-User-Id", c.user))
			time.Sleep(5 * time.Second)
			if sent := int(e.served.Load()); sent != c.want {
				f.Errorf("the engine has got %d requests, want %d", sent, c.want)
			}
			for _, done := range pending {
				f.want(<-done, 200)
			}
		}, withQueue(fleet.AutoMaxActive), withRoster(team))
	}
}

func TestFullQueueRejectsTheModelThatFillsIt(t *testing.T) {
	inVirtualFleet(t, "an upload", func(f *rig) {
		f.addListing("a", `{"id":"m"},{"id":"embedder"}`, delayed(time.Second, chatAnswer))
		var last <-chan reply
		for range 4 {
			last = f.begin("/v1/embeddings", `{"model":"embedder","input":"x"}`)
		}
		f.want(f.ask(chatPath, chat("hi")), 200)
		f.want(<-last, 429, "queue_full")
	}, withQueue(1), with(func(c *rigConfig) { c.Queue = queue.New(queue.Config{MaxWaiting: 3}, nil) }))
}

func TestFlexLowersTheEnginePriorityOnlyWithAQueue(t *testing.T) {
	for maxActive, want := range []string{"100", "0"} {
		inVirtualFleet(t, want, func(f *rig) {
			f.add("a", func(w http.ResponseWriter, r *http.Request) {
				answers(200, "application/json", "["+r.Header.Get("X-Gateway-Priority")+"]")(w, r)
			})
			f.want(f.ask(chatPath, chatWith(`"service_tier":"flex",`), "Authorization", "lab"), 200, "["+want+"]")
		}, withQueue(maxActive), with(func(c *rigConfig) {
			c.EnginePriority = true
			c.Tenants = people{"lab": {Name: "lab", Priority: 100}}
		}))
	}
}
