package bodyfilter

import (
	"cmp"
	"slices"

	"kvca/state/cbr"
)

// SpareBytes is the capacity after a body that usual edits need together: a salt, another model's
// name, a priority and the request for usage.
const SpareBytes = 512

// Draft is a body that is being edited. It collects edits, and Write applies them in one go. Until
// then Data is unchanged, and all positions refer to it. A draft copies a body only if the buffer
// is not its own, or is too small.
type Draft struct {
	Text
	// OwnsBuffer says that nothing else reads Data, so that it may be overwritten up to its
	// capacity.
	OwnsBuffer bool

	edits []edit
	added []byte // the texts of the edits
}

// edit puts Draft.added[text.Start:text.End] in place of a span of the body.
type edit struct {
	cbr.Span
	text cbr.Span
}

func (e edit) growth() int { return e.text.End - e.text.Start - (e.End - e.Start) }

// Replace notes that text replaces a span. An edit that lies within another has no effect. Edits
// must not overlap otherwise.
func (d *Draft) Replace(span cbr.Span, text []byte) {
	at := len(d.added)
	d.added = append(d.added, text...)
	d.edits = append(d.edits, edit{span, cbr.Span{Start: at, End: len(d.added)}})
}

// Apply edits the body by rules that reject nothing. The error comes from Collect.
func (d *Draft) Apply(r *Rules) error {
	_, err := d.Collect(r)
	if err == nil {
		d.Write()
	}
	return err
}

// CopyBytes returns the size of the buffer that Write will allocate, or 0 if it needs none.
func (d *Draft) CopyBytes() int {
	if size := d.sortEdits(); len(d.edits) > 0 && !d.hasRoom(size) {
		return size + SpareBytes
	}
	return 0
}

func (d *Draft) hasRoom(size int) bool { return d.OwnsBuffer && size <= cap(d.Data) }

// sortEdits orders the edits, drops those that lie within others, and returns the size of the
// edited body.
func (d *Draft) sortEdits() (size int) {
	slices.SortFunc(d.edits, func(a, b edit) int { return cmp.Or(a.Start-b.Start, b.End-a.End) })
	outer, end := d.edits[:0], 0
	for _, e := range d.edits {
		if e.Start >= end {
			outer = append(outer, e)
			end = e.End
			size += e.growth()
		}
	}
	d.edits = outer
	return len(d.Data) + size
}

// Write applies the edits that have been collected. It moves each byte at most once.
func (d *Draft) Write() {
	if len(d.edits) == 0 {
		return
	}
	size, out := d.sortEdits(), d.Data
	if !d.hasRoom(size) {
		out = make([]byte, size, size+SpareBytes)
	}
	d.writeTo(out[:size])
	for i, value := range d.Long {
		d.Long[i] = d.moved(value)
	}
	d.Data = out[:size]
	d.OwnsBuffer = true
	d.edits, d.added = d.edits[:0], d.added[:0]
}

// writeTo fills out, which may be Data's own buffer. So the pieces between the edits that move to
// the left go first, from the front, and then those that move to the right, from the back. No piece
// then overwrites one that has yet to move.
func (d *Draft) writeTo(out []byte) {
	copy(out, d.Data[:d.edits[0].Start]) // costs nothing within one buffer
	shift := 0
	for i, e := range d.edits {
		shift += e.growth()
		if shift <= 0 {
			copy(out[e.End+shift:], d.pieceBehind(i))
		}
	}
	for i, e := range slices.Backward(d.edits) {
		if shift > 0 {
			copy(out[e.End+shift:], d.pieceBehind(i))
		}
		shift -= e.growth()
	}
	for _, e := range d.edits {
		copy(out[e.Start+shift:], d.added[e.text.Start:e.text.End])
		shift += e.growth()
	}
}

// pieceBehind returns the bytes from the end of an edit to the next one.
func (d *Draft) pieceBehind(i int) []byte {
	if i+1 < len(d.edits) {
		return d.Data[d.edits[i].End:d.edits[i+1].Start]
	}
	return d.Data[d.edits[i].End:]
}

// moved returns where a value lies after the edits, or zero if they remove or replace it.
func (d *Draft) moved(value cbr.Span) cbr.Span {
	now := value
	for _, e := range d.edits {
		switch {
		case e.Start >= value.End:
			return now
		case e.End <= value.Start:
			now.Start += e.growth()
		case e.Start <= value.Start, e.End >= value.End:
			return cbr.Span{}
		}
		now.End += e.growth()
	}
	return now
}
