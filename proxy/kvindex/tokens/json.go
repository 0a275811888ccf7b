package tokens

import (
	"errors"
	"fmt"
	"io"

	"github.com/go-json-experiment/json/jsontext"

	"kvca/proxy/backend/bodyfilter"
)

// lenient reads JSON as engines do: a key may repeat, a string may hold anything.
var lenient = []jsontext.Options{jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true)}

func isNull(value []byte) bool { return len(value) == 0 || string(value) == "null" }

func kindOf(value []byte) byte {
	if len(value) == 0 {
		return 0
	}
	return value[0]
}

// unquote returns a JSON string's text, or "" if the value is not a string.
func unquote(value []byte) string {
	if kindOf(value) != '"' {
		return ""
	}
	text, err := jsontext.AppendUnquote(nil, value)
	if err != nil {
		return ""
	}
	return string(text)
}

// quote escapes a text for use between quotes.
func quote(text string) string {
	// It fails only for invalid UTF-8, which a decoded name lacks.
	quoted, _ := jsontext.AppendQuote(nil, text)
	return string(quoted[1 : len(quoted)-1])
}

// first returns the first element of an array as it is spelled, or nil.
func first(list []byte) (element []byte) {
	bodyfilter.EachElement(list, func(e []byte) bool {
		element = e
		return false
	})
	return element
}

// walker walks through an engine's response in one pass, without building anything of it.
type walker struct{ d *jsontext.Decoder }

// members calls f at the value of each field of an object; f reads or skips it.
func (w walker) members(f func(name string) error) error {
	if kind := w.d.PeekKind(); kind != '{' {
		return w.unexpected("an object", kind)
	}
	if _, err := w.d.ReadToken(); err != nil {
		return err
	}
	for w.d.PeekKind() == '"' {
		name, err := w.d.ReadToken()
		if err != nil {
			return err
		}
		if err := f(name.String()); err != nil {
			return err
		}
	}
	_, err := w.d.ReadToken() // the end, or what is wrong
	return err
}

// member calls read at the value of an object's field of that name, and skips the others.
func (w walker) member(want string, read func() error) error {
	return w.members(func(name string) error {
		if name != want {
			return w.d.SkipValue()
		}
		return read()
	})
}

// elements calls f at each element of an array; f reads or skips it.
func (w walker) elements(f func(i int) error) error {
	if kind := w.d.PeekKind(); kind != '[' {
		return w.unexpected("an array", kind)
	}
	if _, err := w.d.ReadToken(); err != nil {
		return err
	}
	for i := 0; ; i++ {
		if kind := w.d.PeekKind(); kind == ']' || kind == 0 {
			_, err := w.d.ReadToken()
			return err
		}
		if err := f(i); err != nil {
			return err
		}
	}
}

func (w walker) unexpected(want string, kind jsontext.Kind) error {
	if kind != 0 {
		return fmt.Errorf("want %s, got %v at byte %d", want, kind, w.d.InputOffset())
	}
	_, err := w.d.ReadToken()
	if err == nil || errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return err
}

// null skips a null and reports whether it was one.
func (w walker) null() bool { return w.d.PeekKind() == 'n' && w.d.SkipValue() == nil }
