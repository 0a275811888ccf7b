package backend

import (
	"bytes"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
)

// maxRefusalBytes is how much of an error's body is read to find its cause.
const maxRefusalBytes = 4 << 10

// LacksPath reports whether an answer of Do is a web server's 404 for an unknown path.
func LacksPath(resp *http.Response) bool {
	body, ok := errorText(resp)
	if !ok || resp.StatusCode != http.StatusNotFound {
		return false
	}
	text := string(bytes.Join(bytes.Fields(body), nil))
	// FastAPI (vLLM, SGLang), Go (Ollama), axum (TGI), llama.cpp.
	return text == `{"detail":"NotFound"}` || text == "404pagenotfound" || text == "" || strings.Contains(text, `"FileNotFound"`)
}

// LacksModel reports whether an answer of Do says that the engine has no such model.
func LacksModel(resp *http.Response, model string) bool {
	text, ok := errorText(resp)
	return ok && resp.StatusCode == http.StatusNotFound && saysNoModel(text, model)
}

// refusal is an error as engines write it: of OpenAI's shape, or, up to vLLM 0.10,
// flat.
type refusal struct {
	Message string          `json:"message"`
	Code    json.RawMessage `json:"code"`
	Error   json.RawMessage `json:"error"`
}

// saysNoModel reports whether an error's body says that there is no such model. The
// name must stand in quotes in the message, or the code must say so: other things
// are not found too, a stored response for one.
func saysNoModel(body []byte, model string) bool {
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

// MeansFullQueue reports whether the text of an engine's 503 or 429 says that it has too much work.
func MeansFullQueue(text []byte) bool { return mentions(text, fullWords) }

// fullWords occur in what engines say of a full queue.
var fullWords = []string{
	"busy", "backlog", // vLLM: --max-num-queued-reqs, --max-num-queued-tokens
	"queue", "higher priority", // SGLang: --max-queued-requests
	"overload", "too many requests", "at capacity",
}
