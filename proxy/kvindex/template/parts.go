package template

import (
	"fmt"

	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/kvindex/memo"
	"kvca/proxy/kvindex/template/jinja"
)

// maxPartBytes bounds the converted messages and tools that a template remembers.
const maxPartBytes = 32 << 20

// unread is a message, or a request's list of tools, as the client wrote it. It is read only if the
// template has not converted it recently.
type unread struct {
	text  []byte
	depth int // of its nesting in the request
	key   memo.Key
}

// ReadRequest reads a chat request for RenderRequest, but leaves its messages and tools unread. The
// result refers to the body. It shares converted messages and tools only with requests of the same
// cache salt.
func ReadRequest(body bodyfilter.Text, salt string) (*jinja.Dict, error) {
	request, scope := &jinja.Dict{}, memo.KeyOf(salt)
	var valueErr error
	err := body.EachMember(func(name string, text []byte) {
		switch {
		case valueErr != nil:
		case name == "messages" && text[0] == '[':
			request.Set(name, unreadMessages(text, scope))
		case name == "tools" && text[0] == '[':
			request.Set(name, &unread{text, 1, memo.KeyOfBytes(text).Within(scope).Within(toolsScope)})
		default:
			var v jinja.Value
			v, valueErr = jinja.ReadNestedJSON(text, 1)
			request.Set(name, v)
		}
	})
	if err == nil {
		err = valueErr
	}
	if err != nil {
		return nil, fmt.Errorf("request: %w", err)
	}
	return request, nil
}

// toolsScope keeps a list of tools apart from a message with the same text.
var toolsScope = memo.KeyOf("tools")

// unreadMessages gives each repetition of a message its own key, since a template can distinguish
// two equal messages by "sameas".
func unreadMessages(list []byte, scope memo.Key) *jinja.List {
	var messages []unread
	bodyfilter.EachElement(list, func(text []byte) bool {
		// Hash the text while it is in the CPU's cache.
		messages = append(messages, unread{text: text, depth: 2, key: memo.KeyOfBytes(text)})
		return true
	})
	items := make([]jinja.Value, len(messages))
	repetitions := make(map[memo.Key]uint64, len(messages))
	for i := range messages {
		m := &messages[i]
		repetitions[m.key]++
		m.key = m.key.Within(memo.Key{repetitions[m.key]}).Within(scope)
		items[i] = m
	}
	return jinja.NewList(items...)
}

// convertPart converts a message or a list of tools. The result may be shared with other requests,
// so it must not be changed.
func (t *Template) convertPart(part jinja.Value, convert converter) (jinja.Value, error) {
	u, ok := part.(*unread)
	if !ok {
		return convert(part)
	}
	if known, ok := t.parts.Get(u.key); ok {
		return known, nil
	}
	v, err := jinja.ReadNestedJSON(u.text, u.depth)
	if err != nil {
		return nil, err
	}
	if v, err = convert(v); err != nil {
		return nil, err
	}
	t.parts.Add(u.key, v, jinja.Size(v))
	return v, nil
}
