package dialect

import (
	"fmt"
	"testing"

	"kvca/router"
)

func TestOnlyWaitsForASlotCount(t *testing.T) {
	type reading struct{ deferred, prompt, hits, generated, first, usage float64 }
	parse := func(r reading) Load {
		return ParseMetrics(fmt.Appendf(nil, `vllm:num_requests_running 4
vllm:num_requests_waiting 5
vllm:num_requests_waiting_by_reason{engine="0",reason="capacity"} %v
vllm:num_requests_waiting_by_reason{engine="0",reason="deferred"} %v
vllm:prompt_tokens_total %v
vllm:prefix_cache_hits_total %v
vllm:generation_tokens_total %v
vllm:time_to_first_token_seconds_count %v
vllm:kv_cache_usage_perc %v
vllm:cache_config_info{block_size="16",num_gpu_blocks="10000"} 1
`, 5-r.deferred, r.deferred, r.prompt, r.hits, r.generated, r.first, r.usage))
	}
	for name, c := range map[string]struct {
		reading
		want int64
	}{
		"answers only":         {reading{generated: 200}, 5},
		"some are deferred":    {reading{generated: 200, deferred: 3}, 2},
		"short prompts":        {reading{generated: 200, prompt: 2000}, 5},
		"long prompts":         {reading{generated: 20, prompt: 10000}, 0},
		"long cached prompts":  {reading{generated: 20, prompt: 10000, hits: 9900}, 5},
		"an unfinished prompt": {reading{generated: 20, usage: 0.1}, 0},
		"answers of one token": {reading{generated: 60, first: 60, prompt: 10000}, 0},
		"cached embeddings":    {reading{first: 60, prompt: 10000, hits: 10000}, 5},
	} {
		previous, load := parse(reading{}), parse(c.reading)
		m := load.RoomSince(&previous)
		got := m.Waiting
		if m.PromptsFillSteps {
			got = 0
		}
		if got != c.want {
			t.Errorf("%s: %v wait for a slot, want %v", name, got, c.want)
		}
	}
}

func TestRoomHasTheUncachedPrefillOfVLLMAndSGLang(t *testing.T) {
	want := router.EngineMetrics{Known: true, Running: 4, Waiting: 2, PromptsFillSteps: true, ComputedTokens: 8000, CountsPrefill: true}
	for _, page := range []string{
		`vllm:num_requests_running 4
vllm:num_requests_waiting 5
vllm:num_requests_waiting_by_reason{reason="deferred"} 3
vllm:prompt_tokens_total %[1]d
vllm:prefix_cache_hits_total %[2]d
vllm:generation_tokens_total %[4]d`,
		`sglang:num_running_reqs 4
sglang:num_queue_reqs 2
sglang:realtime_tokens_total{mode="prefill_cache",tp_rank="0"} %[2]d
sglang:realtime_tokens_total{mode="prefill_compute",tp_rank="0"} %[3]d
sglang:realtime_tokens_total{mode="prefill_compute",tp_rank="1"} %[3]d
sglang:realtime_tokens_total{mode="decode",tp_rank="0"} %[4]d`,
	} {
		previous := ParseMetrics(fmt.Appendf(nil, page, 1000, 0, 1000, 0))
		load := ParseMetrics(fmt.Appendf(nil, page, 11_000, 2000, 9000, 20))
		if got := load.RoomSince(&previous); got != want {
			t.Errorf("%s: got %+v", load.Dialect.Name, got)
		}
	}
}

func TestSingleBlockIsNoCache(t *testing.T) {
	load := ParseMetrics([]byte(`vllm:cache_config_info{block_size="16",num_gpu_blocks="1",kv_cache_size_tokens="None"} 1`))
	if load.CacheTokens != 0 {
		t.Errorf("the cache has %d tokens", load.CacheTokens)
	}
}
