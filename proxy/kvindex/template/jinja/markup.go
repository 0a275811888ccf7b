package jinja

import "strings"

// Markup is a string that a template declared safe: what is added to it is escaped.
//
// It is the result of the filters safe and escape. In Python it is a subclass of str: it compares
// as its text does, and most operations on it return Markup again. That shows in the output, since
// 'a'|safe|upper + '<' is "A&lt;". An operation that has no case for Markup must fail, and must not
// treat it as a value of another type.
type Markup string

// unmarked returns the string of a Markup, and any other value as it is.
func unmarked(v Value) Value {
	if m, ok := v.(Markup); ok {
		return string(m)
	}
	return v
}

// keepMarkup makes a filter on strings return Markup when its input is Markup.
func keepMarkup(do filter) filter {
	return func(f *frame, v Value, a arguments) Value {
		result := do(f, v, a)
		if _, ok := v.(Markup); ok {
			return Markup(str(result))
		}
		return result
	}
}

func filterEscape(_ *frame, v Value, _ arguments) Value {
	if m, ok := v.(Markup); ok {
		return m
	}
	return escaped(str(v))
}

func addMarkup(f *frame, a, b Markup) Value {
	f.run.chargeBytes(len(a) + len(b))
	return a + b
}

var htmlEscapes = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;", "'", "&#39;", `"`, "&#34;")

func escaped(s string) Markup { return Markup(htmlEscapes.Replace(s)) }
