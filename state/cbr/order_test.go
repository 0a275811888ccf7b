package cbr

import (
	"strings"
	"testing"
)

// wantOrder checks that the parts appear in the given order in the CBR.
func wantOrder(t *testing.T, ep Endpoint, body string, rules *Rules, parts ...string) {
	t.Helper()
	cbr, _ := encoded(t, ep, body, rules)
	at := -1
	for _, part := range parts {
		next := strings.Index(cbr, part)
		if next <= at {
			t.Errorf("%s: %q is at %d, after %d, in %q", ep, part, next, at, cbr)
			return
		}
		at = next
	}
	if _, err := decode([]byte(cbr)); err != nil {
		t.Errorf("%s: %v: %q", ep, err, cbr)
	}
}

func TestToolsAndSystemPromptFollowTheModelsTemplateOrder(t *testing.T) {
	bodies := map[Endpoint]string{
		Chat:      `{"model":"MODEL","messages":[{"role":"system","content":"SYSTEM"},{"role":"user","content":"TEXT"}],"tools":["TOOLS"],"reasoning_effort":"low"}`,
		Messages:  `{"model":"MODEL","system":"SYSTEM","messages":[{"role":"user","content":"TEXT"}],"tools":["TOOLS"],"tool_choice":"auto"}`,
		Responses: `{"model":"MODEL","instructions":"SYSTEM","input":"TEXT","tools":["TOOLS"],"truncation":"auto"}`,
	}
	for ep, body := range bodies {
		named := func(model string) string { return strings.Replace(body, "MODEL", model, 1) }
		systemFirst, err := Compile(Options{Order: SystemFirst})
		if err != nil {
			t.Fatal(err)
		}
		toolsFirst, err := Compile(Options{Order: ToolsFirst})
		if err != nil {
			t.Fatal(err)
		}
		wantOrder(t, ep, named("glm-5"), nil, "model", "TOOLS", "SYSTEM", "TEXT")
		wantOrder(t, ep, named("glm-5"), systemFirst, "model", "SYSTEM", "TOOLS", "TEXT")
		wantOrder(t, ep, named("openai/GPT-OSS-120b"), nil, "model", "SYSTEM", "TOOLS", "TEXT")
		wantOrder(t, ep, named("deepseek-ai/DeepSeek-V3.2"), nil, "model", "SYSTEM", "TOOLS", "TEXT")
		wantOrder(t, ep, named("Qwen/Qwen3-32B"), nil, "model", "SYSTEM", "TOOLS", "TEXT")
		wantOrder(t, ep, named("gpt-oss-120b"), toolsFirst, "model", "TOOLS", "SYSTEM", "TEXT")
	}
}

// If a model's template puts the system prompt before the tools, appending messages still changes
// no earlier byte, whatever the first message is.
func TestAppendingKeepsThePlaceOfTools(t *testing.T) {
	const tools = `"tools":["TOOLS"],"model":"gpt-oss"`
	for _, list := range [][]string{
		{`{"role":"system","content":"a"}`, `{"role":"system","content":"b"}`, `{"role":"user","content":"c"}`},
		{`{"role":"user","content":"a"}`, `{"role":"system","content":"b"}`},
		{`{"role":"developer","content":"a"}`, `{"role":"user","content":"b"}`},
	} {
		for n := 1; n < len(list); n++ {
			short := cbrOf(t, Chat, `{"messages":[`+strings.Join(list[:n], ",")+`],`+tools+`}`)
			long := cbrOf(t, Chat, `{"messages":[`+strings.Join(list[:n+1], ",")+`],`+tools+`}`)
			if !strings.HasPrefix(long, short) || strings.Count(short, "TOOLS") != 1 {
				t.Errorf("after %d messages: no prefix:\n%q\n%q", n, short, long)
			}
		}
	}
	for _, body := range []string{`{"messages":[],` + tools + `}`, `{` + tools + `}`, `{"messages":"x",` + tools + `}`, `{"messages":[{"role":"system"}],"messages":null,` + tools + `}`} {
		if cbr := cbrOf(t, Chat, body); strings.Count(cbr, "TOOLS") != 1 {
			t.Errorf("%s: %q", body, cbr)
		}
	}
}

func TestOrderIsParsedFromItsName(t *testing.T) {
	for name, want := range map[string]Order{"tools-first": ToolsFirst, "system-first": SystemFirst, "": DefaultOrder, "system": DefaultOrder} {
		if got, ok := ParseOrder(name); got != want || ok != (want != DefaultOrder) || ok && got.String() != name {
			t.Errorf("%q: %v, %v", name, got, ok)
		}
	}
}

func TestDefaultOrderMatchesThePublishedTemplate(t *testing.T) {
	for want, models := range map[Order]string{
		SystemFirst: `meta-llama/Llama-3.1-8B-Instruct llama3.2:3b google/gemma-4-31B-it gemma4:latest qwen3:8b qwen2.5:7b
			Mistral-Medium-3.5-128B NVIDIA-Nemotron-3-Nano-30B LFM2.5-1.2B Olmo-3-7B-Instruct DeepSeek-V4.1-Flash`,
		ToolsFirst: `zai-org/GLM-4.7 Qwen/Qwen3.5-27B qwen3.6:latest medgemma-4b-it unknown`,
	} {
		for model := range strings.FieldsSeq(models) {
			if got := orderByName(model); got != want {
				t.Errorf("%s: %v, want %v", model, got, want)
			}
		}
	}
}
