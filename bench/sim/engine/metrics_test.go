package engine

import (
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
)

// firstSample returns the value of a metric's first series.
func firstSample(s *Server, name string) string {
	_, rest, _ := strings.Cut(get(s, "/metrics").Body.String(), "\n"+name)
	line, _, _ := strings.Cut(rest, "\n")
	return line[strings.LastIndexByte(line, ' ')+1:]
}

func TestMetricsChangeAtTheSameTimesAsInRealEngines(t *testing.T) {
	// The metrics are sampled during the first step, after the prompt's first chunk, after the
	// first token, during decode, after a log interval, and at the end.
	steps := []time.Duration{0, 1, 2, 20, 40, 60}
	for name, want := range map[string]string{
		"vllm:num_requests_running":       "0 1 1 1 1 0",
		"vllm:kv_cache_usage_perc":        "0 0.2 0.2 0.4 0.6 0",
		"vllm:prompt_tokens_total":        "0 0 20 20 20 20",
		"sglang:token_usage":              "0 0.2 0.2 0.2 0.6 0",
		"sglang:realtime_tokens_total":    "0 10 20 20 20 20",
		"sglang:prompt_tokens_total":      "0 0 0 0 0 20",
		"llamacpp:prompt_tokens_total":    "0 0 20 20 20 20",
		"llamacpp:tokens_predicted_total": "0 0 0 0 0 50",
		"llamacpp:n_decode_total":         "0 1 2 20 40 51",
	} {
		simtest.Test(t, func(t *testing.T) {
			cfg := ServerConfig{Profile: tenBlocks, LlamaCpp: strings.HasPrefix(name, "llamacpp")}
			cfg.Profile.MaxBatchedTokens = 10
			if strings.HasPrefix(name, "sglang") {
				cfg.SGLang = new(SGLang)
			}
			s := started(t, cfg)
			begin := time.Now()
			go ask(t, s, "/v1/completions", m{"prompt": words(20, 1), "max_tokens": 50})
			var got []string
			for _, step := range steps {
				time.Sleep(time.Until(begin.Add(step*time.Second + time.Second/2)))
				got = append(got, firstSample(s, name))
			}
			if strings.Join(got, " ") != want {
				t.Errorf("%s is %v, want %s", name, got, want)
			}
		})
	}
}

func TestCacheConfigMetricReportsTheLayout(t *testing.T) {
	p := Profile{BlockTokens: 544, KVTokens: 300 * 544}
	for want, cfg := range map[string]ServerConfig{
		`kv_cache_size_tokens="None",num_gpu_blocks="1"`:       {NoKVCache: true},
		`"157286",mamba_block_size="544",num_gpu_blocks="300"`: {Profile: p, Checkpoints: Checkpoints{Groups: 3, Blocks: 1}},
		`"95672",mamba_block_size="None",num_gpu_blocks="300"`: {Profile: p, Checkpoints: Checkpoints{Groups: 5, Blocks: 2}},
	} {
		if page := get(started(t, cfg), "/metrics").Body.String(); !strings.Contains(page, want) {
			t.Errorf("want %s in\n%s", want, page)
		}
	}
}
