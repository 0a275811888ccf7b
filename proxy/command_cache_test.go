package proxy

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/proxy/backend"
)

func TestCommandVoidsTheCacheOnlyIfItsArgumentsClearIt(t *testing.T) {
	inVirtualFleet(t, "two engines", func(f *virtualFleet) {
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
		inVirtualFleet(t, path, func(f *virtualFleet) {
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

func TestCommandFailsIfOneEngineReportsAFailureUnder200(t *testing.T) {
	for name, answer := range map[string]string{
		"other weights":   `{"message":"Weight update finished","match":false,"mismatches":["lm_head"]}`,
		"in a long reply": `{"success":false,"message":"` + strings.Repeat("x", 20<<10) + `"}`,
	} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			f.openOperatorPorts()
			f.add("a", answersJSON(`{"match":true,"results":[{"success":false}]}`))
			f.add("b", answersJSON(answer))
			f.want(f.command("/finish_weight_update"), 502, "1 of 2", "reported a failure")
		})
	}
}

// commandLog has the commands that an engine has got, in order.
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

// addCommanded adds an engine that has only its own kind's flush.
func (f *virtualFleet) addCommanded(id, owner, serverInfo string, log *commandLog) *virtualEngine {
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

func TestFlushesAndUpdatesClearTheTiers(t *testing.T) {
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
		inVirtualFleet(t, c.owner+c.target, func(f *virtualFleet) {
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
		inVirtualFleet(t, name, func(f *virtualFleet) {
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
	inVirtualFleet(t, "one slow engine", func(f *virtualFleet) {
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
	inVirtualFleet(t, "the reset fails", func(f *virtualFleet) {
		f.openOperatorPorts()
		f.addCommanded("a", "vllm", "", new(commandLog)).route("/reset_prefix_cache", answersJSON(`{"success":false}`))
		f.want(f.command("/update_weights"), 502, "has not cleared all its caches")
		if s := f.pool.Get("a").Status(); s.Reason != "lost_weights" {
			f.Errorf("the engine is %s, with the reason %q", s.Health, s.Reason)
		}
	})
}
