package answer

import (
	"strings"
	"testing"

	"pgregory.net/rapid"

	"kvca/proxy/request/apierror"
)

// drawEvent writes an event's JSON in one of the forms that the standard for server-sent events
// allows.
func drawEvent(t *rapid.T, data, lineEnd string) string {
	if rapid.Bool().Draw(t, "several lines") {
		data = strings.NewReplacer(`,"`, ",\n\"", `:{`, ":\n{", `}}`, "}\n}").Replace(data)
	}
	prefix := rapid.SampledFrom([]string{"data: ", "data:"}).Draw(t, "prefix")
	return strings.ReplaceAll(prefix+strings.ReplaceAll(data, "\n", "\n"+prefix)+"\n\n", "\n", lineEnd)
}

func TestStreamIsReadInAnyValidFormUnderAnyContentType(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		api := chatAPI
		api.Stream, api.HidesUsage = rapid.Bool().Draw(t, "requested"), rapid.Bool().Draw(t, "hides usage")
		kind := rapid.SampledFrom([]string{eventStream, "Text/Event-Stream", "text/plain", "application/json", ""}).Draw(t, "type")
		lineEnd := rapid.SampledFrom([]string{"\n", "\r\n", "\r"}).Draw(t, "line end")
		before := rapid.SampledFrom([]string{"", byteOrderMark}).Draw(t, "mark") +
			strings.ReplaceAll(rapid.SampledFrom([]string{"", "\n\n", "id: 1\n", "retry: 10\n\n", ": hello\n\n", "data:\n\n"}).Draw(t, "start"), "\n", lineEnd)
		noError := `"error":` + rapid.SampledFrom([]string{"null", "{}", "{ }", `""`, "[]", "0", `{"message":null}`, `{"code":0,"message":"","details":[]}`}).Draw(t, "error")
		for range 3 {
			before += drawEvent(t, `{"model":"m",`+noError+`,"choices":[{"index":0,"delta":{"content":"ab"}}]}`, lineEnd)
		}
		before += drawEvent(t, `{"choices":[{"index":0,"delta":{},"finish_reason":"stop"}]}`, lineEnd)
		usage, done := drawEvent(t, `{"choices":[],`+someUsage+`}`, lineEnd), drawEvent(t, "[DONE]", lineEnd)
		done = strings.ReplaceAll(rapid.SampledFrom([]string{"", "id: 7\n", ": ping\n\n"}).Draw(t, "after the usage"), "\n", lineEnd) + done
		want := before + usage + done
		if api.HidesUsage {
			want = before + done
		}
		got, text, passed := read(api, kind, []byte(before+usage+done), rapid.SliceOfN(rapid.OneOf(rapid.IntRange(1, 4), rapid.IntRange(1, 900)), 1, 5).Draw(t, "sizes"))
		if got != (verdict{usage: Usage{700, 512, 3}}) || text != 6 || string(passed) != want {
			t.Fatalf("got %+v with %d bytes of text, and the client has\n%q, want\n%q", got, text, passed, want)
		}
	})
}

func TestMultilineErrorEventIsWithheldEntirely(t *testing.T) {
	w := newScannerOf(eventStream, chatAPI)
	lines := []string{"data: {\"error\": {\n", "data: \"code\": 400,\n", "data: \"message\": \"no\"}}\n"}
	for _, line := range lines {
		w.Feed([]byte(line))
	}
	if !w.Suspended() || w.withheld != len(strings.Join(lines, "")) || apierror.EngineText(w.ErrorText) != "no" {
		t.Errorf("suspended %t with %d bytes withheld, and the error is %s", w.Suspended(), w.withheld, w.ErrorText)
	}
}

func TestStreamThatEndsBetweenDataLinesIsCutOff(t *testing.T) {
	stream := `data: {"choices":[{"text":"a","finish_reason":"stop"}]}` + "\n\ndata: {\"choices\":[],\n"
	if got, _, passed := read(chatAPI, eventStream, []byte(stream), []int{7}); !got.cutOff || strings.HasSuffix(string(passed), ",\n") {
		t.Errorf("got %+v, and the client has %q", got, passed)
	}
}

func TestFirstBytesDecideWhetherAResponseIsAStream(t *testing.T) {
	const body = `{"choices":[{"text":"a"}],` + someUsage + `}`
	const lastLine = `{"done":true,"prompt_eval_count":700,"prompt_eval_cached_count":512,"eval_count":3}`
	streamed, ollama := chatAPI, API{Style: apierror.Ollama, Native: true, HasText: true, Stream: true}
	streamed.Stream = true
	for name, c := range map[string]struct {
		api        API
		kind, text string
		isStream   bool
	}{
		"JSON behind a byte order mark": {chatAPI, "application/json", byteOrderMark + " " + body, false},
		"JSON labelled as events":       {chatAPI, eventStream, body, false},
		"JSON in place of a stream":     {streamed, "application/json", body, false},
		"JSON lines labelled as JSON":   {ollama, "application/json", `{"response":"a","done":false}` + "\n" + lastLine + "\n", true},
		"indented JSON from Ollama":     {ollama, "application/json", strings.ReplaceAll(lastLine, ",", ",\n"), false},
		"one unterminated line":         {ollama, "", lastLine, false},
	} {
		for _, size := range []int{1, 2, 1000} {
			got, _, passed := read(c.api, c.kind, []byte(c.text), []int{size})
			if got != (verdict{usage: Usage{700, 512, 3}}) || string(passed) != c.text {
				t.Errorf("%s in pieces of %d: got %+v, and the client has %q", name, size, got, passed)
			}
		}
		w := newScannerOf(c.kind, c.api)
		w.Feed([]byte(c.text))
		w.End()
		if w.Events != c.isStream {
			t.Errorf("%s: read as a stream: %t", name, w.Events)
		}
	}
}
