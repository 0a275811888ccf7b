package backend

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// addPages adds the backend "a", which serves these pages, and returns a counter of its scrapes.
func (f *testFleet) addPages(t *testing.T, c Config, pages map[string]string) *atomic.Int64 {
	scrapes := new(atomic.Int64)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/metrics" {
			scrapes.Add(1)
		}
		if pages[r.URL.Path] == "" {
			w.WriteHeader(http.StatusNotFound)
		}
		_, _ = io.WriteString(w, pages[r.URL.Path])
	})}
	listener := f.network.listen("a:80")
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { _ = server.Close() })
	c.ID, c.URL = "a", "http://a:80"
	f.add(c)
	time.Sleep(time.Second)
	return scrapes
}

func llamaPages(slots int, sleeping bool) map[string]string {
	return map[string]string{
		"/v1/models": `{"data":[{"id":"m","owned_by":"llamacpp"}]}`,
		"/props":     fmt.Sprintf(`{"total_slots":%d,"is_sleeping":%v,"default_generation_settings":{"n_ctx":4096}}`, slots, sleeping),
		"/metrics":   "llamacpp:requests_processing 0\n",
	}
}

func TestCapacityIsReadFromEachKindOfEngine(t *testing.T) {
	withMetrics := func(text string) map[string]string {
		return map[string]string{"/v1/models": `{"data":[{"id":"m"}]}`, "/metrics": text}
	}
	gpu := vllm(1, 0, 0, 0)
	ollama := map[string]string{
		"/v1/models": `{"data":[{"id":"m:latest","owned_by":"library"},{"id":"n:latest"}]}`,
		"/api/ps":    `{"models":[{"name":"m:latest","context_length":4096}]}`,
	}
	routerMode := map[string]string{
		"/v1/models": `{"data":[{"id":"m","owned_by":"llamacpp","status":{"value":"unloaded","args":["/private"]}},{"id":"n","status":{"value":"loaded"}}]}`,
		"/props":     `{"role":"router","models_autoload":false}`,
	}
	const tiers = "{tiers engine} {1600 engine} {0 } {0 } {[] } false"
	for _, c := range []struct {
		pages  map[string]string
		config Config
		want   string // kind, tokens, slots, shared context, loaded, no autoload
	}{
		{withMetrics(gpu + "vllm:nixl_bytes_transferred_sum 5\n"), Config{}, "{blocks engine} {1600 engine} {0 } {0 } {[] } false"},
		{withMetrics(gpu + "lmcache:local_cache_usage 0\n"), Config{}, tiers},
		{withMetrics(gpu + `vllm:prompt_tokens_cached_by_source_total{source="host"} 32`), Config{}, tiers},
		{withMetrics(`vllm:cache_config_info{kv_cache_size_tokens="1600",kv_offloading_size="64.0"} 1`), Config{}, tiers},
		{withMetrics("sglang:max_total_num_tokens 800\nsglang:hicache_host_total_tokens 1600\n"), Config{}, tiers},
		{withMetrics(gpu + `vllm:kv_offload_config_info{cpu_kv_cache_size_tokens="4000"} 1`), Config{}, "{tiers engine} {4000 engine} {0 } {0 } {[] } false"},
		{withMetrics(gpu + `vllm:kv_offload_config_info{cpu_kv_cache_size_tokens="800",tier="0:primary"} 1
vllm:kv_offload_config_info{cpu_kv_cache_size_tokens="",tier="1:fs"} 1`), Config{}, tiers},
		{withMetrics(gpu + `vllm:kv_offload_config_info{cpu_kv_cache_size_tokens="800"} 1`), Config{}, "{blocks engine} {1600 engine} {0 } {0 } {[] } false"},
		{withMetrics("sglang:max_total_num_tokens 800\nsglang:mamba_available_tokens 8\n"), Config{}, "{checkpoints engine} {800 engine} {0 } {0 } {[] } false"},
		{llamaPages(4, false), Config{}, "{slots engine} {4096 assumed} {4 engine} {4096 assumed} {[] } false"},
		{llamaPages(4, false), Config{CacheTokens: 16384}, "{slots engine} {16384 configured} {4 engine} {16384 configured} {[] } false"},
		{llamaPages(2, true), Config{}, "{slots engine} {8192 engine} {2 engine} {0 } {[] engine} false"},
		{routerMode, Config{}, "{slots engine} {0 } {4 assumed} {0 } {[n] engine} true"},
		{ollama, Config{}, "{slots engine} {4096 assumed} {1 assumed} {0 } {[m:latest] engine} false"},
		{ollama, Config{Slots: 2, Models: []string{"m", "n"}}, "{slots engine} {8192 assumed} {2 configured} {0 } {[m:latest m] engine} false"},
	} {
		inFleet(t, 0, PoolConfig{}, func(t *testing.T, f *testFleet) {
			f.addPages(t, c.config, c.pages)
			k := f.Status()[0].Capacity
			if got := fmt.Sprint(k.Kind, k.Tokens, k.Slots, k.SharedContext, k.Loaded, k.NoAutoload); got != c.want || f.slots.cache("a")[0] != k.Tokens.Value {
				t.Errorf("%v:\n got %s\nwant %s; the router has %v", c.pages, got, c.want, f.slots.cache("a"))
			}
			if cards, _ := json.Marshal(f.ModelCards()); strings.Contains(string(cards), "/private") {
				t.Errorf("clients see the engine's arguments: %s", cards)
			}
		})
	}
}

func TestIdleLlamaIsNotScraped(t *testing.T) {
	inFleet(t, 0, PoolConfig{}, func(t *testing.T, f *testFleet) {
		scrapes := f.addPages(t, Config{}, llamaPages(1, false))
		scrapes.Store(0)
		time.Sleep(5 * time.Minute)
		if n := scrapes.Load(); n != 0 {
			t.Errorf("%d scrapes of an idle server", n)
		}
		f.slots.setActive("a", 1)
		time.Sleep(5 * time.Second)
		if scrapes.Load() == 0 {
			t.Error("no scrape of a busy server")
		}
	})
}

func TestStatusReportsTheEngineType(t *testing.T) {
	for _, c := range []struct{ card, metrics, want string }{
		{`{"id":"m","owned_by":"vllm"}`, "", "vllm"},
		{`{"id":"sglang/m:adapter","owned_by":"sglang"}`, vllm(1, 0, 0, 0), "sglang"},
		{`{"id":"m","owned_by":"llamacpp"}`, "", "llama.cpp"},
		{`{"id":"me/m:latest","owned_by":"me"}`, "", "ollama"},
		{`{"id":"org/m","owned_by":"org/m"}`, "tgi_queue_size 0\n", "tgi"},
		{`{"id":"m","owned_by":"a-proxy"}`, vllm(1, 0, 0, 0), "vllm"},
		{`{"id":"m:free","owned_by":"a-proxy"}`, "process_start_time_seconds 1\n", "generic"},
	} {
		inFleet(t, 0, PoolConfig{}, func(t *testing.T, f *testFleet) {
			f.addPages(t, Config{}, map[string]string{"/v1/models": `{"data":[` + c.card + `]}`, "/metrics": c.metrics})
			if got := f.Status()[0].Engine; got != c.want {
				t.Errorf("%s with metrics %q: engine %s, want %s", c.card, c.metrics, got, c.want)
			}
		})
	}
}

func TestSlotSharingFollowsTheBackendsOfModels(t *testing.T) {
	inFleet(t, 4, PoolConfig{}, func(t *testing.T, f *testFleet) {
		f.SlotSharing("m") // the table must be built again
		for id, models := range map[string][]string{"a": {"k", "m"}, "b": {"k", "m", "x"}, "c": {"x", "y"}, "d": {"z"}} {
			f.engines[id].set(func(e *engine) { e.models = models })
		}
		time.Sleep(time.Minute)
		for model, want := range map[string]SlotSharing{
			"k": {"k", "k"}, "m": {"k", "k"}, "x": {"x", "k"}, "y": {"y", "k"}, "z": {"z", "z"}, "unknown": {"unknown", "unknown"},
		} {
			if got := f.SlotSharing(model); got != want {
				t.Errorf("%s: %+v, want %+v", model, got, want)
			}
		}
	})
}
