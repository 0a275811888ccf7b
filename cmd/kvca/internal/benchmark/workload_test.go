package benchmark

import (
	"regexp"
	"strings"
	"testing"
	"time"
)

func TestShrunkLoadNamesADurationThatSuffices(t *testing.T) {
	for name, f := range map[string]fleet{
		"slow prefill": {engines: 2, ranks: 1, contextTokens: 100_000, prefillSpeed: 1000, decodeSpeed: 100},
		"slow decode":  {engines: 2, ranks: 1, contextTokens: 100_000, prefillSpeed: 1e6, decodeSpeed: 10},
	} {
		b := Benchmark{Workload: "agents"}
		size := func(duration time.Duration) *workload {
			const checks = 30 * time.Second
			w, err := b.sizeWorkload(f, b.newSchedule(time.Now().Add(duration-checks)).sending)
			if err != nil {
				t.Fatal(err)
			}
			return w
		}
		warning := strings.Join(size(2*time.Minute).warnings, "")
		advised, err := time.ParseDuration(regexp.MustCompile(`\d+m\b`).FindString(warning))
		if err != nil {
			t.Fatal(err)
		}
		const full = "16000 tokens, answers of 150"
		if with, shorter := size(advised).description, size(advised*8/10).description; !strings.Contains(with, full) || strings.Contains(shorter, full) {
			t.Errorf("%s: %v gives %q, and a fifth less %q", name, advised, with, shorter)
		}
	}
}

func TestLoadShrunkByTheContextAdvisesNoDuration(t *testing.T) {
	b := Benchmark{Workload: "agents"}
	w, err := b.sizeWorkload(fleet{engines: 2, ranks: 1, contextTokens: 4096, prefillSpeed: 1e6, decodeSpeed: 100}, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	if warning := strings.Join(w.warnings, ""); !strings.Contains(warning, "context or caches allow no more") {
		t.Error(warning)
	}
}
