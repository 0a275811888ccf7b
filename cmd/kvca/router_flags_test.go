package main

import (
	"cmp"
	"os"
	"regexp"
	"strings"
	"testing"
)

func TestCommandLinesOfOtherRoutersAreTranslated(t *testing.T) {
	for line, c := range map[string]struct {
		code  int
		words []string
	}{
		"--worker-urls http://a:1 http://b:2 --policy cache_aware --host :: --port 9 --backend http://c:3": {0, []string{"http://a:1", "http://b:2", "http://c:3", "[::]:9"}},
		"--worker-urls --policy round_robin --backend sglang --log-level warning":                          {0, []string{"127.0.0.1:30000"}},
		"--pd-disaggregation --prefill http://p:1 9001 --prefill http://q:1 none --decode http://d:1":      {0, []string{"9001", "http://q:1", "decode", "--pd-disaggregation is ignored"}},
		"--cache-threshold 0.5 --retry-max-retries=3 --prometheus-port 29001 --queue-timeout-secs 61":      {0, []string{"127.0.0.1:29001", "61s", "--retry-max-retries is ignored"}},
		"--drop-system-line --api-key":                                                                    {0, []string{"--api-key"}},
		"--api-key hidden --selector a=b c=d":                                                             {1, []string{"--keys-file", "--selector", "k8s://"}},
		"--dp-aware --intra-node-data-parallel-size 8 --port 9":                                           {0, []string{":9", "ranks are found"}},
		"--max-concurrent-requests -1 --kv-connector=nixl --history-backend none --backend vllm --port 9": {0, []string{":9"}},
		"--kv-connector mooncake --prefill http://p:1 9001 --decode http://d:1":                           {0, []string{"kv_transfer", "mooncake", "9001"}},
		"--kv-connector mooncake --worker-urls http://a:1":                                                {0, []string{"applies only to --prefill"}},
		"--policy least_load --sse-forward-stall-timeout-secs 121":                                        {0, []string{"121s"}},
		"--kv-connector moriio --static-backends http://a:1":                                              {1, []string{"want nixl or mooncake", "production-stack"}},
		"--max-concurrent-requests 64":                                                                    {1, []string{"--max-active"}},
		"--port 1 --listen :2":                                                                            {1, []string{"--listen, --port", "keep one"}},
		"--port x --worker-urls a:1 --prefill http://p:1 y":                                               {1, []string{"--port", "no scheme", "bootstrap_port"}},
	} {
		out, errs, code := kvca(t, "", strings.Fields("config show "+line)...)
		_, warnings, _ := kvca(t, "", strings.Fields("config check "+line)...)
		for _, word := range c.words {
			if all := out + errs + warnings; code != c.code || !strings.Contains(all, word) || strings.Contains(all, "hidden") {
				t.Errorf("%s: code %d, want %d with %q: %s", line, code, c.code, word, errs)
			}
		}
	}
}

// The file has the usage text of vllm-router 0.2.0. Part G of the end-to-end check compares it with
// the real program's.
func TestEachFlagOfVLLMRouterWorksOrGetsAdvice(t *testing.T) {
	usage, err := os.ReadFile("testdata/vllm-router-help.txt")
	flags := regexp.MustCompile(`\[(--[a-z-]+)(?: \{(.*)\}| \[?([A-Z_]+))?`).FindAllStringSubmatch(string(usage), -1)
	if err != nil || len(flags) != strings.Count(string(usage), "[--") || len(flags) < 80 {
		t.Fatalf("found %d flags: %v", len(flags), err)
	}
	examples := map[string]string{
		"HOST": "127.0.0.1", "PROMETHEUS_HOST": "127.0.0.1", "WORKER_URLS": "http://a:1", "PREFILL": "http://a:1", "URL": "http://a:1",
		"CORS_ALLOWED_ORIGINS": "http://a:1", "MAX_PAYLOAD_SIZE": "1000000",
	}
	for _, found := range flags {
		flag, values, placeholder := found[1], found[2], found[3]
		if placeholder != "" {
			values = cmp.Or(examples[placeholder], "60")
		}
		for value := range strings.SplitSeq(values, ",") {
			_, errs, code := kvca(t, "", strings.Fields("config show "+flag+" "+value)...)
			isAdvised := strings.Contains(errs, flag) && (strings.Contains(errs, "has no counterpart here: ") || strings.Contains(errs, "is not supported: want"))
			if code != 0 && !isAdvised {
				t.Errorf("%s %s: code %d without advice: %s", flag, value, code, errs)
			}
		}
	}
}
