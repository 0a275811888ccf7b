package cbr

import (
	"strings"
	"testing"
)

var formatFields = []string{
	`"response_format":{"type":"json_object"}`, `"tool_choice":"required"`, `"parallel_tool_calls":false`,
	`"text":{"format":{"type":"json_object"}}`, `"output_config":{"format":{"type":"json_schema"}}`,
}

func TestResponseFormatsComeAfterTheMessages(t *testing.T) {
	for _, ep := range []Endpoint{Chat, Messages} {
		plain := cbrOf(t, ep, chatWith(""))
		for _, field := range formatFields {
			if got := cbrOf(t, ep, chatWith(","+field)); got == plain || promptOf(got) != plain {
				t.Errorf("%s with %s: %q", ep, field, got)
			}
		}
	}
}

func TestSiblingsOfANestedFormatStayBeforeTheMessages(t *testing.T) {
	with := func(fields string) string { return cbrOf(t, Messages, chatWith(`,"output_config":{`+fields+`}`)) }
	high := with(`"effort":"high"`)
	one, other := with(`"format":{"a":1},"effort":"high"`), with(`"effort":"high","format":{"a":2}`)
	if promptOf(one) != high || promptOf(other) != high || one == other || promptOf(with(`"effort":"low","format":{"a":1}`)) == high {
		t.Errorf("got %q, %q and %q", high, one, other)
	}
}

func TestSomeModelsAndOperatorsPutResponseFormatsBeforeTheMessages(t *testing.T) {
	takenIn, err := Compile(Options{In: []string{"response_format", "tool_choice", "parallel_tool_calls", "text", "output_config"}})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		model      string
		rules      *Rules
		wantBefore bool
	}{
		{"moonshotai/Kimi-K3", nil, true},
		{"CohereLabs/c4ai-command-r7b-12-2024", nil, true},
		{"command-a:111b", nil, true},
		{"Muse-Glimmer-30B", nil, true},
		{"deepseek-ai/DeepSeek-V4-Flash", nil, false},
		{"mistralai/Devstral-2-123B", nil, true},
		{"Qwen/Qwen3-32B", takenIn, true},
		{"Qwen/Qwen3-32B", nil, false},
		{"moonshotai/Kimi-K2-Instruct", nil, false},
		{"command-router", nil, false},
	} {
		for _, field := range formatFields {
			got, _ := encoded(t, Chat, `{"model":"`+c.model+`",`+field+`,"messages":[{"role":"user","content":"hi"}]}`, c.rules)
			name, _, _ := strings.Cut(field[1:], `"`)
			if isBefore := strings.Contains(got, name) && promptOf(got) == got; isBefore != c.wantBefore {
				t.Errorf("%s with %s: %q", c.model, field, got)
			}
		}
	}
}
