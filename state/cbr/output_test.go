package cbr

import (
	"strings"
	"testing"
)

func TestOutputLimitAndChoicesAreRead(t *testing.T) {
	for _, c := range []struct {
		ep             Endpoint
		members        string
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
		_, req := encoded(t, c.ep, `{"model":"m",`+c.members+`}`, nil)
		if req.MaxOutputTokens != c.limit || req.Choices != c.choices {
			t.Errorf("%v %s: limit %d and %d choices, want %d and %d", c.ep, c.members, req.MaxOutputTokens, req.Choices, c.limit, c.choices)
		}
	}
}

func TestPromptIsPartialWhereTheEngineAddsText(t *testing.T) {
	for _, c := range []struct {
		ep      Endpoint
		members string
		want    bool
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
		if _, req := encoded(t, c.ep, `{"model":"m",`+c.members+`}`, nil); req.PartialPrompt != c.want {
			t.Errorf("%v %s: partial is %v", c.ep, c.members, req.PartialPrompt)
		}
	}
}

func TestMediaHaveTheirFixedRateWithoutACBR(t *testing.T) {
	for members, tokens := range map[string]int64{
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
		_, req := encoded(t, Other, `{"model":"m",`+strings.ReplaceAll(members, "DATA", strings.Repeat("A", 100_000))+`}`, nil)
		if text := req.BytesWithMedia - tokens*bytesPerToken; req.Media != (tokens > 0) || text < 0 || text > 100 {
			t.Errorf("%s: media %v, %d bytes; want %d tokens and a little text", members, req.Media, req.BytesWithMedia, tokens)
		}
	}
	_, req := encoded(t, Other, `{"model":"m","query":"`+strings.Repeat("q", 9000)+`","image":"x"}`, nil)
	if req.BytesWithMedia < 9000+ImageBytes {
		t.Errorf("%d bytes lack the text beside the image", req.BytesWithMedia)
	}
}

func TestInputsAreCounted(t *testing.T) {
	for members, want := range map[string]int64{
		`"input":["a","b","c"]`: 3, `"input":[[1,2],[3]]`: 2, `"input":[1,2,3]`: 0, `"input":"a"`: 0, `"input":[]`: 0, `"documents":["a",{"text":"b"}]`: 2,
	} {
		if _, req := encoded(t, Other, `{"model":"m",`+members+`}`, nil); req.Inputs != want {
			t.Errorf("%s: %d inputs, want %d", members, req.Inputs, want)
		}
	}
}
