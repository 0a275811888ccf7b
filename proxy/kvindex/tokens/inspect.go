package tokens

import (
	"bytes"

	"kvca/internal/jsonwalk"
	"kvca/proxy/backend/bodyfilter"
	"kvca/state/cbr"
)

// requirements are the parts of a request that not every method can handle.
type requirements struct {
	media bool
	// member is the last top-level field whose effect on the prompt only the engine knows.
	member string
	// texts is how many prompts a completion gives as a list of texts.
	texts int
	// tools says that a chat has tools or calls of them, and parts that one of its messages has
	// several parts.
	tools, parts bool
}

// rendererOnlyFields are top-level fields that change the prompt in ways only the engine itself
// applies, if they are set.
var rendererOnlyFields = map[string]bool{
	"truncate_prompt_tokens": true, "prompt_embeds": true, "input_ids": true, "session_params": true, "suffix": true,
}

// mediaTypes are the content parts that are not text. vLLM also takes parts without a type, which
// are what their field says.
var mediaTypes = map[string]bool{
	"image_url": true, "input_image": true, "image_embeds": true, "image_pil": true, "image": true,
	"audio_url": true, "input_audio": true, "audio_embeds": true, "audio": true,
	"video_url": true, "video": true, "prompt_embeds": true, "file": true, "input_file": true,
}

// messageLists names the field that holds an endpoint's messages.
var messageLists = map[cbr.Endpoint]string{cbr.Chat: "messages", cbr.Messages: "messages", cbr.Responses: "input"}

// inspect returns a request's requirements. For a malformed request it returns the ones before the
// error, which the engine will report.
func inspect(endpoint cbr.Endpoint, body bodyfilter.Text) (t requirements) {
	_ = body.EachMember(func(name string, value []byte) {
		switch isList := kindOf(value) == '['; {
		case name == messageLists[endpoint] && name != "" && isList:
			t.scanMessages(value)
		case name == "prompt" && endpoint == cbr.Completions && isList:
			t.texts = countTexts(value)
		case rendererOnlyFields[name] && !isNull(value),
			name == "kv_transfer_params" && bytes.Contains(value, []byte(`"prompt_token_ids"`)):
			t.member = name
		case name == "tools" || name == "functions":
			// Some clients send an empty list with every chat.
			t.tools = t.tools || first(value) != nil
		}
	})
	return t
}

func countTexts(list []byte) (texts int) {
	bodyfilter.EachElement(list, func(element []byte) bool {
		if kindOf(element) == '"' {
			texts++
		}
		return true
	})
	return texts
}

// The positions in a list of messages that show requirements.
const (
	atTool        jsonwalk.Field = iota + 1 // or at a call of one
	atContent                               // of a message
	atPart                                  // of that content
	atPartType                              // also within a tool's result
	atMediaMember                           // likewise
)

var messagesShape = func() *jsonwalk.Shape {
	inResult := new(jsonwalk.Shape)
	inResult.Members = []jsonwalk.Member{
		{Name: "type", Shape: &jsonwalk.Shape{Field: atPartType}},
		{Name: "content", Shape: &jsonwalk.Shape{Elements: inResult}},
	}
	for name := range mediaTypes {
		inResult.Members = append(inResult.Members, jsonwalk.Member{Name: name, Shape: &jsonwalk.Shape{Field: atMediaMember}})
	}
	content := &jsonwalk.Shape{Field: atContent, Elements: &jsonwalk.Shape{Field: atPart, Members: inResult.Members}}
	tools := &jsonwalk.Shape{Elements: &jsonwalk.Shape{Field: atTool}}
	return &jsonwalk.Shape{Elements: &jsonwalk.Shape{Members: []jsonwalk.Member{
		{Name: "content", Shape: content}, {Name: "output", Shape: content}, {Name: "tools", Shape: tools}, {Name: "tool_calls", Shape: tools},
	}}}
}()

func (t *requirements) scanMessages(list []byte) {
	t.media = false // of several lists, the last counts
	parts := 0
	var w jsonwalk.Walker
	w.Reset(messagesShape)
	w.Feed(list, func(v jsonwalk.Value) {
		switch {
		case v.Field == atTool:
			t.tools = true
		case v.Field == atContent:
			parts = 0
		case v.Field == atPart && v.Kind != jsonwalk.Closing:
			parts++
			t.parts = t.parts || parts > 1
		case v.Field == atMediaMember,
			v.Field == atPartType && v.Kind == jsonwalk.String && mediaTypes[string(jsonwalk.Unescape(v.Text))]:
			t.media = true
		}
	})
}
