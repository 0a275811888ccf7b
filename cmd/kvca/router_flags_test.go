package main

import (
	"strings"
	"testing"
)

func TestRoutersStartLines(t *testing.T) {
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
		"--kv-connector mooncake --static-backends http://a:1":                                            {1, []string{"only nixl", "production-stack"}},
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
