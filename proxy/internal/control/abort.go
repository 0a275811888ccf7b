package control

import (
	"cmp"
	"encoding/json"
	"net/url"

	"kvca/state/session"
)

// Abort says which requests a command ends. The zero value ends none. Nodes send it to each other as JSON.
type Abort struct {
	// All ends every request for the engines of Model, or of the fleet if that is empty.
	All   bool   `json:"all,omitempty"`
	Model string `json:"model,omitempty"`
	// Requests are the keys of the ids that it names, maxAborted at most.
	Requests []session.Key `json:"requests,omitempty"`
}

// IsZero reports whether it ends no request.
func (a *Abort) IsZero() bool { return !a.All && len(a.Requests) == 0 }

// Each of these reads a command as its engine does. Engines refuse a malformed body, so that ends nothing.

func sglangAbort(_ url.Values, body []byte) Abort {
	var command struct {
		ID  string `json:"rid"`
		All bool   `json:"abort_all"`
	}
	if json.Unmarshal(body, &command) != nil {
		return Abort{}
	}
	return Abort{All: command.All, Requests: keysOf([]string{command.ID})}
}

func vllmAbort(_ url.Values, body []byte) Abort {
	var command struct {
		IDs []string `json:"request_ids"`
	}
	if json.Unmarshal(body, &command) != nil {
		return Abort{}
	}
	return Abort{All: len(command.IDs) == 0, Requests: keysOf(command.IDs)}
}

// abortMode is the default of both engines' pauses.
const abortMode = "abort"

func sglangPause(_ url.Values, body []byte) Abort {
	var command struct{ Mode string }
	err := json.Unmarshal(body, &command)
	return Abort{All: err == nil && cmp.Or(command.Mode, abortMode) == abortMode}
}

func vllmPause(query url.Values, _ []byte) Abort {
	return Abort{All: cmp.Or(query.Get("mode"), abortMode) == abortMode && query.Get("wait_for_inflight_requests") != "true"}
}

func keysOf(ids []string) (keys []session.Key) {
	for _, id := range ids[:min(len(ids), maxAborted)] {
		if id != "" {
			keys = append(keys, session.NameKey(id))
		}
	}
	return keys
}

// idPrefixes are what vLLM puts before the id that a request brings.
var idPrefixes = []string{"", "chatcmpl-", "cmpl-", "generate-tokens-"}

// requestKeys returns the keys under which an abort may name a request with these ids.
func requestKeys(ids []string) (keys []session.Key) {
	for _, id := range ids {
		for _, prefix := range idPrefixes {
			if id != "" {
				keys = append(keys, session.NameKey(prefix+id))
			}
		}
	}
	return keys
}
