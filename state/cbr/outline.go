package cbr

import "fmt"

// Outline is the parts of a conversation's prompt, as they are encoded. It is empty for
// requests without messages. Its slices belong to the Encoder, until the next Encode.
type Outline struct {
	// Head is what stands before the conversation, in the order of the CBR: the tools, the
	// system text, and the leading system messages. Each may be empty.
	Head [3]Part
	// Messages are all behind the head. Opening is the first of them.
	Messages, Opening []byte
	// Ends are the offsets in Messages at which the first 128 of them end. LastUser is the index of the last one that
	// the user has written, which may lie beyond those, or -1.
	Ends     []int
	LastUser int
	// HasTools says that the request offers at least one tool.
	HasTools bool
	// CacheKey is the text of prompt_cache_key, SessionID that of session_id, and UserID that
	// of metadata.user_id. Agents name their sessions there.
	CacheKey, SessionID, UserID []byte
}

// Part is the tools, or some of the system text.
type Part struct {
	Encoded []byte
	Tools   bool
}

// TakeOutline returns the outline of the last request, and lets go of it.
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
	tools := Part{Encoded: memberValue(l.tools), Tools: true}
	system, leading := Part{Encoded: memberValue(l.system)}, Part{Encoded: l.prompt[1:e.ends.head]}
	e.outline = Outline{
		Head:     [3]Part{tools, system, leading},
		Messages: l.prompt[e.ends.head:], Opening: l.prompt[e.ends.head:e.ends.opening],
		Ends: e.ends.first, LastUser: e.ends.lastUser - 1,
		HasTools: len(tools.Encoded) > 2,
		CacheKey: textOf(e.find(f, "prompt_cache_key")), SessionID: textOf(e.find(f, "session_id")),
		UserID: textOf(field(e.find(f, "metadata"), "user_id")),
	}
	if order == SystemFirst {
		e.outline.Head = [3]Part{system, leading, tools}
	}
}

// memberValue is the value of an encoded member, nil for nil.
func memberValue(member []byte) []byte {
	if member == nil {
		return nil
	}
	return member[keyLen(member):]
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
			inText = c == tagString && (i == 0 || before[i-1] >= tagFirst) // else a member, such as the role
		} else if inText {
			n++
		}
	}
	return fmt.Sprintf("byte %d of the system text", n)
}
