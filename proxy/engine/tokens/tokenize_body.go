package tokens

import (
	"errors"
	"slices"
	"strconv"

	"kvca/state/cbr"
)

var errNoPrompt = errors.New("the request has no prompt to tokenize")

// tokenizeFields are the members that are copied into a /tokenize request. Engines ignore those
// they don't know: tool_choice, response_format and the reasoning members are for SGLang's
// templates, the media arguments for vLLM.
var tokenizeFields = map[string]bool{
	"model": true, "messages": true, "tools": true, "tool_choice": true, "reasoning_effort": true,
	"reasoning": true, "thinking": true, "task": true, "response_format": true,
	"add_generation_prompt": true, "continue_final_message": true, "add_special_tokens": true,
	"chat_template": true, "mm_processor_kwargs": true, "media_io_kwargs": true,
}

// splicer puts a body together from pieces of another. Values are copied as the
// client spelled them, since templates print tools and arguments in that order.
type splicer struct {
	places map[string]int // into pieces
	pieces []member
}

// member is a member of a JSON object, with its value as it is spelled.
type member struct {
	name  string
	value []byte
}

func (s *splicer) get(name string) []byte {
	if at, ok := s.places[name]; ok {
		return s.pieces[at].value
	}
	return nil
}

// set keeps a member at the place of its first value and with its last one, as
// Python's dictionaries do.
func (s *splicer) set(name string, value []byte) {
	if at, ok := s.places[name]; ok {
		s.pieces[at].value = value
		return
	}
	if s.places == nil {
		s.places = make(map[string]int, 8)
	}
	s.places[name] = len(s.pieces)
	s.pieces = append(s.pieces, member{name, value})
}

// encodeObject serializes the members that are not null. Their names must need no escaping.
func encodeObject(members []member) []byte {
	parts, comma := [][]byte{{'{'}}, ""
	for _, m := range members {
		if !isNull(m.value) {
			parts, comma = append(parts, []byte(comma+`"`+m.name+`":`), m.value), ","
		}
	}
	return slices.Concat(append(parts, []byte{'}'})...)
}

// tokenizeBody is the body that /tokenize of vLLM and of SGLang takes.
func tokenizeBody(endpoint cbr.Endpoint, body []byte) ([]byte, error) {
	if endpoint == cbr.Completions {
		model, prompt, special, err := promptOf(body)
		return encodeObject([]member{{"model", model}, {"prompt", prompt}, {"add_special_tokens", special}}), err
	}
	var s splicer
	var kwargs, effort, documents []byte
	err := eachMember(body, func(name string, value []byte) error {
		switch {
		case name == "chat_template_kwargs":
			kwargs = value
		case name == "documents":
			documents = value
		case tokenizeFields[name]:
			s.set(name, value)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	if isNull(s.get("messages")) {
		return nil, errNoPrompt
	}
	effort = s.get("reasoning_effort")
	if kwargs, err = templateArguments(kwargs, effort, documents); err != nil {
		return nil, err
	}
	if kwargs != nil {
		s.set("chat_template_kwargs", kwargs)
	}
	if isNull(s.get("add_special_tokens")) { // SGLang's default is true here
		s.set("add_special_tokens", []byte("false"))
	}
	return encodeObject(s.pieces), nil
}

// templateArguments adds the template arguments that a chat endpoint sets and /tokenize does not:
// documents and reasoning_effort, which override the client's, and the enable_thinking that the
// effort implies.
func templateArguments(kwargs, effort, documents []byte) ([]byte, error) {
	effortSet := !isNull(effort) && string(effort) != `"auto"`
	if !effortSet && isNull(documents) {
		return kwargs, nil
	}
	var s splicer
	if !isNull(kwargs) {
		err := eachMember(kwargs, func(name string, value []byte) error {
			quoted, err := quote(name)
			s.set(quoted, value)
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	if !isNull(documents) {
		s.set("documents", documents)
	}
	if effortSet {
		s.set("reasoning_effort", effort)
		if isNull(s.get("enable_thinking")) {
			s.set("enable_thinking", strconv.AppendBool(nil, string(effort) != `"none"`))
		}
	}
	return encodeObject(s.pieces), nil
}

// promptOf is what a completion's tokens depend on, as it is spelled.
func promptOf(body []byte) (model, prompt, special []byte, err error) {
	err = eachMember(body, func(name string, value []byte) error {
		switch name {
		case "model":
			model = value
		case "prompt":
			prompt = value
		case "add_special_tokens":
			special = value
		}
		return nil
	})
	if err == nil && kindOf(prompt) == '[' {
		prompt = first(prompt)
	}
	if err == nil && kindOf(prompt) != '"' {
		err = errNoPrompt
	}
	return model, prompt, special, err
}
