package jsonwalk

import (
	"bytes"
	"slices"

	"github.com/go-json-experiment/json/jsontext"
)

// StringEnd returns where the closing quote stands in a text that begins inside a string, or -1. That is the first quote behind an
// even number of backslashes.
func StringEnd(b []byte) int {
	for at := 0; ; at++ {
		found := bytes.IndexByte(b[at:], '"')
		if found < 0 {
			return -1
		}
		at += found
		if !endsInEscape(b[:at]) {
			return at
		}
	}
}

// NestedEnd returns the length of the object or array with which b begins, or -1 if it does not end.
func NestedEnd(b []byte) int {
	s := skipper{opener: b[0]}
	return s.nestedEnd(b)
}

func endsInEscape(b []byte) bool {
	first := len(b)
	for first > 0 && b[first-1] == '\\' {
		first--
	}
	return (len(b)-first)%2 == 1
}

// Unescape returns what a string's content stands for: the content itself if it has no escape, or a faulty one.
func Unescape(content []byte) []byte {
	if bytes.IndexByte(content, '\\') < 0 {
		return content
	}
	text, err := jsontext.AppendUnquote(nil, slices.Concat([]byte{'"'}, content, []byte{'"'}))
	if err != nil {
		return content
	}
	return text
}

// TextSize estimates the bytes that a string's content stands for. An escape counts as one, and \u with its digits as three.
func TextSize(b []byte) int {
	size := len(b)
	for {
		at := bytes.IndexByte(b, '\\')
		if at < 0 || at+1 == len(b) {
			return size
		}
		size -= escapeSaves(b[at+1])
		b = b[at+2:]
	}
}

// escapeSaves is by how many bytes the escape with this letter is longer than it counts.
func escapeSaves(letter byte) int {
	if letter == 'u' {
		return 3
	}
	return 1
}

func isSpace(c byte) bool { return c == ' ' || c == '\n' || c == '\r' || c == '\t' }

func closerOf(opener byte) byte { return opener + '}' - '{' } // which also leads from [ to ]

// LiteralEnd returns the length of the literal with which b begins, or -1 if it may go on.
func LiteralEnd(b []byte) int {
	for i, c := range b {
		if c == ',' || c == '}' || c == ']' || c == '"' || c <= ' ' && isSpace(c) {
			return i
		}
	}
	return -1
}

// skipper finds the end of a string, an object or an array that comes in pieces.
type skipper struct {
	opener   byte // of the object or array. Brackets of the other kind need no count.
	depth    int
	inString bool
	escaped  bool // the last piece has ended in a backslash that begins an escape
}

// stringEnd is StringEnd for the next piece.
func (s *skipper) stringEnd(b []byte) int {
	from := 0
	if s.escaped && len(b) > 0 {
		from, s.escaped = 1, false
	}
	if end := StringEnd(b[from:]); end >= 0 {
		return from + end
	}
	s.escaped = s.escaped || endsInEscape(b[from:])
	return -1
}

const (
	// Behind longRun bytes without a quote or bracket, a list of numbers is likely, and searching is faster than a loop.
	longRun = 24
	// searchWindow bounds one search, in bytes, so that a byte which the text lacks is not sought to its end again and again.
	searchWindow = 4 << 10
)

// nestedEnd returns the length of the object or array up to its closing bracket, or -1 if it goes on. The first piece begins with the opener.
func (s *skipper) nestedEnd(b []byte) int {
	opener, closer := s.opener, closerOf(s.opener)
	for at, run := 0, 0; at < len(b); {
		if s.inString {
			end := s.stringEnd(b[at:])
			if end < 0 {
				return -1
			}
			s.inString = false
			at, run = at+end+1, 0
			continue
		}
		switch b[at] {
		case '"':
			s.inString = true
		case opener:
			s.depth++
			run = 0
		case closer:
			s.depth--
			if s.depth == 0 {
				return at + 1
			}
			run = 0
		default:
			run++
			if run > longRun {
				at += plainLength(b[at:min(at+searchWindow, len(b))], opener, closer)
				continue
			}
		}
		at++
	}
	return -1
}

// plainLength returns how many bytes come before the first quote, opener or closer.
func plainLength(b []byte, opener, closer byte) int {
	for _, c := range [...]byte{closer, '"', opener} {
		if at := bytes.IndexByte(b, c); at >= 0 {
			b = b[:at]
		}
	}
	return len(b)
}
