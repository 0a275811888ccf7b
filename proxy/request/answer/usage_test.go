package answer

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"kvca/proxy/request/apierror"
)

func TestBatchCountsAsTheSumOfItsAnswers(t *testing.T) {
	one := func(index, output int) string {
		return fmt.Sprintf(`{"text":"]},\"\\","ids":[1,2],"meta_info":{"prompt_tokens":100,"completion_tokens":%d,"cached_tokens":%d},"index":%d}`, output, 10*index, index)
	}
	for kind, body := range map[string]string{
		"application/json": " [" + strings.Join([]string{one(0, 5), one(1, 6), one(2, 7)}, ",") + "]",
		eventStream:        "data: " + strings.Join([]string{one(2, 1), one(0, 1), one(0, 5), one(1, 1), one(2, 7), one(1, 6)}, "\n\ndata: ") + "\n\n",
	} {
		for _, size := range []int{1, 37, 1 << 20} {
			w := newScannerOf(kind, API{Native: true, HasText: true})
			for piece := range slices.Chunk([]byte(body), size) {
				w.Feed(piece)
			}
			w.End()
			if got, _ := w.Usage(); got != (Usage{300, 30, 18}) || w.Answers() != 3 {
				t.Errorf("%s in pieces of %d: %+v of %d answers", kind, size, got, w.Answers())
			}
		}
	}
}

func TestOutputOfABrokenStreamIsEstimatedUnlessItsCountIsCurrent(t *testing.T) {
	messages := API{Style: apierror.Anthropic, KnownEvents: true, HasText: true}
	begun := "event: message_start\n" + `data: {"message":{"usage":{"input_tokens":9,"output_tokens":1}}}` + "\n\n" +
		strings.Repeat("event: content_block_delta\n"+`data: {"delta":{"text":"two more"}}`+"\n\n", 10)
	for name, c := range map[string]struct {
		api       API
		stream    string
		want      int64
		estimated bool
	}{
		"cut":                  {messages, begun, 20, true},
		"failed":               {messages, begun + "event: error\ndata: {}\n\n", 20, true},
		"cut behind its count": {messages, begun + "event: message_delta\n" + `data: {"usage":{"output_tokens":12}}` + "\n\n", 12, false},
		"counts in each event": {chatAPI, `data: {"choices":[{"text":"a rather long token"}],"usage":{"prompt_tokens":9,"completion_tokens":1}}` + "\n\n", 1, false},
	} {
		w := newScannerOf(eventStream, c.api)
		w.Feed([]byte(c.stream))
		w.End()
		if got, estimated := w.OutputTokens(); got != c.want || estimated != c.estimated {
			t.Errorf("%s: %d tokens, estimated %t", name, got, estimated)
		}
	}
}

func TestOnlyTheUsageEventIsHiddenAtAnyReadSize(t *testing.T) {
	api := chatAPI
	api.HidesUsage = true
	const usage = `data: {"choices": [], "usage": {"prompt_tokens":9,"completion_tokens":3}}` + "\n\n"
	rapid.Check(t, func(t *rapid.T) {
		before := chatStream(3, usage) + rapid.SampledFrom([]string{"", `data: {"choices":[],"sglext":{},"usage":null}` + "\n\n", `data: {"error":{"code":400}}` + "\n\n"}).Draw(t, "before")
		after := rapid.SampledFrom([]string{"", "data: [DONE]\n\n"}).Draw(t, "after")
		lines := strings.NewReplacer("\n", rapid.SampledFrom([]string{"\n", "\r\n"}).Draw(t, "line feed"))
		body := &pieces{Reader: strings.NewReader(lines.Replace(before + usage + after)), sizes: rapid.SliceOfN(rapid.IntRange(1, 2000), 1, 5).Draw(t, "sizes")}
		a := NewReader(&http.Response{StatusCode: 200, Header: http.Header{"Content-Type": {eventStream}}, Body: io.NopCloser(body)}, api)
		defer a.Release()
		var got []byte
		for a.Err == nil {
			a.Next()
			if a.Suspended() {
				a.Resume()
			}
			got = append(got, a.Take()...)
		}
		if u, _ := a.Usage(); string(got) != lines.Replace(before+after) || u != (Usage{9, -1, 3}) {
			t.Fatalf("usage %+v, and the client got %q", u, got)
		}
	})
}

const someUsage = `"usage": {"prompt_tokens":700,"completion_tokens":3,"prompt_tokens_details":{"cached_tokens":512}}`

func TestUsageIsFoundAtAnyPositionAndReadSize(t *testing.T) {
	long := strings.Repeat(`word \"usage\" `, 3000)
	for name, text := range map[string]string{
		"at the end":        `{"text":"` + long + `",` + someUsage + `}`,
		"before a text":     `{` + someUsage + `,"text":"` + long + `"}`,
		"before a null":     `{` + someUsage + `,"text":"` + long + `","other":{"usage":null}}`,
		"behind another":    `{"usage":{"prompt_tokens":1},"text":"` + long + `",` + someUsage + `}`,
		"right behind that": `{"usage":{"prompt_tokens":1},` + someUsage + `}`,
	} {
		t.Run(name, func(t *testing.T) {
			rapid.Check(t, func(t *rapid.T) {
				s := newScannerOf("", chatAPI)
				for rest := []byte(text); len(rest) > 0; {
					n := min(len(rest), rapid.SampledFrom([]int{1, 2, 5, 6, 7, 8, 100, 5000, 40000}).Draw(t, "piece"))
					s.Feed(rest[:n])
					rest = rest[n:]
				}
				s.End()
				if got, _ := s.Usage(); got != (Usage{700, 512, 3}) {
					t.Errorf("found %+v", got)
				}
			})
		})
	}
}

func TestUsageInALongEventIsCounted(t *testing.T) {
	w := newScannerOf(eventStream, API{Style: apierror.Responses, KnownEvents: true})
	text := "event: response.completed\ndata: {\"response\":{\"instructions\":\"" + strings.Repeat("rule ", maxLine/4) + "\"," + someUsage + "}}\n\n"
	for rest := text; rest != ""; {
		n := min(len(rest), chunkBytes)
		w.Feed([]byte(rest[:n]))
		if rest = rest[n:]; rest != "" && w.sawLast {
			t.Fatal("the last event is over before its end")
		}
	}
	w.End()
	if u, ok := w.Usage(); !ok || u != (Usage{700, 512, 3}) || !w.sawLast {
		t.Errorf("found %+v, %v; last event over: %v", u, ok, w.sawLast)
	}
}

func TestEachTokenCountsOnceWhateverNamesTheUsageHas(t *testing.T) {
	const cache = `"cache_read_input_tokens":800,"cache_creation_input_tokens":100`
	for name, c := range map[string]struct {
		api    API
		usage  string
		cached int64
	}{
		"both vendors in a chat":     {chatAPI, `"prompt_tokens":1000,"completion_tokens":50,` + cache, 800},
		"both vendors in a message":  {messagesAPI, `"prompt_tokens":1000,"input_tokens":100,"output_tokens":50,` + cache, 800},
		"both vendors in a response": {responsesAPI, `"input_tokens":1000,"output_tokens":50,` + cache, 800},
		"Anthropic's in a chat":      {chatAPI, `"input_tokens":100,"output_tokens":50,` + cache, 800},
		"Mistral's":                  {chatAPI, `"prompt_tokens":1000,"completion_tokens":50,"num_cached_tokens":800`, 800},
		"DeepSeek's":                 {chatAPI, `"prompt_tokens":1000,"completion_tokens":50,"prompt_cache_hit_tokens":800`, 800},
		"no count of reads":          {messagesAPI, `"input_tokens":100,"cache_creation_input_tokens":900,"output_tokens":50`, -1},
		"a null count of reads":      {messagesAPI, `"input_tokens":100,"cache_creation_input_tokens":900,"cache_read_input_tokens":null,"output_tokens":50`, -1},
		"zeros under the other names": {chatAPI, `"prompt_tokens":1000,"completion_tokens":50,"prompt_tokens_details":{"cached_tokens":800},` +
			`"input_tokens":0,"output_tokens":0,"input_tokens_details":{"cached_tokens":0}`, 800},
	} {
		w := newScannerOf("", c.api)
		w.Feed([]byte(`{"usage":{` + c.usage + `}}`))
		w.End()
		if got, _ := w.Usage(); got != (Usage{1000, c.cached, 50}) {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

func TestTokensWrittenToACacheStayCountedWhenALaterEventOmitsThem(t *testing.T) {
	w := newScannerOf(eventStream, messagesAPI)
	w.Feed([]byte(`data: {"type":"message_start","message":{"usage":{"input_tokens":100,"cache_creation_input_tokens":900}}}` + "\n\n" +
		`data: {"type":"message_delta","usage":{"input_tokens":100,"output_tokens":50}}` + "\n\n"))
	if got, _ := w.Usage(); got != (Usage{1000, -1, 50}) {
		t.Errorf("%+v", got)
	}
}

func TestLaterUsageReplacesOnlyTheCountsThatItHas(t *testing.T) {
	for later, want := range map[string]Usage{
		`"prompt_tokens":0,"completion_tokens":0,"total_tokens":0`: {700, 512, 3},
		`"completion_tokens":5`:                     {700, 512, 5},
		`"prompt_tokens":710,"completion_tokens":2`: {710, 512, 2},
	} {
		w := newScannerOf(eventStream, chatAPI)
		w.Feed([]byte(`data: {"choices":[],` + someUsage + "}\n\n" + `data: {"choices":[],"usage":{` + later + "}}\n\n"))
		if got, _ := w.Usage(); got != want {
			t.Errorf("%s: %+v", later, got)
		}
	}
}
