package websocket

import (
	"encoding/binary"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

type collectedMessages struct {
	open  string
	whole []string
}

func (c *collectedMessages) ReadText(b []byte) { c.open += string(b) }

func (c *collectedMessages) EndMessage() {
	c.whole = append(c.whole, c.open)
	c.open = ""
}

func appendFrame(to []byte, first byte, payload string) []byte {
	switch n := len(payload); {
	case n < 126:
		to = append(to, first, byte(n))
	case n < 1<<16:
		to = binary.BigEndian.AppendUint16(append(to, first, 126), uint16(n))
	default:
		to = binary.BigEndian.AppendUint64(append(to, first, 127), uint64(n))
	}
	return append(to, payload...)
}

func TestFrameReaderFindsTextMessagesHoweverTheyAreSplit(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var sent []byte
		var want []string
		for range rapid.IntRange(1, 4).Draw(t, "messages") {
			opcode := rapid.SampledFrom([]byte{1, 1, 2}).Draw(t, "opcode")
			first, text := opcode, ""
			for left := rapid.IntRange(1, 3).Draw(t, "frames"); left > 0; left-- {
				payload := strings.Repeat("~", rapid.SampledFrom([]int{0, 1, 125, 126, 127, 65535, 65536}).Draw(t, "size"))
				if left == 1 {
					first |= 0x80
				}
				sent = appendFrame(sent, first, payload)
				if rapid.Bool().Draw(t, "ping") {
					sent = appendFrame(sent, 0x89, "ping")
				}
				first = 0
				text += payload
			}
			if opcode == 1 {
				want = append(want, text)
			}
		}
		var got collectedMessages
		r := frameReader{messages: &got}
		for len(sent) > 0 {
			n := min(len(sent), rapid.SampledFrom([]int{1, 2, 3, 100, 40_000}).Draw(t, "piece"))
			r.Write(sent[:n])
			sent = sent[n:]
		}
		if !slices.Equal(got.whole, want) || got.open != "" {
			t.Fatalf("found %d messages and %d further bytes, want %d messages", len(got.whole), len(got.open), len(want))
		}
	})
}

func FuzzFrameReaderPassesNoMoreThanItGets(f *testing.F) {
	f.Add(appendFrame(appendFrame(nil, 0x01, "a"), 0x80, strings.Repeat("b", 200)))
	f.Add([]byte("\x81\x7f\xff\xff\xff\xff\xff\xff\xff\xffabc"))
	f.Fuzz(func(t *testing.T, sent []byte) {
		var got collectedMessages
		r := frameReader{messages: &got}
		if n, err := r.Write(sent); n != len(sent) || err != nil || len(strings.Join(got.whole, ""))+len(got.open) > len(sent) {
			t.Errorf("took %d of %d bytes with error %v, and found %q", n, len(sent), err, got)
		}
	})
}
