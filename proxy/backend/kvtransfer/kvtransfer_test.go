package kvtransfer

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"

	"pgregory.net/rapid"

	"kvca/proxy/backend/bodyfilter"
)

func textOf(body string) bodyfilter.Text { return bodyfilter.Text{Data: []byte(body)} }

func TestWhichRequestsCanBeSplit(t *testing.T) {
	for _, c := range []struct {
		path, members string
		nixl, sglang  bool
	}{
		{chatPath, `"n":1,"echo":false,"prompt_logprobs":null,"logprobs":true`, true, true},
		{chatPath, `"n":1,"\u006e":2`, false, false},
		{chatPath, `"prompt_logprobs":0`, false, true},
		{chatPath, `"truncate_prompt_tokens":-1`, false, true},
		{chatPath, `"use_beam_search":true`, false, true},
		{completionsPath, `"prompt":[1,2]`, true, true},
		{completionsPath, `"prompt":[ "a","b"]`, false, true},
		{completionsPath, `"prompt":[[1],[2]]`, false, true},
		{completionsPath, `"prompt":[` + strings.Repeat(`"",`, maxBatch) + `""]`, false, false},
		{completionsPath, `"echo":true,"logprobs":1`, false, false},
		{responsesPath, `"tools":[{"type":"function"}],"truncation":"disabled"`, true, true},
		{responsesPath, `"truncation":"auto"`, false, true},
		{responsesPath, `"tools":[{"type":"mcp"}]`, false, true},
		{responsesPath, `"background":true`, false, false},
		{responsesPath, `"previous_response_id":"resp_1"`, false, false},
		{messagesPath, ``, true, true},
		{generatePath, `"sampling_params":{"n":1,"stop":["n"]}`, false, true},
		{generatePath, `"sampling_params":{"n":2}`, false, false},
		{generatePath, `"sampling_params":[{"n":1},{"n":2}]`, false, false},
		{generatePath, `"return_logprob":true`, false, true},
		{generatePath, `"return_logprob":true,"logprob_start_len":0`, false, false},
		{tokensPath, `"sampling_params":{"n":1,"prompt_logprobs":null,"logprobs":0},"features":null`, true, false},
		{"/v1/embeddings", ``, false, false},
	} {
		body := textOf("{" + c.members + "}")
		if nixl, sglang := VLLMObstacle(c.path, body) == "", SGLangObstacle(c.path, body) == ""; nixl != c.nixl || sglang != c.sglang {
			t.Errorf("%s %.80s: NIXL %t, SGLang %t", c.path, body.Data, nixl, sglang)
		}
	}
}

func TestPrefillRequestAsksForOneToken(t *testing.T) {
	got, err := NIXL{ID: "x"}.PrefillBody(chatPath, textOf(`{"seed":1.50,"stream":true,"stream_options":{},"stop":["a"],"min_tokens":3,"max_completion_tokens":9}`))
	want := `{"seed":1.50,"kv_transfer_params":` + fmt.Sprintf(keepBlocks, "x") + `,"stream":false,"max_tokens":1,"ignore_eos":true,"max_completion_tokens":1}`
	if string(got.Data) != want {
		t.Errorf("got %s, %v", got.Data, err)
	}
}

func TestObstacleReportsThePathOrField(t *testing.T) {
	for _, c := range []struct{ path, members, want string }{
		{"/skyrl/v1/generate", ``, "the path /skyrl/v1/generate"},
		{chatPath, `"n":1,"best_of":2`, "the field best_of"},
		{chatPath, `"n":`, "a body that is not valid JSON"},
		{responsesPath, `"previous_response_id":"secret"`, "the field previous_response_id"},
		{tokensPath, `"sampling_params":{"n":2}`, "the field sampling_params.n"},
		{tokensPath, `"sampling_params":{"prompt_logprobs":0}`, "the field sampling_params.prompt_logprobs"},
		{tokensPath, `"sampling_params":{"skip_reading_prefix_cache":true}`, "the field sampling_params.skip_reading_prefix_cache"},
		{tokensPath, `"sampling_params":{},"features":{}`, "the field features"},
		{tokensPath, `"sampling_params":{},"content_parts":[]`, "the field content_parts"},
		{tokensPath, `"sampling_params":{},"sampling_params":{"n":2}`, "the field sampling_params, which is not one object"},
		{tokensPath, `"sampling_params":[]`, "the field sampling_params, which is not one object"},
		{tokensPath, ``, "the field sampling_params, which is not one object"},
	} {
		if got := VLLMObstacle(c.path, textOf("{"+c.members+"}")); got != c.want {
			t.Errorf("%s %s: got %q, want %q", c.path, c.members, got, c.want)
		}
	}
}

func TestPrefillRequestWithTokenIDsHasItsLimitInSamplingParams(t *testing.T) {
	got, err := NIXL{ID: "x"}.PrefillBody(tokensPath, textOf(`{"stream":true,"sampling_params":{"max_tokens":9,"top_p":0.50,"min_tokens":3,"stop_token_ids":[7]},"token_ids":[1]}`))
	want := `{"token_ids":[1],"kv_transfer_params":` + fmt.Sprintf(keepBlocks, "x") + `,"stream":false,"sampling_params":{"top_p":0.50,"max_tokens":1,"ignore_eos":true}}`
	if string(got.Data) != want {
		t.Errorf("got %s, %v", got.Data, err)
	}
}

func TestMooncakeHasParamsOnlyAfterAPrefillThatKeptItsBlocks(t *testing.T) {
	for _, c := range []struct {
		path, answer string
		kept         bool
	}{
		{tokensPath, `{"choices":[{"finish_reason":"length"}]}`, true},
		{chatPath, `{"choices":[{"finish_reason":"tool_calls"}]}`, true},
		{chatPath, `{"choices":[{"finish_reason":"abort"}]}`, false},
		{chatPath, `{"choices":[`, false},
		{responsesPath, `{"status":"incomplete"}`, true},
		{responsesPath, `{"status":"cancelled"}`, false},
		{messagesPath, `{"stop_reason":"max_tokens"}`, true},
		{messagesPath, `{"stop_reason":"end_turn"}`, false},
	} {
		if _, err := (Mooncake{}).Params(c.path, []byte(c.answer)); (err == nil) != c.kept {
			t.Errorf("%s %s: %v", c.path, c.answer, err)
		}
	}
}

const someParams = `{"do_remote_prefill":true, "remote_request_id":"r","remote_engine_id":"e","remote_host":"h","remote_port":5600,"remote_block_ids":[[4]],"new":0.12345678901234567890}`

func TestOnlyCompleteParamsAreForwardedUnchanged(t *testing.T) {
	answer := `{"id":1,"kv_transfer_params":` + someParams + `}`
	p, err := (NIXL{}).Params(chatPath, []byte(answer))
	if got, _ := p.DecodeBody(textOf(`{"kv_transfer_params":null,"id":1}`)); string(got.Data) != answer {
		t.Errorf("got %s, %v", got.Data, err)
	}
	wrong := []string{"", answer[:len(answer)-1], `{"kv_transfer_params":null}`, `{"choices":` + answer + `}`}
	for _, name := range []string{"do_remote_prefill", "remote_request_id", "remote_engine_id", "remote_host", "remote_port", "remote_block_ids"} {
		wrong = append(wrong, strings.Replace(answer, name, "other", 1))
	}
	for _, blocks := range []string{`[ ]`, `null`, `"4"`, `[4],"remote_block_ids":[]`} {
		wrong = append(wrong, strings.Replace(answer, "[[4]]", blocks, 1))
	}
	for _, text := range wrong {
		if _, err := (NIXL{}).Params(chatPath, []byte(text)); err == nil {
			t.Errorf("accepted %s", text)
		}
	}
}

func TestEachPromptOfABatchHasABootstrapRoom(t *testing.T) {
	body, _ := Room{Host: "h", Port: 8998}.Body(textOf(`{"text":["a","b"]}`))
	var got struct {
		Rooms []int64 `json:"bootstrap_room"`
	}
	err := json.Unmarshal(body.Data, &got)
	if len(got.Rooms) != 2 || got.Rooms[0] == got.Rooms[1] || !strings.Contains(string(body.Data), `"bootstrap_host":["h","h"],"bootstrap_port":[8998,8998]`) {
		t.Errorf("got %s, %v", body.Data, err)
	}
}

func TestTransferFieldsAreStrippedWhereverEnginesReadThem(t *testing.T) {
	for body, want := range map[string]string{
		`{"a":1,"kv_transfer_p\u0061rams":{},"kv_transfer_params":null}`:                          `{"a":1}`,
		`{"sampling_params":{"n":2,"extra_args":{"kv_transfer_params":{}}},"vllm_xargs":{"a":1}}`: `{"sampling_params":{"n":2,"extra_args":{}},"vllm_xargs":{"a":1}}`,
		`{"metadata":{"bootstrap_room":1}}`:                                                       `{"metadata":{"bootstrap_room":1}}`,
		`{"a":NaN,"kv_transfer_params":{}}`:                                                       ``,
	} {
		got := bodyfilter.Draft{Text: textOf(body)}
		if err := StripFields(&got); err == nil && string(got.Data) != want || (err != nil) != (want == "") {
			t.Errorf("%s became %s, %v", body, got.Data, err)
		}
	}
}

func redacted(r io.Reader) string {
	resp := &http.Response{Body: io.NopCloser(r)}
	Redact(resp)
	text, _ := io.ReadAll(resp.Body)
	return string(text)
}

func TestAnEventIsRedactedWithoutWaitingForTheNext(t *testing.T) {
	event := ": \"\n\ndata: " + `{"a": 1, "kv_transfer_params" : ` + someParams + "}\n\n"
	resp := &http.Response{Body: io.NopCloser(strings.NewReader(event))}
	Redact(resp)
	buf := make([]byte, 1024)
	if n, _ := resp.Body.Read(buf); string(buf[:n]) != ": \"\n\ndata: {\"a\": 1}\n\n" {
		t.Errorf("got %q", buf[:n])
	}
}

// deleteParams does to a decoded value what Redact does to its text.
func deleteParams(value any, depth int) {
	if depth > paramsDepth {
		return
	}
	switch v := value.(type) {
	case []any:
		for _, element := range v {
			deleteParams(element, depth+1)
		}
	case map[string]any:
		if _, isObject := v[paramsField].(map[string]any); isObject {
			delete(v, paramsField)
		}
		for _, member := range v {
			deleteParams(member, depth+1)
		}
	}
}

func FuzzRedact(f *testing.F) {
	for _, shape := range []string{`{P}`, `{P,"z":1}`, `{"a":"\\",P,"z":{P}}`, `{"content":[{"input":{P}}]}`, `{"kv_transfer_params":null}`, `{"kv_transfer_params":{"a":"}"}}`} {
		f.Add(strings.ReplaceAll(shape, "P", `"kv_transfer_params":`+someParams))
	}
	f.Fuzz(func(t *testing.T, text string) {
		if got := redacted(strings.NewReader(text)); got != text && !strings.Contains(text, paramsField) {
			t.Fatalf("%q became %q", text, got)
		}
		var want, got any
		if json.Unmarshal([]byte(text), &want) != nil {
			return
		}
		written, _ := json.Marshal(want) // like an engine: no duplicate or escaped names
		deleteParams(want, 1)
		out := redacted(iotest.OneByteReader(strings.NewReader(string(written))))
		if err := json.Unmarshal([]byte(out), &got); err != nil || !reflect.DeepEqual(got, want) {
			t.Fatalf("%s became %s", written, out)
		}
	})
}

func TestRedactingInPiecesEqualsRedactingEachByte(t *testing.T) {
	pieces := rapid.SampledFrom([]string{"{", "}", "[", "]", ",", `"`, `\`, " ", "\n", "a", `"a":`, `"` + paramsField + `"`, ":", "," + paramsOpening})
	rapid.Check(t, func(t *rapid.T) {
		text := "{" + strings.Join(rapid.SliceOfN(pieces, 0, 40).Draw(t, "pieces"), "")
		var want redactor
		for _, c := range []byte(text) {
			want.filter(c)
		}
		want.flush()
		cut := rapid.IntRange(0, len(text)).Draw(t, "cut")
		if got := redacted(iotest.DataErrReader(io.MultiReader(strings.NewReader(text[:cut]), strings.NewReader(text[cut:])))); got != want.out.String() {
			t.Fatalf("%q became %q, want %q", text, got, want.out.String())
		}
	})
}

func BenchmarkRedact(b *testing.B) {
	answer := `{"choices":[` + strings.Repeat(`{"token":"a\"","logprob":-0.25,"bytes":[97,34]},`, 8000) + `{}],"kv_transfer_params":` + someParams + `}`
	b.SetBytes(int64(len(answer)))
	b.ReportAllocs()
	for b.Loop() {
		resp := &http.Response{Body: io.NopCloser(strings.NewReader(answer))}
		Redact(resp)
		if _, err := io.Copy(io.Discard, resp.Body); err != nil {
			b.Fatal(err)
		}
	}
}

func TestBootstrapRoomMapsToThePrefillEnginesRank(t *testing.T) {
	rooms := map[int64]bool{}
	for range 50 {
		body, err := Room{Host: "h", Port: 1, Rank: 2, Ranks: 3}.Body(textOf(`{"text":"a"}`))
		var leg struct {
			Room int64 `json:"bootstrap_room"`
		}
		if err != nil || json.Unmarshal(body.Data, &leg) != nil || leg.Room%3 != 2 || rooms[leg.Room] {
			t.Fatalf("%s, %v: want a new room with the remainder 2", body.Data, err)
		}
		rooms[leg.Room] = true
	}
}

func TestSGLangSplitsNoRequestForRoutedExperts(t *testing.T) {
	for value, want := range map[string]string{"true": "the field return_routed_experts", "false": "", "null": ""} {
		if got := SGLangObstacle("/generate", textOf(`{"text":"hi","return_routed_experts":`+value+`}`)); got != want {
			t.Errorf("with %s the obstacle is %q, want %q", value, got, want)
		}
	}
}
