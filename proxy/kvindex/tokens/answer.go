package tokens

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/go-json-experiment/json/jsontext"

	"kvca/state/cbr"
	"kvca/state/enginehash"
)

// Limits on the size of an engine's response, in bytes. The parser holds a whole string at a time,
// wanted or not, so this bounds the memory of a call too.
const (
	maxAnswer      = 64 << 20
	bytesPerAnswer = 1 << 20 // for any prompt: names, sampling parameters
	bytesPerID     = 16      // digits, a comma, space, and the objects of some dialects
	bytesPerMedia  = 8       // for each byte of a body with media: a renderer's tensors
)

// answerBytes is how much of a response about a prompt with the given number of token ids is read.
// media is the length of a body that has any, else 0.
func answerBytes(ids, media int) int64 {
	return min(maxAnswer, bytesPerAnswer+bytesPerID*int64(ids)+bytesPerMedia*int64(media))
}

// tokenResult is what an engine said about a prompt.
type tokenResult struct {
	tokens []uint32
	media  []enginehash.Media
	salt   string
	// expanded says whether the tokens of media are known to be counted in.
	expanded bool
	// several says whether these are the first of more than one prompt.
	several bool
}

// answerReader parses a response as it arrives and keeps only the fields it needs. A skipped
// string, such as an image's tensors, is still buffered whole, so the caller must bound the input.
type answerReader struct {
	walker
	r     io.Reader // what d reads
	limit int       // token ids
	taken bool      // ids have been read past d
}

func newAnswerReader(r io.Reader, limit int) *answerReader {
	return &answerReader{walker: walker{jsontext.NewDecoder(r, lenient...)}, r: r, limit: limit}
}

// ids reads the array of token ids at the decoder's position, bypassing the decoder, and resumes
// decoding after it. A response has only one such array.
func (a *answerReader) ids() ([]uint32, error) {
	if a.taken {
		return nil, errors.New("response: token ids come twice")
	}
	a.taken = true
	if a.null() {
		return nil, nil
	}
	// The decoder has buffered the colon, but consumes it only together with the value.
	unread, colon := bytes.CutPrefix(bytes.TrimLeft(a.d.UnreadBuffer(), " \n\t\r"), []byte(":"))
	if !colon {
		return nil, errIDs
	}
	r := bufio.NewReaderSize(io.MultiReader(bytes.NewReader(bytes.Clone(unread)), a.r), 32<<10)
	ids, err := scanIDs(r, a.limit)
	if err != nil {
		return nil, err
	}
	return ids, a.resume(r)
}

// resume makes the decoder continue from r as if it had just read a value. It restores the nesting
// by feeding the decoder a made-up prefix.
func (a *answerReader) resume(r io.Reader) error {
	var way strings.Builder
	tokens := 1
	for level := range a.d.StackDepth() {
		tokens++
		if kind, _ := a.d.StackIndex(level + 1); kind == '[' {
			way.WriteByte('[')
			continue
		}
		way.WriteString(`{"":`)
		tokens++
	}
	way.WriteByte('0')
	a.r = io.MultiReader(strings.NewReader(way.String()), r)
	a.d.Reset(a.r, lenient...)
	for range tokens {
		if _, err := a.d.ReadToken(); err != nil {
			return err
		}
	}
	return nil
}

func (a *answerReader) text() (string, error) {
	raw, err := a.d.ReadValue()
	return unquote(raw), err
}

// readInt is a whole number that an int32 can hold.
func (a *answerReader) readInt() (int, error) {
	raw, err := a.d.ReadValue()
	if err != nil {
		return 0, err
	}
	n, err := strconv.ParseUint(string(raw), 10, 31)
	if err != nil {
		return 0, fmt.Errorf("response: want a whole number from 0 to 2147483647, got %.20s", raw)
	}
	return int(n), nil
}

// readRendered reads the response of a renderer.
func (a *answerReader) readRendered() (tokenResult, error) {
	var f tokenResult
	err := a.members(func(name string) (err error) {
		switch name {
		case "token_ids":
			f.tokens, err = a.ids()
		case "cache_salt":
			f.salt, err = a.text()
		case "features":
			f.media, err = a.features()
			f.expanded = len(f.media) > 0
		default:
			err = a.d.SkipValue()
		}
		return err
	})
	return f, err
}

// readFirstRendered reads the first of a list of such responses.
func (a *answerReader) readFirstRendered() (f tokenResult, err error) {
	err = a.elements(func(i int) (err error) {
		if i > 0 {
			f.several = true
			return a.d.SkipValue()
		}
		f, err = a.readRendered()
		return err
	})
	return f, err
}

// maxMedia bounds the media items of a prompt.
const maxMedia = 1 << 16

// features reads the media of a rendered prompt: their hashes and positions, both by modality,
// which have to pair up.
func (a *answerReader) features() ([]enginehash.Media, error) {
	if a.null() {
		return nil, nil
	}
	hashes, positions := map[string][]string{}, map[string][]enginehash.Media{}
	err := a.members(func(name string) error {
		switch {
		case a.null():
			return nil
		case name == "mm_hashes":
			return byModality(a, hashes, a.text)
		case name == "mm_placeholders":
			return byModality(a, positions, a.readPlaceholder)
		}
		return a.d.SkipValue()
	})
	if err != nil {
		return nil, err
	}
	return pairMedia(hashes, positions)
}

func byModality[T any](a *answerReader, into map[string][]T, read func() (T, error)) error {
	total := 0
	return a.members(func(modality string) error {
		if a.null() {
			return nil
		}
		return a.elements(func(int) error {
			v, err := read()
			if total++; total > maxMedia {
				return fmt.Errorf("response: more than %d media items", maxMedia)
			}
			into[modality] = append(into[modality], v)
			return err
		})
	})
}

func (a *answerReader) readPlaceholder() (m enginehash.Media, err error) {
	err = a.members(func(name string) (err error) {
		switch name {
		case "offset":
			m.Offset, err = a.readInt()
		case "length":
			m.Length, err = a.readInt()
		default:
			err = a.d.SkipValue()
		}
		return err
	})
	return m, err
}

func pairMedia(hashes map[string][]string, positions map[string][]enginehash.Media) ([]enginehash.Media, error) {
	var all []enginehash.Media
	for modality, at := range positions {
		ids := hashes[modality]
		if len(ids) != len(at) {
			return nil, fmt.Errorf("response: %d places of %d media items", len(at), len(ids))
		}
		for i, m := range at {
			m.ID = ids[i]
			all = append(all, m)
		}
	}
	slices.SortFunc(all, func(a, b enginehash.Media) int { return a.Offset - b.Offset })
	return all, nil
}

// readTokenList reads the response of a tokenizer: ids under the name tokens.
func (a *answerReader) readTokenList() (f tokenResult, err error) {
	err = a.member("tokens", func() (err error) {
		f.tokens, err = a.ids()
		return err
	})
	return f, err
}

var errIDs = errors.New("not a list of token ids: want whole numbers from 0 to 4294967295")

// idScanner reads a JSON array of token ids, piece by piece. The ids are 90 % of a response, and
// this is six times as fast as the JSON decoder.
type idScanner struct {
	ids   []uint32
	limit int
	state scanState
	v     uint64 // the id being read
}

type scanState uint8

const (
	beforeList scanState = iota
	beforeFirst
	beforeID
	inID
	afterID
)

// feed reads the next piece. With done, rest is what follows the array.
func (s *idScanner) feed(b []byte) (rest []byte, done bool, err error) {
	state, v, ids := s.state, s.v, s.ids
	for i := 0; i < len(b); i++ {
		if state == beforeID {
			ids, i = appendShortIDs(ids, b, i, s.limit)
		}
		c := b[i]
		if d := c - '0'; d <= 9 {
			switch {
			case state == beforeFirst || state == beforeID:
				state, v = inID, uint64(d)
			case state == inID && v > 0 && v*10+uint64(d) <= math.MaxUint32:
				v = v*10 + uint64(d)
			default:
				return nil, false, errIDs
			}
			continue
		}
		if state == inID {
			if len(ids) == s.limit {
				return nil, false, fmt.Errorf("more than %d token ids: too many for this prompt", s.limit)
			}
			ids, state = append(ids, uint32(v)), afterID
		}
		switch {
		case c == ',' && state == afterID:
			state = beforeID
		case c == '[' && state == beforeList:
			state = beforeFirst
		case c == ']' && (state == afterID || state == beforeFirst):
			s.ids = ids
			return b[i+1:], true, nil
		case !isSpace(c):
			return nil, false, errIDs
		}
	}
	s.state, s.v, s.ids = state, v, ids // in locals until here: they stay in registers
	return nil, false, nil
}

// appendShortIDs reads ids with their commas from b[at] on, for as long as cbr.ShortID finds them
// and there is space. It returns where it has stopped, which is before the end of b.
func appendShortIDs(ids []uint32, b []byte, at, limit int) ([]uint32, int) {
	count, room := len(ids), ids[:min(cap(ids), limit)]
	for count < len(room) && at+9 < len(b) {
		word := binary.LittleEndian.Uint64(b[at : at+8])
		digits := cbr.ShortID(word)
		if digits == 0 {
			break
		}
		room[count] = valueOfDigits(word << ((64 - 8*digits) & 63))
		count++
		at += digits + 1
		if b[at] == ' ' {
			at++
		}
	}
	return ids[:count], at
}

// valueOfDigits reads eight digits, the first in the lowest byte, by joining them to pairs and then
// to fours. Zero bytes count as 0.
func valueOfDigits(word uint64) uint32 {
	word &= 0x0f0f0f0f0f0f0f0f
	pairs := (10*word + word>>8) & 0x00ff00ff00ff00ff
	fours := (100*pairs + pairs>>16) & 0x0000ffff0000ffff
	return uint32(10000*fours + fours>>32)
}

// parseIDs parses a complete array of at most limit ids.
func parseIDs(raw []byte, limit int) ([]uint32, error) {
	s := idScanner{limit: limit, ids: make([]uint32, 0, min(bytes.Count(raw, []byte(","))+1, limit))}
	rest, done, err := s.feed(raw)
	if err == nil && (!done || slices.ContainsFunc(rest, func(c byte) bool { return !isSpace(c) })) {
		err = errIDs
	}
	return s.ids, err
}

// idBuffers hold the ids of a response while their number is unknown.
var idBuffers = sync.Pool{New: func() any { return new([]uint32) }}

// maxPooledIDs keeps one huge prompt from pinning its buffer.
const maxPooledIDs = 1 << 20

// scanIDs reads an array as it arrives, and nothing after it. The result has little spare capacity,
// since it will be cached.
func scanIDs(r *bufio.Reader, limit int) ([]uint32, error) {
	buffer := idBuffers.Get().(*[]uint32)
	defer idBuffers.Put(buffer)
	s := idScanner{limit: limit, ids: (*buffer)[:0]}
	for {
		if _, err := r.Peek(1); err != nil {
			if errors.Is(err, io.EOF) {
				err = io.ErrUnexpectedEOF
			}
			return nil, err
		}
		b, _ := r.Peek(r.Buffered())
		rest, done, err := s.feed(b)
		_, _ = r.Discard(len(b) - len(rest)) // they are buffered
		if err != nil || done {
			if cap(s.ids) <= maxPooledIDs {
				*buffer = s.ids
			}
			return append([]uint32{}, s.ids...), err
		}
	}
}

func isSpace(c byte) bool { return c == ' ' || c == '\n' || c == '\t' || c == '\r' }
