package engine

import (
	"strings"

	"kvca/state/ring"
)

// An answer without a requested length has from minAnswer to maxAnswer tokens.
const (
	minAnswer = 16
	maxAnswer = 64
)

// endMark is a byte that answerText never writes.
const endMark = "."

// IsWhole reports whether text is a whole answer of a server with ServerConfig.MarkEnds. An answer that has reached its max_tokens
// is whole. An answer that calls a tool has no text: it is whole if it has the call's arguments.
func IsWhole(text string) bool { return strings.HasSuffix(text, endMark) }

// answerLength is the length the model would choose for a prompt.
func answerLength(seed uint64) int { return minAnswer + int(ring.Mix(seed)%(maxAnswer-minAnswer+1)) }

// answerText writes n tokens that depend on the seed only: a space and three letters each, so no escaping in JSON. The first one
// has lead bytes, which completes a prompt's last, partial token.
func answerText(seed uint64, n, lead int) string {
	text := make([]byte, 0, n*tokenBytes)
	for i := range n {
		word := ring.Mix(seed + uint64(i))
		size := tokenBytes
		if i == 0 {
			size = lead
		}
		if size == tokenBytes {
			text = append(text, ' ')
			size--
		}
		for range size {
			text = append(text, 'a'+byte(word%26))
			word /= 26
		}
	}
	return string(text)
}

// valueOf invents a value of a JSON schema's type.
func valueOf(kind any, seed uint64) any {
	switch kind {
	case "integer", "number":
		return ring.Mix(seed) % 100
	case "boolean":
		return ring.Mix(seed)%2 == 0
	case "array":
		return []any{}
	case "object":
		return struct{}{}
	}
	return answerText(seed, 2, tokenBytes)[1:]
}
