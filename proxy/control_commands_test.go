package proxy

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/backend/control"
)

func TestCommandReportsEnginesThatOnlyPeersHave(t *testing.T) {
	longtest.SkipIfShort(t)
	const weights, flush = "/update_weights_from_disk", "/flush_cache"
	far := control.PeerBackend{Node: "gw-2", ID: "far", URL: "http://far"}
	ofOther := control.PeerBackend{Node: "gw-2", ID: "far", URL: "http://far", Models: []string{"other"}}
	for name, c := range map[string]struct {
		peers   []control.PeerBackend
		pending bool
		target  string
		status  int
		word    string
	}{
		"the same fleet":         {[]control.PeerBackend{{ID: "a", URL: "http://localhost"}, {ID: "alias", URL: "http://A:80/"}}, false, weights, 200, `"total_workers":1`},
		"one more, at two peers": {[]control.PeerBackend{far, far}, false, weights, 502, "1 of 2"},
		"it is named":            {[]control.PeerBackend{far}, false, flush + "?model=m", 502, `"backend":"far","worker":"http://far","node":"gw-2"`},
		"this node's only":       {[]control.PeerBackend{far}, true, weights + "?local=true", 200, `"total_workers":1`},
		"another model's":        {[]control.PeerBackend{ofOther}, false, weights, 200, `"total_workers":1`},
		"another model's, named": {[]control.PeerBackend{ofOther}, false, flush + "?model=m", 200, `"total_workers":1`},
		"for every model":        {[]control.PeerBackend{ofOther}, false, flush, 502, `"workers_flushed":1`},
		"a peer's list is late":  {nil, true, flush, 502, "1 of 1 engines. First failure: another node has not listed its engines"},
	} {
		viaHTTPAndPicker(t, name, func(f *rig) {
			f.openOperatorPorts()
			own := f.add("a", chatAnswer)
			// Behind a data plane, the rig's client cannot reach the admin API, so use another
			// client.
			client := f.http
			f.http = &http.Client{Transport: &http.Transport{DialContext: f.dialFrom("client"), DisableKeepAlives: true}}
			f.want(f.request("POST", "http://admin"+c.target, "{}"), c.status, c.word)
			f.http = client
			if r := f.ask(c.target, "{}"); r.status != c.status || strings.Contains(r.text, "far") || strings.Contains(r.text, "gw-2") {
				f.Errorf("a client got %v: want status %d, and no name", r, c.status)
			}
			if own.served.Load() != 2 {
				f.Errorf("the node's own engine got %d of 2 commands", own.served.Load())
			}
		}, with(func(r *rigConfig) {
			r.Paths = []string{weights, flush}
			r.PeerBackends = func() ([]control.PeerBackend, bool) { return c.peers, !c.pending }
		}))
	}
}

func TestCommandForAModelReportsEnginesWithUnknownModels(t *testing.T) {
	for name, c := range map[string]struct {
		path   string
		answer http.HandlerFunc
		status int
	}{
		"it is loading":    {"/health", status(503), 502},
		"its list fails":   {"/v1/models", status(500), 502},
		"it has no models": {"/v1/models", answersJSON(`{"data":[]}`), 200},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			f.openOperatorPorts()
			f.add("a", chatAnswer)
			late := f.start("late", chatAnswer)
			late.route("/v1/models", status(503))
			late.route(c.path, c.answer)
			f.register(backend.Config{ID: "late"})
			r := f.request("POST", "http://admin/update_weights_from_disk?model=m", "{}")
			if !r.has(c.status) || strings.Contains(r.text, `"backend":"late"`) != (c.status != 200) || late.served.Load() > 0 {
				f.Errorf("%v: want status %d; the engine got %d commands", r, c.status, late.served.Load())
			}
		})
	}
}

func TestTenantLoadsAndUnloadsOnlyItsOwnAdapters(t *testing.T) {
	longtest.SkipIfShort(t)
	paths := map[string][]string{
		"vllm":   {"/v1/load_lora_adapter", "/v1/unload_lora_adapter"},
		"sglang": {"/load_lora_adapter", "/unload_lora_adapter", "/load_lora_adapter_from_tensors"},
	}
	for owner, commands := range paths {
		viaHTTPAndPicker(t, owner, func(f *rig) {
			card := `,{"id":%q,"parent":"m","root":"/adapters/%[1]s","owned_by":"` + owner + `"}`
			e := f.addListing("a", `{"id":"m"}`+fmt.Sprintf(card, "acme-sql")+fmt.Sprintf(card, "globex-sql"), chatAnswer)
			for _, c := range []struct {
				key, query, body string
				allowed          bool
			}{
				{"acme", "", `{"lora_name":"acme-sql"}`, true},
				{"acme", "?model=m", `{"lora_name":"acme-new","lora_path":"/adapters/new"}`, true},
				{"acme", "", `{"lora_name":"acme-copy","lora_path":"/adapters/acme-sql"}`, true},
				{"all", "", `{"lora_name":"globex-sql"}`, true},
				{"under-base", "", `{"lora_name":"acme-new"}`, owner == "sglang"},
				{"under-base", "", `{"lora_name":"globex-sql"}`, false},
				{"under-base", "?model=m:acme-sql", `{"lora_name":"globex-sql"}`, false},
				{"acme", "", `{"lora_name":"globex-sql"}`, false},
				{"acme", "", `{"lora_name":"acme-sql","lora_\u006eame":"globex-sql"}`, false},
				{"acme", "", `{"lora_name":"m","lora_path":"/adapters/new"}`, false},
				{"acme", "", `{"lora_name":"acme-stolen","lora_path":"/adapters/x/../globex-sql/"}`, false},
				{"acme", "", `{"lora_name":["acme-sql"]}`, false},
				{"acme", "", `{"lora_int_id":2}`, false},
				{"acme", "?lora_name=globex-sql", ``, false},
			} {
				for _, path := range commands {
					before := e.served.Load()
					r := f.ask(path+c.query, c.body, "Authorization", c.key)
					if reached := e.served.Load() > before; reached != c.allowed || (r.status == 200) != c.allowed {
						f.Errorf("%s, %s%s %s: %v; want it allowed: %t", c.key, path, c.query, c.body, r, c.allowed)
					}
				}
			}
		}, with(func(c *rigConfig) {
			c.Paths = commands
			c.Tenants = people{
				"acme": {Name: "acme", Models: []string{"m", "acme-*"}}, "under-base": {Name: "under-base", Models: []string{"m", "m:acme-*"}}, "all": {Name: "all"},
			}
		}))
	}
}

func TestCommandInvalidatesTheCacheOnlyIfItsArgumentsClearIt(t *testing.T) {
	inVirtualFleet(t, "two engines", func(f *rig) {
		f.openOperatorPorts()
		plain := f.add("plain", answersJSON("{}"))
		tiered := f.start("tiered", answersJSON("{}"))
		tiered.route("/metrics", answers(200, "text/plain", "vllm:kv_offload_total_bytes 1\n"))
		tiered.route("/is_paused", http.NotFound)
		f.register(backend.Config{ID: "tiered"})
		for _, c := range []struct{ target, body, voided string }{
			{"/flush_cache", "", "plain tiered"},
			{"/reset_prefix_cache", "", "plain tiered"},
			{"/reset_prefix_cache?reset_external=false", "", "plain"},
			{"/pause?mode=keep", "", "plain tiered"},
			{"/pause?mode=keep&clear_cache=false", "", ""},
			{"/pause?clear_cache=1&clear_cache=False", "", ""},
			{"/start_draft_weight_update", "", ""},
			{"/collective_rpc", `{"method":"synchronize_device"}`, ""},
			{"/sleep", "", "plain tiered"},
			{"/sleep?level=0", "", ""},
			{"/sleep?level=2&reset_connector=0", "", "plain"},
			{"/release_kv_cache_memory", "", "plain tiered"},
			{"/release_kv_cache_memory?reset_connector=false", "", "plain"},
			{"/update_weights_from_disk", "{}", "plain tiered"},
			{"/update_weights_from_tensor", `{"flush_cache":false}`, ""},
			{"/plugin_weight_update", `{"flush_cache":true}`, "plain tiered"},
			{"/end_weight_update", "{}", ""},
			{"/release_memory_occupation", `{"tags":null}`, "plain tiered"},
			{"/release_memory_occupation", `{"tags":["weights","kv_cache"]}`, "plain tiered"},
			{"/release_memory_occupation", `{"tags":["weights"]}`, ""},
		} {
			before, served := f.pool.Status(), plain.served.Load()+tiered.served.Load()
			r := f.request("POST", "http://admin"+c.target, c.body)
			var voided []string
			for i, s := range f.pool.Status() {
				if s.Generation > before[i].Generation {
					voided = append(voided, s.ID)
				}
			}
			if got := strings.Join(voided, " "); got != c.voided || plain.served.Load()+tiered.served.Load() != served+2 {
				f.Errorf("%s %s voided %q, want %q: %v", c.target, c.body, got, c.voided, r)
			}
			f.want(r, 200, fmt.Sprintf(`"workers_flushed":%d`, 2*min(len(voided), 1)))
		}
	})
}

func TestNewWeightsKeepTheCacheOnlyDuringAPause(t *testing.T) {
	for _, path := range []string{"/update_weights", "/finish_weight_update"} {
		inVirtualFleet(t, path, func(f *rig) {
			f.openOperatorPorts()
			s := f.addScheduler((*scheduler).asVLLM)
			s.takeCommands()
			s.route(path, status(200))
			for _, c := range []struct {
				command    string
				generation uint64
			}{{"/pause?mode=keep&clear_cache=false", 0}, {path, 0}, {"/resume", 0}, {path, 1}} {
				f.want(f.command(c.command), 200, `"workers_flushed":0`)
				if got := f.pool.Get("a").Status().Generation; got != c.generation {
					f.Errorf("generation %d after %s, want %d", got, c.command, c.generation)
				}
			}
		})
	}
}

func TestCommandFailsIfOneEngineReportsFailureWithStatus200(t *testing.T) {
	for name, answer := range map[string]string{
		"other weights":   `{"message":"Weight update finished","match":false,"mismatches":["lm_head"]}`,
		"in a long reply": `{"success":false,"message":"` + strings.Repeat("x", 20<<10) + `"}`,
	} {
		inVirtualFleet(t, name, func(f *rig) {
			f.openOperatorPorts()
			f.add("a", answersJSON(`{"match":true,"results":[{"success":false}]}`))
			f.add("b", answersJSON(answer))
			f.want(f.command("/finish_weight_update"), 502, "1 of 2", "reported a failure")
		})
	}
}

// commandLog records the commands that an engine has received, in order.
type commandLog struct {
	mu      sync.Mutex
	targets []string
}

func (l *commandLog) take() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	targets := strings.Join(l.targets, " ")
	l.targets = nil
	return targets
}

// addCommanded adds an engine that serves only the cache flush path of its own type, vLLM or
// SGLang.
func (f *rig) addCommanded(id, owner, serverInfo string, log *commandLog) *virtualEngine {
	e := f.start(id, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == map[string]string{"vllm": "/flush_cache", "sglang": "/reset_prefix_cache"}[owner] {
			answers(404, "application/json", `{"detail":"Not Found"}`)(w, r)
			return
		}
		log.mu.Lock()
		defer log.mu.Unlock()
		if r.Method == http.MethodPost {
			log.targets = append(log.targets, r.URL.RequestURI())
		}
		answersJSON("{}")(w, r)
	})
	e.route("/v1/models", answersJSON(`{"data":[{"id":"m","owned_by":"`+owner+`"}]}`))
	e.route("/server_info", answersJSON(serverInfo))
	e.route("/is_paused", answersJSON(`{"is_paused":false}`))
	f.register(backend.Config{ID: id})
	return e
}

func TestFlushesAndUpdatesClearOffloadedCaches(t *testing.T) {
	const (
		storage = "/hicache/storage-backend/clear"
		resets  = " /reset_encoder_cache /reset_prefix_cache?reset_external=true&reset_running_requests=true"
		tiered  = `{"enable_hierarchical_cache":true}`
	)
	for _, c := range []struct{ owner, info, target, body, want string }{
		{"vllm", "", "/flush_cache", "", "/reset_prefix_cache?reset_external=true"},
		{"vllm", "", "/flush_cache?reset_external=0", "", "/reset_prefix_cache?reset_external=false"},
		{"vllm", "", "/reset_prefix_cache?reset_running_requests=1", "", "/reset_prefix_cache?reset_running_requests=1&reset_external=true"},
		{"vllm", "", "/reset_prefix_cache?reset_external=0", "", "/reset_prefix_cache?reset_external=0"},
		{"vllm", "", "/finish_weight_update", "{}", "/finish_weight_update" + resets},
		{"vllm", "", "/finish_weight_update?clear_cache=false", "{}", "/finish_weight_update?clear_cache=false"},
		{"vllm", "", "/collective_rpc", `{"method":"reload_weights"}`, "/collective_rpc" + resets},
		{"vllm", "", "/collective_rpc", `{"method":"synchronize_device"}`, "/collective_rpc"},
		{"sglang", tiered, "/flush_cache", "", "/flush_cache " + storage},
		{"sglang", tiered, "/reset_prefix_cache", "", "/flush_cache " + storage},
		{"sglang", tiered, "/flush_cache?reset_external=false", "", "/flush_cache?reset_external=false"},
		{"sglang", tiered, "/update_weights_from_disk", "{}", storage + " /update_weights_from_disk " + storage},
		{"sglang", tiered, "/update_weights_from_tensor", `{"flush_cache":false}`, "/update_weights_from_tensor"},
		{"sglang", tiered, "/release_memory_occupation", "{}", "/release_memory_occupation"},
		{"sglang", "{}", "/update_weights_from_disk", "{}", "/update_weights_from_disk"},
	} {
		inVirtualFleet(t, c.owner+c.target, func(f *rig) {
			f.openOperatorPorts()
			var log commandLog
			f.addCommanded("a", c.owner, c.info, &log)
			f.want(f.request("POST", "http://admin"+c.target, c.body), 200)
			if got := log.take(); got != c.want {
				f.Errorf("the engine got %q, want %q", got, c.want)
			}
		})
	}
}

func TestUpdateKeepsTheCacheOfAnEngineThatMayBePausedDirectly(t *testing.T) {
	for name, isPaused := range map[string]http.HandlerFunc{"it says so": answersJSON(`{"is_paused":true}`), "it can't say": http.NotFound} {
		inVirtualFleet(t, name, func(f *rig) {
			f.openOperatorPorts()
			var log commandLog
			f.addCommanded("a", "vllm", "", &log).route("/is_paused", isPaused)
			f.want(f.command("/finish_weight_update"), 200)
			if got := log.take(); got != "/finish_weight_update" {
				f.Errorf("the engine got %q", got)
			}
		})
	}
}

func TestSharedStoreIsClearedWhenTheLastEngineHasItsWeights(t *testing.T) {
	inVirtualFleet(t, "one slow engine", func(f *rig) {
		f.openOperatorPorts()
		var log commandLog
		f.addCommanded("quick", "vllm", "", &log)
		f.addCommanded("slow", "vllm", "", new(commandLog)).route("/finish_weight_update", func(http.ResponseWriter, *http.Request) {
			time.Sleep(time.Second)
			if got := log.take(); got != "/finish_weight_update" {
				f.Errorf("the quick engine got %q while the slow one had its old weights", got)
			}
		})
		f.want(f.command("/finish_weight_update"), 200)
	})
}

func TestEngineThatKeepsItsOldCacheLeavesService(t *testing.T) {
	inVirtualFleet(t, "the reset fails", func(f *rig) {
		f.openOperatorPorts()
		f.addCommanded("a", "vllm", "", new(commandLog)).route("/reset_prefix_cache", answersJSON(`{"success":false}`))
		f.want(f.command("/update_weights"), 502, "has not cleared all its caches")
		if s := f.pool.Get("a").Status(); s.Reason != "lost_weights" {
			f.Errorf("the engine is %s, with the reason %q", s.Health, s.Reason)
		}
	})
}

func TestAdaptersStayOnTheEngineThatHasLoadedThem(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, engine := range []struct{ owner, metrics, request string }{
		{"vllm", `vllm:lora_requests_info{max_lora="2",running_lora_adapters=""} 1`, `"model":"a%d"`},
		{"sglang", `sglang:lora_pool_slots_total{tp_rank="0"} 2.0`, `"model":"m","lora_path":"a%d"`},
	} {
		viaHTTPAndPicker(t, engine.owner, func(f *rig) {
			cards := `{"id":"m"}`
			for i := range 6 {
				cards += fmt.Sprintf(`,{"id":"a%d","parent":"m","owned_by":%q}`, i, engine.owner)
			}
			for _, id := range []string{"x", "y", "z"} {
				e := f.start(id, chatAnswer)
				e.route("/v1/models", answers(200, "application/json", `{"data":[`+cards+`]}`))
				e.route("/metrics", answers(200, "text/plain", engine.metrics+"\n"))
				f.register(backend.Config{ID: id})
			}
			homes, adapters := map[int]string{}, map[string]int{}
			for i := range 36 {
				r := f.ask(chatPath, strings.Replace(chat(long(i, 1000)), `"model":"m"`, fmt.Sprintf(engine.request, i%6), 1))
				if i < 6 {
					homes[i] = r.backend
					adapters[r.backend]++
				}
				if r.status != 200 || r.backend != homes[i%6] || adapters[r.backend] > 2 {
					f.Fatalf("request %d got %v; the adapters are on %v", i, r, homes)
				}
			}
		})
	}
}

func TestUnloadedAdapterIsUnknown(t *testing.T) {
	for owner, name := range map[string]string{"vllm": "sql", "sglang": "m:sql"} {
		viaHTTPAndPicker(t, owner, func(f *rig) {
			list := func(cards string) http.HandlerFunc { return answersJSON(`{"data":[{"id":"m"}` + cards + `]}`) }
			cards := fmt.Sprintf(`,{"id":"sql","parent":"m","owned_by":%q},{"id":"second"}`, owner)
			a, b := f.addListing("a", `{"id":"m"}`+cards, chatAnswer), f.addListing("b", `{"id":"m"}`+cards, chatAnswer)
			ask := func(model string) reply {
				backend.ReadModels(f.pool.Backends())
				return f.ask(chatPath, strings.Replace(chat("hi"), `"m"`, `"`+model+`"`, 1))
			}
			a.route("/v1/models", list(""))
			f.want(ask(name), 200)
			b.route("/v1/models", list(""))
			f.want(ask(name), 404, "model_not_found")
			f.want(ask("second"), 503, "no_backend") // a base model may come back
			b.route("/v1/models", list(cards))
			f.want(ask(name), 200)
		})
	}
}

func TestAdapterRequestIsNotSentToAPathThatIgnoresAdapters(t *testing.T) {
	cards := func(owner, adapter string) string {
		return fmt.Sprintf(`{"id":"m","owned_by":%[1]q},{"id":%q,"parent":"m","owned_by":%[1]q}`, owner, adapter)
	}
	const asModel, asMember = `{"model":"m:sql"}`, `{"model":"m","lora_path":"sql"}`
	viaHTTPAndPicker(t, "sglang", func(f *rig) {
		f.addListing("sglang", cards("sglang", "sql"), chatAnswer)
		for path, want := range map[string][2]int{
			chatPath: {200, 200}, "/v1/messages": {200, 400}, "/v1/responses": {400, 400}, "/generate": {400, 200}, "/v1/rerank": {400, 400},
			"/tokenize": {200, 200},
		} {
			f.want(f.ask(path, asModel), want[0])
			f.want(f.ask(path, asMember), want[1])
			f.want(f.ask(path, `{"model":"m","lora_path":null}`), 200)
		}
		f.want(f.ask("/v1/responses", asModel), 400, "adapter_ignored")

		f.addListing("vllm", cards("vllm", "m:sql"), chatAnswer)
		for range 8 {
			if byName, byMember := f.ask("/v1/responses", asModel), f.ask(chatPath, asMember); byName.backend != "vllm" || byMember.backend != "sglang" {
				f.Fatalf("got %v and %v", byName, byMember)
			}
		}
	})
	viaHTTPAndPicker(t, "vllm", func(f *rig) {
		f.addListing("vllm", cards("vllm", "sql"), chatAnswer)
		f.want(f.ask(chatPath, asMember), 400, "adapter_ignored")
		f.want(f.ask(chatPath, `{"model":"sql","lora_path":"sql"}`), 200)
	})
}
