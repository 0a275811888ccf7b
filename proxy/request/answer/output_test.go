package answer

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"kvca/proxy/request/apierror"
)

const (
	eventStream = "text/event-stream"
	roleDelta   = `{"role":"assistant","content":""}`
)

var chatAPI = API{KnownEvents: true, HasText: true}

func newScannerOf(contentType string, api API) Scanner {
	return NewScanner(&http.Response{StatusCode: http.StatusOK, Header: http.Header{"Content-Type": {contentType}}}, api)
}

func chatChunk(delta string) string {
	return `data: {"id":"chatcmpl-8a1f0c2d9b7e4f36","object":"chat.completion.chunk","created":1790000000,"model":"Qwen/Qwen3-32B",` +
		`"choices":[{"index":0,"delta":` + delta + `,"logprobs":null,"finish_reason":null}]}` + "\n\n"
}

// chatStream returns a stream of n chunks, which cycle through the texts.
func chatStream(n int, texts ...string) string {
	stream := chatChunk(roleDelta)
	for i := range n {
		stream += chatChunk(fmt.Sprintf(`{"content":%q}`, texts[i%len(texts)]))
	}
	return stream + chatChunk("{}")
}

func TestOutputTokensAreReportedOrEstimated(t *testing.T) {
	text := strings.Repeat(`ab\"\n`, 100)
	responses := API{Style: apierror.Responses, KnownEvents: true, HasText: true}
	native := API{Native: true, HasText: true}
	const usage = `"usage":{"prompt_tokens":9,"completion_tokens":90}`
	for name, c := range map[string]struct {
		api           API
		kind, body    string
		choices, want int64
	}{
		"usage":                 {chatAPI, "", `{"choices":[{"text":"` + text + `"}],` + usage + `}`, 0, 90},
		"usage of three":        {chatAPI, eventStream, chatStream(5, "a") + `data: {"choices":[],` + usage + "}\n\n", 3, 30},
		"a token a chunk":       {chatAPI, eventStream, chatStream(100, "a", " the", " of"), 0, 100},
		"chunks of two":         {chatAPI, eventStream, chatStream(100, "a"), 2, 50},
		"many tokens a chunk":   {chatAPI, eventStream, chatStream(100, strings.Repeat("x", 36), strings.Repeat("x", 44)), 0, 1000},
		"one long tool call":    {chatAPI, eventStream, chatStream(1, "Call") + chatChunk(`{"tool_calls":[{"function":{"arguments":"`+text+`"}}]}`), 0, 101},
		"a body":                {chatAPI, "", `{"choices":[{"message":{"content":"` + text + `"},"logprobs":{"content":[{"token":"abcdefgh"}]}}]}`, 0, 100},
		"escaped characters":    {chatAPI, "", `{"choices":[{"text":"` + strings.Repeat(`\u4e16`, 40) + `"}]}`, 0, 30},
		"a body without text":   {API{}, "", `{"text":"` + text + `"}`, 0, 0},
		"repeated text":         {responses, eventStream, `data: {"delta":"` + text + "\"}\n\n" + `data: {"type":"response.output_text.done","text":"` + text + "\"}\n\n", 0, 100},
		"a count for each":      {native, "", `[{"meta_info":{"completion_tokens":70}},{"meta_info":{"completion_tokens":70}}]`, 2, 70},
		"no count of the input": {native, "application/x-ndjson", `{"response":"","done":true,"eval_count":12}` + "\n", 0, 12},
		"TGI":                   {native, "", `{"generated_text":"` + text + `"}`, 0, 100},
		"TGI's stream":          {native, eventStream, `data:{"token":{"text":"a"},"generated_text":"` + text + "\"}\n\n", 0, 1},
	} {
		for _, pieceBytes := range []int{1, 7, 1 << 20} {
			w := newScannerOf(c.kind, c.api)
			for piece := range slices.Chunk([]byte(c.body), pieceBytes) {
				w.Feed(piece)
			}
			w.End()
			if got, _ := w.OutputTokens(); got != c.want*max(c.choices, 1) {
				t.Errorf("%s, in pieces of %d bytes: %d tokens, want %d for each choice", name, pieceBytes, got, c.want)
			}
		}
	}
}

func TestRoleOnlyChunkOpensAResponseButIsNotOutput(t *testing.T) {
	role := chatChunk(roleDelta)
	for stream, began := range map[string]bool{
		role:        false,
		role + role: false,
		chatChunk(`{"role": "assistant", "content": null, "tool_calls": []}`): false,
		role + chatChunk(`{"content":"a"}`):                                   true,
		role + chatChunk(`{"content":""}`):                                    true,
		role + "data: [DONE]\n\n":                                             false,
		chatChunk(`{"content":"a"}`) + role:                                   true,
		chatChunk(`{"role":"assistant","content":","}`):                       true,
		chatChunk(`{"role":"assistant","content":"}"}`):                       true,
		chatChunk(`{"role":"assistant","content":"","reasoning":"a"}`):        true,
		chatChunk(`{"role":"assistant","tool_calls":[{"index":0}]}`):          true,
		strings.Replace(role, `reason":null`, `reason":"stop"`, 1):            true,
	} {
		w := newScannerOf(eventStream, chatAPI)
		w.Feed([]byte(stream))
		if !w.Opened() || w.Began() != began {
			t.Errorf("opened %v, began %v after %s", w.Opened(), w.Began(), stream)
		}
	}
}

func TestStreamedTokensCountWhatEachEventCarries(t *testing.T) {
	toolCall := chatChunk(`{"tool_calls":[{"function":{"arguments":"` + strings.Repeat("code", 70) + `"}}]}`)
	for name, c := range map[string]struct {
		stream   string
		reported int64
		want     float64
	}{
		"long words":       {chatStream(30, " something"), 30, 30},
		"a held tool call": {chatStream(30, " the") + toolCall, 100, 100},
		"20 in an event":   {chatStream(30, strings.Repeat(" the", 20)), 600, 600},
		"drafts":           {chatStream(30, " the", " the the the"), 60, 60},
		"hidden reasoning": {chatStream(30, " the"), 900, 30},
	} {
		w := newScannerOf(eventStream, chatAPI)
		w.Feed([]byte(c.stream))
		perEvent, _ := w.TokensPerEvent(c.reported)
		if got := w.StreamedTokens(perEvent); got != c.want {
			t.Errorf("%s: %v tokens, at %v in a short event; want %v", name, got, perEvent, c.want)
		}
	}
}

func TestRepeatsOneTokenNeedsTheSameShortTextThroughout(t *testing.T) {
	for name, c := range map[string]struct {
		stream string
		want   bool
	}{
		"one sign":                 {chatStream(40, "!"), true},
		"varying tokens per event": {chatStream(40, "!", "!!!", "!!"), true},
		"a special token":          {chatStream(40, "<｜begin▁of▁sentence｜>"), true},
		"a short response":         {chatStream(8, "0"), false},
		"a rule above a text":      {chatStream(40, "=") + chatStream(3, "Title"), false},
		"a repeated sentence":      {chatStream(40, "The ships lay in the harbour for a week. "), false},
	} {
		w := newScannerOf(eventStream, chatAPI)
		w.Feed([]byte(c.stream))
		if got := w.RepeatsOneToken(); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
