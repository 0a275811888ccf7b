package proxy

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/tenant"
	"kvca/router/fleet"
	"kvca/state/quota"
)

const (
	ollamaCards = `{"id":"tiny:latest","owned_by":"library"},{"id":"Team/Big:7B","owned_by":"Team"}`
	sglangBase  = `{"id":"m","owned_by":"sglang"}`
)

func echoBody(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	answersJSON(asAnswer(string(body)))(w, r)
}

func TestEachSpellingOfAModelHasTheSamePermissionsAndLimits(t *testing.T) {
	longtest.SkipIfShort(t)
	for model, names := range map[string][]string{
		"tiny:latest": {"tiny", "TINY:Latest", "library/tiny", "registry.ollama.ai/library/tiny:latest", "tiny:latest"},
		"Team/Big:7B": {"team/big:7b", "Team/Big:7B"},
		"first":       {"second", "first"},
	} {
		quotas := newPurse()
		quotas.most["may\n"+model] = 1
		inVirtualFleet(t, model, func(f *rig) {
			f.addListing("ollama", ollamaCards, delayed(time.Second, echoBody))
			f.addListing("llama", `{"id":"first","aliases":["first","second"]}`, delayed(time.Second, echoBody))
			for _, name := range names {
				f.want(f.request("GET", "http://gateway/v1/models/"+name, "", "Authorization", "may"), 200, model)
				for _, path := range []string{chatPath, "/v1/completions", "/v1/messages", "/v1/responses", "/v1/embeddings", "/api/chat"} {
					body := fmt.Sprintf(`{"model":%q}`, name)
					f.want(f.ask(path, body, "Authorization", "may not"), 403)
					first := f.begin(path, body, "Authorization", "may")
					f.want(f.ask(path, fmt.Sprintf(`{"model":%q}`, model), "Authorization", "may"), 429)
					f.want(<-first, 200, `"`+model+`"`)
					synctest.Wait()
				}
			}
			f.want(f.ask(chatPath, `{"model":"FIRST"}`, "Authorization", "may"), 404)
		}, with(func(c *rigConfig) {
			c.Limiter = tenant.NewLimiter(quotas, nil)
			c.Tenants = people{
				"may":     {Name: "may", Models: names[:1], PerModel: map[string]quota.Limit{names[0]: {Concurrent: 1}}},
				"may not": {Name: "other", Models: []string{"else"}},
			}
		}))
	}
}

func TestAdapterIsServedAsSoonAsItIsLoaded(t *testing.T) {
	longtest.SkipIfShort(t)
	for path, body := range map[string]string{"/generate": `{"text":"hi","lora_path":"step-%d"}`, chatPath: `{"model":"m:step-%d"}`} {
		inVirtualFleet(t, path, func(f *rig) {
			f.addListing("without", sglangBase, answersJSON(saying("base")))
			e := f.addListing("with", sglangBase, answersJSON(saying("tuned")))
			for step := range 10 {
				f.ask(chatPath, `{"model":"m:typo"}`)
				cards := fmt.Sprintf(`{"data":[%s,{"id":"step-%d","parent":"m","owned_by":"sglang"}]}`, sglangBase, step)
				e.route("/v1/models", delayed(time.Millisecond, answersJSON(cards)))
				if failed := f.flood(8, 0, "tuned", func(int) <-chan reply { return f.begin(path, fmt.Sprintf(body, step)) }); failed > 0 {
					f.Errorf("step %d: %d of 8 requests missed the adapter", step, failed)
				}
			}
			f.want(f.ask("/generate", `{"text":"the base model"}`), 200)
		})
	}
}

func TestClientsCannotFloodEnginesWithListRequests(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualFleet(t, "10 s", func(f *rig) {
		var models, tags atomic.Int64
		e := f.addListing("a", ollamaCards, chatAnswer)
		e.route("/v1/models", func(w http.ResponseWriter, r *http.Request) {
			models.Add(1)
			answersJSON(`{"data":[`+ollamaCards+`]}`)(w, r)
		})
		e.route("/api/tags", func(http.ResponseWriter, *http.Request) { tags.Add(1) })
		for i := range 200 {
			f.want(f.ask(chatPath, fmt.Sprintf(`{"model":"unknown-%d"}`, i)), 404)
			f.want(f.request("GET", "http://gateway/api/tags", ""), 200)
			time.Sleep(50 * time.Millisecond)
		}
		if models.Load() > 16 || tags.Load() > 16 {
			f.Errorf("%d readings of /v1/models and %d of /api/tags, want 5 and one a second", models.Load(), tags.Load())
		}
	})
}

func TestRolloutsKeepTheirEngine(t *testing.T) {
	for name, turn := range map[string]func(*rig, int) reply{
		"token IDs": func(f *rig, i int) reply {
			return f.ask("/inference/v1/generate", fmt.Sprintf(`{"sampling_params":{"max_tokens":%d},"token_ids":[%s1]}`, 99-i, strings.Repeat("12345,", 500+100*i)))
		},
		"routing key": func(f *rig, i int) reply {
			return f.ask("/generate", fmt.Sprintf(`{"text":%q}`, long(i, 3000)), "X-SMG-Routing-Key", "episode")
		},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			for i := range 4 {
				f.add(fmt.Sprint("e", i), answersJSON(saying("")))
			}
			first := turn(f, 0)
			for i := range 8 {
				if r := turn(f, 1+i); r.status != 200 || r.backend != first.backend {
					f.Errorf("%v, want %s", r, first.backend)
				}
			}
		})
	}
}

func TestMergedOllamaTagsKeepUnknownFields(t *testing.T) {
	inVirtualFleet(t, "an old and a new Ollama, and vLLM", func(f *rig) {
		f.addListing("a", ollamaCards, echoBody).route("/api/tags", answersJSON(`{"models":[{"name":"tiny:latest","details":{"format":"gguf"}}]}`))
		f.addListing("b", ollamaCards, echoBody).route("/api/tags", answersJSON(`{"models":[{"name":"tiny:latest","capabilities":["tools"],"later":1,
			"remote_host":"https://private","details":{"parent_model":"/private","context_length":2048,"embedding_length":64}}]}`))
		f.addLimited("c", "m", 9000)
		r := f.request("GET", "http://gateway/api/tags", "")
		for member, want := range map[string]int{
			`"tools"`: 2, `"later": 1`: 2, `"context_length": 2048`: 2, `"embedding_length": 64`: 2, `"context_length": 9000`: 1, "private": 0,
		} {
			if got := strings.Count(r.text, member); got != want {
				f.Errorf("%s stands %d times, want %d, for the model and its alias:\n%s", member, got, want, r.text)
			}
		}
	}, with(func(c *rigConfig) { c.Aliases = map[string]string{"short": "tiny"} }))
}

func TestOllamasCommandsWorkThroughAFleet(t *testing.T) {
	inVirtualFleet(t, "two servers", func(f *rig) {
		a, b := f.addListing("a", ollamaCards, echoBody), f.addListing("b", ollamaCards, echoBody)
		f.add("vllm", status(500))
		listing := answersJSON(`{"models":[{"name":"tiny:latest","size":77,"size_vram":0,"digest":"abcdefabcdef00"},{"name":"Team/Big:7B"}]}`)
		a.route("/api/tags", http.NotFound)
		b.route("/api/tags", listing)
		b.route("/api/ps", listing)
		for path, models := range map[string]int{"/api/tags": 3, "/api/ps": 1} {
			r := f.request("GET", "http://gateway"+path, "")
			if !r.has(200, `"size": 77`) || len(regexp.MustCompile(`"digest": "\w{12}`).FindAllString(r.text, -1)) != models {
				f.Errorf("%s: %v, want %d models with digests", path, r, models)
			}
		}
		f.want(f.ask("/api/show", `{"model":"","name":"tiny"}`), 200, `"tiny:latest"`)
		f.want(f.ask("/api/show", `{"model":"tiny","name":""}`), 200, `"tiny:latest"`)
		f.want(f.ask("/api/show", `{"name":"team/big:7b"}`), 403)
		for members, engines := range map[string]int64{`"keep_alive":"0s","prompt":""`: 2, `"keep_alive":0`: 2, `"keep_alive":0,"prompt":"hi"`: 1, `"keep_alive":-1`: 1, `"keep_alive":null`: 1} {
			a.served.Store(0)
			b.served.Store(0)
			r := f.ask("/api/generate", `{"model":"short",`+members+`}`)
			if n := a.served.Load() + b.served.Load(); n != engines || !r.has(200, `"model":"tiny:latest"`) || strings.Count(r.text, "\n") > 1 {
				f.Errorf("%s reached %d engines: %v", members, n, r)
			}
		}
	}, with(func(c *rigConfig) {
		c.Aliases, c.Tenants = map[string]string{"short": "tiny"}, people{"": {Name: "a", Models: []string{"tiny", "m"}, Trusted: true}}
	}))
}

// addResolving adds an engine of the model m that can load team-a and team-b, and lists these cards
// too.
func (f *rig) addResolving(id, cards string) *virtualEngine {
	e := f.start(id, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if model := member(string(body), "model"); model != `"m"` && model != `"team-a"` && model != `"team-b"` {
			answers(404, "application/json", `{"error":{"message":"no such adapter"}}`)(w, r)
			return
		}
		answersJSON(`{"choices":[{"text":"x"}]}`)(w, r)
	})
	e.route("/v1/models", answersJSON(`{"data":[{"id":"m"},{"id":"hidden","parent":"m"}`+cards+`]}`))
	f.register(backend.Config{ID: id, Models: []string{"m", "team-*"}})
	return e
}

func TestAPrefixServesAdaptersThatNoEngineLists(t *testing.T) {
	var last lastRecord
	viaHTTPAndPicker(t, "on demand", func(f *rig) {
		f.addResolving("e", "")
		ask := func(tenant, model string) reply {
			return f.ask(chatPath, `{"model":"`+model+`"}`, "Authorization", tenant)
		}
		f.want(ask("a", "team-b"), 403)
		f.want(ask("all", "hidden"), 404, "model_not_found")
		for i := range 3 {
			f.want(ask("all", fmt.Sprint("team-typo", i)), 404, "no such adapter")
		}
		for _, c := range [][3]string{{"a", "team-a", "team-a"}, {"a", "team-a", "team-a"}, {"all", "second", "team-b"}} {
			if r := ask(c[0], c[1]); r.status != 200 || last.Load().Model != c[2] {
				f.Errorf("%v: %v, billed as %q", c, r, last.Load().Model)
			}
		}
		if families, _ := f.registry.Gather(); strings.Contains(fmt.Sprint(families), "typo") {
			f.Error("a client's made-up name is a label of metrics")
		}
		if got := fmt.Sprint(f.pool.BaseModels(), f.pool.Models(), len(f.pool.ModelCards())); got != "[m] [m team-a team-b] 1" {
			f.Errorf("the base models, all models and the number of listed ones are %s", got)
		}
	}, last.option(), with(func(c *rigConfig) {
		c.Aliases = map[string]string{"second": "team-b"}
		c.Tenants = people{"all": {Name: "all"}, "a": {Name: "a", Models: []string{"team-a"}}}
	}))
}

func TestAnAdaptersLimitAppliesBeforeItsFirstSuccess(t *testing.T) {
	inVirtualFleet(t, "limited", func(f *rig) {
		f.addResolving("e", "")
		f.want(f.ask(chatPath, `{"model":"team-missing"}`, "Authorization", "key"), 404)
		f.want(f.ask(chatPath, `{"model":"team-missing"}`, "Authorization", "key"), 429, "team-missing")
	}, with(withLocalLimiter), with(func(c *rigConfig) {
		c.Tenants = people{"key": {Name: "acme", PerModel: map[string]quota.Limit{"team-missing": {Requests: .001}}}}
	}))
}

func TestAnAdapterThatOneEngineListsIsServedByAllWithItsPrefix(t *testing.T) {
	inVirtualFleet(t, "listed", func(f *rig) {
		f.addResolving("first", `,{"id":"team-a","parent":"m"}`)
		f.addResolving("later", "")
		f.must(f.pool.Drain("first"))
		time.Sleep(time.Second)
		f.want(f.ask(chatPath, `{"model":"team-a"}`), 200)
		if r := f.request(http.MethodGet, "http://gateway/v1/models", ""); !r.has(200, "team-a") || strings.Contains(r.text, "*") {
			f.Error(r)
		}
	})
}

// modelHost is a server that has the models a, b and c, and loads them on demand: llama-swap, or
// llama.cpp in router mode.
type modelHost struct {
	*virtualEngine
	owner string
	room  int // how many models it can keep loaded

	mu       sync.Mutex
	loaded   []string // the oldest first
	stuck    string   // a model that is listed as loading
	loads    int
	running  int                         // the requests that each loaded model reports
	work     map[string]int              // prompt tokens per model since it was loaded
	failures map[string]http.HandlerFunc // replace a model's load or response
}

func (f *rig) addModelHost(id, owner string, room int, loaded ...string) *modelHost {
	h := &modelHost{owner: owner, room: room, loaded: loaded, work: map[string]int{}, failures: map[string]http.HandlerFunc{}}
	h.virtualEngine = f.start(id, h.generate)
	h.route("/v1/models", h.list)
	if owner == "llamacpp" {
		h.route("/props", h.props)
		h.route("/metrics", h.metrics)
	}
	f.register(backend.Config{ID: id})
	return h
}

func (h *modelHost) with(use func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	use()
}

func (h *modelHost) loadCount() (n int) {
	h.with(func() { n = h.loads })
	return n
}

// load is called with h.mu held.
func (h *modelHost) load(model string) {
	if slices.Contains(h.loaded, model) {
		return
	}
	h.loads++
	h.work[model] = 0
	h.loaded = append(h.loaded[max(len(h.loaded)+1-h.room, 0):], model)
}

func (h *modelHost) list(w http.ResponseWriter, r *http.Request) {
	var cards []string
	h.with(func() {
		for _, model := range []string{"a", "b", "c"} {
			state := map[bool]string{true: "loaded", false: "unloaded"}[slices.Contains(h.loaded, model)]
			if model == h.stuck {
				state = "loading"
			}
			cards = append(cards, fmt.Sprintf(`{"id":%q,"owned_by":%q,"status":{"value":%q}}`, model, h.owner, state))
		}
	})
	answersJSON(`{"data":[`+strings.Join(cards, ",")+`]}`)(w, r)
}

func (h *modelHost) generate(w http.ResponseWriter, r *http.Request) {
	var request struct{ Model string }
	_ = json.NewDecoder(r.Body).Decode(&request)
	answer := delayed(100*time.Millisecond, chatAnswer)
	h.with(func() {
		if failure := h.failures[request.Model]; failure != nil {
			answer = failure
			return
		}
		h.load(request.Model)
		h.work[request.Model] += 100
	})
	answer(w, r)
}

// forModel answers a GET that llama.cpp's router mode passes to one model's server, as build 9222
// does.
func (h *modelHost) forModel(w http.ResponseWriter, r *http.Request, page func(model string) string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	model := r.FormValue("model")
	if model != "" && r.FormValue("autoload") != "false" {
		h.load(model)
	}
	if !slices.Contains(h.loaded, model) {
		http.Error(w, `{"error":{"code":400,"message":"model is not loaded","type":"invalid_request_error"}}`, http.StatusBadRequest)
		return
	}
	io.WriteString(w, page(model))
}

func (h *modelHost) props(w http.ResponseWriter, r *http.Request) {
	if r.FormValue("model") == "" {
		fmt.Fprintf(w, `{"role":"router","max_instances":%d,"models_autoload":true}`, h.room)
		return
	}
	h.forModel(w, r, func(string) string { return `{"total_slots":2,"is_sleeping":false}` })
}

func (h *modelHost) metrics(w http.ResponseWriter, r *http.Request) {
	h.forModel(w, r, func(model string) string {
		return fmt.Sprintf("llamacpp:prompt_tokens_total %d\nllamacpp:requests_processing %d\nllamacpp:requests_deferred 0\n", h.work[model], h.running)
	})
}

func (h *modelHost) fail(model string, answer http.HandlerFunc) {
	h.with(func() { h.failures[model] = answer })
}

func chatFor(model string, seed int) string {
	return fmt.Sprintf(`{"model":%q,"messages":[{"role":"user","content":%q}]}`, model, long(seed, 300))
}

func TestLoadedModelEvictsTheOtherUnlessTheHostKeepsSeveral(t *testing.T) {
	inVirtualFleet(t, "one model", func(f *rig) {
		first, second := f.addModelHost("first", "llama-swap", 1, "a"), f.addModelHost("second", "llama-swap", 1, "a")
		f.want(f.ask(chatPath, chatFor("b", 0)), 200)
		failed := f.flood(3, 0, "fine", func(i int) <-chan reply { return f.begin(chatPath, chatFor("a", i+1)) })
		if loads := first.loadCount() + second.loadCount(); loads != 1 || failed > 0 {
			f.Errorf("%d loads, want 1; %d failed", loads, failed)
		}
	})
	for owner, loaded := range map[string][]string{"llama-swap": {"a", "c"}, "llamacpp": {"a"}} {
		inVirtualFleet(t, "several on "+owner, func(f *rig) {
			h := f.addModelHost("host", owner, 3, loaded...)
			h.with(func() { h.loaded = []string{"a"} })
			time.Sleep(10 * time.Second)
			f.want(f.ask(chatPath, chatFor("b", 0)), 200)
			if !f.facts("host").HasLoaded("a") {
				f.Error("a counts as evicted")
			}
		})
	}
}

func TestStray502IsRetriedWhereTheModelIsLoaded(t *testing.T) {
	for strays, wantBackend := range map[int64]string{1: "first", 2: "second"} {
		inVirtualFleet(t, wantBackend, func(f *rig) {
			var asked atomic.Int64
			f.addModelHost("first", "llama-swap", 1, "a").fail("a", func(w http.ResponseWriter, r *http.Request) {
				if asked.Add(1) <= strays {
					w.WriteHeader(http.StatusBadGateway)
					return
				}
				chatAnswer(w, r)
			})
			f.addModelHost("second", "llama-swap", 1, "b")
			if r := f.ask(chatPath, chatFor("a", 0)); r.status != 200 || r.backend != wantBackend {
				f.Error(r)
			}
		})
	}
}

var failsToLoad = delayed(time.Second, answers(500, "application/json",
	`{"src":"llama-swap","error":{"message":"unspecific error: upstream command exited prematurely","type":"server_error","code":"internal_error"}}`))

func TestModelThatLoadsNowhereOpensNoBreakerAndIsNotACrash(t *testing.T) {
	inDiagnosedFleet(t, "two hosts", func(d *diagnosed) {
		hosts := []*modelHost{d.addModelHost("first", "llama-swap", 1, "a"), d.addModelHost("second", "llama-swap", 1, "b")}
		for _, h := range hosts {
			h.fail("c", failsToLoad)
		}
		for i := range 10 {
			d.want(d.ask(chatPath, chatFor("c", i)), 500, "exited prematurely")
		}
		if tries := hosts[0].served.Load() + hosts[1].served.Load(); tries != 11 {
			d.Errorf("%d tries, want two for the first request and one for each other", tries)
		}
		if log := d.log.String(); d.breakerOpened() || strings.Contains(log, "may crash") || strings.Contains(log, "keeps failing") {
			d.Error(log)
		}
		time.Sleep(2 * time.Second)
		for model, want := range map[string]string{"a": "first", "b": "second"} {
			if r := d.ask(chatPath, chatFor(model, 0)); r.backend != want {
				d.Error(r)
			}
		}
		if found := d.status().Findings; len(found) != 2 || !strings.Contains(found[0].Problem, "can't load or run the model c") {
			d.Errorf("%+v", found)
		}
	})
}

func TestModelThatFailsOnOneHostAvoidsOnlyThatHost(t *testing.T) {
	// With sendLoadingState, llama-swap has begun a stream before the load fails.
	inStream := answers(200, eventStream, chunk+`{"src":"llama-swap","error":{"message":"unspecific error"}}`)
	for name, failure := range map[string]http.HandlerFunc{"known words": failsToLoad, "in a stream": inStream} {
		inVirtualFleet(t, name, func(f *rig) {
			bad := f.addModelHost("bad", "llama-swap", 2, "a", "c")
			bad.fail("c", failure)
			f.addModelHost("good", "llama-swap", 1, "b")
			for i := range 10 {
				f.ask(chatPath, chatFor("c", i))
				time.Sleep(2 * time.Second)
			}
			if tries := bad.served.Load(); tries > 3 || f.breakerOpened() {
				f.Errorf("%d tries at the host that fails:\n%s", tries, f.log)
			}
			if r := f.ask(chatPath, chatFor("a", 0)); r.backend != "bad" {
				f.Error(r)
			}
		})
	}
}

func TestModelThatHasFailedIsAvoidedForAsLongAsItStaysLoading(t *testing.T) {
	inVirtualFleet(t, "as build 9222 with a damaged file", func(f *rig) {
		bad := f.addModelHost("bad", "llamacpp", 2, "a")
		bad.fail("c", answers(500, "application/json", `{"error":{"code":500,"message":"model name=c failed to load","type":"server_error"}}`))
		f.ask(chatPath, chatFor("c", 0))
		bad.with(func() { bad.stuck = "c" })
		time.Sleep(3 * time.Minute)
		if len(f.pool.Avoided(backend.Scope{Model: "c"})) != 1 {
			f.Error("the model's requests go to the host that would hold them")
		}
		bad.with(func() { bad.stuck = "" })
		time.Sleep(2 * time.Minute)
		if len(f.pool.Avoided(backend.Scope{Model: "c"})) != 0 {
			f.Error("the host is still avoided after its load has ended")
		}
	})
}

func TestHostThatFailsAllItsModelsOpensItsBreaker(t *testing.T) {
	inVirtualFleet(t, "500", func(f *rig) {
		bad := f.addModelHost("bad", "llama-swap", 2, "a", "c")
		bad.answer(status(500))
		f.addModelHost("good", "llama-swap", 1, "b")
		f.flood(4, 0, "fine", func(i int) <-chan reply {
			defer time.Sleep(6 * time.Second)
			return f.begin(chatPath, chatFor([]string{"a", "c"}[i%2], i))
		})
		if !f.breakerOpened() {
			f.Error(f.log)
		}
	})
}

func TestLlamaSwapsAliasReachesItUnchanged(t *testing.T) {
	const model = `{"id":"qwen","owned_by":"llama-swap","status":{"value":"loaded"},"meta":{"llamaswap":{"type":"model","aliases":["qwen:high"]}}}`
	const alias = `{"id":"qwen:high","owned_by":"llama-swap","status":{"value":"loaded"},"meta":{"llamaswap":{"type":"alias","modelID":"qwen"}}}`
	for cards, isListed := range map[string]bool{model: false, model + "," + alias: true} {
		inVirtualFleet(t, fmt.Sprint("listed: ", isListed), func(f *rig) {
			f.addListing("with", cards, echoBody)
			f.addListing("without", `{"id":"qwen","owned_by":"llama-swap","status":{"value":"loaded"}}`, status(404))
			for i := range 4 {
				f.want(f.ask(chatPath, chatFor("qwen:high", i)), 200, `"model":"qwen:high"`)
			}
			list := f.request(http.MethodGet, "http://gateway/v1/models", "")
			if list.has(200, `"id": "qwen:high"`) != isListed || f.pool.MainName("qwen:high") != "qwen" || f.facts("with").HasSlotsPerModel() {
				f.Errorf("%v; the main name is %s", list, f.pool.MainName("qwen:high"))
			}
		})
	}
}

func TestModelListCallsAModelLoadedIfOneHostHasIt(t *testing.T) {
	inVirtualFleet(t, "three hosts", func(f *rig) {
		f.addModelHost("first", "llama-swap", 1, "a")
		f.addModelHost("second", "llamacpp", 1, "b")
		states := func() (all []string) {
			for _, card := range f.pool.ModelCards() {
				all = append(all, string(card.Extra["status"]))
			}
			return all
		}
		want := []string{`{"value":"loaded"}`, `{"value":"loaded"}`, `{"value":"unloaded"}`}
		if got := states(); !slices.Equal(got, want) {
			f.Error(got)
		}
		f.addListing("third", `{"id":"c","owned_by":"vllm"}`, chatAnswer)
		if got := states(); got[2] != "" {
			f.Error(got)
		}
	})
}

func TestRouterModesMetricsAreTheSumOfItsLoadedModels(t *testing.T) {
	inDiagnosedFleet(t, "room for two", func(d *diagnosed) {
		h := d.addModelHost("host", "llamacpp", 2)
		wantRunning := func(want int) {
			d.Helper()
			time.Sleep(20 * time.Second)
			b := d.status().Backends[0]
			reading, err := d.backend("host").Metrics.Read(d.Context())
			if len(b.Notes) > 0 || b.RecentRestarts > 0 || reading.Requests != want || err != nil {
				d.Errorf("%+v and %v, want %d requests; status %+v", reading, err, want, b)
			}
		}
		h.with(func() { h.running = 1 })
		wantRunning(0)
		for i, model := range []string{"a", "a", "a", "b", "c", "c"} {
			d.want(d.ask(chatPath, chatFor(model, i)), 200)
			time.Sleep(6 * time.Second)
		}
		wantRunning(2)
		if h.loadCount() != 3 || strings.Contains(d.log.String(), "restarted") || !strings.Contains(d.get("/metrics"), `kvca_backend_engine_running_requests{backend="host"} 2`) {
			d.Errorf("%d loads, want 3:\n%s", h.loadCount(), d.log)
		}
		h.route("/metrics", status(501))
		time.Sleep(20 * time.Second)
		if notes := d.status().Backends[0].Notes; len(notes) != 1 || !strings.Contains(notes[0], "--metrics") {
			d.Errorf("without the flag, the notes are %q", notes)
		}
	})
}

func TestQueueOfOneModelInRouterModeKeepsNoOtherModelWaiting(t *testing.T) {
	// A model that is not loaded starts with the default number of slots.
	for other, wantPeak := range map[string]int{"b": 2, "c": 4} {
		inVirtualFleet(t, other, func(f *rig) {
			var inEngine peakCounter
			h := f.addModelHost("host", "llamacpp", 2, "a", "b")
			h.fail(other, inEngine.answers(chatAnswer))
			pending := f.beginMany(20, other)
			time.Sleep(3 * answerTime)
			if r := f.ask(chatPath, chatFor("a", 0)); r.status != 200 || r.took > answerTime/2 {
				f.Error(r)
			}
			for _, done := range pending {
				f.want(<-done, 200)
			}
			if inEngine.peak() != wantPeak {
				f.Errorf("the engine had %d requests of the model, want %d", inEngine.peak(), wantPeak)
			}
		}, withQueue(fleet.AutoMaxActive))
	}
}

func TestOllamaRunsOneRequestAtATimeOnlyWhereItsVersionDoes(t *testing.T) {
	const stored = `{"models":[{"name":"hybrid:9b","details":{"family":"qwen35"}},{"name":"plain:8b","details":{"family":"qwen3"},"capabilities":["completion"]},` +
		`{"name":"embed:1b","details":{"family":"qwen3"},"capabilities":["embedding"]},{"name":"mlx:8b","details":{"format":"safetensors"}}]}`
	for _, most := range []int{fleet.AutoMaxActive, 8} {
		for _, c := range []struct {
			model, version string
			want           int
		}{
			{"hybrid:9b", "", 1},
			{"hybrid:9b", "0.40.14", 1},
			{"hybrid:9b", "0.40.15", 3},
			{"hybrid:9b", "0.41.0-rc1", 3},
			{"mlx:8b", "0.40.16", 1},
			{"mlx:8b", "0.40.17", 3},
			{"embed:1b", "0.41.0", 1},
			{"plain:8b", "0.24.0", 3},
		} {
			model, want := c.model, c.want
			inVirtualFleet(t, fmt.Sprint(c, " under ", most), func(f *rig) {
				var inEngine peakCounter
				e := f.start("ollama", inEngine.answers(chatAnswer))
				e.route("/v1/models", answersJSON(`{"data":[{"id":"hybrid:9b","owned_by":"library"},{"id":"plain:8b"},{"id":"embed:1b"},{"id":"mlx:8b"}]}`))
				e.route("/api/version", answersJSON(`{"version":"`+c.version+`"}`))
				e.route("/api/ps", answersJSON(`{"models":[]}`))
				e.route("/api/tags", answersJSON(stored))
				f.register(backend.Config{ID: "ollama", Slots: 3})
				for _, done := range f.beginMany(6, model) {
					f.want(<-done, 200)
				}
				if inEngine.peak() != want {
					f.Errorf("%d requests at once, want %d", inEngine.peak(), want)
				}
			}, withQueue(most))
		}
	}
}
