package proxy

import (
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/admin/workers"
	"kvca/proxy/backend"
	"kvca/proxy/backend/control"
)

// openOperatorPorts serves the hosts admin and trusted.
func (f *virtualFleet) openOperatorPorts() {
	f.serve(f.listen("admin"), &http.Server{Handler: NewAdmin(AdminConfig{Proxy: f.proxy, Map: f.blocks, Ledger: f.ledger, Gatherer: f.registry})})
	f.serve(f.listen("trusted"), &http.Server{Handler: f.proxy.Trusted()})
}

func answersJSON(text string) http.HandlerFunc { return answers(200, "application/json", text) }

func TestClientsCanNeitherChangeNorReadTheFleet(t *testing.T) {
	inVirtualFleet(t, "each route", func(f *virtualFleet) {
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
		inVirtualFleet(t, host, func(f *virtualFleet) {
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
	inVirtualFleet(t, "SGLang", func(f *virtualFleet) {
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

func TestCommandReachesEveryEngineAndVoidsItsCache(t *testing.T) {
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
			inVirtualFleet(t, target+" "+name, func(f *virtualFleet) {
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
				f.want(f.command("/forget_weight_update"), 200) // or an engine that has failed an update gets no requests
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
	inVirtualFleet(t, "two models", func(f *virtualFleet) {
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
