package prompt

import (
	"bytes"
	"slices"
	"unicode/utf8"
)

// mostTokens is a high estimate of the tokens in a JSON text. The JSON around a message accounts
// for the chat template's tokens.
//
// Texts differ more than vocabularies do: a token has four bytes of English, and one of a table of
// numbers. So each digit counts as a token, as do three letters of a word, two punctuation marks,
// and up to two bytes of a character of another script.
func mostTokens(text []byte) (tokens int64) {
	const escapeLength = len(`\u0000`)
	for {
		at := 0
		if !bytes.HasPrefix(text, []byte(`\u`)) { // escapes often come together
			at = bytes.Index(text, []byte(`\u`))
		}
		if at < 0 || at+escapeLength > len(text) {
			return tokens + countTokens(text)
		}
		tokens += countTokens(text[:at]) + 1
		if text[at+2] > '0' || text[at+2] == '0' && text[at+3] >= '8' { // three bytes in UTF-8
			tokens++
		}
		text = text[at+escapeLength:]
	}
}

// countTokens is mostTokens for a text without \u. It has no branch, since the kind of the next
// byte can't be predicted.
func countTokens(text []byte) int64 {
	var step, begun uint64
	for _, c := range text {
		step = tokenSteps[c] >> (step & 63)
		begun += step & addsToken
	}
	return int64(begun / addsToken)
}

// openToken is the token that is being counted: its kind, and its room for further bytes. A full
// one is the zero value.
type openToken struct {
	kind byteKind
	room int
}

// next returns the open token after a further byte, and whether that byte adds a token.
func (t openToken) next(c byte) (next openToken, adds bool) {
	kind := kindOf(c)
	next = openToken{kind, bytesPerTokenOf[kind] - 1}
	switch {
	case kind == t.kind && t.room > 0 && !beginsToken(c):
		next.room = t.room - 1
	// That space is part of the word's first token.
	case kind == letter && t == openToken{space, bytesPerTokenOf[space] - 1}:
	default:
		adds = true
	}
	if next.room == 0 {
		return openToken{}, adds
	}
	return next, adds
}

// addsToken is the flag in a step of tokenSteps.
const addsToken = 64

// tokenSteps is openToken.next as a table. A byte's entry has eight bits for each of the eight open
// tokens. Those bits have the position of the next one's bits, and addsToken.
var tokenSteps = func() (steps [256]uint64) {
	all := []openToken{{}, {sign, 1}, {letter, 1}, {letter, 2}, {space, 1}, {space, 2}, {space, 3}, {otherScript, 1}}
	for c := range steps {
		for i, t := range all {
			next, adds := t.next(byte(c))
			step := uint64(8 * slices.Index(all, next))
			if adds {
				step |= addsToken
			}
			steps[c] |= step << (8 * i)
		}
	}
	return steps
}()

// byteKind distinguishes the bytes that tokenizers don't join.
type byteKind uint8

const (
	sign byteKind = iota
	letter
	digit
	space
	otherScript
)

var bytesPerTokenOf = [...]int{sign: 2, letter: 3, digit: 1, space: 4, otherScript: 2}

// beginsToken is true for a capital letter, and for the first byte of a character beyond ASCII.
func beginsToken(c byte) bool {
	return c >= 'A' && c <= 'Z' || c >= utf8.RuneSelf && utf8.RuneStart(c)
}

func kindOf(c byte) byteKind {
	switch {
	case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z':
		return letter
	case c >= '0' && c <= '9':
		return digit
	case c == ' ':
		return space
	case c >= utf8.RuneSelf:
		return otherScript
	}
	return sign
}
