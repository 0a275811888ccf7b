package answer

import (
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/proxy/request/apierror"
)

func TestUsageIsReadAsLlamaCppStyleEnginesReportIt(t *testing.T) {
	const timings = `"timings":{"cache_n":900,"prompt_n":100,"prompt_ms":12.5,"predicted_n":500}}`
	const prefill = 12500 * time.Microsecond
	completion := `{"tokens_predicted":500,"tokens_evaluated":1000,"prompt":"` + strings.Repeat("x", maxLine) + `",` + timings
	messages := newScannerOf(eventStream, API{Style: apierror.Anthropic})
	stream := func(first, last string) string {
		return `data: {"message":{"usage":` + first + "}}\n\n" + `data: {"usage":` + last + "}\n\n"
	}
	for name, c := range map[string]struct {
		scanner Scanner
		answer  string
		cached  int64
		prefill time.Duration
	}{
		"output tokens alone": {messages, stream(`{"cache_read_input_tokens":900,"input_tokens":100}`, `{"output_tokens":500}`), 900, 0},
		"uncached ones again": {messages, stream(`{"cache_read_input_tokens":900,"input_tokens":100}`, `{"input_tokens":100,"output_tokens":500}`), 900, 0},
		"an estimate first":   {messages, stream(`{"input_tokens":1320}`, `{"input_tokens":1000,"output_tokens":500}`), -1, 0},
		"a repeated prompt":   {newScannerOf("", API{Native: true}), completion, 900, prefill},
		"the same, streamed":  {newScannerOf(eventStream, API{Native: true}), "data: " + completion + "\n\n", 900, prefill},
		"timings alone":       {newScannerOf(eventStream, API{}), `data: {"choices":[],` + timings + "\n\n", 900, prefill},
		"Ollama's duration":   {newScannerOf("", API{Native: true}), `{"prompt_eval_count":1000,"prompt_eval_duration":12500000,"eval_count":500}`, -1, prefill},
	} {
		for _, size := range []int{21, 67, 1 << 20} {
			w := c.scanner
			for piece := range slices.Chunk([]byte(c.answer), size) {
				w.Feed(piece)
			}
			w.End()
			got, _ := w.Usage()
			if _, took := w.Prefill(); got != (Usage{1000, c.cached, 500}) || took != c.prefill {
				t.Errorf("%s in pieces of %d: %+v in %v", name, size, got, took)
			}
		}
	}
}

func TestEnginesUsageIsReadUnderItsOwnNames(t *testing.T) {
	for name, c := range map[string]struct {
		answer string
		want   Usage
	}{
		"Ollama":       {`{"done":true,"prompt_eval_count":700,"eval_count":2}`, Usage{700, -1, 2}},
		"newer Ollama": {`{"done":true,"prompt_eval_count":700,"prompt_eval_cached_count":600,"eval_count":2}`, Usage{700, 600, 2}},
		"llama.cpp":    {`{"content":"x","stop":true,"tokens_evaluated":90,"tokens_predicted":7,"timings":{"cache_n":60,"prompt_n":30}}`, Usage{90, 60, 7}},
		"SGLang":       {`{"text":"x","meta_info":{"prompt_tokens":90,"completion_tokens":7,"cached_tokens":64}}`, Usage{90, 64, 7}},
		"TGI has none": {`{"generated_text":"x","details":{"generated_tokens":3}}`, Usage{0, -1, 0}},
		"no lies":      {`{"prompt_eval_count":10,"prompt_eval_cached_count":20}`, Usage{10, 10, 0}},
	} {
		w := newScannerOf("", API{Style: apierror.Ollama, Native: true})
		w.Feed([]byte(c.answer))
		w.End()
		if got, ok := w.Usage(); got != c.want && (ok || c.want.Prompt > 0) {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

func TestTimingsInAnEchoedToolAreNotTheEngines(t *testing.T) {
	const answer = `{"tools":[{"parameters":{"timings":{"cache_n":0,"prompt_n":900000,"prompt_ms":1}}}],"output":[]}`
	for _, style := range []apierror.Style{apierror.Responses, apierror.Anthropic} {
		w := newScannerOf("", API{Style: style})
		w.Feed([]byte(answer))
		w.End()
		_, took := w.Prefill()
		if u, reported := w.Usage(); reported || took > 0 {
			t.Errorf("style %d: usage %+v and a prefill of %v", style, u, took)
		}
	}
}
