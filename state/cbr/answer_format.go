package cbr

import (
	"regexp"
	"strings"
)

// answerFormats are the top-level fields that hold nothing else.
var answerFormats = namesOf([]string{"response_format", "tool_choice", "parallel_tool_calls"})

// hasNestedFormat reports whether a top-level field has a response's format as its field "format".
// Its other fields are rendered, such as the reasoning effort.
func hasNestedFormat(name []byte) bool {
	return string(name) == "text" || string(name) == "output_config"
}

// formatRenderingModels matches the names of the models whose prompts have the format or the choice
// of tools, by the renderers of vLLM 0.36 and SGLang 1.0. vLLM passes the format to every Mistral
// tokenizer, whichever of them print it.
var formatRenderingModels = regexp.MustCompile(`(?i)` + strings.Join([]string{
	`c4ai`, `cohere`, `command-?[ar]([^a-z]|$)`, `ernie-?5\.5`, `inkling-?2`, `kimi-?k3`, `(mi|mini|magi|dev)stral`, `muse-(glimmer|spark)`,
}, "|"))

// isNarrowToolChoice reports whether an encoded tool_choice forbids all tools or names some, in the
// form of any API.
func isNarrowToolChoice(value []byte) bool {
	if value[0] == tagObject {
		value = findField(value, "type")
	}
	switch string(textOf(value)) {
	case "", "auto", "required", "any":
		return false
	}
	return true
}

// writeWithoutFormat writes an object and its name, but for its field "format", which it returns.
// It writes nothing if that leaves the object empty.
func (e *Encoder) writeWithoutFormat(out *paddingWriter, name, object []byte) (format []byte) {
	e.swap = append(append(e.swap[:0], name...), tagObject)
	empty := len(e.swap)
	for rest := object[1:]; rest[0] != tagEnd; {
		key := keyLen(rest)
		end := key + valueLen(rest[key:])
		if string(rest[:key]) == "format" {
			format = rest[:end]
		} else {
			e.swap = append(e.swap, rest[:end]...)
		}
		rest = rest[end:]
	}
	if len(e.swap) > empty {
		e.swap = append(e.swap, tagEnd)
		out.write(e.swap)
	}
	return format
}
