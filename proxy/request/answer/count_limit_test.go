package answer

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
)

// readLimited returns the body as the client gets it, with the cached tokens limited to a tenth of
// the prompt.
func readLimited(contentType string, body io.Reader) (string, error) {
	resp := &http.Response{StatusCode: 200, Header: http.Header{"Content-Type": {contentType}}, Body: io.NopCloser(body), ContentLength: -1}
	a, limit := NewReader(resp, API{}), NewCountLimit(func(prompt int64) int64 { return prompt / 10 })
	defer a.Release()
	var got strings.Builder
	for a.Err == nil {
		a.Next()
		got.Write(limit.Take(a))
	}
	return got.String(), a.Err
}

func TestCountLimitLowersEveryFormOfCount(t *testing.T) {
	for _, c := range [][2]string{
		{`{"usage":{"prompt_tokens":1000,"prompt_tokens_details":{"cached_tokens":900}}}`, `{"usage":{"prompt_tokens":1000,"prompt_tokens_details":{"cached_tokens":100}}}`},
		{`{"response":{"usage":{"input_tokens_details":{"cached_tokens":900},"input_tokens":1000}}}`, `{"response":{"usage":{"input_tokens_details":{"cached_tokens":100},"input_tokens":1000}}}`},
		{`{"message":{"usage":{"input_tokens":1,"cache_read_input_tokens":999}}}`, `{"message":{"usage":{"input_tokens":900,"cache_read_input_tokens":100}}}`},
		{`{"usage":{"prompt_tokens":1000,"cache_read_input_tokens":800}}`, `{"usage":{"prompt_tokens":1000,"cache_read_input_tokens":100}}`},
		{`{"usage":{"prompt_cache_hit_tokens":900,"prompt_cache_miss_tokens":100}}`, `{"usage":{"prompt_cache_hit_tokens":100,"prompt_cache_miss_tokens":900}}`},
		{`{"prompt_eval_count":1000,"prompt_eval_cached_count":900}`, `{"prompt_eval_count":1000,"prompt_eval_cached_count":100}`},
		{`[{"meta_info":{"prompt_tokens":1000,"cached_tokens":900}}]`, `[{"meta_info":{"prompt_tokens":1000,"cached_tokens":100}}]`},
		{`{"choices":[{"usage":{"prompt_tokens":1000,"cached_tokens":900}}]}`, `{"choices":[{"usage":{"prompt_tokens":1000,"cached_tokens":100}}]}`},
		{
			`{"timings":{"cache_n":999,"prompt_n":1,"prompt_ms":9.0,"prompt_per_token_ms":9.0,"prompt_per_second":111.1,"predicted_n":7,"predicted_ms":70.5}}`,
			`{"timings":{"cache_n":100,"prompt_n":900,"prompt_ms":0,"prompt_per_token_ms":0,"prompt_per_second":0,"predicted_n":7,"predicted_ms":70.5}}`,
		},
		{`{"prompt_progress":{"total":5000,"cache":3001,"processed":3001}}`, `{"prompt_progress":{"total":5000,"cache":500,"processed":2048}}`},
		{`{"usage":{"prompt_tokens":1000,"num_cached_tokens":900}}`, `{"usage":{"prompt_tokens":1000,"num_cached_tokens":100}}`},
		{
			`{"usage":{"prompt_tokens":1000,"total_tokens":1007,"cost":1.9e-4,"prompt_tokens_details":{"cached_tokens":900,"text_tokens":100,"cache_write_tokens":100},"completion_tokens_details":{"text_tokens":7}}}`,
			`{"usage":{"prompt_tokens":1000,"total_tokens":1007,"cost":0,"prompt_tokens_details":{"cached_tokens":100,"text_tokens":0,"cache_write_tokens":0},"completion_tokens_details":{"text_tokens":7}}}`,
		},
		{
			`{"usage":{"input_tokens":10,"cache_read_input_tokens":900,"cache_creation_input_tokens":90,"cache_creation":{"ephemeral_5m_input_tokens":90},"iterations":[{"input_tokens":10}],"output_tokens":7}}`,
			`{"usage":{"input_tokens":900,"cache_read_input_tokens":100,"cache_creation_input_tokens":0,"cache_creation":{"ephemeral_5m_input_tokens":0},"iterations":[{"input_tokens":0}],"output_tokens":7}}`,
		},
		{
			`{"message":{"tool_calls":[{"n":5}]},"context":[1,2],"logprobs":[{"bytes":[9],"p":-1}],"prompt_eval_count":1000,"prompt_eval_cached_count":900,"prompt_eval_duration":55,"eval_count":7}`,
			`{"message":{"tool_calls":[{"n":5}]},"context":[1,2],"logprobs":[{"bytes":[9],"p":-1}],"prompt_eval_count":1000,"prompt_eval_cached_count":100,"prompt_eval_duration":0,"eval_count":7}`,
		},
		// These stay unchanged: a count within the limit, and text from the client or the model.
		{`{"usage":{"prompt_tokens":1000,"prompt_tokens_details":{"cached_tokens":64}}}`},
		{`{"usage":{"prompt_tokens":1000,"cost":0.10,"prompt_tokens_details":{"cached_tokens":64.0,"cache_write_tokens":936},"prompt_cache_miss_tokens":936}}`},
		{`{"tokens_cached":1007,"timings":{"cache_n":64,"prompt_n":936,"prompt_ms":9.0,"prompt_per_second":1.0e5}}`},
		{`{"metadata":{"usage":{"prompt_tokens":10,"cached_tokens":9}},"content":[{"input":{"cache_n":9,"prompt_n":1}}],"text":"\"cached_tokens\":9"}`},
	} {
		want := c[1]
		if want == "" {
			want = c[0]
		}
		for contentType, frame := range map[string]func(string) string{
			"application/json":  func(s string) string { return "\n " + strings.Replace(s, `":`, "\":\n", 1) },
			"text/event-stream": func(s string) string { return ": cache\r\n\r\ndata: " + s + "\r\n\r\ndata:" + s + "\n\n" },
			// These events have several data lines, and the first has no empty line after it.
			"text/event-stream; charset=utf-8": func(s string) string {
				lines := "data: " + strings.ReplaceAll(s, `":`, "\":\r\n: note\r\ndata:") + "\r\n"
				return "data: {\n\n" + lines + lines + "\r\ndata: [DONE]\n\n"
			},
			"application/x-ndjson": func(s string) string { return s + "\n" + s },
		} {
			for _, pieces := range []func(io.Reader) io.Reader{iotest.OneByteReader, iotest.DataErrReader} {
				if got, _ := readLimited(contentType, pieces(strings.NewReader(frame(c[0])))); got != frame(want) {
					t.Errorf("%s: got %q, want %q", contentType, got, frame(want))
				}
			}
		}
	}
}

func TestCountLimitLowersALongEventOfSeveralLines(t *testing.T) {
	event := `data: {"text":"` + strings.Repeat("x", 2*maxLine) + "\",\ndata: \"usage\":{\"prompt_tokens\":1000,\ndata: \"cached_tokens\":%d}}\n\n"
	before := "data: {}\n\n"
	if got, _ := readLimited(eventStream, strings.NewReader(before+fmt.Sprintf(event, 900))); got != before+fmt.Sprintf(event, 100) {
		t.Errorf("the stream ends with %q", got[max(len(got)-80, 0):])
	}
}

func TestCountLimitLowersPlainJSONThatIsDeclaredAsEvents(t *testing.T) {
	const body = `{"usage":{"prompt_tokens":1000,"cached_tokens":%d}}`
	if got, _ := readLimited(eventStream, strings.NewReader(fmt.Sprintf(body, 900))); got != fmt.Sprintf(body, 100) {
		t.Error(got)
	}
}

func TestCountLimitCorrectsLaterEventsThatOmitTheCachedTokens(t *testing.T) {
	const stream = `data: {"message":{"usage":{"input_tokens":%d,"cache_read_input_tokens":%d}}}` + "\n\n" +
		`data: {"usage":{"input_tokens":%[1]d,"output_tokens":7}}` + "\n\n"
	if got, _ := readLimited(eventStream, iotest.OneByteReader(strings.NewReader(fmt.Sprintf(stream, 10, 990)))); got != fmt.Sprintf(stream, 900, 100) {
		t.Error(got)
	}
}

func TestCountLimitBreaksOnlyAJSONResponseThatIsTooLong(t *testing.T) {
	filler := strings.Repeat("x", maxLimitedBytes)
	if got, err := readLimited("application/json", strings.NewReader(`{"text":"`+filler+`"}`)); got != "" || err != errTooLongToLimit {
		t.Errorf("JSON: %d bytes and the error %v", len(got), err)
	}
	if got, err := readLimited("audio/mpeg", strings.NewReader("ID3"+filler)); len(got) != 3+len(filler) || err != io.EOF {
		t.Errorf("audio: %d bytes and the error %v", len(got), err)
	}
}

// BenchmarkCountLimit reads a stream of 200 tokens whose usage is lowered.
func BenchmarkCountLimit(b *testing.B) {
	stream := append(slices.Repeat(events{chatChunk(`{"content":" harbour"}`)}, 200), `data: {"choices":[],`+someUsage+"}\n\n")
	b.ReportAllocs()
	for b.Loop() {
		readLimited(eventStream, new(stream))
	}
}
