package prompt

import (
	"bytes"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestMostTokensFollowsTheKindOfText(t *testing.T) {
	for text, want := range map[string]int64{
		"":             0,
		"the cat":      2,
		"understand":   4,
		"getUserId":    4,
		"1250 37":      7,
		`"},{"`:        3,
		"        x":    3,
		"日本語":          6,
		`\u65e5\u672c`: 4,
		`\u0434\u0430`: 2,
		`\u`:           2,
	} {
		if got := mostTokens([]byte(text)); got != want {
			t.Errorf("%q: got %d, want %d", text, got, want)
		}
	}
}

// plainMostTokens is mostTokens without a table.
func plainMostTokens(text []byte) (tokens int64) {
	var kind byteKind
	var room int // how many more bytes of this kind fit in the last token
	for i := 0; i < len(text); i++ {
		c := text[i]
		next := kindOf(c)
		switch {
		case c == '\\' && i+len(`u0000`) < len(text) && text[i+1] == 'u':
			tokens++
			if string(text[i+2:i+4]) >= "08" { // three bytes in UTF-8
				tokens++
			}
			i += len(`u0000`)
			room = 0
		case c == ' ' && i+1 < len(text) && kindOf(text[i+1]) == letter: // part of the word's first token
			room = 0
		case next == kind && room > 0 && !beginsToken(c):
			room--
		default:
			tokens++
			room = bytesPerTokenOf[next] - 1
		}
		kind = next
	}
	return tokens
}

func TestMostTokensEqualsThePlainCount(t *testing.T) {
	pieces := rapid.SampledFrom([]string{"a", "u", "word", "Q", "0", "8", " ", "   ", ",", `\`, `\u`, `\u07ff`, `\u0800`, "é", "語", "\n"})
	rapid.Check(t, func(t *rapid.T) {
		text := []byte(strings.Join(rapid.SliceOfN(pieces, 0, 40).Draw(t, "pieces"), ""))
		if got, want := mostTokens(text), plainMostTokens(text); got != want {
			t.Fatalf("%q: got %d, want %d", text, got, want)
		}
	})
}

func BenchmarkMostTokens(b *testing.B) {
	text := bytes.Repeat([]byte(`The gateway routes 12 of 4,096 requests to \"getUserId\", as it's told.\n`), 5500)
	b.SetBytes(int64(len(text)))
	b.ReportAllocs()
	for b.Loop() {
		mostTokens(text)
	}
}
