package answer

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/iotest"
)

// readLimited returns what the client gets of a body if a tenth of each prompt is its own.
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
			`{"timings":{"cache_n":999,"prompt_n":1,"prompt_ms":9.0,"prompt_per_token_ms":9.0,"prompt_per_second":111.1}}`,
			`{"timings":{"cache_n":100,"prompt_n":900,"prompt_ms":9.0,"prompt_per_token_ms":0.01,"prompt_per_second":100000}}`,
		},
		{`{"prompt_progress":{"total":5000,"cache":3001,"processed":3001}}`, `{"prompt_progress":{"total":5000,"cache":500,"processed":2048}}`},
		// These stay as they are: a count within the limit, and what the client or the model has written.
		{`{"usage":{"prompt_tokens":1000,"prompt_tokens_details":{"cached_tokens":64}}}`},
		{`{"metadata":{"usage":{"prompt_tokens":10,"cached_tokens":9}},"content":[{"input":{"cache_n":9,"prompt_n":1}}],"text":"\"cached_tokens\":9"}`},
	} {
		want := c[1]
		if want == "" {
			want = c[0]
		}
		for contentType, frame := range map[string]func(string) string{
			"application/json":     func(s string) string { return "\n " + strings.Replace(s, `":`, "\":\n", 1) },
			"text/event-stream":    func(s string) string { return ": cache\r\n\r\ndata: " + s + "\r\n\r\ndata:" + s + "\n\n" },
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

func TestCountLimitBreaksOnlyAJSONResponseThatIsTooLong(t *testing.T) {
	filler := strings.Repeat("x", maxLimitedBytes)
	if got, err := readLimited("application/json", strings.NewReader(`{"text":"`+filler+`"}`)); got != "" || err != errTooLongToLimit {
		t.Errorf("JSON: %d bytes and the error %v", len(got), err)
	}
	if got, err := readLimited("audio/mpeg", strings.NewReader("ID3"+filler)); len(got) != 3+len(filler) || err != io.EOF {
		t.Errorf("audio: %d bytes and the error %v", len(got), err)
	}
}
