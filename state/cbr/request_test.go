package cbr

import (
	"errors"
	"io"
	"strings"
	"testing"
)

func TestEndpointsByPath(t *testing.T) {
	for path, want := range map[string]Endpoint{
		"/v1/chat/completions": Chat, "/v1/completions": Completions, "/v1/responses": Responses, "/v1/messages": Messages,
		"/api/chat": OllamaChat, "/api/generate": OllamaGenerate, "/generate": Generate, "/completion": Complete,
		"/tokenize": Other, "/v1/embeddings": Other, "/v1/rerank": Other, "/v1/score": Other, "": Other, "other": Other, "/v1/chat/completions/": Other,
	} {
		if got := EndpointOf(path); got != want {
			t.Errorf("EndpointOf(%q) = %v, want %v", path, got, want)
		} else if want != Other && got.String() != path {
			t.Errorf("String() = %q, want %q", got, path)
		}
	}
	if got := Endpoint(200).String(); got != Other.String() {
		t.Errorf("an unknown endpoint is called %q", got)
	}
}

func TestPhase(t *testing.T) {
	input := func(items string) string { return `{"model":"m","input":[` + items + `]}` }
	for _, c := range []struct {
		ep   Endpoint
		body string
		want Phase
	}{
		{Chat, withMessages(``), Bootstrap},
		{Chat, `{"model":"m"}`, Bootstrap},
		{Chat, withMessages(`{"role":"system"},{"role":"developer"},{"role":"user"}`), Bootstrap},
		{Chat, withMessages(`{"role":"user"},{"role":"assistant"}`), FollowUp},
		{Chat, withMessages(`{"role":"tool"}`), FollowUp},
		{Chat, withMessages(`{"role":"function"},{"role":"user"}`), FollowUp},
		{Chat, withMessages(`{"role":"assistant","role":"user"}`), Bootstrap},
		{Chat, withMessages(`{"role":"user","role":"\u0061ssistant"}`), FollowUp},
		{Chat, withMessages(`{"role":"Assistant"},{"role":1},"assistant",{"x":{"role":"assistant"}}`), Bootstrap},
		{Chat, withMessages(`{"role":"user","content":[{"type":"tool_result"}]}`), Bootstrap},
		{Chat, `{"model":"m","messages":[{"role":"assistant"}],"messages":[]}`, Bootstrap},
		{Chat, `{"model":"m","messages":[{"role":"assistant"}],"messages":null}`, Bootstrap},
		{Chat, `{"model":"m","messages":[{"role":"assistant"}],"messages":"x"}`, Bootstrap},
		{Chat, `{"model":"m","messages":[],"input":[{"role":"assistant"}],"tools":[{"role":"assistant"}]}`, Bootstrap},
		{Chat, `{"model":"m","messages":[],"previous_response_id":"x"}`, Bootstrap},
		{Messages, withMessages(`{"role":"user","content":"x"}`), Bootstrap},
		{Messages, withMessages(`{"role":"assistant","content":"x"}`), FollowUp},
		{Messages, withMessages(`{"role":"user","content":[{"type":"text"},{"type":"tool_result","content":"x"}]}`), FollowUp},
		{Messages, withMessages(`{"role":"user","content":[{"type":"tool_result"}],"content":"x"}`), Bootstrap},
		{Messages, `{"model":"m","system":[{"type":"tool_result"}],"messages":[{"role":"user"}]}`, Bootstrap},
		{Completions, `{"model":"m","prompt":"x"}`, FollowUp},
		{Completions, `{"model":"m"}`, FollowUp},
		{OllamaGenerate, `{"model":"m","prompt":"x"}`, FollowUp},
		{Generate, `{"model":"m","inputs":"x"}`, FollowUp},
		{Complete, `{"model":"m","prompt":"x"}`, FollowUp},
		{OllamaChat, withMessages(`{"role":"user","content":"x"}`), Bootstrap},
		{OllamaChat, withMessages(`{"role":"assistant","content":"x"}`), FollowUp},
		{Responses, `{"model":"m","input":"x"}`, Bootstrap},
		{Responses, input(`{"role":"user"},{"type":"message","role":"system"}`), Bootstrap},
		{Responses, input(`{"role":"assistant"}`), FollowUp},
		{Responses, input(`{"type":"function_call_output"}`), FollowUp},
		{Responses, input(`{"type":"function_call"}`), FollowUp},
		{Responses, input(`{"type":"reasoning"}`), FollowUp},
		{Responses, input(`{"type":"mcp_call"}`), FollowUp},
		{Responses, input(`{"type":"computer_call_output"}`), FollowUp},
		{Responses, `{"model":"m","input":"x","previous_response_id":"r"}`, FollowUp},
		{Responses, `{"model":"m","input":"x","previous_response_id":""}`, Bootstrap},
		{Responses, `{"model":"m","input":"x","previous_response_id":null}`, Bootstrap},
		{Other, withMessages(`{"role":"assistant"}`), Bootstrap},
	} {
		if _, req := encoded(t, c.ep, c.body, nil); req.Phase != c.want {
			t.Errorf("%s %s: %s, want %s", c.ep, c.body, req.Phase, c.want)
		}
	}
}

func TestRequestReportsWhatTheBodyAsksFor(t *testing.T) {
	type asked struct{ stream, usage, skips bool }
	for fields, want := range map[string]asked{
		``:                {},
		`,"stream":true`:  {stream: true},
		`,"stream":false`: {},
		`,"stream":null`:  {},
		`,"stream":"x"`:   {},
		`,"stream":true,"stream_options":{"x":{"include_usage":false},"include_usage":true}`: {stream: true, usage: true},
		`,"stream_options":{"include_usage":false}`:                                          {},
		`,"stream_options":{"x":{"include_usage":true}}`:                                     {},
		`,"stream_options":{"include_usage":true,"include_usage":false}`:                     {},
		`,"stream_options":[]`:              {},
		`,"stream_options":{}`:              {},
		`,"prompt_logprobs":0`:              {skips: true},
		`,"prompt_logprobs":5`:              {skips: true},
		`,"prompt_logprobs":null`:           {},
		`,"prompt_logprobs":false`:          {},
		`,"echo":true`:                      {},
		`,"echo":true,"logprobs":1`:         {skips: true},
		`,"logprobs":true,"echo":true`:      {skips: true},
		`,"top_logprobs":2,"echo":true`:     {skips: true},
		`,"logprobs":1,"echo":false`:        {},
		`,"logprobs":false,"echo":true`:     {},
		`,"echo":true,"logprobs":null`:      {},
		`,"logprobs":true,"top_logprobs":1`: {},
	} {
		for _, ep := range append([]Endpoint{Other}, everyEndpoint...) {
			_, req := encoded(t, ep, chatWith(fields), nil)
			if got := (asked{req.Stream, req.IncludeUsage, req.SkipsCache}); got != want {
				t.Errorf("%s %s: %+v, want %+v", ep, fields, got, want)
			}
		}
	}
}

func TestPreviousResponseIsNamed(t *testing.T) {
	for body, want := range map[string]string{
		`{"model":"m","previous_response_id":"resp_\u0031"}`:                   "resp_1",
		`{"model":"m","previous_response_id":7}`:                               "",
		`{"model":"m","previous_response_id":"a","previous_response_id":"b"}`:  "b",
		`{"model":"m","previous_response_id":"a","previous_response_id":null}`: "",
		`{"model":"m","metadata":{"previous_response_id":"a"}}`:                "",
	} {
		if _, req := encoded(t, Responses, body, nil); req.PreviousResponseID != want {
			t.Errorf("%s: %q, want %q", body, req.PreviousResponseID, want)
		}
	}
}

// Requests to an engine's native endpoints may omit the model. The resolver then supplies it.
func TestAnEnginesOwnEndpointMayNameNoModel(t *testing.T) {
	only := func(name string) (string, *Rules, error) { return "only" + name, nil, nil }
	for ep, body := range map[Endpoint]string{
		OllamaChat: `{"messages":[]}`, OllamaGenerate: `{"prompt":"x","model":null}`, Generate: `{"inputs":"x"}`, Complete: `{"prompt":[1,2],"model":""}`,
	} {
		req, err := New().Encode(ep, []byte(body), only, io.Discard)
		if err != nil || req.Model != "only" || req.ClientModel != "" {
			t.Errorf("%s: %+v, %v", ep, req, err)
		}
	}
	for _, ep := range []Endpoint{Other, Chat, Completions, Responses, Messages} {
		if _, err := New().Encode(ep, []byte(`{"prompt":"x"}`), only, io.Discard); err == nil {
			t.Errorf("%s takes a body without a model", ep)
		}
	}
}

func TestModelIsResolvedAndItsPlaceKept(t *testing.T) {
	const body = `{"model":"x","model" : "ali\u0061s","messages":[]}`
	rules, err := Compile(Options{Out: []string{"y"}})
	if err != nil {
		t.Fatal(err)
	}
	asked := ""
	resolve := func(model string) (string, *Rules, error) { asked = model; return "real", rules, nil }
	var h countingWriter
	req, err := New().Encode(Chat, []byte(body), resolve, &h)
	if err != nil {
		t.Fatal(err)
	}
	if asked != "alias" || req.ClientModel != "alias" || req.Model != "real" {
		t.Errorf("asked for %q, request %+v", asked, req)
	}
	if got := body[req.ModelSpan[0]:req.ModelSpan[1]]; got != `"ali\u0061s"` {
		t.Errorf("the span holds %s", got)
	}
	if want := cbrOf(t, Chat, `{"model":"real","messages":[]}`); req.Bytes != int64(len(want)) {
		t.Errorf("%d bytes, want the bytes of the real model: %d", req.Bytes, len(want))
	}
}

func TestAliasesOfAModelShareAChain(t *testing.T) {
	var out writerOf
	resolve := func(string) (string, *Rules, error) { return "real", nil, nil }
	if _, err := New().Encode(Chat, []byte(`{"model":"alias","messages":[]}`), resolve, &out); err != nil {
		t.Fatal(err)
	}
	if want := cbrOf(t, Chat, `{"model":"real","messages":[]}`); string(out) != want {
		t.Errorf("got %q, want %q", out, want)
	}
}

func TestResolveErrorComesBackAsItIs(t *testing.T) {
	unknown := errors.New("unknown model")
	req, err := New().Encode(Chat, []byte(`{"model":"nope","messages":7}`), func(string) (string, *Rules, error) { return "", nil, unknown }, io.Discard)
	if err != unknown || req.ClientModel != "nope" {
		t.Errorf("got %v of %+v", err, req)
	}
}

func TestWriterErrorComesBackAsItIs(t *testing.T) {
	full := errors.New("full")
	for room := range 6 {
		if _, err := New().Encode(Chat, []byte(chatWith(`,"a":1,"b":2`)), nil, &failingWriter{room, full}); (err == full) != (room < 4) {
			t.Errorf("room for %d writes: %v", room, err)
		}
	}
}

func TestOtherEndpointsHaveNoCBR(t *testing.T) {
	got, req := encoded(t, Other, `{"model":"m","input":["a",{"b":1}],"stream":true}`, nil)
	if got != "" || req.Model != "m" || !req.Stream || req.Endpoint != Other {
		t.Errorf("%q was written for %+v", got, req)
	}
}

func TestEncoderForgetsTheRequestBefore(t *testing.T) {
	e := New()
	var first, again writerOf
	body := []byte(`{"model":"m","input":[{"role":"user","content":"a"}]}`)
	want, err := e.Encode(Responses, body, nil, &first)
	if err != nil {
		t.Fatal(err)
	}
	for _, other := range []string{
		`{"model":"n","truncate_prompt_tokens":-1,"stream":true,"previous_response_id":"x","input":[{"role":"assistant","content":"a"}]}`,
		`{"model":"n","input":[[[[[`, `{"a":1,"a":{"b":`, ``, `{"input":[{"type":"reasoning"}]}`,
	} {
		_, _ = e.Encode(Responses, []byte(other), nil, io.Discard)
		again = again[:0]
		got, err := e.Encode(Responses, body, nil, &again)
		if err != nil || got != want || string(again) != string(first) {
			t.Errorf("after %s: %+v, %v, %q", other, got, err, again)
		}
	}
}

type writerOf []byte

func (w *writerOf) Write(p []byte) (int, error) { *w = append(*w, p...); return len(p), nil }

type countingWriter int64

func (w *countingWriter) Write(p []byte) (int, error) {
	*w += countingWriter(len(p))
	return len(p), nil
}

type failingWriter struct {
	room int
	err  error
}

func (w *failingWriter) Write(p []byte) (int, error) {
	if w.room == 0 {
		return 0, w.err
	}
	w.room--
	return len(p), nil
}

func TestUserMessageAfterToolsEndsToolLoop(t *testing.T) {
	const (
		user, assistant, tool = `{"role":"user"},`, `{"role":"assistant"},`, `{"role":"tool"},`
		result                = `{"role":"user","content":[{"type":"tool_result"}]},`
	)
	for _, c := range []struct {
		ep       Endpoint
		messages string
		want     bool
	}{
		{Chat, user + assistant + user, false},
		{Chat, user + assistant + tool, false},
		{Chat, user + assistant + tool + assistant + user, true},
		{Chat, user + assistant + tool + assistant + user + user, true},
		{Chat, user + assistant + tool + assistant + user + assistant + user, false},
		{Messages, user + assistant + result + assistant + result, false},
		{Messages, user + assistant + result + assistant + user, true},
		{Responses, user + `{"type":"function_call"},{"type":"function_call_output"},` + assistant + user, true},
	} {
		list := c.messages[:len(c.messages)-1]
		body := withMessages(list)
		if c.ep == Responses {
			body = `{"model":"m","input":[` + list + `]}`
		}
		if _, req := encoded(t, c.ep, body, nil); req.EndsToolLoop != c.want {
			t.Errorf("%v %s: %v, want %v", c.ep, list, req.EndsToolLoop, c.want)
		}
	}
}

func TestRequestThatForbidsOrNamesAToolNarrowsTools(t *testing.T) {
	const followUp, tools = `"messages":[{"role":"user"},{"role":"assistant"},{"role":"user"}],`, `"tools":[{"name":"a"}],`
	for fields, want := range map[string]bool{
		followUp + tools + `"tool_choice":"none"`:                                      true,
		followUp + tools + `"tool_choice":{"function":{"name":"a"},"type":"function"}`: true,
		followUp + tools + `"tool_choice":{"type":"tool","name":"a"}`:                  true,
		followUp + tools + `"tool_choice":{"type":"any"}`:                              false,
		followUp + tools + `"tool_choice":"required"`:                                  false,
		followUp + tools + `"tool_choice":null`:                                        false,
		followUp + `"tools":[],"tool_choice":"none"`:                                   false,
		`"messages":[{"role":"user"}],` + tools + `"tool_choice":"none"`:               true,
	} {
		for _, ep := range []Endpoint{Chat, Messages} {
			if _, req := encoded(t, ep, `{"model":"m",`+fields+`}`, nil); req.NarrowsTools != want {
				t.Errorf("%v %s: %v, want %v", ep, fields, req.NarrowsTools, want)
			}
		}
	}
}

func TestOutputLimitAndChoicesAreRead(t *testing.T) {
	for _, c := range []struct {
		ep             Endpoint
		fields         string
		limit, choices int64
	}{
		{Chat, `"messages":[]`, 0, 0},
		{Chat, `"max_tokens":300,"n":1`, 300, 0},
		{Chat, `"max_tokens":7,"max_completion_tokens":1.2e3,"n":10`, 1200, 10},
		{Chat, `"max_tokens":9,"max_tokens":null`, 0, 0},
		{Chat, `"max_tokens":"9","n":-2`, 0, 0},
		{Chat, `"max_tokens":1e400,"n":1e99999999999999999999`, 0, 0},
		{Responses, `"max_output_tokens":64`, 64, 0},
		{Completions, `"prompt":["a","b",[1,2]],"n":2`, 0, 6},
		{Completions, `"prompt":[1,2,3]`, 0, 0},
		{Completions, `"prompt":["a","b"],"prompt":"a"`, 0, 0},
		{Complete, `"n_predict":128`, 128, 0},
		{Complete, `"n_predict":-1`, 0, 0},
		{OllamaChat, `"options":{"seed":1,"num_predict":50.0}`, 50, 0},
		{Generate, `"parameters":{"max_new_tokens":20}`, 20, 0},
		{Generate, `"sampling_params":{"max_new_tokens":30}`, 30, 0},
		{TokenIDs, `"sampling_params":{"max_tokens":40,"n":4}`, 40, 4},
		{Other, `"messages":[[{"role":"user"}],[]],"max_tokens":5`, 5, 2},
	} {
		_, req := encoded(t, c.ep, `{"model":"m",`+c.fields+`}`, nil)
		if req.MaxOutputTokens != c.limit || req.Choices != c.choices {
			t.Errorf("%v %s: limit %d and %d choices, want %d and %d", c.ep, c.fields, req.MaxOutputTokens, req.Choices, c.limit, c.choices)
		}
	}
}

func TestPromptIsPartialWhereTheEngineAddsText(t *testing.T) {
	for _, c := range []struct {
		ep     Endpoint
		fields string
		want   bool
	}{
		{Responses, `"input":"hi","previous_response_id":null,"conversation":""`, false},
		{Responses, `"previous_response_id":"resp_1"`, true},
		{Responses, `"conversation":{"id":"conv_1"}`, true},
		{Responses, `"prompt":{"id":"pmpt_1"}`, true},
		{Responses, `"input":[{"type":"item_reference","id":"msg_1"},{"role":"user"}]`, true},
		{OllamaGenerate, `"prompt":"hi","context":[1]`, true},
		{OllamaGenerate, `"prompt":"hi","context":[]`, false},
		{Generate, `"session_params":{"id":"s"}`, true},
		{Completions, `"prompt_embeds":"AAAA"`, true},
		{Chat, `"conversation":"c","context":[1]`, false},
	} {
		if _, req := encoded(t, c.ep, `{"model":"m",`+c.fields+`}`, nil); req.PartialPrompt != c.want || req.StoredHistory != (c.want && c.ep != Completions) {
			t.Errorf("%v %s: partial is %v, and stored %v", c.ep, c.fields, req.PartialPrompt, req.StoredHistory)
		}
	}
}

func TestMediaHaveTheirFixedRateWithoutACBR(t *testing.T) {
	for fields, tokens := range map[string]int64{
		`"messages":[{"content":[{"type":"image_url","image_url":{"url":"DATA"}}]}]`:         1024,
		`"documents":{"content":[{"image_url":{"url":"https://x/1"}},{"video_url":"DATA"}]}`: 1024 + 4096,
		`"messages":[[{"content":[{"input_audio":{"data":"DATA","format":"wav"}}]}]]`:        512,
		`"input":[{"text":"a"},{"image":"DATA"}]`:                                            1024,

		`"images":["DATA","DATA"]`:                 2048,
		`"audio":[0.1,0.2,0.3]`:                    512,
		`"ref_audio":"data:audio/wav;base64,DATA"`: 512,

		`"input":["data:application/pdf;base64,DATA",{"file":{"file_data":"DATA"}}]`:  4096,
		`"input":"data:image/png is a type DATA","images":[],"audio":false,"video":3`: 0,
		`"documents":[{"document":"DATA"}],"input":[1,2]`:                             0,
	} {
		_, req := encoded(t, Other, `{"model":"m",`+strings.ReplaceAll(fields, "DATA", strings.Repeat("A", 100_000))+`}`, nil)
		if text := req.BytesWithMedia - tokens*bytesPerToken; req.Media != (tokens > 0) || text < 0 || text > 100 {
			t.Errorf("%s: media %v, %d bytes; want %d tokens and a little text", fields, req.Media, req.BytesWithMedia, tokens)
		}
	}
	_, req := encoded(t, Other, `{"model":"m","query":"`+strings.Repeat("q", 9000)+`","image":"x"}`, nil)
	if req.BytesWithMedia < 9000+ImageBytes {
		t.Errorf("%d bytes lack the text beside the image", req.BytesWithMedia)
	}
}

func TestInputsAreCounted(t *testing.T) {
	for fields, want := range map[string]int64{
		`"input":["a","b","c"]`: 3, `"input":[[1,2],[3]]`: 2, `"input":[1,2,3]`: 0, `"input":"a"`: 0, `"input":[]`: 0, `"documents":["a",{"text":"b"}]`: 2,
	} {
		if _, req := encoded(t, Other, `{"model":"m",`+fields+`}`, nil); req.Inputs != want {
			t.Errorf("%s: %d inputs, want %d", fields, req.Inputs, want)
		}
	}
}

func TestUnknownFieldsComeAfterTheLastMessage(t *testing.T) {
	for _, ep := range []Endpoint{Chat, Completions, Responses, Messages} {
		with := func(fields string) string {
			body := chatWith(`,"prompt":"p","input":"i"` + fields)
			return cbrOf(t, ep, body)
		}
		plain, one, other := with(""), with(`,"safeguards":["a"]`), with(`,"safeguards":["a","b"],"zz":1`)
		if plain != promptOf(one) || plain != promptOf(other) {
			t.Errorf("%s: unknown fields change what comes before them:\n%q\n%q\n%q", ep, plain, one, other)
		}
		if one == plain || one == other || len(one) != len(other) {
			t.Errorf("%s: unknown fields are not told apart by one digest: %q, %q", ep, one, other)
		}
	}
	wantSame(t, Chat, chatWith(`,"b":1,"a":2`), chatWith(`,"a":2.0,"b":1e0`))
}

func TestRenderedFieldsComeBeforeTheMessages(t *testing.T) {
	for _, name := range strings.Fields(`tools functions function_call documents
		chat_template chat_template_kwargs reasoning_effort reasoning add_generation_prompt continue_final_message add_special_tokens
		truncate_prompt_tokens truncation_side media_io_kwargs mm_processor_kwargs cache_salt extra_key lora_path input_ids verbosity
		modalities thinking output_config text truncation prompt previous_response_id`) {
		for _, ep := range []Endpoint{Chat, Messages} {
			cbr := cbrOf(t, ep, chatWith(`,"`+name+`":"VALUE"`))
			if at := strings.Index(cbr, name+"\xFEVALUE\xFF"); at < 0 || at > strings.Index(cbr, "\xF7") {
				t.Errorf("%s: %s is at %d of %q", ep, name, at, cbr)
			}
		}
	}
}

func TestOperatorsMoveFields(t *testing.T) {
	rules, err := Compile(Options{Behind: []string{"verbosity", "tool_*", "stop"}, In: []string{"safeguards", "seed"}})
	if err != nil {
		t.Fatal(err)
	}
	plain, _ := encoded(t, Chat, chatWith(""), rules)
	for fields, wantBehind := range map[string]bool{
		`,"verbosity":"low"`: true, `,"tool_choice":"auto"`: true, `,"stop":"."`: true, `,"x":1`: true,
		`,"safeguards":[]`: false, `,"seed":1`: false, `,"tools":[]`: false,
	} {
		got, _ := encoded(t, Chat, chatWith(fields), rules)
		if got == plain || (promptOf(got) == plain) != wantBehind {
			t.Errorf("%s: %q, want it behind the messages: %v", fields, got, wantBehind)
		}
	}
}

// Claude Code puts a line before its system text that changes with each session.
func TestBillingHeaderIsLeftOut(t *testing.T) {
	const a, b = `x-anthropic-billing-header: cc_version=2.1.358.1f0; cch=00000;`, `x-anthropic-billing-header: cc_version=2.1.358.99a;`
	blocks := func(first string) string {
		return `{"model":"m","system":[` + first + `{"type":"text","text":"You are a coder."}],"messages":[{"role":"user","content":"hi"}]}`
	}
	block := func(text string) string { return `{"type":"text","text":"` + text + `","cache_control":{}},` }
	wantSame(t, Messages, blocks(block(a)), blocks(block(b)))
	wantSame(t, Messages, blocks(block(a)), blocks(""))
	wantSame(t, Messages, blocks(block(a+`\nanything`)), blocks(""))
	wantDifferent(t, Messages, blocks(block("so: "+a)), blocks(block("so: "+b)))
	text := func(system string) string { return `{"model":"m","system":"` + system + `"}` }
	wantSame(t, Messages, text(a+`\nYou are`), text(`You are`))
	wantDifferent(t, Messages, text(a+`\nYou are`), text(a+`\nI am`))

	chat := func(role, content string) string {
		return withMessages(`{"role":"` + role + `","name":"n","content":` + content + `}`)
	}
	wantSame(t, Chat, chat("system", `"`+a+`\nYou are"`), chat("system", `"You are"`))
	wantSame(t, Chat, chat("system", `[{"type":"text","text":"`+a+`"},{"type":"text","text":"You are"}]`), chat("system", `"You are"`))
	wantDifferent(t, Chat, chat("system", `"`+a+`\nYou are"`), chat("system", `"`+a+`\nI am"`))
	wantDifferent(t, Chat, chat("user", `"`+a+`\nYou are"`), chat("user", `"You are"`))
	wantDifferent(t, Chat, chat("system", `"You are\n`+a+`"`), chat("system", `"You are"`))
	wantDifferent(t, Chat, withMessages(`{"role":"system","name":"`+a+`","content":"x"}`), withMessages(`{"role":"system","content":"x"}`))
}

// Codex gives each item an id, which no engine renders: a call is identified by its call_id.
func TestBookkeepingOfItemsIsLeftOut(t *testing.T) {
	input := func(item string) string {
		return `{"model":"m","input":[{` + item + `},{"role":"user","content":"x"}]}`
	}
	for _, item := range []string{
		`"type":"message","role":"user","content":"a"`,
		`"role":"assistant","content":"a"`,
		`"type":"reasoning","summary":[]`,
		`"type":"function_call","call_id":"c","name":"f","arguments":"{}"`,
		`"type":"custom_tool_call_output","call_id":"c","output":"a"`,
	} {
		for _, more := range []string{`"id":"1"`, `"status":"completed"`, `"internal_chat_message_metadata_passthrough":{"turn":1}`} {
			wantSame(t, Responses, input(item), input(item+`,`+more))
			wantSame(t, Responses, input(item), input(more+`,`+item))
			wantDifferent(t, Chat, withMessages(`{`+item+`}`), withMessages(`{`+item+`,`+more+`}`))
		}
	}
	for _, item := range []string{`"type":"item_reference"`, `"type":"function_call","name":"f"`, `"type":"mcp_approval_request"`} {
		wantDifferent(t, Responses, input(item+`,"id":"1"`), input(item+`,"id":"2"`))
	}
	wantSame(t, Responses, input(`"role":"system","id":"1","content":"x-anthropic-billing-header: a\nb"`), input(`"role":"system","content":"b"`))
}

func TestBoundsOfThinkingAreLeftOut(t *testing.T) {
	with := func(value string) string { return chatWith(`,"thinking":` + value) }
	wantSame(t, Messages, with(`{"type":"enabled","budget_tokens":1000,"display":"omitted"}`), with(`{"budget_tokens":{"a":[2]},"type":"enabled"}`))
	wantDifferent(t, Messages, with(`{"type":"enabled","budget_tokens":1}`), with(`{"type":"disabled"}`))
	wantDifferent(t, Messages, with(`{"type":"enabled"}`), chatWith(""))
}

func TestToolOutputIsContent(t *testing.T) {
	result := func(content string) string {
		return withMessages(`{"role":"user","content":[{"type":"tool_result","tool_use_id":"1","content":` + content + `}]}`)
	}
	wantSame(t, Messages, result(`"a"`), result(`[{"type":"text","text":"a","cache_control":{"type":"ephemeral"}}]`))
	wantDifferent(t, Messages, result(`"a"`), result(`"b"`))
	output := func(output string) string {
		return `{"model":"m","input":[{"type":"function_call_output","call_id":"1","output":` + output + `}]}`
	}
	wantSame(t, Responses, output(`"a"`), output(`[{"type":"input_text","text":"a"}]`))
	wantDifferent(t, Responses, output(`"a"`), output(`"b"`))
}
