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
	if err := checkSupported(request); err != nil {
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

// unsupported are members that change the prompt in ways that only the engine knows.
var unsupported = []string{
	"chat_template", "truncate_prompt_tokens", "truncation_side", "mm_processor_kwargs", "media_io_kwargs",
}

func checkSupported(request *jinja.Dict) error {
	for _, name := range unsupported {
		if v, _ := request.Get(name); v != nil {
			return fmt.Errorf("%w: the request has %s", ErrUnsupported, name)
		}
	}
	if transfer, ok := member[*jinja.Dict](request, "kv_transfer_params"); ok {
		if ids, _ := transfer.Get("prompt_token_ids"); ids != nil {
			return fmt.Errorf("%w: the request brings its tokens", ErrUnsupported)
		}
	}
	return nil
}

// member is a member of that type.
func member[T any](d *jinja.Dict, name string) (T, bool) {
	v, _ := d.Get(name)
	of, ok := v.(T)
	return of, ok
}
