package document

import (
	"regexp"
	"strconv"
	"strings"
)

// String writes the value on one line, so that Read gives it back.
func (v Value) String() string {
	var parts []string
	switch v.Kind {
	case Sequence:
		for _, e := range v.List {
			parts = append(parts, e.String())
		}
		return "[" + strings.Join(parts, ", ") + "]"
	case Mapping:
		for _, f := range v.Fields {
			parts = append(parts, key(f.Key)+": "+f.Value.String())
		}
		return "{" + strings.Join(parts, ", ") + "}"
	case Scalar:
		return quoted(v.Text)
	}
	return "null"
}

// plainText matches text that never needs quotes. After a colon, the parser may take punctuation for
// the start of a new token.
var plainText = regexp.MustCompile(`^[A-Za-z0-9_/]([A-Za-z0-9_./=@%+*-]|:[A-Za-z0-9/])*$`)

// key quotes every key with a colon: the parser may end it at the first one.
func key(text string) string {
	if strings.Contains(text, ":") {
		return strconv.Quote(text)
	}
	return quoted(text)
}

func quoted(text string) string {
	if plainText.MatchString(text) && !strings.EqualFold(text, "null") {
		return text
	}
	return strconv.Quote(text)
}
