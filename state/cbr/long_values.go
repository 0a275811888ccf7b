package cbr

// Span is where a value lies in a body: body[Start:End].
type Span struct{ Start, End int }

// LongValues are the longest values of a body's top-level fields, in no order. Unused entries are
// zero. A reader that jumps over these values finds any field at once, however long the
// conversation is.
type LongValues [8]Span

// minLongValue is in bytes. Shorter values are read again as quickly as they are noted.
const minLongValue = 64

// Add notes a value in place of the shortest one, unless it is even shorter.
func (l *LongValues) Add(value Span) {
	if value.length() < minLongValue {
		return
	}
	shortest := &l[0]
	for i := range l {
		if l[i].length() < shortest.length() {
			shortest = &l[i]
		}
	}
	if shortest.length() < value.length() {
		*shortest = value
	}
}

// EndOf returns where the value that begins at start ends, or 0 if it is not noted.
func (l *LongValues) EndOf(start int) int {
	for _, value := range l {
		if value.Start == start {
			return value.End
		}
	}
	return 0
}

func (s Span) length() int { return s.End - s.Start }

// LongValues returns the long values of the last body, as far as that was read.
func (e *Encoder) LongValues() LongValues { return e.long }
