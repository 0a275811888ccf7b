package template

import (
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	"kvca/proxy/engine/template/jinja"
)

// ErrUnsupported means that a request's prompt can't be rendered here.
var ErrUnsupported = errors.New("prompt can't be rendered here")

// Template is a model's chat template.
type Template struct {
	compiled *jinja.Template
	special  map[string]string
	// developer says whether the template knows of developer messages.
	developer bool
	// source is searched for the member that continue_final_message names.
	source string
	now    func() time.Time
}

// Compile reads a chat template. Special are the model's special tokens by the names
// that templates use: bos_token, eos_token and so on.
func Compile(source string, special map[string]string) (*Template, error) {
	compiled, err := jinja.Compile(source)
	if err != nil {
		return nil, fmt.Errorf("chat template: %w", err)
	}
	return &Template{
		compiled:  compiled,
		special:   maps.Clone(special),
		developer: strings.Contains(source, `"developer"`) || strings.Contains(source, `'developer'`),
		source:    source,
		now:       time.Now,
	}, nil
}

// RenderRequest renders a parsed chat request, and does not change it.
func (t *Template) RenderRequest(request *jinja.Dict) (string, error) {
	if err := CheckSupported(request, unsupported); err != nil {
		return "", err
	}
	vars, err := variables(request)
	if err != nil {
		return "", err
	}
	messages, err := t.conversation(request)
	if err != nil {
		return "", err
	}
	if vars["tools"], err = tools(request); err != nil {
		return "", err
	}
	for name, token := range t.special {
		if _, given := vars[name]; !given {
			vars[name] = token
		}
	}
	return t.renderMessages(messages, vars)
}

// mapObjects converts each item of a list, which must be an object. what names an item in errors.
func mapObjects(list *jinja.List, what string, convert func(*jinja.Dict) (*jinja.Dict, error)) (*jinja.List, error) {
	out := jinja.NewList()
	for i, v := range list.Items {
		d, ok := v.(*jinja.Dict)
		if !ok {
			return nil, fmt.Errorf("%s %d: want an object", what, i)
		}
		converted, err := convert(d)
		if err != nil {
			return nil, fmt.Errorf("%s %d: %w", what, i, err)
		}
		out.Items = append(out.Items, converted)
	}
	return out, nil
}

// unsupported are members that change the prompt in ways that only the engine knows.
var unsupported = []string{
	"chat_template", "truncate_prompt_tokens", "truncation_side", "mm_processor_kwargs", "media_io_kwargs",
}

// CheckSupported returns ErrUnsupported if a request has one of those members, or brings its tokens.
func CheckSupported(request *jinja.Dict, unsupported []string) error {
	for _, name := range unsupported {
		if v := request.Value(name); v != nil {
			return fmt.Errorf("%w: the request has %s", ErrUnsupported, name)
		}
	}
	if transfer, ok := request.Value("kv_transfer_params").(*jinja.Dict); ok && transfer.Value("prompt_token_ids") != nil {
		return fmt.Errorf("%w: the request brings its tokens", ErrUnsupported)
	}
	return nil
}
