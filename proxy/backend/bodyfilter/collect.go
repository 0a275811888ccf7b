package bodyfilter

import (
	"bytes"
	"encoding/json"
	"slices"

	"kvca/state/cbr"
)

// maxRewrites bounds the values that are replaced in one body, since each may grow.
const maxRewrites = 1 << 16

// CodeTooManyIDs is the Error.Code of a body with more than maxRewrites such values.
const CodeTooManyIDs = "too_many_ids"

// Apply returns a short text with the rules applied. That is body itself if they change nothing,
// and otherwise a new slice. refused and the error come from Draft.Collect.
func (r *Rules) Apply(body []byte) (out []byte, refused string, err error) {
	d := Draft{Text: Text{Data: body}}
	if refused, err = d.Collect(r); err != nil {
		return nil, "", err
	}
	d.Write()
	return d.Data, refused, nil
}

// Collect notes the edits that the rules require, and the body's long values. refused is the rule
// of a field for which the request is to be rejected. The error is an *Error: what the rules do to
// this body would depend on the parser, so it must not be sent. With either, the draft stays as it
// was.
func (d *Draft) Collect(r *Rules) (refused string, err error) {
	if r.empty() {
		return "", nil
	}
	c := collector{scanner: scanner{body: d.Data, long: d.Long}, draft: *d}
	c.draft.Long = cbr.LongValues{}
	if found, err := c.findObject(); !found {
		return "", err
	}
	top, ok := c.object(r)
	if c.space(); ok && c.pos < len(c.body) {
		c.fail(cbr.CodeInvalidJSON, "nothing after the object")
	}
	switch {
	case c.refused != "":
		return c.refused, nil
	case c.fault != nil:
		return "", c.fault
	}
	c.addMembers(r, top)
	*d = c.draft
	return "", nil
}

// collector reads a body, and notes the edits of rules. Its methods report whether they succeeded.
// If not, fault or refused is set.
type collector struct {
	scanner
	draft    Draft
	rewrites int
	refused  string
}

// object is an object being read.
type object struct {
	kept int // the number of fields that are kept
	last int // where the last kept field, or the opening brace, ends
	end  int // where the last field ends
	// has has a bit for each of the first 64 Rules.Rewrite whose field it keeps.
	has uint64
}

// object moves past an object, and applies the rules to it.
func (c *collector) object(r *Rules) (o object, ok bool) {
	if !c.enter() {
		return o, false
	}
	o.last, o.end = c.pos, c.pos
	for more := !c.isAt('}'); more; {
		start := c.pos
		k, ok := c.key()
		if !ok {
			return o, false
		}
		valueStart := c.pos
		keep, ok := c.member(r, &k, &o)
		if !ok {
			return o, false
		}
		o.end = c.pos
		if c.depth == 1 {
			c.draft.Long.Add(cbr.Span{Start: valueStart, End: o.end})
		}
		more = c.comma()
		switch {
		case keep:
			o.kept++
			o.last = o.end
		case more: // it is removed with the comma after it
			c.draft.Replace(cbr.Span{Start: start, End: c.pos}, nil)
		default: // the last ones are removed with the comma before them
			c.draft.Replace(cbr.Span{Start: o.last, End: o.end}, nil)
		}
	}
	return o, c.leave('}', "a comma or the } that ends the object")
}

// member moves past the value of a key.
func (c *collector) member(r *Rules, k *key, o *object) (keep, ok bool) {
	a := r.decide(k)
	switch {
	case (a.refuse || a.rewrite != nil) && c.isAtEmpty(), a.drop:
		return false, c.value()
	case a.refuse:
		c.refused = a.rule
		return false, false
	case a.rewrite != nil:
		if i := slices.IndexFunc(r.Rewrite, func(w Rewrite) bool { return k.is(w.Name) }); i >= 0 {
			o.has |= 1 << i
		}
	case a.within == nil:
		return true, c.value()
	}
	ok = c.change(&a, false)
	if c.refused == "*" { // that names no field
		c.refused = a.rule
	}
	return true, ok
}

// change moves past a value, and rewrites it or applies rules within it. It does that for each
// element of a list. A list inside a list is rewritten as one value, since it may have no element
// at all.
func (c *collector) change(a *action, isElement bool) bool {
	switch {
	case c.isAt('[') && (a.rewrite == nil || !isElement):
		if !c.enter() {
			return false
		}
		if a.rewrite == nil {
			c.skipFlatList()
		}
		for more := !c.isAt(']'); more; more = c.comma() {
			if !c.change(a, true) {
				return false
			}
		}
		return c.leave(']', "a comma or the ] that ends the list")
	case a.rewrite != nil:
		return c.rewrite(a.rewrite)
	case c.isAt('{'):
		_, ok := c.object(a.within)
		return ok
	}
	return c.value()
}

// skipFlatList moves from a list's first element to its end if it has only numbers and literals, as
// token ids are. No rule applies in there.
func (c *collector) skipFlatList() {
	if end := c.pos + flatLength(c.body[c.pos:]); end < len(c.body) && c.body[end] == ']' {
		c.pos = end
	}
}

func (c *collector) rewrite(w *Rewrite) bool {
	start := c.pos
	if c.rewrites++; c.rewrites > maxRewrites {
		return c.fail(CodeTooManyIDs, "")
	}
	if !c.value() {
		return false
	}
	c.draft.Replace(cbr.Span{Start: start, End: c.pos}, w.To(c.body[start:c.pos]))
	return true
}

// isAtEmpty reports whether the next value is null, or a string, list or object with nothing in it.
func (c *collector) isAtEmpty() bool {
	rest := c.body[c.pos:]
	if c.class() == opener {
		inside := bytes.TrimLeft(rest[1:], " \t\r\n")
		return len(inside) > 0 && classes[inside[0]] == closer
	}
	return bytes.HasPrefix(rest, []byte("null")) || bytes.HasPrefix(rest, []byte(`""`))
}

// addMembers adds fields to the body's top-level object.
func (c *collector) addMembers(r *Rules, top object) {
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
	if len(added) > 0 {
		c.draft.Replace(cbr.Span{Start: top.end, End: top.end}, added)
	}
}

// appendTo appends a comma and the field.
func (m Member) appendTo(out []byte) []byte {
	out = append(append(append(out, `,"`...), m.Name...), `":`...)
	if m.Raw {
		return append(out, m.Value...)
	}
	quoted, _ := json.Marshal(m.Value) // a string: can't fail
	return append(out, quoted...)
}
