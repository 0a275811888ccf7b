package proxy

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/proxy/backend"
	"kvca/router/fleet"
)

// modelHost is a server that has the models a, b and c, and loads them on demand: llama-swap, or llama.cpp in router mode.
type modelHost struct {
	*virtualEngine
	owner string
	room  int // for models

	mu       sync.Mutex
	loaded   []string // the oldest first
	stuck    string   // a model that is listed as loading
	loads    int
	running  int                         // the requests that each loaded model reports
	work     map[string]int              // by model, since it was loaded
	failures map[string]http.HandlerFunc // in place of a model's load or answer
}

func (f *virtualFleet) addModelHost(id, owner string, room int, loaded ...string) *modelHost {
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

// forModel answers a GET of the router mode that is meant for one model's server, as build 9222 does.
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
	inVirtualFleet(t, "one model", func(f *virtualFleet) {
		first, second := f.addModelHost("first", "llama-swap", 1, "a"), f.addModelHost("second", "llama-swap", 1, "a")
		f.want(f.ask(chatPath, chatFor("b", 0)), 200)
		failed := f.flood(3, 0, "fine", func(i int) <-chan reply { return f.begin(chatPath, chatFor("a", i+1)) })
		if loads := first.loadCount() + second.loadCount(); loads != 1 || failed > 0 {
			f.Errorf("%d loads, want 1; %d failed", loads, failed)
		}
	})
	for owner, loaded := range map[string][]string{"llama-swap": {"a", "c"}, "llamacpp": {"a"}} {
		inVirtualFleet(t, "several on "+owner, func(f *virtualFleet) {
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
		inVirtualFleet(t, wantBackend, func(f *virtualFleet) {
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

func TestModelThatLoadsNowhereOpensNoBreakerAndIsNoCrash(t *testing.T) {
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
		inVirtualFleet(t, name, func(f *virtualFleet) {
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
	inVirtualFleet(t, "as build 9222 with a damaged file", func(f *virtualFleet) {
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
	inVirtualFleet(t, "500", func(f *virtualFleet) {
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
		inVirtualFleet(t, fmt.Sprint("listed: ", isListed), func(f *virtualFleet) {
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
	inVirtualFleet(t, "three hosts", func(f *virtualFleet) {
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
	for other, wantPeak := range map[string]int{"b": 2, "c": 4} { // a model that is not loaded has the default slots at first
		inVirtualFleet(t, other, func(f *virtualFleet) {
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
			inVirtualFleet(t, fmt.Sprint(c, " under ", most), func(f *virtualFleet) {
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
