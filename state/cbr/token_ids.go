package cbr

import (
	"bytes"
	"encoding/binary"
	"math/bits"
)

// ShortID finds a token id in the next eight bytes of a JSON list, given as a little-endian word.
// It returns the number of digits if the word begins with an integer above zero and a comma, and
// else 0. A loop over the digits takes twice as long, since its end can't be predicted.
func ShortID(word uint64) (digits int) {
	end := bits.TrailingZeros64(^word&(0x10*ones)|1<<60) &^ 7 // all digits have that bit, and a comma lacks it
	values := (word ^ '0'*ones) & (1<<end - 1)
	if byte(word>>end) != ',' || byte(values) == 0 || (values|(values+(0x80-10)*ones))&highs != 0 {
		return 0
	}
	return end >> 3
}

// startsWithNumber reports whether the array at hand is a list of token IDs, rather than one of
// prompts.
func (e *Encoder) startsWithNumber() bool {
	rest := bytes.TrimLeft(e.body[e.pos+1:], " \t\r\n")
	return len(rest) > 0 && (rest[0] == '-' || rest[0]-'0' <= 9)
}

// promptIDs reads a prompt's list of token IDs, in which only the numbers' values matter.
func (e *Encoder) promptIDs() bool {
	return e.list(func(e *Encoder) bool {
		e.shortIDs(&powerEndings)
		return e.fixedValue()
	})
}

// element reads the next element of a list as it is written, and before that all short ids.
func (e *Encoder) element() bool {
	if e.peek()-'0' <= 9 {
		e.shortIDs(&plainEndings)
	}
	return e.value()
}

// idEnding is what replaces the zeros at an id's end, and closes the number.
type idEnding struct {
	text   uint64 // little-endian
	length int
}

// The endings by the number of zeros. 4200 stays as it is with the first, and becomes 42e2 with the
// second.
var plainEndings, powerEndings = func() (plain, power [8]idEnding) {
	pack := func(text []byte) idEnding {
		var word [8]byte
		length := copy(word[:], append(text, tagEnd))
		return idEnding{binary.LittleEndian.Uint64(word[:]), length}
	}
	for zeros := range plain {
		plain[zeros] = pack(bytes.Repeat([]byte{'0'}, zeros))
		power[zeros] = pack(new(decimal).appendPower(nil, zeros))
	}
	return plain, power
}()

// shortIDs reads and appends the elements of a list for as long as ShortID finds them.
func (e *Encoder) shortIDs(endings *[8]idEnding) {
	const room = 1 + 8 + 8 // the tag, and two words that are written whole
	body, at, out := e.body, e.pos, e.out
	for at+8 < len(body) {
		word := binary.LittleEndian.Uint64(body[at : at+8])
		digits := ShortID(word)
		if digits == 0 || cap(out)-len(out) < room { // the slow path makes room
			break
		}
		kept := (bits.Len64((word^'0'*ones)&(1<<(8*digits&63)-1)) + 7) >> 3 & 7 // the digits before the last zeros
		ending := &endings[(digits-kept)&7]
		next := (*[room]byte)(out[len(out) : len(out)+room])
		next[0] = tagNumber
		binary.LittleEndian.PutUint64(next[1:], word)
		binary.LittleEndian.PutUint64(next[1+kept:], ending.text)
		out = out[:len(out)+1+kept+ending.length]
		at += digits + 1
		if body[at] == ' ' { // as Python writes lists
			at++
		}
	}
	e.out, e.pos = out, at
	e.space()
}
