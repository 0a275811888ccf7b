package dialect

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
)

// SaysNoPath reports whether the body of a 404 is a web server's answer for an unknown path.
func SaysNoPath(body []byte) bool {
	text := string(bytes.Join(bytes.Fields(body), nil))
	return slices.ContainsFunc(allWords.noPath, func(known string) bool {
		return text == known || strings.HasPrefix(known, `"`) && strings.Contains(text, known)
	})
}

// refusal is an error as engines write it: of OpenAI's shape, or, up to vLLM 0.10,
// flat.
type refusal struct {
	Message string          `json:"message"`
	Code    json.RawMessage `json:"code"`
	Error   json.RawMessage `json:"error"`
}

// SaysNoModel reports whether an error's body says that there is no such model. The
// name must stand in quotes in the message, or the code must say so: other things
// are not found too, a stored response for one.
func SaysNoModel(body []byte, model string) bool {
	var outer, inner refusal
	if json.Unmarshal(body, &outer) != nil {
		return false
	}
	r := &outer
	if len(outer.Error) > 0 {
		if json.Unmarshal(outer.Error, &inner) != nil && json.Unmarshal(outer.Error, &inner.Message) != nil { // Ollama's is a string
			return false
		}
		r = &inner
	}
	if string(r.Code) == `"model_not_found"` {
		return true
	}
	text := strings.ToLower(r.Message)
	if !strings.Contains(text, "does not exist") && !strings.Contains(text, "not found") {
		return false
	}
	return slices.ContainsFunc([]string{"`", "'", `"`}, func(quote string) bool {
		return model != "" && strings.Contains(r.Message, quote+model+quote)
	})
}
