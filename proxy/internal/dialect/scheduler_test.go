package dialect

import (
	"fmt"
	"testing"
)

func TestOnlyWaitsForASlotCount(t *testing.T) {
	type reading struct{ deferred, prompt, hits, generated, usage float64 }
	parse := func(r reading) Load {
		return ParseMetrics(fmt.Appendf(nil, `vllm:num_requests_running 4
vllm:num_requests_waiting 5
vllm:num_requests_waiting_by_reason{engine="0",reason="capacity"} %v
vllm:num_requests_waiting_by_reason{engine="0",reason="deferred"} %v
vllm:prompt_tokens_total %v
vllm:prefix_cache_hits_total %v
vllm:generation_tokens_total %v
vllm:kv_cache_usage_perc %v
vllm:cache_config_info{block_size="16",num_gpu_blocks="10000"} 1
`, 5-r.deferred, r.deferred, r.prompt, r.hits, r.generated, r.usage))
	}
	for name, c := range map[string]struct {
		reading
		want float64
	}{
		"answers only":         {reading{generated: 200}, 5},
		"some are deferred":    {reading{generated: 200, deferred: 3}, 2},
		"short prompts":        {reading{generated: 200, prompt: 2000}, 5},
		"long prompts":         {reading{generated: 20, prompt: 10000}, 0},
		"long cached prompts":  {reading{generated: 20, prompt: 10000, hits: 9900}, 5},
		"an unfinished prompt": {reading{generated: 20, usage: 0.1}, 0},
	} {
		previous, load := parse(reading{}), parse(c.reading)
		if got := load.WaitingForSlot(&previous); got != c.want {
			t.Errorf("%s: %v wait for a slot, want %v", name, got, c.want)
		}
	}
}
