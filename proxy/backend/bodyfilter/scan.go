package bodyfilter

import (
	"fmt"

	"kvca/internal/jsonwalk"
	"kvca/state/cbr"
)

// Error says why a body can't be edited with certainty.
type Error struct {
	Code   string
	Offset int // in the body, in bytes
	Want   string
}

func (e *Error) Error() string {
	if e.Code == CodeTooManyIDs {
		return fmt.Sprintf("the request has more than %d media uuids, request ids and cache salts: split it into smaller requests", maxRewrites)
	}
	return fmt.Sprintf("the request body is ambiguous or malformed: expected %s at byte %d; send one JSON object in UTF-8", e.Want, e.Offset)
}

// The classes of a byte outside of strings.
const (
	bad = iota
	space
	comma
	colon
	scalar // of a number or a literal
	quote
	opener
	closer
)

var classes = func() (table [256]uint8) {
	for class, members := range map[uint8]string{
		space: " \t\r\n", comma: ",", colon: ":", quote: `"`, opener: "{[", closer: "}]",
		scalar: "0123456789+-.eE" + "true" + "false" + "null",
	} {
		for _, c := range []byte(members) {
			table[c] = class
		}
	}
	return table
}()

// isFlat is 1 for the bytes that may appear between strings and brackets.
var isFlat = func() (table [256]uint8) {
	for c, class := range classes {
		if class >= space && class <= scalar {
			table[c] = 1
		}
	}
	return table
}()

// flatLength returns how many bytes come before the first string, bracket or fault. It checks eight
// bytes with one branch.
func flatLength(b []byte) int {
	rest := b
	for len(rest) >= 8 && isFlat[rest[0]]&isFlat[rest[1]]&isFlat[rest[2]]&isFlat[rest[3]]&
		isFlat[rest[4]]&isFlat[rest[5]]&isFlat[rest[6]]&isFlat[rest[7]] != 0 {
		rest = rest[8:]
	}
	for len(rest) > 0 && isFlat[rest[0]] != 0 {
		rest = rest[1:]
	}
	return len(b) - len(rest)
}

// scanner moves over a body without decoding it. Its methods report whether they succeeded. If not,
// fault is set.
//
// It is separate from jsonwalk.Walker, which accepts mismatched brackets and unknown words in the
// values that it skips. An engine might read such a body differently, so the scanner must reject
// it. The scanner also jumps over long values without reading them again.
type scanner struct {
	body  []byte
	long  cbr.LongValues // which it jumps over
	pos   int
	depth int // of the open arrays and objects
	fault *Error
}

func (s *scanner) fail(code, want string) bool {
	s.fault = &Error{Code: code, Offset: s.pos, Want: want}
	return false
}

// class returns the class of the byte at the current position. At the end it returns bad.
func (s *scanner) class() uint8 {
	if s.pos < len(s.body) {
		return classes[s.body[s.pos]]
	}
	return bad
}

func (s *scanner) space() {
	for s.class() == space {
		s.pos++
	}
}

// byte moves past the byte that has to come, and the white space around it.
func (s *scanner) byte(c byte, want string) bool {
	s.space()
	if s.pos == len(s.body) || s.body[s.pos] != c {
		return s.fail(cbr.CodeInvalidJSON, want)
	}
	s.pos++
	s.space()
	return true
}

// isAt reports whether c is at the current position.
func (s *scanner) isAt(c byte) bool { return s.pos < len(s.body) && s.body[s.pos] == c }

// findObject moves to the body's opening brace. Without one it returns false, and an error if
// another parser may find an object there.
func (s *scanner) findObject() (bool, error) {
	if s.space(); s.isAt('{') {
		return true, nil
	}
	if isOtherEncoding(s.body) {
		return false, &Error{cbr.CodeInvalidJSON, s.pos, "UTF-8 without a byte order mark"}
	}
	return false, nil
}

// enter moves past an opening bracket, and the white space after it.
func (s *scanner) enter() bool {
	if s.depth == cbr.MaxDepth {
		return s.failTooDeep()
	}
	s.depth++
	s.pos++
	s.space()
	return true
}

// leave moves past the closing bracket that has to come.
func (s *scanner) leave(c byte, want string) bool {
	if !s.isAt(c) {
		return s.fail(cbr.CodeInvalidJSON, want)
	}
	s.depth--
	s.pos++
	return true
}

func (s *scanner) failTooDeep() bool {
	return s.fail(cbr.CodeTooDeep, fmt.Sprintf("at most %d levels of arrays and objects", cbr.MaxDepth))
}

// comma moves past white space, and reports whether it has also moved past a comma.
func (s *scanner) comma() bool {
	s.space()
	return s.class() == comma && s.byte(',', "a comma")
}

// key moves past a field's name and its colon.
func (s *scanner) key() (key, bool) {
	start := s.pos
	if !s.string() {
		return key{}, false
	}
	k, ok := readKey(s.body[start:s.pos])
	if !ok {
		return k, s.fail(cbr.CodeInvalidJSON, "a name that is a string")
	}
	return k, s.byte(':', "a colon")
}

// string moves from the opening quote past the closing one.
func (s *scanner) string() bool {
	if s.class() != quote {
		return s.fail(cbr.CodeInvalidJSON, "a quote")
	}
	length := jsonwalk.StringEnd(s.body[s.pos+1:])
	if length < 0 {
		return s.fail(cbr.CodeInvalidJSON, "a string that ends")
	}
	s.pos += length + len(`""`)
	return true
}

// value moves past one value.
func (s *scanner) value() bool {
	if s.depth == 1 {
		if end := s.long.EndOf(s.pos); end > 0 {
			s.pos = end
			return true
		}
	}
	switch s.class() {
	case quote:
		return s.string()
	case opener:
		return s.nested()
	case scalar:
		for s.class() == scalar {
			s.pos++
		}
		return true
	}
	return s.fail(cbr.CodeInvalidJSON, "a value")
}

// nested moves past an array or object with all that is in it. Between the strings, only the
// brackets matter.
func (s *scanner) nested() bool {
	var objects [cbr.MaxDepth]bool
	for depth := s.depth; ; s.pos++ {
		switch s.class() {
		case space, comma, colon:
		case scalar:
			s.pos += flatLength(s.body[s.pos:]) - 1
		case quote:
			if !s.string() {
				return false
			}
			s.pos--
		case opener:
			if depth == cbr.MaxDepth {
				return s.failTooDeep()
			}
			objects[depth] = s.body[s.pos] == '{'
			depth++
		case closer:
			depth--
			if objects[depth] != (s.body[s.pos] == '}') {
				return s.fail(cbr.CodeInvalidJSON, "the matching closing bracket")
			}
			if depth == s.depth {
				s.pos++
				return true
			}
		default:
			return s.fail(cbr.CodeInvalidJSON, "JSON")
		}
	}
}

// isOtherEncoding reports whether a body that does not begin with a brace may be an object for a
// parser that looks for other encodings: UTF-8 with a byte order mark, UTF-16 or
// UTF-32.
func isOtherEncoding(body []byte) bool {
	for _, c := range body {
		switch c {
		case '{':
			return true
		// These bytes belong to byte order marks and white space.
		case 0, ' ', '\t', '\r', '\n', 0xEF, 0xBB, 0xBF, 0xFE, 0xFF:
		default:
			return false
		}
	}
	return false
}
