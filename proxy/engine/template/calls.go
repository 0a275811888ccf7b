package template

import (
	"fmt"
	"strings"

	"kvca/proxy/engine/template/jinja"
)

func toolCall(call *jinja.Dict) (*jinja.Dict, error) {
	function, ok := call.Value("function").(*jinja.Dict)
	if kind, given := call.Get("type"); !ok || given && kind != jinja.Value("function") {
		return nil, fmt.Errorf("want one of type function")
	}
	args, err := arguments(function)
	if err != nil {
		return nil, err
	}
	written := ordered(function, "arguments", "name")
	written.Set("arguments", args)
	out := ordered(call, "id", "function", "type")
	out.Set("function", written)
	return out, nil
}

// ordered copies d with the named members first, as the engine's request classes serialize them.
func ordered(d *jinja.Dict, first ...string) *jinja.Dict {
	out := &jinja.Dict{}
	for _, name := range first {
		if v, given := d.Get(name); given {
			out.Set(name, v)
		}
	}
	for i := range d.Len() {
		out.Set(d.At(i))
	}
	return out
}

// arguments parses a tool call's arguments, which clients send as JSON text. Anything but an object
// becomes an empty object, as in the engines: one bad answer from the model must not break a
// conversation for good.
func arguments(function *jinja.Dict) (*jinja.Dict, error) {
	if d, ok := function.Value("arguments").(*jinja.Dict); ok {
		return d, nil
	}
	text := function.Text("arguments")
	parsed, err := jinja.ReadJSON([]byte(text))
	if err != nil && pythonMayAccept(text) {
		return nil, fmt.Errorf("%w: arguments that only some parsers read", ErrUnsupported)
	}
	if d, ok := parsed.(*jinja.Dict); ok && err == nil {
		return d, nil
	}
	return &jinja.Dict{}, nil
}

// pythonMayAccept reports whether Python might accept text that ReadJSON refused: non-finite numbers, lone
// surrogates, or deeper nesting.
func pythonMayAccept(text string) bool {
	return strings.Contains(text, "NaN") || strings.Contains(text, "Infinity") ||
		strings.Contains(text, `\u`) || strings.Count(text, "[")+strings.Count(text, "{") > jinja.MaxDepth
}
