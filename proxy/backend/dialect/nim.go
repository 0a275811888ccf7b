package dialect

// NIMMetricsPath is where NVIDIA's NIM has its metrics. NIM 2 is a proxy that passes the responses
// of the vLLM or SGLang inside it on as they are, so it has that engine's dialect. It returns 404
// at most other paths, /metrics among them.
const NIMMetricsPath = "/v1/metrics"

// nim is NIM 1, whose metrics have vLLM's names without the prefix. Its first releases have them at
// /metrics. It is recognized only by its metrics, since other servers have the same model cards.
var nim = &Dialect{
	Name: "nim",

	MayBeNIM:       true,
	metricPrefixes: []string{"num_requests_", "gpu_cache_usage_perc", "prompt_tokens_total", "generation_tokens_total"},
	metrics: map[string]sampleReader{
		"num_requests_running":    (*scraper).addRunning,
		"num_requests_waiting":    (*scraper).addWaiting,
		"gpu_cache_usage_perc":    (*scraper).addUsage,
		"prompt_tokens_total":     (*scraper).addWork,
		"generation_tokens_total": (*scraper).addWork,
	},
	counters: counterNames{prompt: "prompt_tokens_total", generated: "generation_tokens_total"},

	signs: Generic.signs,
}

// MayBeNIM1 reports whether the first model card has the owner that NIM 1 gives.
func MayBeNIM1(cards []ModelCard) bool { return len(cards) > 0 && cards[0].OwnedBy == "system" }
