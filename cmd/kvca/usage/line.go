package usage

import (
	"bytes"
	"encoding/json"
	"strconv"
)

// line has the members of one line of the access log that count, as they stand: a string may have its quotes and escapes. A missing one is nil.
type line struct {
	time, kept, tenant, model, key, user, end, status []byte
	keyNote                                           []byte
	prompt, cached, output                            []byte
	promptEstimated, outputEstimated                  []byte
	predicted, matchedBlocks, chainBlocks             []byte
}

// member returns where the value of a member belongs, or nil.
func (l *line) member(name []byte) *[]byte {
	switch string(name) {
	case "time":
		return &l.time
	case "kept":
		return &l.kept
	case "tenant":
		return &l.tenant
	case "model":
		return &l.model
	case "key":
		return &l.key
	case "key_note":
		return &l.keyNote
	case "user":
		return &l.user
	case "end":
		return &l.end
	case "status":
		return &l.status
	case "prompt_tokens":
		return &l.prompt
	case "cached_tokens":
		return &l.cached
	case "output_tokens":
		return &l.output
	case "prompt_estimated":
		return &l.promptEstimated
	case "output_estimated":
		return &l.outputEstimated
	case "predicted_cached_tokens":
		return &l.predicted
	case "matched_blocks":
		return &l.matchedBlocks
	case "chain_blocks":
		return &l.chainBlocks
	}
	return nil
}

// syntax is one of the two formats. Both are a flat list of members.
type syntax struct {
	start []byte // of a line, up to its time
	// afterName stands between a name and its value, and beforeName between a value and the next name.
	afterName, beforeName []byte
	end                   []byte
}

var (
	jsonSyntax = &syntax{start: []byte(`{"time":`), afterName: []byte(`":`), beforeName: []byte(`,"`), end: []byte("}")}
	textSyntax = &syntax{start: []byte("time="), afterName: []byte("="), beforeName: []byte(" ")}
)

// parse reads the members of text, which begins behind the syntax's start. It reports whether all of the text is well-formed.
func (l *line) parse(text []byte, s *syntax) bool {
	*l = line{}
	text, isWhole := bytes.CutSuffix(text, s.end)
	for into := &l.time; isWhole; {
		end := valueEnd(text, s.beforeName[0])
		if end <= 0 {
			return false
		}
		if into != nil {
			*into = text[:end]
		}
		if end == len(text) {
			return true
		}
		text, isWhole = bytes.CutPrefix(text[end:], s.beforeName)
		end = nameEnd(text)
		into = l.member(text[:end])
		if isWhole {
			text, isWhole = bytes.CutPrefix(text[end:], s.afterName)
		}
	}
	return false
}

func nameEnd(text []byte) int {
	for i, c := range text {
		if c < '_' { // names have lower-case letters and underscores
			return i
		}
	}
	return len(text)
}

// valueEnd returns the length of the value that text begins with, or -1 for a string without its end.
func valueEnd(text []byte, separator byte) int {
	if len(text) == 0 || text[0] != '"' {
		for i, c := range text {
			if c == separator || c == '"' {
				return i
			}
		}
		return len(text)
	}
	for i := 1; i < len(text); i++ {
		switch text[i] {
		case '\\':
			i++
		case '"':
			return i + 1
		}
	}
	return -1
}

// bare returns a value without its quotes.
func bare(value []byte) []byte {
	if len(value) >= 2 && value[0] == '"' {
		return value[1 : len(value)-1]
	}
	return value
}

// unquote returns the text of a value.
func unquote(value string) string {
	var text string
	if len(value) == 0 || value[0] != '"' {
		return value
	}
	if json.Unmarshal([]byte(value), &text) == nil {
		return text
	}
	if text, err := strconv.Unquote(value); err == nil { // the text format has Go's escapes
		return text
	}
	return value
}

// maxDigits is more than any request's count has. It keeps the sums and products from overflowing.
const maxDigits = 10

// count reads a count, which is 0 if it is missing. It clears ok for anything else.
func count(value []byte, ok *bool) (n int64) {
	for _, c := range value {
		*ok = *ok && '0' <= c && c <= '9' && len(value) < maxDigits
		n = 10*n + int64(c-'0')
	}
	return n
}
