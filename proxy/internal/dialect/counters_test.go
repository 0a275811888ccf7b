package dialect

import "testing"

func TestCountersOfEachEngine(t *testing.T) {
	const vllmLookups = "vllm:prompt_tokens_total 100\nvllm:prefix_cache_queries_total 120\nvllm:prefix_cache_hits_total 30\n"
	for text, want := range map[string]Counters{
		vllmLookups: {Prompt: 100, Queries: 120, Hits: 30},
		vllmLookups + "vllm:prompt_tokens_cached_total 70":                  {Prompt: 100, Queries: 100, Hits: 70},
		"vllm:prompt_tokens_total 100\nvllm:generation_tokens_total 5":      {Prompt: 100, Generated: 5},
		"llamacpp:prompt_tokens_total 9\nllamacpp:tokens_predicted_total 5": {Generated: 5},
		"sglang:prompt_tokens_total 100":                                    {Prompt: 100, Queries: 100},
		`sglang:prompt_tokens_total 100
sglang:cached_tokens_total{cache_source="device"} 40
sglang:cached_tokens_total{cache_source="host"} 20`: {Prompt: 100, Queries: 100, Hits: 60},
	} {
		if got := ParseMetrics([]byte(text)).Counters; got != want {
			t.Errorf("%s: got %+v, want %+v", text, got, want)
		}
	}
}
