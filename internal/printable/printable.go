// Package printable escapes text from clients, engines and peers, so that it can't steer a terminal or reorder a line.
//
// An unprintable character becomes a JSON escape such as \u202e. JSON therefore keeps its meaning. Invalid UTF-8 becomes U+FFFD.
package printable

import (
	"fmt"
	"io"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// Line escapes all unprintable characters, including line breaks and tabs.
func Line(text string) string { return escape(text, false) }

// Lines is Line for a text whose line breaks and tabs stay.
func Lines(text string) string { return escape(text, true) }

func escape(text string, keepsLines bool) string {
	var out []byte // nil until a character has to change
	for i, r := range text {
		isKept := unicode.IsPrint(r) || keepsLines && (r == '\n' || r == '\t')
		if out == nil && (!isKept || r == utf8.RuneError) {
			out = append(make([]byte, 0, 2*len(text)), text[:i]...)
		}
		switch {
		case out == nil:
		case isKept:
			out = utf8.AppendRune(out, r)
		default:
			for _, unit := range utf16.AppendRune(nil, r) {
				out = fmt.Appendf(out, `\u%04x`, unit)
			}
		}
	}
	if out == nil {
		return text
	}
	return string(out)
}

// Writer applies Lines to each write. A write must not end within a character.
type Writer struct{ Out io.Writer }

func (w Writer) Write(text []byte) (int, error) {
	if _, err := io.WriteString(w.Out, Lines(string(text))); err != nil {
		return 0, err
	}
	return len(text), nil
}
