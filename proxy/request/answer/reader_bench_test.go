package answer

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"kvca/proxy/request/apierror"
)

const (
	sentence = `The ships lay in the harbour, and \"nobody\" knew when they would sail again.\n`
	tool     = `{"name":"find","description":"` + sentence + `","parameters":{"type":"object","properties":{"path":{"type":"string"}}}},`
)

// events is a body that gives one event for each read, as an engine's stream does.
type events []string

func (e *events) Read(b []byte) (int, error) {
	if len(*e) == 0 {
		return 0, io.EOF
	}
	n := copy(b, (*e)[0])
	if n < len((*e)[0]) {
		*e = append(events{(*e)[0][n:]}, (*e)[1:]...)
	} else {
		*e = (*e)[1:]
	}
	return n, nil
}

func passAnswer(b *testing.B, kind http.Header, api API, body io.Reader, length int) {
	a := NewReader(&http.Response{StatusCode: 200, Header: kind, ContentLength: int64(length), Body: io.NopCloser(body)}, api)
	a.ReadOpening(0)
	a.ReadHeld()
	a.Take()
	for a.Err == nil {
		a.Next()
		a.Take()
	}
	a.End()
	if _, counted := a.Usage(); !counted || a.Suspended() || a.CutOff() {
		b.Fatal("the answer is not whole, or has no usage")
	}
	a.Release()
}

// BenchmarkPassStream reads a stream of 200 tokens. In an event, WORD stands for the token and COUNT for its number.
func BenchmarkPassStream(b *testing.B) {
	const chatEnd = `data: {"choices":[{"index":0,"delta":{},"finish_reason":"stop"}]}` + "\n\n" +
		`data: {"choices":[],"usage":{"prompt_tokens":900,"total_tokens":1100,"completion_tokens":200}}` + "\n\ndata: [DONE]\n\n"
	chat := chatChunk(`{"content":"WORD"}`)
	for _, c := range []struct {
		name, kind string
		api        API
		event, end string
	}{
		{"chat", eventStream, chatAPI, chat, chatEnd},
		{"chat with counts", eventStream, chatAPI, strings.Replace(chat, "]}", `],"usage":{"prompt_tokens":900,"total_tokens":COUNT,"completion_tokens":COUNT}}`, 1), chatEnd},
		{
			"messages", eventStream,
			API{Style: apierror.Anthropic, KnownEvents: true, HasText: true},
			"event: content_block_delta\n" + `data: {"type":"content_block_delta","delta":{"type":"text_delta","text":"WORD"},"index":0}` + "\n\n",
			"event: message_delta\n" + `data: {"delta":{"stop_reason":"end_turn"},"usage":{"input_tokens":900,"output_tokens":200}}` + "\n\nevent: message_stop\ndata: {}\n\n",
		},
		{
			"responses", eventStream,
			API{Style: apierror.Responses, KnownEvents: true, HasText: true},
			"event: response.output_text.delta\n" + `data: {"content_index":0,"delta":"WORD","item_id":"msg_8a1f0c2d9b7e4f36","logprobs":[],"output_index":0,` +
				`"sequence_number":COUNT,"type":"response.output_text.delta"}` + "\n\n",
			"event: response.completed\n" + `data: {"response":{"id":"resp_1","usage":{"input_tokens":900,"output_tokens":200}}}` + "\n\n",
		},
		{
			"responses with tools", eventStream,
			API{Style: apierror.Responses, KnownEvents: true, HasText: true},
			"event: response.output_text.delta\n" + `data: {"delta":"WORD","sequence_number":COUNT,"type":"response.output_text.delta"}` + "\n\n",
			"event: response.completed\n" + `data: {"response":{"id":"resp_1","tools":[` + strings.Repeat(tool, 300) +
				`{}],"usage":{"input_tokens":900,"output_tokens":200}}}` + "\n\n",
		},
		{
			"Ollama", "application/x-ndjson",
			API{Style: apierror.Ollama, Native: true, HasText: true},
			`{"model":"qwen3:32b","created_at":"2026-08-04T19:22:45.499COUNTZ","message":{"role":"assistant","content":"WORD"},"done":false}` + "\n",
			`{"done":true,"prompt_eval_count":900,"eval_count":200}` + "\n",
		},
	} {
		var stream events
		for i := range 200 {
			word := []string{" harbour", " of", " the", `.\n`}[i%4]
			stream = append(stream, strings.NewReplacer("WORD", word, "COUNT", fmt.Sprint(i+1)).Replace(c.event))
		}
		stream = append(stream, c.end)
		b.Run(c.name, func(b *testing.B) {
			kind := http.Header{"Content-Type": {c.kind}}
			b.ReportAllocs()
			for b.Loop() {
				passAnswer(b, kind, c.api, new(stream), -1)
			}
		})
	}
}

// BenchmarkPassBody reads answers that are not streamed. All but the first have 400 kB.
func BenchmarkPassBody(b *testing.B) {
	const size, usage = 400_000, `"usage":{"prompt_tokens":900,"total_tokens":1100,"completion_tokens":200}`
	fill := func(part string) string { return strings.Repeat(part, size/len(part)) }
	chat := func(content, logprobs string) string {
		return `{"id":"chatcmpl-8a1f0c2d9b7e4f36","object":"chat.completion","created":1790000000,"model":"Qwen/Qwen3-32B","choices":[{"index":0,"message":` +
			`{"role":"assistant","content":"` + content + `","tool_calls":[]},"logprobs":` + logprobs + `,"finish_reason":"stop"}],` + usage + `}`
	}
	embeddings := func(vector string) string {
		return `{"object":"list","model":"m","data":[` + fill(`{"index":0,"object":"embedding","embedding":`+vector+`},`) + `{}],` + usage + `}`
	}
	for _, c := range []struct {
		name string
		api  API
		body string
	}{
		{"short chat", chatAPI, chat(strings.Repeat(sentence, 4), "null")},
		{"text", chatAPI, chat(fill(sentence), "null")},
		{"logprobs", chatAPI, chat("a", `{"content":[`+fill(`{"token":" the","logprob":-0.0123456789,"bytes":[32,116,104,101],"top_logprobs":[]},`)+`{}]}`)},
		{"embeddings", API{OneValue: true}, embeddings("[" + strings.Repeat("-0.0123456789012345,", 1023) + "0.5]")},
		{"base64", API{OneValue: true}, embeddings(`"` + strings.Repeat("qL3vPGg9b7xAeTK8", 341) + `"`)},
		{
			"tools",
			API{Style: apierror.Responses, KnownEvents: true, HasText: true},
			`{"id":"resp_1","output":[{"content":[{"text":"a"}]}],"status":"completed","tools":[` +
				fill(tool) +
				`{}],"usage":{"input_tokens":900,"output_tokens":200}}`,
		},
	} {
		b.Run(c.name, func(b *testing.B) {
			kind := http.Header{"Content-Type": {"application/json"}}
			b.ReportAllocs()
			for b.Loop() {
				passAnswer(b, kind, c.api, strings.NewReader(c.body), len(c.body))
			}
		})
	}
}
