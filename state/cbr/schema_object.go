package cbr

import "bytes"

// shape is a kind of object that engines read into a fixed schema, so that the order of its
// members, a null and the spelling of its numbers mean nothing.
type shape uint8

const (
	topLevel shape = iota // the body's own object
	message               // of chat and messages
	item                  // of a responses input
	part                  // of a content list
)

// schemaObject is the parser's state for an object with a fixed schema.
type schemaObject struct {
	shape  shape
	base   int  // of its members among the encoder's
	sorted bool // so far the members are in order, each once, and all count
}

// readMembers reads the members of the object at hand, each value by the given method, which gets
// its key. They are not sorted yet. ok is false after a fault.
func (e *Encoder) readMembers(s shape, value func(e *Encoder, key []byte) bool) (f schemaObject, ok bool) {
	f = schemaObject{shape: s, base: len(e.members), sorted: true}
	more, ok := e.enter('}')
	for more {
		at := len(e.members)
		if !e.beginMember() || !value(e, e.keyOf(e.members[at])) {
			return f, false
		}
		e.add(&f, at)
		more, ok = e.next('}')
	}
	return f, ok
}

// add accepts the member just read, the last in the encoder's list. A member that counts as absent
// is dropped at once, unless it may override an earlier one.
func (e *Encoder) add(f *schemaObject, at int) {
	m := *e.endMember(at)
	if e.absent(f.shape, m) {
		if !e.mayOverride(f, at) {
			e.members, e.out = e.members[:at], e.out[:m.key]
			return
		}
		f.sorted = false
	}
	if at > f.base && f.shape.compare(e.keyOf(e.members[at-1]), e.keyOf(m)) >= 0 {
		f.sorted = false
	}
}

// fewMembers bounds the linear search for a duplicate key. In larger objects, sorting finds the
// duplicates.
const fewMembers = 16

func (e *Encoder) mayOverride(f *schemaObject, at int) bool {
	if at-f.base > fewMembers {
		return true
	}
	key := e.keyOf(e.members[at])
	for _, m := range e.members[f.base:at] {
		if bytes.Equal(e.keyOf(m), key) {
			return true
		}
	}
	return false
}

// absent reports whether a member means the same as none at all.
func (e *Encoder) absent(s shape, m member) bool {
	if e.out[m.value] == tagNull {
		return true
	}
	switch s {
	case part:
		return isCacheControl(e.keyOf(m))
	case item:
		switch string(e.keyOf(m)) {
		case "type":
			return isText(e.valueOf(m), "message")
		case "status", "internal_chat_message_metadata_passthrough":
			return true
		}
	}
	return false
}

// isCacheControl reports whether a member of a content part steers a provider's prompt cache. It
// reaches no template, but clients move it to the newest message with every turn: if included, it
// would change a prefix that the engine sees unchanged.
func isCacheControl(key []byte) bool {
	return string(key) == "cache_control" || string(key) == "prompt_cache_breakpoint"
}

// compare orders keys by rank, then by their bytes.
func (s shape) compare(a, b []byte) int {
	if c := s.rank(a) - s.rank(b); c != 0 {
		return c
	}
	return bytes.Compare(a, b)
}

// rank is a key's primary sort order, 0 to 3. Below the top level, role, type and call ID come
// first. Clients usually write them first, so most objects need no sorting.
func (s shape) rank(key []byte) int {
	if s == topLevel {
		return 0
	}
	switch string(key) {
	case "role":
		return 0
	case "type":
		return 1
	case "tool_call_id", "tool_use_id":
		return 2
	}
	return 3
}

// sortMembers brings the object's members into order, each once, without the absent.
// They stay in the encoder's list from f.base on, for the caller to look at and
// to remove.
func (e *Encoder) sortMembers(f *schemaObject) {
	if f.sorted {
		return
	}
	e.rewrite(f.base, e.effectiveMembers(f))
}

// effectiveMembers returns the last member of each key, sorted, without those that count as absent.
func (e *Encoder) effectiveMembers(f *schemaObject) []run {
	runs := e.runsOf(f.base, f.shape)
	counted := runs[:0]
	for _, r := range runs {
		if !e.absent(f.shape, e.members[r.last]) {
			counted = append(counted, run{first: r.last, last: r.last})
		}
	}
	return counted
}

// find is the encoded value of a sorted object's member, nil if it has none.
func (e *Encoder) find(f *schemaObject, name string) []byte {
	for _, m := range e.members[f.base:] {
		if string(e.keyOf(m)) == name {
			return e.valueOf(m)
		}
	}
	return nil
}
