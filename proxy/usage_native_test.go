package proxy

import (
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/proxy/internal/apierror"
)

func TestUsageIsReadAsSlotEnginesReportIt(t *testing.T) {
	const timings = `"timings":{"cache_n":900,"prompt_n":100,"prompt_ms":12.5,"predicted_n":500}}`
	const prefill = 12500 * time.Microsecond
	completion := `{"tokens_predicted":500,"tokens_evaluated":1000,"prompt":"` + strings.Repeat("x", maxLine) + `",` + timings
	messages := responseScanner{style: apierror.Anthropic, events: true}
	stream := func(first, last string) string {
		return `data: {"message":{"usage":` + first + "}}\n\n" + `data: {"usage":` + last + "}\n\n"
	}
	for name, c := range map[string]struct {
		scanner responseScanner
		answer  string
		cached  int64
		prefill time.Duration
	}{
		"output tokens alone": {messages, stream(`{"cache_read_input_tokens":900,"input_tokens":100}`, `{"output_tokens":500}`), 900, 0},
		"uncached ones again": {messages, stream(`{"cache_read_input_tokens":900,"input_tokens":100}`, `{"input_tokens":100,"output_tokens":500}`), 900, 0},
		"an estimate first":   {messages, stream(`{"input_tokens":1320}`, `{"input_tokens":1000,"output_tokens":500}`), -1, 0},
		"a repeated prompt":   {responseScanner{native: true}, completion, 900, prefill},
		"the same, streamed":  {responseScanner{native: true, events: true}, "data: " + completion + "\n\n", 900, prefill},
		"timings alone":       {responseScanner{style: apierror.OpenAI, events: true}, `data: {"choices":[],` + timings + "\n\n", 900, prefill},
		"Ollama's duration":   {responseScanner{native: true}, `{"prompt_eval_count":1000,"prompt_eval_duration":12500000,"eval_count":500}`, -1, prefill},
	} {
		for _, size := range []int{21, 67, 1 << 20} {
			w := c.scanner
			for piece := range slices.Chunk([]byte(c.answer), size) {
				w.feed(piece)
			}
			w.end()
			got, _ := w.usage()
			if _, took := w.nativeUsage.prefill(); got != (usage{1000, c.cached, 500}) || took != c.prefill {
				t.Errorf("%s in pieces of %d: %+v in %v", name, size, got, took)
			}
		}
	}
}
