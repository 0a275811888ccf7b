package template

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"kvca/proxy/engine/template/jinja"
)

// conversation is the messages as the template sees them.
func (t *Template) conversation(request *jinja.Dict) (*jinja.List, error) {
	list, ok := request.Value("messages").(*jinja.List)
	if !ok {
		return nil, fmt.Errorf("messages: want an array")
	}
	out, err := mapObjects(list, "message", t.message)
	isDeveloper := func(m jinja.Value) bool { return m.(*jinja.Dict).Text("role") == "developer" }
	if err == nil && !t.developer && slices.ContainsFunc(out.Items, isDeveloper) {
		out = mergeSystemMessages(out)
	}
	return out, err
}

// message is one message as the template sees it.
func (t *Template) message(m *jinja.Dict) (*jinja.Dict, error) {
	role, ok := m.Value("role").(string)
	if !ok {
		return nil, fmt.Errorf("role: want a string")
	}
	content, err := t.content(m, role)
	if err != nil {
		return nil, err
	}
	out := &jinja.Dict{}
	out.Set("role", role)
	out.Set("content", content)
	switch role {
	case "assistant":
		if err := copyAssistantFields(out, m); err != nil {
			return nil, err
		}
	case "tool":
		if id, given := m.Get("tool_call_id"); given {
			out.Set("tool_call_id", id)
		}
	}
	for _, name := range []string{"name", "task"} {
		if s, ok := m.Value(name).(string); ok {
			out.Set(name, s)
		}
	}
	if role == "developer" {
		out.Set("tools", developerTools(m))
	}
	return out, nil
}

// developerTools are the tools of a developer's message.
func developerTools(m *jinja.Dict) jinja.Value {
	list, ok := m.Value("tools").(*jinja.List)
	if !ok {
		return nil
	}
	out := jinja.NewList()
	for _, v := range list.Items {
		if tool, ok := v.(*jinja.Dict); ok {
			written := ordered(tool, "function", "type")
			if function, ok := tool.Value("function").(*jinja.Dict); ok {
				written.Set("function", ordered(function, "name", "description", "parameters", "strict"))
			}
			v = written
		}
		out.Items = append(out.Items, v)
	}
	return out
}

// copyAssistantFields sets what only messages of assistants have.
func copyAssistantFields(out, m *jinja.Dict) error {
	if list, ok := m.Value("tool_calls").(*jinja.List); ok && len(list.Items) > 0 {
		calls, err := mapObjects(list, "tool call", toolCall)
		if err != nil {
			return err
		}
		out.Set("tool_calls", calls)
	} else if !ok && m.Value("tool_calls") != nil {
		return fmt.Errorf("tool_calls: want an array")
	}
	if reasoning := cmp.Or(m.Value("reasoning"), m.Value("reasoning_content")); reasoning != nil {
		out.Set("reasoning", reasoning)
		out.Set("reasoning_content", reasoning)
	}
	return nil
}

// mergeSystemMessages turns developer messages into system messages. If any system message is then not the
// first message, it merges them all into one at the start.
func mergeSystemMessages(messages *jinja.List) *jinja.List {
	var texts []string
	rest := jinja.NewList()
	late := false
	for i, v := range messages.Items {
		m := v.(*jinja.Dict)
		role := m.Text("role")
		if role != "system" && role != "developer" {
			rest.Items = append(rest.Items, m)
			continue
		}
		m.Set("role", "system")
		m.Delete("tools")
		late = late || i > 0 || len(texts) > 0
		if text := plainText(m); text != "" {
			texts = append(texts, text)
		}
	}
	if !late {
		return messages
	}
	merged := &jinja.Dict{}
	merged.Set("role", "system")
	merged.Set("content", strings.Join(texts, "\n\n"))
	return jinja.NewList(slices.Insert(rest.Items, 0, jinja.Value(merged))...)
}

// plainText is the content of a message as one text.
func plainText(m *jinja.Dict) string {
	list, ok := m.Value("content").(*jinja.List)
	if !ok {
		return m.Text("content")
	}
	var texts []string
	for _, v := range list.Items {
		if part, ok := v.(*jinja.Dict); ok {
			if text, ok := part.Value("text").(string); ok {
				texts = append(texts, text)
			}
		}
	}
	return strings.Join(texts, "\n")
}
