package template

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"kvca/proxy/kvindex/memo"
	"kvca/proxy/kvindex/template/jinja"
)

// ErrUnsupported means that a request's prompt can't be rendered here.
var ErrUnsupported = errors.New("prompt can't be rendered here")

// Template is a model's chat template.
type Template struct {
	compiled *jinja.Template
	special  map[string]string
	// developer says whether the template knows of developer messages.
	developer bool
	// source is searched for the field that continue_final_message names.
	source string
	now    func() time.Time
	parts  *memo.Cache[jinja.Value]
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
		parts:     memo.New[jinja.Value](maxPartBytes),
	}, nil
}

// RenderRequest renders a chat request of ReadRequest or jinja.ReadJSON, and does not change it.
// bodyBytes is the length of its text.
func (t *Template) RenderRequest(request *jinja.Dict, bodyBytes int) (string, error) {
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
	if vars["tools"], err = t.convertPart(request.Value("tools"), tools); err != nil {
		return "", err
	}
	for name, token := range t.special {
		if _, given := vars[name]; !given {
			vars[name] = token
		}
	}
	return t.renderMessages(messages, vars, bodyBytes+bodyBytes/16)
}

// converter makes what a template sees of a value of the request.
type converter func(jinja.Value) (jinja.Value, error)

// ofObject returns a converter that accepts only objects.
func ofObject(convert func(*jinja.Dict) (*jinja.Dict, error)) converter {
	return func(v jinja.Value) (jinja.Value, error) {
		d, ok := v.(*jinja.Dict)
		if !ok {
			return nil, errors.New("want an object")
		}
		return convert(d)
	}
}

// convertItems converts each item of a list. what names an item in errors.
func convertItems(list *jinja.List, what string, convert converter) (*jinja.List, error) {
	items := make([]jinja.Value, len(list.Items))
	for i, v := range list.Items {
		var err error
		if items[i], err = convert(v); err != nil {
			return nil, fmt.Errorf("%s %d: %w", what, i, err)
		}
	}
	return jinja.NewList(items...), nil
}

// unsupported are fields that change the prompt in ways that only the engine knows.
var unsupported = []string{
	"chat_template", "truncate_prompt_tokens", "truncation_side", "mm_processor_kwargs", "media_io_kwargs",
}

// CheckSupported returns ErrUnsupported if a request has one of those fields, or has its own token
// ids.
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

// reservedArguments are the arguments that the engine passes itself, so a client can't set them.
var reservedArguments = []string{
	"chat_template", "tokenize", "messages", "conversation", "tools", "padding", "truncation",
	"max_length", "return_tensors", "return_dict", "return_assistant_tokens_mask", "tokenizer_kwargs",
}

// variables are those that the template sees besides the messages and tools.
func variables(request *jinja.Dict) (map[string]jinja.Value, error) {
	vars := map[string]jinja.Value{"documents": nil}
	kwargs, ok := request.Value("chat_template_kwargs").(*jinja.Dict)
	if v := request.Value("chat_template_kwargs"); v != nil && !ok {
		return nil, fmt.Errorf("chat_template_kwargs: want an object")
	}
	if ok {
		for i := range kwargs.Len() {
			name, v := kwargs.At(i)
			if slices.Contains(reservedArguments, name) {
				return nil, fmt.Errorf("%w: chat_template_kwargs has %s", ErrUnsupported, name)
			}
			vars[name] = v
		}
	}
	explicit := map[string]jinja.Value{"add_generation_prompt": true, "continue_final_message": false}
	for _, name := range []string{"add_generation_prompt", "continue_final_message", "documents", "reasoning_effort"} {
		if v, given := request.Get(name); given {
			explicit[name] = v
		}
	}
	if explicit["add_generation_prompt"] == jinja.Value(true) && explicit["continue_final_message"] == jinja.Value(true) {
		return nil, fmt.Errorf("add_generation_prompt and continue_final_message: want one of them")
	}
	if effort := explicit["reasoning_effort"]; effort != nil {
		if _, isGiven := vars["enable_thinking"]; !isGiven {
			vars["enable_thinking"] = effort != jinja.Value("none")
		}
	}
	for name, v := range explicit {
		if v != nil && v != jinja.Value("auto") {
			vars[name] = v
		}
	}
	return vars, nil
}

// tools are the tools of the request as vLLM's models write them: their own fields, in their own
// order.
func tools(v jinja.Value) (jinja.Value, error) {
	if v == nil {
		return nil, nil
	}
	list, ok := v.(*jinja.List)
	if !ok || len(list.Items) == 0 {
		return nil, fmt.Errorf("tools: want an array that isn't empty")
	}
	return convertItems(list, "tool", ofObject(writeTool))
}

func writeTool(tool *jinja.Dict) (*jinja.Dict, error) {
	if kind, ok := tool.Get("type"); ok && kind != jinja.Value("function") {
		return nil, fmt.Errorf("type %v: want function", kind)
	}
	function, ok := tool.Value("function").(*jinja.Dict)
	if !ok {
		return nil, fmt.Errorf("function: want an object")
	}
	if _, ok := function.Value("name").(string); !ok {
		return nil, fmt.Errorf("function without a name")
	}
	written := jinja.NewDict()
	for _, name := range []string{"name", "description", "parameters"} {
		written.Set(name, function.Value(name))
	}
	deferred := tool.Value("defer_loading")
	if strict := function.Value("strict"); strict != nil {
		written.Set("strict", strict)
	}
	if inner := cmp.Or(function.Value("defer_loading"), deferred); inner != nil {
		written.Set("defer_loading", inner)
	}
	out := jinja.NewDict()
	out.Set("type", "function")
	out.Set("function", written)
	if deferred != nil {
		out.Set("defer_loading", deferred)
	}
	written.KeepJSON() // templates print one of the two
	out.KeepJSON()
	return out, nil
}

// continueTag marks the end of the final message: what the template writes after it
// is cut off. It is the engines' own, so that a message which has it renders alike.
const continueTag = "CONTINUE_FINAL_MESSAGE_TAG "

// renderMessages renders, up to the end of the final message if that is to be continued.
func (t *Template) renderMessages(messages *jinja.List, vars map[string]jinja.Value, expectedBytes int) (string, error) {
	vars["messages"] = messages
	how := vars["continue_final_message"]
	delete(vars, "continue_final_message") // engines don't pass it on
	name, named := how.(string)
	if how != jinja.Value(true) && (!named || name == "") {
		return t.compiled.Render(vars, t.now, expectedBytes)
	}
	if !named {
		name = "content"
	}
	final, err := t.tagFinalMessage(messages, name)
	if err != nil {
		return "", err
	}
	out, err := t.compiled.Render(vars, t.now, expectedBytes)
	if err != nil {
		return "", err
	}
	tag := strings.TrimSpace(continueTag)
	at := strings.LastIndex(out, tag)
	if at < 0 || !strings.Contains(out, strings.TrimSpace(final)) {
		return "", errors.New("continue_final_message: the template doesn't render the final message as it is")
	}
	if strings.HasPrefix(out[at:], continueTag) {
		return out[:at], nil
	}
	// The template has trimmed the space after the tag, so the text before the tag is trimmed too.
	// The "x" protects white space at the prompt's start.
	return strings.TrimSpace("x" + out[:at])[1:], nil
}

// tagFinalMessage replaces the final message by one that ends with the tag, and returns the
// original text.
func (t *Template) tagFinalMessage(messages *jinja.List, name string) (string, error) {
	if len(messages.Items) == 0 {
		return "", errors.New("continue_final_message: no message")
	}
	if !strings.Contains(t.source, name) {
		return "", fmt.Errorf("continue_final_message: the template doesn't use %s", name)
	}
	last := messages.Items[len(messages.Items)-1].(*jinja.Dict).Clone()
	messages.Items[len(messages.Items)-1] = last
	switch v := last.Value(name); v := v.(type) {
	case string:
		last.Set(name, v+continueTag)
		return v, nil
	case *jinja.List:
		for i := len(v.Items) - 1; i >= 0; i-- {
			if part, ok := v.Items[i].(*jinja.Dict); ok {
				if text, ok := part.Value("text").(string); ok {
					tagged, parts := part.Clone(), slices.Clone(v.Items)
					tagged.Set("text", text+continueTag)
					parts[i] = tagged
					last.Set(name, jinja.NewList(parts...))
					return text, nil
				}
			}
		}
	}
	return "", fmt.Errorf("continue_final_message: the final message has no %s", name)
}
