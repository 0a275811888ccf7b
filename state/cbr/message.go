package cbr

import (
	"bytes"
	"fmt"
)

// message reads one message, or one item of a responses input. Nothing in its
// encoding depends on what comes before or after it.
func (e *Encoder) message() bool {
	e.userText = false
	if e.peek() != '{' {
		return e.value()
	}
	e.out = append(e.out, tagObject)
	e.toolResult = false
	f, ok := e.readFields(e.messageShape(), (*Encoder).messageValue)
	if !ok {
		return false
	}
	e.sortFields(&f)
	e.noteRole(&f)
	if e.systemText || f.shape == item {
		e.dropUnrendered(&f)
	}
	e.fields = e.fields[:f.base]
	e.out = append(e.out, tagEnd)
	return true
}

func (e *Encoder) messageShape() shape {
	if e.endpoint == Responses {
		return item
	}
	return message
}

func (e *Encoder) messageValue(key []byte) bool {
	switch {
	case string(key) == "content":
		return e.content()
	case e.endpoint == Responses && string(key) == "output": // of a tool
		if e.peek() == '{' {
			return e.part()
		}
		return e.content()
	case e.endpoint == OllamaChat && string(key) == "images":
		return e.mediaList(image)
	}
	return e.fixedValue()
}

// noteRole notes what a sorted message says about the request's phase.
func (e *Encoder) noteRole(f *schemaObject) {
	e.systemText = false
	role := textOf(e.find(f, "role"))
	toolOutput := string(role) == "tool" || string(role) == "function"
	switch string(role) {
	case "assistant", "tool", "function":
		e.followUp = true
	case "system", "developer":
		e.systemText = true
	}
	switch e.endpoint {
	case Messages:
		e.followUp = e.followUp || e.toolResult
		toolOutput = e.toolResult
	case Responses:
		itemType := textOf(e.find(f, "type"))
		e.followUp = e.followUp || followsAnswer(itemType)
		e.references = e.references || string(itemType) == "item_reference"
		toolOutput = bytes.HasSuffix(itemType, []byte("_output"))
	}
	e.userText = string(role) == "user" && !toolOutput
	e.turn.add(role, toolOutput)
	if e.systemText && e.followUp {
		e.turn.addsSystem = true
	}
}

// turnState follows the messages for Request.EndsToolLoop and Request.AddsSystemText.
type turnState struct {
	usedTools  bool // since the user last spoke
	endsLoop   bool // the user has spoken after tools were used, and nothing has answered yet
	addsSystem bool // a system message stands behind the last answer
}

func (t *turnState) add(role []byte, toolOutput bool) {
	switch {
	case toolOutput:
		*t = turnState{usedTools: true}
	case string(role) == "user":
		*t = turnState{endsLoop: t.usedTools || t.endsLoop, addsSystem: t.addsSystem}
	case string(role) == "assistant":
		t.endsLoop = false
		t.addsSystem = false
	}
}

// followsAnswer reports whether a responses item of that type can only come after a response: a
// call, a call's output, or reasoning.
func followsAnswer(itemType []byte) bool {
	return string(itemType) == "reasoning" ||
		bytes.HasSuffix(itemType, []byte("_call")) || bytes.HasSuffix(itemType, []byte("_output"))
}

// content reads a message's content. A string is a list of one text.
func (e *Encoder) content() bool {
	e.toolResult = false
	switch e.peek() {
	case '[':
		return e.list((*Encoder).part)
	case '"':
		e.out = append(e.out, tagArray)
		if !e.string() {
			return false
		}
		e.out = append(e.out, tagEnd)
		return true
	}
	return e.fixedValue()
}

// part reads one part of a content list. One that has a text and nothing else is
// encoded as that text.
func (e *Encoder) part() bool {
	if e.peek() != '{' {
		return e.value()
	}
	start := len(e.out)
	e.out = append(e.out, tagObject)
	f, ok := e.readFields(part, (*Encoder).partValue)
	if !ok {
		return false
	}
	e.sortFields(&f)
	e.toolResult = e.toolResult || isText(e.find(&f, "type"), "tool_result")
	if text, pure := e.pureText(&f); pure {
		e.out = append(append(e.out[:start], tagString), text...)
	} else if kind := e.mediaOf(&f); kind != 0 {
		e.fields = e.fields[:f.base]
		e.digestFrom(start, kind)
		return true
	}
	e.fields = e.fields[:f.base]
	e.out = append(e.out, tagEnd)
	return true
}

// partValue reads a field's value. On /v1/messages a tool result has a nested content, with texts
// and images.
func (e *Encoder) partValue(key []byte) bool {
	if e.endpoint != Messages || string(key) != "content" {
		return e.fixedValue()
	}
	toolResult := e.toolResult
	ok := e.content()
	e.toolResult = toolResult
	return ok
}

// pureText is the text of a sorted part that has nothing else.
func (e *Encoder) pureText(f *schemaObject) (text []byte, pure bool) {
	if len(e.fields)-f.base != 2 || !e.isTextType(textOf(e.find(f, "type"))) {
		return nil, false
	}
	value := e.find(f, "text")
	return textOf(value), len(value) > 0 && value[0] == tagString
}

// isTextType reports whether parts of that type are the endpoint's texts. Those
// of responses have a type for each side of the conversation, which their item's
// role says already.
func (e *Encoder) isTextType(partType []byte) bool {
	switch string(partType) {
	case "text":
		return true
	case "input_text", "output_text":
		return e.endpoint == Responses
	}
	return false
}

// Outline is the parts of a conversation's prompt, as they are encoded. It is empty for
// requests without messages. Its slices belong to the Encoder, until the next Encode.
type Outline struct {
	// Head is what stands before the conversation, in the order of the CBR: the tools, the
	// system text, and the leading system messages. Each may be empty.
	Head [3]Part
	// Messages are all messages after the head. Opening is the first of them.
	Messages, Opening []byte
	// Ends are the offsets in Messages at which the first 128 of them end. LastUser is the index of
	// the last one that the user has written, which may lie beyond those, or -1.
	Ends     []int
	LastUser int
	// HasTools says that the request offers at least one tool.
	HasTools bool
	// CacheKey is the text of prompt_cache_key, SessionID the text of session_id, and UserID the
	// text of metadata.user_id. Agents name their sessions there.
	CacheKey, SessionID, UserID []byte
}

// Part is the tools, or some of the system text.
type Part struct {
	Encoded []byte
	Tools   bool
}

// TakeOutline returns the outline of the last request, and clears it.
func (e *Encoder) TakeOutline() Outline {
	o := e.outline
	e.outline = Outline{}
	return o
}

// keepOutline notes the outline of the request that is being written.
func (e *Encoder) keepOutline(f *schemaObject, l *layout, order Order) {
	if l.prompt == nil || e.ends.opening == 0 {
		return
	}
	tools := Part{Encoded: fieldValue(l.tools), Tools: true}
	system, leading := Part{Encoded: fieldValue(l.system)}, Part{Encoded: l.prompt[1:e.ends.head]}
	e.outline = Outline{
		Head:     [3]Part{tools, system, leading},
		Messages: l.prompt[e.ends.head:], Opening: l.prompt[e.ends.head:e.ends.opening],
		Ends: e.ends.first, LastUser: e.ends.lastUser - 1,
		HasTools: len(tools.Encoded) > 2,
		CacheKey: textOf(e.find(f, "prompt_cache_key")), SessionID: textOf(e.find(f, "session_id")),
		UserID: textOf(findField(e.find(f, "metadata"), "user_id")),
	}
	if order == SystemFirst {
		e.outline.Head = [3]Part{system, leading, tools}
	}
}

// fieldValue is the value of an encoded field, nil for nil.
func fieldValue(field []byte) []byte {
	if field == nil {
		return nil
	}
	return field[keyLen(field):]
}

// Locate names an offset of Encoded for people: "byte 79 of the system text", counted
// from 0 over all its texts, or "tool 3", counted from 1.
func (p Part) Locate(offset int) string {
	before := p.Encoded[:offset]
	if p.Tools {
		n := 1
		for at := 1; at < offset; n++ {
			if at += valueLen(p.Encoded[at:]); at > offset {
				break
			}
		}
		return fmt.Sprintf("tool %d", n)
	}
	n, inText := 0, false
	for i, c := range before {
		if c >= tagFirst {
			inText = c == tagString && (i == 0 || before[i-1] >= tagFirst) // else a field, such as the role
		} else if inText {
			n++
		}
	}
	return fmt.Sprintf("byte %d of the system text", n)
}
