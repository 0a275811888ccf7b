package cbr

import "bytes"

// prompt reads the value of the member that holds the endpoint's prompt. A value of the wrong type
// is encoded as configuration; rejecting it is left to the engine.
func (e *Encoder) prompt() bool {
	e.followUp, e.references, e.prompts = false, false, 0
	e.turn = turnState{}
	e.beginEnds()
	switch first := e.peek(); {
	case endpoints[e.endpoint].text:
		return e.completionPrompt()
	case first == '[':
		e.out = append(e.out, tagPrompt)
		return e.elements((*Encoder).markedMessage)
	case first == '"' && e.endpoint == Responses:
		return e.userItem()
	}
	return e.fixedValue()
}

// userItem reads a string that stands for one item of the user.
func (e *Encoder) userItem() bool {
	e.out = append(e.out, tagPrompt, tagObject)
	e.out = append(e.out, "role"...)
	e.out = append(e.out, tagString)
	e.out = append(e.out, "user"...)
	e.out = append(e.out, tagEnd)
	e.out = append(e.out, "content"...)
	if !e.content() {
		return false
	}
	e.out = append(e.out, tagEnd)
	e.addEnd()
	e.ends.opening = len(e.out) - e.ends.start
	e.addFirstEnd(true)
	return true
}

// completionPrompt reads a text, a list of token IDs, or a list of either. A list
// of one prompt is that prompt.
func (e *Encoder) completionPrompt() bool {
	switch e.peek() {
	case '"':
		e.out = append(e.out, tagPrompt)
		return e.string()
	case '[':
		e.out = append(e.out, tagPrompt)
		if e.startsWithNumber() {
			return e.list((*Encoder).fixedValue)
		}
		return e.elements((*Encoder).listedPrompt)
	case '{':
		return e.promptWithMedia()
	}
	return e.fixedValue()
}

// startsWithNumber reports whether the array at hand is one prompt of token IDs,
// rather than a list of prompts.
func (e *Encoder) startsWithNumber() bool {
	rest := bytes.TrimLeft(e.body[e.pos+1:], " \t\r\n")
	return len(rest) > 0 && (rest[0] == '-' || rest[0]-'0' <= 9)
}

func (e *Encoder) listedPrompt() bool {
	e.prompts++
	switch e.peek() {
	case '[':
		return e.list((*Encoder).fixedValue)
	case '{':
		return e.promptWithMedia()
	}
	return e.value()
}

// promptWithMedia reads llama.cpp's form of a prompt with images: an object that has the
// text, and the images in base64.
func (e *Encoder) promptWithMedia() bool {
	e.out = append(e.out, tagObject)
	f, ok := e.readMembers(part, func(e *Encoder, key []byte) bool {
		if string(key) == "multimodal_data" {
			return e.mediaList(image)
		}
		return e.fixedValue()
	})
	if !ok {
		return false
	}
	e.sortMembers(&f)
	e.members = e.members[:f.base]
	e.out = append(e.out, tagEnd)
	return true
}
