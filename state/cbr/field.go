package cbr

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"slices"
)

// field is a field of an object still being read, by offsets into the output:
// its key is out[key:value], its encoded value out[value:end].
type field struct{ key, value, end uint32 }

// run represents all fields with one key, by the indexes of the first and the last. head is a sort
// prefix: if two heads differ, they order the keys.
type run struct {
	head        uint64
	first, last uint32
}

// keySet is a 64-bit Bloom filter of an object's keys. It has false positives but no false
// negatives, and spares nearly all objects the search for duplicates.
type keySet uint64

// add adds the key of a bit and reports whether it may have been there.
func (set *keySet) add(bit keySet) bool {
	seen := *set&bit != 0
	*set |= bit
	return seen
}

// keyBit is the bit of a field's key: of its length and its first and last eight
// bytes, where keys of one object differ. The first eight may reach past the end
// of a short key, and of the output, into the slack that reading the key has left.
func (e *Encoder) keyBit(m field) keySet {
	n := m.value - m.key
	word := binary.LittleEndian.Uint64(e.out[m.key : m.key+8])
	if n < 8 {
		word &= 1<<(8*n) - 1
	} else {
		word ^= 3 * binary.LittleEndian.Uint64(e.out[m.value-8:m.value])
	}
	return 1 << ((word ^ uint64(n)) * 0x9E3779B97F4A7C15 >> 58)
}

// beginField reads a key and opens a field for it.
func (e *Encoder) beginField() bool {
	key := uint32(len(e.out))
	if !e.key() {
		return false
	}
	e.fields = append(e.fields, field{key: key, value: uint32(len(e.out))})
	return true
}

// endField closes the field at that position, the last one open, after its value.
func (e *Encoder) endField(at int) *field {
	m := &e.fields[at]
	m.end = uint32(len(e.out))
	return m
}

func (e *Encoder) keyOf(m field) []byte   { return e.out[m.key:m.value] }
func (e *Encoder) valueOf(m field) []byte { return e.out[m.value:m.end] }

// object reads an object whose fields count as written, order included. Of
// fields with one key the last value counts, at the place of the first, as in
// the dictionary that an engine makes of it.
func (e *Encoder) object() bool {
	e.out = append(e.out, tagObject)
	base, keys, repeats := len(e.fields), keySet(0), false
	more, ok := e.enter('}')
	for more {
		at := len(e.fields)
		if !e.beginField() || !e.value() {
			return false
		}
		m := e.endField(at)
		repeats = keys.add(e.keyBit(*m)) || repeats
		more, ok = e.next('}')
	}
	if repeats {
		e.keepLast(base)
	}
	e.fields = e.fields[:base]
	e.out = append(e.out, tagEnd)
	return ok
}

// keepLast rewrites an object, without its frame, to have each key once.
func (e *Encoder) keepLast(base int) {
	count := len(e.fields) - base
	runs := e.runsOf(base, topLevel)
	if len(runs) == count {
		return
	}
	slices.SortFunc(runs, func(a, b run) int { return cmp.Compare(a.first, b.first) })
	e.rewrite(base, runs)
}

// runsOf sorts the fields from base on by key, as objects of the shape have them,
// and makes one run of those with the same key. The result is valid until the
// next call.
func (e *Encoder) runsOf(base int, s shape) []run {
	runs := slices.Grow(e.runs[:0], len(e.fields)-base)
	for i := base; i < len(e.fields); i++ {
		runs = append(runs, run{e.head(s, e.fields[i]), uint32(i), uint32(i)})
	}
	e.runs = runs
	slices.SortFunc(runs, func(a, b run) int {
		if c := e.compareRuns(a, b); c != 0 {
			return c
		}
		return cmp.Compare(a.first, b.first)
	})
	merged := runs[:0]
	for _, r := range runs {
		if n := len(merged); n > 0 && e.compareRuns(merged[n-1], r) == 0 {
			merged[n-1].last = r.last
		} else {
			merged = append(merged, r)
		}
	}
	return merged
}

// head packs a key's rank and first bytes into a sort prefix.
func (e *Encoder) head(s shape, m field) uint64 {
	key := e.keyOf(m)
	start := binary.BigEndian.Uint64(e.out[m.key : m.key+8])
	if n := len(key); n < 8 {
		start &^= 1<<(64-8*n) - 1
	}
	return uint64(s.rank(key))<<62 | start>>2
}

// compareRuns orders runs by their keys.
func (e *Encoder) compareRuns(a, b run) int {
	if a.head != b.head {
		return cmp.Compare(a.head, b.head)
	}
	return bytes.Compare(e.keyOf(e.fields[a.first]), e.keyOf(e.fields[b.first]))
}

// rewrite replaces the fields from base on, in the output and in the encoder's
// list, by the given ones: each run's first key with its last value.
func (e *Encoder) rewrite(base int, runs []run) {
	start := e.fields[base].key
	e.swap = slices.Grow(e.swap[:0], len(e.out)-int(start))
	moved := slices.Grow(e.moved[:0], len(runs))
	for _, r := range runs {
		m := field{key: start + uint32(len(e.swap))}
		e.swap = append(e.swap, e.keyOf(e.fields[r.first])...)
		m.value = start + uint32(len(e.swap))
		e.swap = append(e.swap, e.valueOf(e.fields[r.last])...)
		m.end = start + uint32(len(e.swap))
		moved = append(moved, m)
	}
	e.moved = moved
	e.out = append(e.out[:start], e.swap...)
	e.fields = append(e.fields[:base], moved...)
}

// shape is a kind of object that engines read into a fixed schema, so that the order of its
// fields, a null and the spelling of its numbers mean nothing.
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
	base   int  // of its fields among the encoder's
	sorted bool // so far the fields are in order, each once, and all count
}

// readFields reads the fields of the object at hand, each value by the given method, which gets
// its key. They are not sorted yet. ok is false after a fault.
func (e *Encoder) readFields(s shape, value func(e *Encoder, key []byte) bool) (f schemaObject, ok bool) {
	f = schemaObject{shape: s, base: len(e.fields), sorted: true}
	more, ok := e.enter('}')
	for more {
		at := len(e.fields)
		if !e.beginField() || !value(e, e.keyOf(e.fields[at])) {
			return f, false
		}
		e.add(&f, at)
		more, ok = e.next('}')
	}
	return f, ok
}

// add accepts the field just read, the last in the encoder's list. A field that counts as absent
// is dropped at once, unless it may override an earlier one.
func (e *Encoder) add(f *schemaObject, at int) {
	m := *e.endField(at)
	if e.absent(f.shape, m) {
		if !e.mayOverride(f, at) {
			e.fields, e.out = e.fields[:at], e.out[:m.key]
			return
		}
		f.sorted = false
	}
	if at > f.base && f.shape.compare(e.keyOf(e.fields[at-1]), e.keyOf(m)) >= 0 {
		f.sorted = false
	}
}

// fewFields bounds the linear search for a duplicate key. In larger objects, sorting finds the
// duplicates.
const fewFields = 16

func (e *Encoder) mayOverride(f *schemaObject, at int) bool {
	if at-f.base > fewFields {
		return true
	}
	key := e.keyOf(e.fields[at])
	for _, m := range e.fields[f.base:at] {
		if bytes.Equal(e.keyOf(m), key) {
			return true
		}
	}
	return false
}

// absent reports whether a field means the same as none at all.
func (e *Encoder) absent(s shape, m field) bool {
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

// isCacheControl reports whether a field of a content part steers a provider's prompt cache. It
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

// sortFields brings the object's fields into order, each once, without the absent.
// They stay in the encoder's list from f.base on, for the caller to look at and
// to remove.
func (e *Encoder) sortFields(f *schemaObject) {
	if f.sorted {
		return
	}
	e.rewrite(f.base, e.effectiveFields(f))
}

// effectiveFields returns the last field of each key, sorted, without those that count as absent.
func (e *Encoder) effectiveFields(f *schemaObject) []run {
	runs := e.runsOf(f.base, f.shape)
	counted := runs[:0]
	for _, r := range runs {
		if !e.absent(f.shape, e.fields[r.last]) {
			counted = append(counted, run{first: r.last, last: r.last})
		}
	}
	return counted
}

// find is the encoded value of a sorted object's field, nil if it has none.
func (e *Encoder) find(f *schemaObject, name string) []byte {
	for _, m := range e.fields[f.base:] {
		if string(e.keyOf(m)) == name {
			return e.valueOf(m)
		}
	}
	return nil
}
