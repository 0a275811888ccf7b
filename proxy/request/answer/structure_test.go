package answer

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"kvca/proxy/request/apierror"
)

var (
	messagesAPI  = API{Style: apierror.Anthropic, KnownEvents: true, HasText: true}
	responsesAPI = API{Style: apierror.Responses, KnownEvents: true, HasText: true}
	nativeAPI    = API{Native: true, HasText: true}
)

// ownWords are the field names and values that have a meaning in a response, and JSON's
// punctuation.
var ownWords = strings.Fields(`usage prompt_tokens input_tokens output_tokens completion_tokens cached_tokens total_tokens cache_read_input_tokens
	timings cache_n prompt_n prompt_eval_count eval_count tokens_evaluated meta_info status cancelled failed error object detail type message response
	response.completed response.created response.failed message_stop stop_reason finish_reason abort choices delta text done stop index id resp_other
	model other sequence_number " \ \" { } [ ] , : ä`)

// anyJSON draws a value that is full of ownWords.
func anyJSON(t *rapid.T, depth int) any {
	word := rapid.OneOf(rapid.SampledFrom(ownWords), rapid.SampledFrom(ownWords), rapid.String())
	switch kind := rapid.IntRange(0, 7).Draw(t, "kind"); {
	case kind == 0:
		return rapid.SampledFrom([]any{nil, true, false, 0, 7, 0.5, make([]int, 40)}).Draw(t, "literal")
	case kind == 1 || depth == 0:
		return word.Draw(t, "string")
	case kind == 2:
		return []any{anyJSON(t, depth-1), anyJSON(t, depth-1)}
	case kind == 3:
		return map[string]any{"usage": map[string]int{"input_tokens": 1, "prompt_tokens": 1, "output_tokens": 0}, "status": "cancelled", "finish_reason": "abort"}
	}
	members := map[string]any{}
	for range rapid.IntRange(0, 3).Draw(t, "members") {
		members[word.Draw(t, "name")] = anyJSON(t, depth-1)
	}
	return members
}

// A template is a response or an event with placeholders. ANY stands for what an engine echoes from
// the request, TEXT for a string, and COUNT for a number.
var placeholder = regexp.MustCompile(`ANY|TEXT|COUNT|LONG`)

// fill replaces the placeholders, and shuffles the fields of each object.
func fill(t *rapid.T, template string) []byte {
	text := placeholder.ReplaceAllStringFunc(template, func(name string) string {
		var value any
		switch name {
		case "ANY":
			value = anyJSON(t, 4)
		case "TEXT":
			value = "a" + strings.Join(rapid.SliceOfN(rapid.SampledFrom(ownWords), 0, 4).Draw(t, "text"), `"`)
		case "LONG":
			value = strings.Repeat(`"usage":\`, rapid.SampledFrom([]int{0, 0, 0, 0, 5000, maxLine / 9}).Draw(t, "length"))
		default:
			value = rapid.IntRange(1, 99_999).Draw(t, "count")
		}
		written, _ := json.Marshal(value)
		return string(written)
	})
	return shuffle(t, []byte(text), rapid.SampledFrom([]string{"", " "}).Draw(t, "space"))
}

func shuffle(t *rapid.T, text []byte, space string) []byte {
	var members map[string]json.RawMessage
	if text[0] != '{' || json.Unmarshal(text, &members) != nil {
		return text
	}
	sorted, _ := json.Marshal(members)
	decoder, written := json.NewDecoder(bytes.NewReader(sorted)), []string{}
	for decoder.Token(); decoder.More(); {
		name, _ := decoder.Token()
		var value json.RawMessage
		decoder.Decode(&value)
		quoted, _ := json.Marshal(name)
		written = append(written, fmt.Sprintf("%s:%s%s", quoted, space, shuffle(t, value, space)))
	}
	return []byte("{" + strings.Join(rapid.Permutation(written).Draw(t, "order"), ","+space) + "}")
}

// verdict is everything that the gateway concludes from a response.
type verdict struct {
	usage                   Usage
	aborted, failed, cutOff bool
	defect                  Defect
	id                      string
}

// decoded is a response as encoding/json reads it.
type decoded struct {
	ID, Status string
	Response   *decoded
	Meta       *decoded `json:"meta_info"`
	Usage      *decoded
	Details    *decoded `json:"prompt_tokens_details"`
	InDetails  *decoded `json:"input_tokens_details"`
	Choices    []decoded
	Reason     any    `json:"finish_reason"`
	Prompt     int64  `json:"prompt_tokens"`
	Input      int64  `json:"input_tokens"`
	Evaluated  int64  `json:"prompt_eval_count"`
	Tokens     int64  `json:"tokens_evaluated"`
	Completion int64  `json:"completion_tokens"`
	Output     int64  `json:"output_tokens"`
	Written    int64  `json:"eval_count"`
	Predicted  int64  `json:"tokens_predicted"`
	Cached     *int64 `json:"cached_tokens"`
}

// addTo adds the response or event to v. Each API uses only one of the names for a count.
func (d *decoded) addTo(v *verdict) {
	if d == nil {
		return
	}
	v.usage.Prompt += d.Prompt + d.Input + d.Evaluated + d.Tokens
	v.usage.Completion += d.Completion + d.Output + d.Written + d.Predicted
	if d.Cached != nil {
		v.usage.Cached = *d.Cached
	}
	if strings.HasPrefix(d.ID, "resp_") {
		v.id = d.ID
	}
	reason, _ := d.Reason.(map[string]any)
	v.aborted = v.aborted || d.Status == "cancelled" || d.Reason == "abort" || reason["type"] == "abort"
	for _, inner := range []*decoded{d.Response, d.Meta, d.Usage, d.Details, d.InDetails} {
		inner.addTo(v)
	}
	for i := range d.Choices {
		d.Choices[i].addTo(v)
	}
}

// anyModel is an engine that treats every different name as a different model.
type anyModel struct{}

func (anyModel) IsOtherModel(asked, answered string) bool { return asked != answered }

// read passes a response through a Reader in pieces of these sizes. passed is what the client gets
// if nothing is withheld permanently.
func read(api API, kind string, answer []byte, sizes []int) (v verdict, text int64, passed []byte) {
	api.Model, api.Engine = "m", anyModel{}
	body := io.NopCloser(&pieces{Reader: bytes.NewReader(answer), sizes: sizes})
	a := NewReader(&http.Response{StatusCode: 200, Header: http.Header{"Content-Type": {kind}}, Body: body}, api)
	defer a.Release()
	for a.Err == nil {
		a.Next()
		if a.Suspended() {
			a.Resume()
		}
		passed = append(passed, a.Take()...)
	}
	usage, _ := a.Usage()
	return verdict{usage, a.Aborted, a.Failed, a.CutOff(), a.Defect, a.ResponseID}, a.textBytes(), passed
}

const (
	chatCounts     = `"usage":{"prompt_tokens":COUNT,"completion_tokens":COUNT,"prompt_tokens_details":{"cached_tokens":COUNT}}`
	responseCounts = `"usage":{"input_tokens":COUNT,"output_tokens":COUNT,"input_tokens_details":{"cached_tokens":COUNT}}`
	repeated       = `"id":"resp_1","model":"m","error":null,"metadata":ANY,"tools":[{"parameters":ANY}],"instructions":LONG,"text":ANY,"reasoning":ANY`
	chatDelta      = `{"model":"m","choices":[{"index":0,"delta":{"content":TEXT},"finish_reason":null}]}`
	ollamaCall     = `"model":"m","message":{"content":TEXT,"tool_calls":[{"function":{"arguments":ANY}}]}`
	sglangCounts   = `"prompt_tokens":COUNT,"completion_tokens":COUNT,"cached_tokens":COUNT,"custom_labels":ANY`
)

// templates have the fields in which each API echoes the request. An event's name follows from its
// type. ENDING stands for the first or the second of endings.
var templates = []struct {
	api     API
	kind    string
	parts   []string
	endings [2]string
}{
	{chatAPI, "", []string{`{"model":"m","choices":[{"message":{"content":TEXT},"stop_reason":ANY,"finish_reason":ENDING}],"kv_transfer_params":ANY,"metadata":ANY,` + chatCounts + `}`}, [2]string{`"stop"`, `"abort"`}},
	{chatAPI, eventStream, []string{chatDelta, chatDelta, `{"choices":[{"delta":{},"finish_reason":ENDING}],"sglext":ANY}`, `{"choices":[],"prompt_text":LONG,` + chatCounts + `}`}, [2]string{`"stop"`, `"abort"`}},
	{responsesAPI, "", []string{`{"status":ENDING,"output":[{"status":"cancelled","content":[{"text":TEXT}]}],` + repeated + `,` + responseCounts + `}`}, [2]string{`"completed"`, `"cancelled"`}},
	{responsesAPI, eventStream, []string{
		`{"type":"response.created","response":{"usage":null,` + repeated + `}}`, `{"type":"response.output_text.delta","delta":TEXT}`,
		`{"type":"response.output_item.done","item":ANY}`, `{"type":"response.completed","response":{` + repeated + `,` + responseCounts + `}}`,
	}, [2]string{}},
	{messagesAPI, "", []string{`{"type":"message","model":"m","stop_reason":"tool_use","content":[{"type":"tool_use","input":ANY}],"usage":{"input_tokens":COUNT,"output_tokens":COUNT}}`}, [2]string{}},
	{messagesAPI, eventStream, []string{
		`{"type":"content_block_start","content_block":{"input":ANY}}`, `{"type":"content_block_delta","delta":{"partial_json":TEXT}}`,
		`{"type":"message_delta","delta":{"stop_reason":"tool_use","stop_sequence":TEXT},"usage":{"input_tokens":COUNT,"output_tokens":COUNT}}`, `{"type":"message_stop"}`,
	}, [2]string{}},
	{API{OneValue: true}, "", []string{`{"model":"m","results":[{"document":ANY}],"usage":{"prompt_tokens":COUNT}}`}, [2]string{}},
	{nativeAPI, "", []string{`{` + ollamaCall + `,"done":true,"prompt_eval_count":COUNT,"eval_count":COUNT}`}, [2]string{}},
	{nativeAPI, "application/x-ndjson", []string{`{` + ollamaCall + `,"done":false}`, `{"done":true,"prompt_eval_count":COUNT,"eval_count":COUNT}`}, [2]string{}},
	{nativeAPI, eventStream, []string{`{"content":TEXT,"stop":false}`, `{"stop":true,"prompt":LONG,"generation_settings":ANY,"tokens_evaluated":COUNT,"tokens_predicted":COUNT}`}, [2]string{}},
	{nativeAPI, "", []string{`{"text":TEXT,"meta_info":{"finish_reason":{"type":ENDING,"matched":ANY},` + sglangCounts + `}}`}, [2]string{`"stop"`, `"abort"`}},
}

func TestVerdictMatchesEncodingJSONForAnyEchoAndReadSize(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		for _, c := range templates {
			ending, hasNames := rapid.SampledFrom(c.endings[:]).Draw(t, "ending"), rapid.Bool().Draw(t, "names")
			want, answer := verdict{usage: Usage{Cached: -1}}, []byte{}
			for _, part := range c.parts {
				text := fill(t, strings.ReplaceAll(part, "ENDING", ending))
				var d struct {
					decoded
					Type string
				}
				if err := json.Unmarshal(text, &d); err != nil {
					t.Fatalf("%v in %s", err, text)
				}
				d.addTo(&want)
				if hasNames && c.kind == eventStream && d.Type != "" {
					answer = fmt.Appendf(answer, "event: %s\n", d.Type)
				}
				answer = fmt.Appendf(answer, map[string]string{"": "%s", eventStream: "data: %s\n\n", "application/x-ndjson": "%s\n"}[c.kind], text)
			}
			want.usage.Cached = min(want.usage.Cached, want.usage.Prompt)
			sizes := rapid.SliceOfN(rapid.OneOf(rapid.IntRange(1, 9), rapid.IntRange(1, 50_000)), 1, 6).Draw(t, "sizes")
			got, _, passed := read(c.api, c.kind, answer, sizes)
			if got != want || !bytes.Equal(passed, answer) {
				t.Fatalf("got %+v and %d bytes, want %+v and %d, of %.3000s", got, len(passed), want, len(answer), answer)
			}
			if c.kind == "" {
				stump := answer[:rapid.IntRange(0, len(answer)-1).Draw(t, "cut")]
				if got, _, _ := read(c.api, c.kind, stump, sizes); got.defect != NotJSON {
					t.Fatalf("got %+v of %.3000s", got, stump)
				}
			}
		}
	})
}

func TestEventThatOnlyResemblesThePreviousOneIsParsedAgain(t *testing.T) {
	event := func(text string) string { return `data: {"choices":[{"text":"` + text + `"}]}` + "\n\n" }
	got, text, _ := read(chatAPI, eventStream, []byte(event("a")+event(`b\"`)+event(`c","finish_reason":"abort`)), []int{1000})
	if !got.aborted || text != 4 {
		t.Errorf("got %+v, with %d bytes of text", got, text)
	}
}

// factsBehind scans the events in order, and returns the scanner's facts after the last one.
func factsBehind(api API, events ...string) facts {
	w := newScannerOf(eventStream, api)
	for _, data := range events {
		w.scanData([]byte(data))
		w.endData()
	}
	return w.facts
}

func FuzzFactsOfAnEventIgnoreTheOneBefore(f *testing.F) {
	const counted = `{"choices":[{"text":"%s"}],"usage":{"prompt_tokens":9,"completion_tokens":%s}}`
	for _, later := range [][2]string{{`b\n`, "12"}, {"", "2"}, {"b", "2.5"}, {"b", "null"}, {"b", "1000000000000"}, {"b", `2,"cached_tokens":1`}} {
		f.Add(fmt.Sprintf(counted, "a", "1"), fmt.Sprintf(counted, later[0], later[1]), uint8(0))
	}
	f.Add(`{"delta":"a","sequence_number":9}`, `{"delta":"bc","sequence_number":10}`, uint8(2))
	f.Add(`{"message":{"content":"a","tool_calls":[{"function":{"arguments":{}}}]}}`, `{"message":{"content":"b","tool_calls":[{"function":{"arguments":7}}]}}`, uint8(7))
	f.Add(`[{"content":"a","tokens_evaluated":1}]`, `[{"content":"b","tokens_evaluated":2}]`, uint8(7))
	f.Fuzz(func(t *testing.T, before, event string, which uint8) {
		api := templates[int(which)%len(templates)].api
		if alone, behind := factsBehind(api, event), factsBehind(api, before, event); event != "[DONE]" && event != "" && !reflect.DeepEqual(alone, behind) {
			t.Errorf("alone %+v, behind the other %+v", alone, behind)
		}
	})
}

func TestBufferedResponseOfAKnownLengthGrowsItsBufferOnce(t *testing.T) {
	text := `{"choices":[{"text":"` + strings.Repeat("a", 300_000) + `"}]}`
	a := NewReader(&http.Response{StatusCode: 200, ContentLength: int64(len(text)), Body: io.NopCloser(strings.NewReader(text))}, chatAPI)
	defer a.Release()
	a.ReadOpening(0)
	a.ReadHeld()
	if !a.CanMove() || cap(a.buf) > len(text)+chunkBytes || string(a.Take()) != text {
		t.Errorf("held back: %t, in a buffer of %d bytes", a.CanMove(), cap(a.buf))
	}
}

func TestFailureCauseIsNotReadFromEchoedFields(t *testing.T) {
	for _, failure := range []string{`{"code":"server_error","message":"lost"}`, "null"} {
		w := newScannerOf(eventStream, responsesAPI)
		w.Feed([]byte("event: response.failed\n" + `data: {"response":{"metadata":{"error":{"code":400}},"instructions":"context length","error":` + failure + "}}\n\n"))
		if !w.Failed || w.Cause != 0 {
			t.Errorf("failed %t with cause %d: %s", w.Failed, w.Cause, w.ErrorText)
		}
	}
}

func FuzzVerdictIgnoresHowTheAnswerIsCut(f *testing.F) {
	values := strings.NewReplacer("ANY", `{"usage":{"input_tokens":1},"a":["\\\"]"]}`, "TEXT", `"a\n\u4e16"`, "LONG", `""`, "COUNT", "17", "ENDING", `"abort"`)
	for i, c := range templates {
		format := map[string]string{"": "%s", eventStream: "data: %s\n\n", "application/x-ndjson": "%s\n"}[c.kind]
		var answer []byte
		for _, part := range c.parts {
			answer = fmt.Appendf(answer, format, values.Replace(part))
		}
		f.Add(answer, uint8(i), uint8(i))
	}
	f.Add([]byte(`{"error":{"code":400,"message":"x"}}`), uint8(0), uint8(2))
	f.Fuzz(func(t *testing.T, answer []byte, which, size uint8) {
		c := templates[int(which)%len(templates)]
		whole, wholeText, _ := read(c.api, c.kind, answer, []int{chunkBytes})
		cut, cutText, _ := read(c.api, c.kind, answer, []int{int(size) + 1})
		isJSON := json.Valid(answer) && bytes.ContainsAny(bytes.TrimSpace(answer)[:1], "{[")
		if isJSON && c.kind == "" && whole.defect == NotJSON {
			t.Error("valid JSON is taken for none")
		}
		// The results may differ in two cases. Resume lets a stream continue after an error at the
		// end of a piece, and a body's first bytes may be too few to show its format.
		isComparable := c.kind == "" && isJSON || c.kind != "" && !whole.aborted && !whole.failed && whole.defect == NoDefect
		if isComparable && (whole != cut || wholeText != cutText) {
			t.Errorf("whole %+v with %d bytes of text, in pieces %+v with %d", whole, wholeText, cut, cutText)
		}
	})
}
