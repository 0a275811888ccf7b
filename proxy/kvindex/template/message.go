package template

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"kvca/proxy/kvindex/template/jinja"
)

// conversation is the messages as the template sees them.
func (t *Template) conversation(request *jinja.Dict) (*jinja.List, error) {
	list, ok := request.Value("messages").(*jinja.List)
	if !ok {
		return nil, fmt.Errorf("messages: want an array")
	}
	message := ofObject(t.message)
	out, err := convertItems(list, "message", func(m jinja.Value) (jinja.Value, error) { return t.convertPart(m, message) })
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
	out := jinja.NewDict()
	out.Set("role", m.Value("role"))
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
		calls, err := convertItems(list, "tool call", ofObject(toolCall))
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

// mergeSystemMessages turns developer messages into system messages. If any system message is then
// not the first message, it merges them all into one at the start.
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
		m = m.Clone() // other requests share it
		messages.Items[i] = m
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
	merged := jinja.NewDict()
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

// textMember is the field that holds the text of a part of each type.
var textMember = map[string]string{
	"text": "text", "input_text": "text", "output_text": "text", "refusal": "refusal", "thinking": "thinking",
}

// billingHeader begins a line that changes with each request of one client, and which engines
// remove from system messages.
const billingHeader = "x-anthropic-billing-header"

// content is a message's content as the template sees it: a list of parts, or text.
func (t *Template) content(m *jinja.Dict, role string) (jinja.Value, error) {
	given := m.Value("content")
	if _, isText := given.(string); isText && role != "system" && !t.compiled.IteratesContent() {
		return given, nil // as below, without making parts
	}
	parts, err := partsOf(m)
	if err != nil {
		return nil, err
	}
	list, texts := jinja.NewList(), []string{}
	for i, v := range parts {
		part, err := readPart(v)
		if err != nil {
			return nil, fmt.Errorf("content part %d: %w", i, err)
		}
		if part == nil || role == "system" && !part.withoutBilling() {
			continue
		}
		list.Items = append(list.Items, part.dict())
		if part.text != "" {
			texts = append(texts, part.text)
		}
	}
	if !t.compiled.IteratesContent() {
		return strings.Join(texts, "\n"), nil
	}
	if role == "tool" {
		return toolContent(list), nil
	}
	return list, nil
}

// partsOf are the parts of a message's content, of which plain text is one.
func partsOf(m *jinja.Dict) ([]jinja.Value, error) {
	switch content := m.Value("content"); content := content.(type) {
	case nil:
		return nil, nil
	case string:
		return []jinja.Value{content}, nil
	case *jinja.List:
		return content.Items, nil
	}
	return nil, fmt.Errorf("content: want a string or an array")
}

// toolContent is the content of a tool's message for a template that takes lists:
// text, unless something else is among the parts.
func toolContent(list *jinja.List) jinja.Value {
	var texts []string
	for _, v := range list.Items {
		part := v.(*jinja.Dict)
		if kind := part.Value("type"); kind != jinja.Value("text") {
			return list
		}
		texts = append(texts, part.Text("text"))
	}
	return strings.Join(texts, "\n")
}

// part is a piece of content that has text.
type part struct {
	text      string
	none      bool   // the text is null
	reference string // the tool that it refers to, in place of text
	plain     bool   // it may carry a billing header
	of        *jinja.Dict
}

// partMembers are the fields of parts that the engine knows. Others of a text part, such as
// cache_control, reach the template.
var partMembers = []string{
	"audio_embeds", "audio_url", "closed", "data", "file", "image_embeds", "image_pil", "image_url", "input_audio", "name",
	"prompt_cache_breakpoint", "refusal", "text", "thinking", "type", "uuid", "video_embeds", "video_url",
}

// readPart reads a part. It returns nil for a part that is left out.
func readPart(v jinja.Value) (*part, error) {
	if s, ok := v.(string); ok {
		return &part{text: s, plain: true, of: &jinja.Dict{}}, nil
	}
	d, ok := v.(*jinja.Dict)
	if !ok {
		return nil, fmt.Errorf("want a string or an object")
	}
	kind, ok := d.Value("type").(string)
	if uuid := d.Value("uuid"); !ok || uuid != nil {
		return nil, fmt.Errorf("%w: a part without a type, or with a uuid", ErrUnsupported)
	}
	if kind == "tool_reference" {
		name := d.Text("name")
		return &part{text: name, reference: name}, nil
	}
	name, ok := textMember[kind]
	if !ok {
		return nil, fmt.Errorf("%w: a part of type %q, want text", ErrUnsupported, kind)
	}
	text, ok := d.Value(name).(string)
	if v := d.Value(name); v != nil && !ok {
		return nil, fmt.Errorf("%s: want a string", name)
	}
	if !ok && (kind == "text" || kind == "refusal") {
		return nil, nil
	}
	return &part{text: text, none: !ok, plain: kind == "text", of: d}, nil
}

func (p *part) dict() *jinja.Dict {
	d := jinja.NewDict()
	if p.reference != "" {
		d.Set("type", "tool_reference")
		d.Set("name", p.reference)
		return d
	}
	d.Set("type", "text")
	if p.none {
		d.Set("text", nil)
	} else {
		d.Set("text", p.text)
	}
	for i := range p.of.Len() {
		if name, v := p.of.At(i); !slices.Contains(partMembers, name) {
			d.Set(name, v)
		}
	}
	return d
}

// withoutBilling removes the header's line. It returns false if nothing is left.
func (p *part) withoutBilling() bool {
	if !p.plain || !strings.HasPrefix(p.text, billingHeader) {
		return true
	}
	_, rest, _ := strings.Cut(p.text, "\n")
	p.text = strings.Clone(rest) // a remembered message must not hold on to the line
	return p.text != ""
}

func toolCall(call *jinja.Dict) (*jinja.Dict, error) {
	function, ok := call.Value("function").(*jinja.Dict)
	if kind, given := call.Get("type"); !ok || given && kind != jinja.Value("function") {
		return nil, fmt.Errorf("want one of type function")
	}
	args, err := arguments(function)
	if err != nil {
		return nil, err
	}
	written := ordered(function, "arguments", "name")
	written.Set("arguments", args)
	args.KeepJSON() // templates print one of the two
	written.KeepJSON()
	out := ordered(call, "id", "function", "type")
	out.Set("function", written)
	return out, nil
}

// ordered copies d with the named fields first, as the engine's request classes serialize them.
func ordered(d *jinja.Dict, first ...string) *jinja.Dict {
	out := jinja.NewDict()
	for _, name := range first {
		if v, given := d.Get(name); given {
			out.Set(name, v)
		}
	}
	for i := range d.Len() {
		out.Set(d.At(i))
	}
	return out
}

// arguments parses a tool call's arguments, which clients send as JSON text. Anything but an object
// becomes an empty object, as in the engines: one bad response from the model must not break a
// conversation permanently.
func arguments(function *jinja.Dict) (*jinja.Dict, error) {
	if d, ok := function.Value("arguments").(*jinja.Dict); ok {
		return d, nil
	}
	text := function.Text("arguments")
	parsed, err := jinja.ReadJSON([]byte(text))
	if err != nil && pythonMayAccept(text) {
		return nil, fmt.Errorf("%w: arguments that only some parsers read", ErrUnsupported)
	}
	if d, ok := parsed.(*jinja.Dict); ok && err == nil {
		return d, nil
	}
	return &jinja.Dict{}, nil
}

// pythonMayAccept reports whether Python might accept text that ReadJSON rejected: non-finite
// numbers, lone surrogates, or deeper nesting.
func pythonMayAccept(text string) bool {
	return strings.Contains(text, "NaN") || strings.Contains(text, "Infinity") ||
		strings.Contains(text, `\u`) || strings.Count(text, "[")+strings.Count(text, "{") > jinja.MaxDepth
}
