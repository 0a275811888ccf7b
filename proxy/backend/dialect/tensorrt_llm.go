package dialect

import "net/http"

// tensorRT is TensorRT-LLM's trtllm-serve. It has these metrics with the options
// return_perf_metrics and enable_iter_perf_stats. Its /metrics is JSON, and may wait two seconds
// for a step. It spreads requests over its ranks of DP attention by itself, so it counts as one
// cache.
var tensorRT = &Dialect{
	Name:  "tensorrt-llm",
	owner: "tensorrt_llm",

	metricsFlag:    "the options return_perf_metrics and enable_iter_perf_stats",
	metricsPath:    "/prometheus/metrics",
	metricPrefixes: []string{"trtllm_"},
	metrics: map[string]sampleReader{
		"trtllm_num_requests_running":      (*scraper).addRunning,
		"trtllm_num_requests_waiting":      (*scraper).addWaiting,
		"trtllm_kv_cache_utilization":      (*scraper).addUsage,
		"trtllm_kv_cache_max_blocks":       func(s *scraper, rest []byte) { s.blocks.add(rest) },
		"trtllm_kv_cache_tokens_per_block": (*scraper).readBlockTokens,
		"trtllm_prompt_tokens_total":       (*scraper).addWork,
		"trtllm_generation_tokens_total":   (*scraper).addWork,
	},
	counters: counterNames{prompt: "trtllm_prompt_tokens_total", generated: "trtllm_generation_tokens_total"},

	RefusesServiceTier: true,

	IgnoresCacheSalt: true,
	SaltScope:        "outside chats, and in chats with gpt-oss",
	refusesSaltAt:    []string{"/v1/completions", "/v1/responses"},

	errors: errorWords{
		tooLong: []string{"should not exceed max_num_tokens"}, // without chunked prefill
	},
	unwrapError: unwrapTensorRTError,
}

// unwrapTensorRTError reads the 400 that all requests get once a worker process has died. The API
// server returns 400 for nearly any exception, and calls it a BadRequestError.
func unwrapTensorRTError(status int, body []byte) (trueStatus int, text []byte) {
	message := readRefusal(body).Message
	if status != http.StatusBadRequest || !beginsWith(message, "Engine has died") {
		return 0, nil
	}
	return http.StatusInternalServerError, []byte(message)
}
