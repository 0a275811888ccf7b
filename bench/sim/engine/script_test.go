package engine

import (
	"encoding/json"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest"
)

// Each case has what agents send in that API: a script, the text that they append to it, and a tool
// result.
func TestScriptInThePromptSelectsTheToolCalls(t *testing.T) {
	const order = "<context/>\n\"SCRIPT /tmp/s read run\" and stop\n<reminder>nothing</reminder>"
	members := m{"file_path": m{"type": "string"}, "cmd": m{"type": "string"}, "limit": m{"type": "integer"}}
	need := func(name string) m { return m{"type": "object", "properties": members, "required": []string{name}} }
	for path, c := range map[string]struct {
		body   m
		result []any // the call and its result
	}{
		"/v1/chat/completions": {
			m{"messages": []any{user(order)}, "tools": []any{
				m{"type": "function", "function": m{"name": "Read", "parameters": need("file_path")}},
				m{"type": "function", "function": m{"name": "exec_command", "parameters": need("cmd")}},
			}},
			[]any{m{"role": "assistant", "tool_calls": []any{m{"id": "1", "type": "function", "function": m{"name": "Read", "arguments": "{}"}}}}, m{"role": "tool", "tool_call_id": "1", "content": "text"}},
		},
		"/v1/messages": {
			m{"max_tokens": 32000, "messages": []any{user(order)}, "tools": []any{m{"name": "Read", "input_schema": need("file_path")}, m{"name": "Bash", "input_schema": need("cmd")}}},
			[]any{m{"role": "assistant", "content": []any{m{"type": "tool_use", "id": "1", "name": "Read", "input": m{}}}}, m{"role": "user", "content": []any{m{"type": "tool_result", "tool_use_id": "1", "content": "text"}, m{"type": "text", "text": "a reminder"}}}},
		},
		"/v1/responses": {
			m{"input": []any{user(order)}, "tools": []any{m{"type": "web_search"}, m{"type": "function", "name": "shell", "parameters": need("cmd")}}},
			[]any{m{"type": "function_call", "call_id": "1", "name": "shell", "arguments": "{}"}, m{"type": "function_call_output", "call_id": "1", "output": "text"}},
		},
	} {
		t.Run(path, func(t *testing.T) {
			simtest.Test(t, func(t *testing.T) {
				var turns []Turn
				s := started(t, ServerConfig{Turns: func(turn Turn) { turns = append(turns, turn) }})
				c.body["model"] = "sim"
				list := "messages"
				if c.body[list] == nil {
					list = "input"
				}
				for step, want := range []string{"/notes.txt", "cat notes.txt", ""} {
					text, _ := json.Marshal(object(t, ask(t, s, path, c.body)))
					if path == "/v1/responses" && step == 0 {
						want = "cat notes.txt" // the agent has only a shell tool
					}
					if called := strings.Contains(string(text), "notes.txt"); called != (want != "") || !strings.Contains(string(text), want) {
						t.Errorf("step %d: %s, want a call with %q", step, text, want)
					}
					c.body[list] = append(c.body[list].([]any), c.result...)
				}
				if len(turns) != 3 || turns[1].Session != "/tmp/s" || turns[1].Step != 1 || turns[2].Calls != "" {
					t.Errorf("told of %+v", turns)
				}
			})
		})
	}
}

func TestScriptsAreIgnoredUnlessEnabled(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		body := chatBody(user("SCRIPT /tmp/s run"))
		body["tools"] = []any{m{"type": "function", "function": m{"name": "bash"}}}
		got := object(t, ask(t, started(t, ServerConfig{}), "/v1/chat/completions", body))
		if text, _ := json.Marshal(got); strings.Contains(string(text), `"bash"`) {
			t.Errorf("a tool was called: %s", text)
		}
	})
}
