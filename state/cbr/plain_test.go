package cbr

import (
	"bytes"
	"encoding/json"
	"math/rand/v2"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
)

// The vector code and the pure Go code must stop at the same byte, whatever its value and position,
// and must write no further than slack allows.
func TestBothCopiesStopAtTheSameByte(t *testing.T) {
	seed := longtest.Seed(t)
	r := rand.New(rand.NewPCG(seed, 1))
	const guard = 0xEE
	for length := range 140 {
		for special := range 256 {
			src := make([]byte, length)
			for i := range src {
				src[i] = byte(' ' + r.IntN(95))
				if src[i] == '"' || src[i] == '\\' {
					src[i] = 'x'
				}
			}
			at := 0
			if length > 0 {
				at = r.IntN(length)
				src[at] = byte(special)
				if special == '\\' && at+1 < length {
					src[at+1] = 'u' // an escape that neither decodes
				}
			}
			stops := length
			if length > 0 && (special < ' ' || special == '"' || special == '\\') {
				stops = at
			}
			from := r.IntN(stops + 1)
			for name, copyText := range map[string]func([]byte, int, []byte, int, uint64) (int, int, uint64){"vector": copyPlain, "words": copyWords} {
				dst := bytes.Repeat([]byte{guard}, length+2*slack)
				end, n, high := copyText(src, from, dst, 3, 0)
				if end != stops || n != 3+stops-from || !bytes.Equal(dst[3:n], src[from:stops]) {
					t.Fatalf("%s: length %d, byte %#x at %d, from %d: stopped at %d, want %d", name, length, special, at, from, end, stops)
				}
				if wide := special >= 0x80 && at >= from && length > 0; wide && high&highs == 0 {
					t.Fatalf("%s: byte %#x at %d was taken for ASCII", name, special, at)
				}
				if i := bytes.IndexFunc(dst[min(n+slack, len(dst)):], func(r rune) bool { return r != rune(guard) && r != 0xFFFD }); i >= 0 {
					t.Fatalf("%s: wrote %d bytes beyond the text", name, slack+i)
				}
			}
		}
	}
}

func TestEscapesAreDecodedWhereverTheyStand(t *testing.T) {
	pieces := []string{`\n`, `\t`, `\r`, `\b`, `\f`, `\/`, `\"`, `\\`, `\u00e9`, `\ud83d\ude00`, "é", "n"}
	r := rand.New(rand.NewPCG(1, 2))
	for range 20_000 {
		text := `"`
		for range r.IntN(12) {
			text += strings.Repeat("x", r.IntN(2)*r.IntN(70)) + pieces[r.IntN(len(pieces))]
		}
		whole := []byte(text + `"`)
		var want string
		if err := json.Unmarshal(whole, &want); err != nil {
			t.Fatal(err)
		}
		if e := (Encoder{body: whole}); !e.text() || string(e.out) != want || e.pos != len(whole) {
			t.Fatalf("%s: got %q up to byte %d, %v", whole, e.out, e.pos, e.err)
		}
		// The rest of the string lies after the body's end, and must not be read.
		if e := (Encoder{body: whole[:1+r.IntN(len(text))]}); e.text() {
			t.Fatalf("%s is accepted without its end", e.body)
		}
	}
}

// Long runs of escapes cross the steps of the vector code at every offset.
func TestDenseEscapesAreJudgedAsEncodingJSONJudgesThem(t *testing.T) {
	longtest.SkipIfShort(t)
	longtest.SkipIfRaced(t)
	pieces := []string{`\\`, `\\`, `\\`, `\"`, `\n`, "n", "x", "é"}
	faults := []string{`\`, `"`, "\n", `\x`, `\é`, "\\\n", "\\\x00", `\u00e9`}
	r := rand.New(rand.NewPCG(3, 4))
	for range 20_000 {
		body := []byte(`"`)
		for range r.IntN(200) {
			from := pieces
			if r.IntN(150) == 0 {
				from = faults
			}
			body = append(body, from[r.IntN(len(from))]...)
		}
		body = append(body, `"`+strings.Repeat(" ", r.IntN(100))...)
		var want string
		decoder := json.NewDecoder(bytes.NewReader(body))
		err := decoder.Decode(&want)
		e := Encoder{body: body}
		if ok := e.text(); ok != (err == nil) || ok && (string(e.out) != want || int64(e.pos) != decoder.InputOffset()) {
			t.Fatalf("%q: got %q up to byte %d, %v; want %q, %v", body, e.out, e.pos, e.err, want, err)
		}
	}
}
