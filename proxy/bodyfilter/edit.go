package bodyfilter

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
)

// maxRewrites bounds the values that are replaced in one body, since each may grow.
const maxRewrites = 1 << 16

// Apply returns the body as the rules want it: body itself where they change nothing, else a new
// one. refused is the rule of a member for which the request is to be refused. The error is an
// *Error: what the rules do to this body would depend on the parser, so it must not be sent.
func (r *Rules) Apply(body []byte) (out []byte, refused string, err error) {
	return r.apply(body, len(body))
}

// ApplyInPlace is Apply for the owner of body's buffer. Where members are only added, and the buffer has room for them, the result is in that
// buffer, and body is no longer valid.
func (r *Rules) ApplyInPlace(body []byte) (out []byte, refused string, err error) {
	return r.apply(body, cap(body))
}

// apply may use the first room bytes of body's buffer.
func (r *Rules) apply(body []byte, room int) (out []byte, refused string, err error) {
	if r.empty() || len(body) == 0 {
		return body, "", nil
	}
	e := edit{scanner: scanner{body: body}}
	if found, err := e.findObject(); err != nil {
		return nil, "", err
	} else if !found {
		return body, "", nil
	}
	top, ok := e.object(r)
	if e.space(); ok && e.pos < len(body) {
		e.fail(CodeInvalidJSON, "nothing after the object")
	}
	switch {
	case e.refused != "":
		return body, e.refused, nil
	case e.fault != nil:
		return nil, "", e.fault
	}
	return e.finish(r, top, room), "", nil
}

// edit is a body being read, and what has been kept of it. Its methods report whether they went on. If not, fault or refused is set.
type edit struct {
	scanner
	out      []byte // what is kept of body[:from]; nil before the first edit
	from     int
	rewrites int
	refused  string
}

// object is an object being read. Its places are in body, unless said otherwise.
type object struct {
	kept int // members
	last int // where the last kept member, or the opening brace, ends
	mark int // where it ends in out, once something was dropped behind it
	end  int // where the last member ends
	// has has a bit for each of the first 64 Rules.Rewrite whose member it keeps.
	has uint64
}

// object moves past an object, and applies the rules to it.
func (e *edit) object(r *Rules) (o object, ok bool) {
	if !e.enter() {
		return o, false
	}
	o.last, o.end = e.pos, e.pos
	for more := !e.isAt('}'); more; {
		start := e.pos
		keep, ok := e.member(r, &o)
		if !ok {
			return o, false
		}
		o.end = e.pos
		more = e.comma()
		if keep {
			o.kept++
			o.last = o.end
		} else {
			e.drop(&o, start, more)
		}
	}
	return o, e.leave('}', "a comma or the } that ends the object")
}

// member moves past a key and its value.
func (e *edit) member(r *Rules, o *object) (keep, ok bool) {
	k, ok := e.key()
	if !ok {
		return false, false
	}
	a := r.decide(&k)
	switch {
	case (a.refuse || a.rewrite != nil) && e.isAtEmpty(), a.drop:
		return false, e.value()
	case a.refuse:
		e.refused = a.rule
		return false, false
	case a.rewrite != nil:
		if i := slices.IndexFunc(r.Rewrite, func(w Rewrite) bool { return k.is(w.Name) }); i >= 0 {
			o.has |= 1 << i
		}
	case a.within == nil:
		return true, e.value()
	}
	ok = e.change(&a)
	if e.refused == "*" { // that names no member
		e.refused = a.rule
	}
	return true, ok
}

// change moves past a value, and rewrites it or applies rules within it. It does that for each element of a list.
func (e *edit) change(a *action) bool {
	switch {
	case e.isAt('['):
		if !e.enter() {
			return false
		}
		for more := !e.isAt(']'); more; more = e.comma() {
			if !e.change(a) {
				return false
			}
		}
		return e.leave(']', "a comma or the ] that ends the list")
	case a.rewrite != nil:
		return e.rewrite(a.rewrite)
	case e.isAt('{'):
		_, ok := e.object(a.within)
		return ok
	}
	return e.value()
}

func (e *edit) rewrite(w *Rewrite) bool {
	start := e.pos
	if e.rewrites++; e.rewrites > maxRewrites {
		return e.fail(CodeInvalidJSON, fmt.Sprintf("at most %d ids and salts", maxRewrites))
	}
	if !e.value() {
		return false
	}
	e.keepUpTo(start)
	e.out = append(e.out, w.To(e.body[start:e.pos])...)
	e.from = e.pos
	return true
}

// isAtEmpty reports whether the next value is null, or a string, list or object with nothing in it.
func (e *edit) isAtEmpty() bool {
	rest := e.body[e.pos:]
	if e.class() == opener {
		inside := bytes.TrimLeft(rest[1:], " \t\r\n")
		return len(inside) > 0 && classes[inside[0]] == closer
	}
	return bytes.HasPrefix(rest, []byte("null")) || bytes.HasPrefix(rest, []byte(`""`))
}

// keepUpTo copies what has not been copied or dropped before a place.
func (e *edit) keepUpTo(at int) {
	if e.out == nil {
		e.out = make([]byte, 0, len(e.body)+256) // room for members that are set, here or by the caller
	}
	e.out = append(e.out, e.body[e.from:at]...)
}

// drop leaves out the member that begins at start and has just been read, with
// the comma behind it, or, of the last one, the comma before it.
func (e *edit) drop(o *object, start int, more bool) {
	if start > e.from { // the first, or one that follows a kept one
		e.keepUpTo(start)
		o.mark = len(e.out) - (start - o.last)
	}
	e.from = e.pos
	if !more {
		e.from = o.end
		e.out = e.out[:o.mark]
	}
}

// finish adds members to the body's own object, and returns the new body.
func (e *edit) finish(r *Rules, top object, room int) []byte {
	added := make([]byte, 0, 128)
	for _, m := range r.Set {
		added = m.appendTo(added)
	}
	for i, w := range r.Rewrite {
		if w.Default != "" && top.has&(1<<i) == 0 {
			added = Member{Name: w.Name, Value: w.Default}.appendTo(added)
		}
	}
	if top.kept == 0 {
		added = bytes.TrimPrefix(added, []byte(","))
	}
	if e.out == nil && len(e.body)+len(added) <= room {
		return slices.Insert(e.body, top.end, added...)
	}
	e.keepUpTo(top.end)
	return append(append(e.out, added...), e.body[top.end:]...)
}

// appendTo appends a comma and the member.
func (m Member) appendTo(out []byte) []byte {
	out = append(append(append(out, `,"`...), m.Name...), `":`...)
	if m.Raw {
		return append(out, m.Value...)
	}
	quoted, _ := json.Marshal(m.Value) // a string: can't fail
	return append(out, quoted...)
}
