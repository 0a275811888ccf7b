package tokens

import (
	"bytes"
	"fmt"

	"github.com/go-json-experiment/json/jsontext"
)

// lenient reads JSON as engines do: a key may repeat, a string may hold anything.
var lenient = []jsontext.Options{jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true)}

// decoder returns a decoder that reads b without copying it.
func decoder(b []byte) *jsontext.Decoder {
	return jsontext.NewDecoder(bytes.NewBuffer(b), lenient...)
}

func isNull(value []byte) bool { return len(value) == 0 || string(value) == "null" }

func kindOf(value []byte) byte {
	if len(value) == 0 {
		return 0
	}
	return value[0]
}

// unquote returns a JSON string's text, empty where it is none.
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

// quote spells a text so that it can stand between quotes.
func quote(text string) (string, error) {
	quoted, err := jsontext.AppendQuote(nil, text)
	if err != nil {
		return "", fmt.Errorf("member name: %w", err)
	}
	return string(quoted[1 : len(quoted)-1]), nil
}

// eachMember calls f with the members of an object in their order. Values are slices of b.
func eachMember(b []byte, f func(name string, value []byte) error) error {
	w := walker{decoder(b)}
	return w.members(func(name string) error {
		value, err := w.d.ReadValue()
		if err != nil {
			return err
		}
		return f(name, value)
	})
}

// first returns the first element of an array as it is spelled, or nil.
func first(list []byte) []byte {
	d := decoder(list)
	if open, err := d.ReadToken(); err != nil || open.Kind() != '[' {
		return nil
	}
	value, _ := d.ReadValue() // nil on an error
	return value
}
