package recording

import (
	"cmp"
	"encoding/json"
	"slices"

	"kvca/proxy/observe"
	"kvca/proxy/observe/tap"
	"kvca/state/cbr"
	"kvca/state/chain"
)

// bodyBlockBytes is the gateway's default block size.
const bodyBlockBytes = 512

// promptMembers are what a prompt is made of. A log that has them among its own members loses the others.
var promptMembers = []string{"messages", "prompt", "input", "system", "instructions", "tools", "tool_choice", "cache_salt", "chat_template_kwargs"}

// bodyOf finds the request in a line of a log. The body is nil if the line has none.
func bodyOf(line object) (body object, endpoint cbr.Endpoint) {
	outer := line.child("request", "request_body", "proxy_server_request")
	for _, body := range []object{outer.child("body"), outer, line.child("body")} {
		if endpoint := endpointOf(body); endpoint != cbr.Other {
			named := cbr.EndpointOf(cmp.Or(outer.text("url", "path"), line.text("url", "path", "endpoint")))
			return body, cmp.Or(named, endpoint)
		}
	}
	body = make(object)
	for _, source := range []object{line.child("model_parameters"), line} { // LiteLLM keeps the tools apart
		for _, name := range promptMembers {
			if source.has(name) {
				body[name] = source[name]
			}
		}
	}
	if text := body["messages"]; len(text) > 0 && text[0] == '"' && !body.has("prompt") { // LiteLLM's place for a completion's prompt
		body["prompt"] = text
		delete(body, "messages")
	}
	if endpoint = endpointOf(body); endpoint == cbr.Other {
		return nil, endpoint
	}
	return body, endpoint
}

// endpointOf guesses a body's endpoint from its members. It is cbr.Other without a prompt.
func endpointOf(body object) cbr.Endpoint {
	switch hasMessages := len(body["messages"]) > len("[]") && body["messages"][0] == '['; {
	case hasMessages && body.has("system"):
		return cbr.Messages
	case hasMessages:
		return cbr.Chat
	case body.has("prompt"):
		return cbr.Completions
	case body.has("input"):
		return cbr.Responses
	}
	return cbr.Other
}

// bodyHasher hashes request bodies as a gateway with default settings does. The zero value is ready.
type bodyHasher struct {
	encoder cbr.Encoder
	hasher  chain.Hasher
}

// hash returns a request that has only its prompt. The error says why the gateway would refuse the body.
func (h *bodyHasher) hash(body object, endpoint cbr.Endpoint, model string) (*tap.Request, error) {
	body["model"], _ = json.Marshal(cmp.Or(model, "unnamed")) // a string: can't fail
	text, err := json.Marshal(body)
	if err != nil {
		return nil, err
	}
	h.hasher.Reset(chain.Key{}, bodyBlockBytes)
	parsed, err := h.encoder.Encode(endpoint, text, nil, &h.hasher)
	if err != nil {
		return nil, err
	}
	return &tap.Request{Prompt: observe.Prompt{
		Chain: slices.Clone(h.hasher.Hashes()), Marks: slices.Clone(h.hasher.Ends()), BlockSize: bodyBlockBytes,
		Bytes: parsed.Bytes, FollowUp: parsed.Phase == cbr.FollowUp,
	}}, nil
}
