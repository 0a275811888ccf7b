package proxy

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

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
			{"/flush_cache", "", "plain"},
			{"/reset_prefix_cache", "", "plain"},
			{"/reset_prefix_cache?reset_external=true", "", "plain tiered"},
			{"/pause?mode=keep", "", "plain tiered"},
			{"/pause?mode=keep&clear_cache=false", "", ""},
			{"/pause?clear_cache=1&clear_cache=False", "", ""},
			{"/start_draft_weight_update", "", ""},
			{"/collective_rpc", `{"method":"reload_weights"}`, ""},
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
