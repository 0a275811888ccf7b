package answer

import (
	"bytes"

	"kvca/internal/jsonwalk"
)

const (
	// maxPattern bounds an eventPattern, in bytes. A chunk of a chat has about 250 around its text,
	// and 330 with its counts.
	maxPattern = 448
	// maxGaps is enough for a text and the four counts of a usage.
	maxGaps = 6
)

// eventPattern is the last event with gaps for its text and its numbers. Nearly all events of a
// stream differ only there. After
//
//	{"type":"response.output_text.delta","delta":" the","sequence_number":7}
//
// three comparisons show that the next event has the same facts, apart from its delta and its
// sequence_number.
type eventPattern struct {
	bytes [maxPattern]byte // the event without its gaps
	size  int              // of bytes; 0 for no pattern
	gaps  [maxGaps]gap
	count int // of gaps; above maxGaps if the event can't be a pattern
}

// gap is the position of a value: in its event until eventPattern.set, and from then on, as start,
// in the pattern's bytes.
type gap struct {
	start, end int32
	field      jsonwalk.Field
	isText     bool
}

func (p *eventPattern) reset() { p.size, p.count = 0, 0 }

// discard records that the event which is being read can't be a pattern.
func (p *eventPattern) discard() { p.count = maxGaps + 1 }

// addGap records a text or a number of the event that is being read.
func (p *eventPattern) addGap(v jsonwalk.Value) {
	if p.count >= maxGaps || v.Kind == jsonwalk.Nested {
		p.discard()
		return
	}
	p.gaps[p.count] = gap{start: int32(v.Start), end: int32(v.End), field: v.Field, isText: v.Kind == jsonwalk.String}
	p.count++
}

// set makes the pattern from an event that has just been read in one piece.
func (p *eventPattern) set(data []byte) {
	if p.count == 0 || p.count > maxGaps {
		return
	}
	var size, from int
	for i := range p.count {
		g := &p.gaps[i]
		size += copy(p.bytes[size:], data[from:g.start])
		from = int(g.end)
		g.start = int32(size)
	}
	size += copy(p.bytes[size:], data[from:])
	if size < maxPattern {
		p.size = size
	}
}

// match reports whether an event has the pattern, and puts the values of its gaps into the last
// event's facts. The facts are invalid if it reports false. text is the event's last piece of
// generated text.
func (p *eventPattern) match(data []byte, f *facts) (text []byte, ok bool) {
	if p.size == 0 {
		return nil, false
	}
	f.textBytes = 0
	var from int32
	for _, g := range p.gaps[:p.count] {
		rest, found := bytes.CutPrefix(data, p.bytes[from:g.start])
		if !found {
			return nil, false
		}
		length := g.read(rest, f)
		if length <= 0 {
			return nil, false
		}
		if g.isText {
			text = rest[:length]
		}
		data, from = rest[length:], g.start
	}
	return text, bytes.Equal(data, p.bytes[from:p.size])
}

// read puts the value with which b begins into the facts. It returns the value's length, or less
// than 1 if there is none.
func (g gap) read(b []byte, f *facts) int {
	if g.isText {
		length := jsonwalk.StringEnd(b)
		f.textBytes += int64(jsonwalk.TextSize(b[:max(length, 0)]))
		return length
	}
	n, length := leadingDigits(b)
	if g.field == sequenceField {
		f.sequence = n
	} else {
		f.counts.set(g.field, float64(n))
	}
	return length
}
