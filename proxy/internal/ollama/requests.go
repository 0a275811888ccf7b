package ollama

import (
	"bytes"
	"encoding/json"
	"fmt"
	"time"

	"kvca/proxy/bodyfilter"
)

// MoveNameToModel rewrites a body of /api/show that has the old member "name" to one with "model"
// alone. Ollama's program sends both, one of them empty. It returns nil if there is nothing to change,
// and for a body that can't be read.
func MoveNameToModel(body []byte) []byte {
	var names struct {
		Model string
		Name  *string
	}
	if json.Unmarshal(body, &names) != nil || names.Name == nil || names.Model != "" && *names.Name != "" {
		return nil
	}
	rules := bodyfilter.Rules{Strip: []string{"name"}, Set: []bodyfilter.Member{{Name: "model", Value: names.Model + *names.Name}}}
	moved, _, err := rules.Apply(body)
	if err != nil {
		return nil
	}
	return moved
}

// maxUnloadBytes is more than a request without a prompt has. Longer bodies are not decoded.
const maxUnloadBytes = 4 << 10

// IsUnload reports whether a body of /api/generate or /api/chat only unloads its model, as that of
// `ollama stop` does: it has no prompt, and a keep_alive of zero.
func IsUnload(body []byte) bool {
	if len(body) > maxUnloadBytes || !bytes.Contains(body, []byte(`"keep_alive"`)) {
		return false
	}
	var r struct {
		Prompt    string
		Messages  []json.RawMessage
		KeepAlive any `json:"keep_alive"`
	}
	if json.Unmarshal(body, &r) != nil || r.Prompt != "" || len(r.Messages) > 0 {
		return false
	}
	keep, err := time.ParseDuration(fmt.Sprint(r.KeepAlive)) // of all numbers it takes only 0
	return err == nil && keep == 0
}
