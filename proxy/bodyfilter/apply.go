package bodyfilter

import "encoding/json"

// Apply returns the body as the rules want it: body itself where they change nothing, else a new
// one. refused is the rule of a member for which the request is to be refused. The error is an
// *Error: what the rules do to this body would depend on the parser, so it must not be sent.
func (r *Rules) Apply(body []byte) (out []byte, refused string, err error) {
	if r.empty() || len(body) == 0 {
		return body, "", nil
	}
	e := edit{scanner: scanner{body: body}}
	if found, err := e.findObject(); err != nil {
		return nil, "", err
	} else if !found {
		return body, "", nil
	}
	if refused, ok := e.members(r); !ok {
		return nil, "", e.fault
	} else if refused != "" {
		return body, refused, nil
	}
	return e.finish(r.Set), "", nil
}

// edit is a body being read, and what has been kept of it.
type edit struct {
	scanner
	out  []byte // what is kept of body[:from]; nil before the first edit
	from int
	kept int // members
	last int // where the last kept member, or the opening brace, ends in body
	mark int // where it ends in out, once something was dropped behind it
	end  int // where the last member ends in body

	valueAt int // where the value of the member that was read last begins
}

// findObject moves to the body's opening brace. Without one it returns false, and an error if
// another parser may find an object there.
func (e *edit) findObject() (bool, error) {
	if e.space(); e.pos < len(e.body) && e.body[e.pos] == '{' {
		return true, nil
	}
	if isOtherEncoding(e.body) {
		return false, &Error{CodeInvalidJSON, e.pos, "UTF-8 without a byte order mark"}
	}
	return false, nil
}

// members reads the object and drops what the rules say.
func (e *edit) members(r *Rules) (refused string, ok bool) {
	e.byte('{', "an object")
	e.last, e.end = e.pos, e.pos
	for more := e.pos == len(e.body) || e.body[e.pos] != '}'; more; {
		start := e.pos
		v, ok := e.member(r)
		if !ok || v.refused != "" {
			return v.refused, ok
		}
		e.end = e.pos
		e.space()
		if more = e.class() == comma; more {
			e.byte(',', "a comma")
		}
		if v.drop {
			e.drop(start, more)
		} else {
			e.kept, e.last = e.kept+1, e.end
		}
	}
	if !e.byte('}', "a comma or the } that ends the object") {
		return "", false
	}
	if e.pos < len(e.body) {
		return "", e.fail(CodeInvalidJSON, "nothing after the object")
	}
	return "", true
}

// member moves past a key and its value.
func (e *edit) member(r *Rules) (action, bool) {
	start := e.pos
	if !e.string() {
		return action{}, false
	}
	v, ok := r.actionFor(e.body[start:e.pos])
	if !ok {
		return v, e.fail(CodeInvalidJSON, "a name that is a string")
	}
	if !e.byte(':', "a colon") {
		return v, false
	}
	e.valueAt = e.pos
	return v, e.value()
}

// drop leaves out the member that begins at start and has just been read, with
// the comma behind it, or, of the last one, the comma before it.
func (e *edit) drop(start int, more bool) {
	if e.out == nil {
		e.out = make([]byte, 0, len(e.body)+256) // room for members that are set, here or by the caller
	}
	if start > e.from { // the first, or one that follows a kept one
		e.out = append(e.out, e.body[e.from:start]...)
		e.mark = len(e.out) - (start - e.last)
	}
	e.from = e.pos
	if !more {
		e.from = e.end
		e.out = e.out[:e.mark]
	}
}

// finish makes the new body.
func (e *edit) finish(set []Member) []byte {
	if e.out == nil && len(set) == 0 {
		return e.body
	}
	if e.out == nil {
		size := 0
		for _, m := range set {
			size += len(m.Name) + len(m.Value) + len(`,"":""`)
		}
		e.out = make([]byte, 0, len(e.body)+size+64) // a little for what is escaped, or added by the caller
	}
	out := append(e.out, e.body[e.from:e.end]...)
	for i, m := range set {
		if i > 0 || e.kept > 0 {
			out = append(out, ',')
		}
		out = append(append(append(out, '"'), m.Name...), '"', ':')
		if m.Raw {
			out = append(out, m.Value...)
			continue
		}
		quoted, _ := json.Marshal(m.Value) // a string: can't fail
		out = append(out, quoted...)
	}
	return append(out, e.body[e.end:]...)
}
