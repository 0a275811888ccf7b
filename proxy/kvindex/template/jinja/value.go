package jinja

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
)

// Value is what an expression gives: nil (None), bool, int64, BigInt, float64,
// string, *List, *Dict, and within a template also Undefined and what can be called.
type Value = any

// BigInt is an integer that an int64 can't hold, as Python prints it. It can be
// printed and compared for equality, and not calculated with.
type BigInt string

// Undefined is what a name or a field that doesn't exist gives.
type Undefined struct{ name string }

// List is a list, or any other Python sequence.
type List struct {
	Items []Value
	kind  listKind
}

type listKind uint8

const (
	list      listKind = iota
	tuple              // another type with other brackets
	view               // of a dict: no subscripts
	generator          // from a filter: no length, always true, empty after one pass
)

// NewList is a list of these items.
func NewList(items ...Value) *List { return &List{Items: items} }

func newTuple(items ...Value) *List { return &List{Items: items, kind: tuple} }

// Dict is a dictionary that keeps the order in which its keys were first set.
type Dict struct {
	keys   []string // as keyOf makes them
	values []Value
	index  map[string]int // nil while there are few keys, and after Delete
	json   *keptJSON      // nil unless KeepJSON was called
}

// fewKeys is the number of keys up to which comparing them is faster than hashing.
const fewKeys = 8

// firstKeys is the initial capacity of a dict. Few messages have more.
const firstKeys = 3

// NewDict returns an empty dict whose first keys need no further allocation.
func NewDict() *Dict {
	d := new(struct {
		Dict
		keyRoom   [firstKeys]string
		valueRoom [firstKeys]Value
	})
	d.keys, d.values = d.keyRoom[:0], d.valueRoom[:0]
	return &d.Dict
}

// Len is the number of keys.
func (d *Dict) Len() int { return len(d.keys) }

// At is the n-th key and its value.
func (d *Dict) At(n int) (string, Value) { return str(d.key(n)), d.values[n] }

// key is the n-th key as a value.
func (d *Dict) key(n int) Value {
	k := d.keys[n]
	if k == "" || k[0] != 0 {
		return k
	}
	if k[1] == 's' {
		return k[2:]
	}
	i, _ := strconv.ParseInt(k[2:], 10, 64)
	return i
}

// keyOf is how a dict holds a key: strings as they are, unless they begin with a zero byte, which
// marks those that are integers. It returns false for an unsupported key.
func keyOf(v Value) (string, bool) {
	switch v := v.(type) {
	case string:
		return keyOfString(v), true
	case int64:
		return "\x00i" + strconv.FormatInt(v, 10), true
	}
	return "", false
}

func keyOfString(s string) string {
	if s != "" && s[0] == 0 {
		return "\x00s" + s
	}
	return s
}

func (d *Dict) find(key string) int {
	if d.index != nil {
		if i, ok := d.index[key]; ok {
			return i
		}
		return -1
	}
	return slices.Index(d.keys, key)
}

// Get is the value of a key.
func (d *Dict) Get(key string) (Value, bool) { return d.lookUp(keyOfString(key)) }

// Value is the value of a key, nil if it is missing.
func (d *Dict) Value(key string) Value {
	v, _ := d.Get(key)
	return v
}

// Text is the value of a key if that is a string, and otherwise "".
func (d *Dict) Text(key string) string {
	s, _ := d.Value(key).(string)
	return s
}

func (d *Dict) get(k Value) (Value, bool) {
	key, ok := keyOf(unmarked(k))
	if !ok {
		return nil, false
	}
	return d.lookUp(key)
}

func (d *Dict) lookUp(key string) (Value, bool) {
	if i := d.find(key); i >= 0 {
		return d.values[i], true
	}
	return nil, false
}

// Set sets the value of a key; a new one goes to the end.
func (d *Dict) Set(key string, v Value) { d.store(keyOfString(key), v) }

func (d *Dict) set(k, v Value) {
	key, ok := keyOf(k)
	if !ok {
		fail("keys of type %s are not supported", typeName(k))
	}
	d.store(key, v)
}

func (d *Dict) store(key string, v Value) {
	if i := d.find(key); i >= 0 {
		d.values[i] = v
		return
	}
	d.keys, d.values = append(d.keys, key), append(d.values, v)
	if d.index != nil {
		d.index[key] = len(d.keys) - 1
	} else if len(d.keys) > fewKeys {
		d.index = make(map[string]int, 2*len(d.keys))
		for i, k := range d.keys {
			d.index[k] = i
		}
	}
}

// Delete removes a key.
func (d *Dict) Delete(key string) {
	i := d.find(keyOfString(key))
	if i < 0 {
		return
	}
	d.keys, d.values = slices.Delete(d.keys, i, i+1), slices.Delete(d.values, i, i+1)
	d.index = nil // the next new key rebuilds it
}

// Clone returns a dict with the same keys and values, in which keys may be set and deleted.
func (d *Dict) Clone() *Dict {
	return &Dict{keys: slices.Clone(d.keys), values: slices.Clone(d.values), index: maps.Clone(d.index)}
}

// Size estimates the memory that a value of ReadJSON or a part of one holds, in bytes. It errs on
// the high side.
func Size(v Value) int {
	const (
		header    = 16  // of a string, and of a Value
		container = 96  // a List or a Dict
		indexed   = 128 // a key in Dict.index
	)
	switch v := v.(type) {
	case string:
		return 2*header + len(v) + len(v)/4 // allocations are rounded up
	case BigInt:
		return Size(string(v))
	case *List:
		size := container + header*cap(v.Items)
		for _, item := range v.Items {
			size += Size(item)
		}
		return size
	case *Dict:
		size := container + 2*header*(cap(v.keys)+firstKeys) + indexed*len(v.index)
		for i, key := range v.keys {
			size += len(key) + len(key)/4 + header + Size(v.values[i])
		}
		if v.json != nil {
			size += container + v.json.maxBytes
		}
		return size
	}
	return header
}

// namespace is what namespace() makes, the one thing whose fields a template sets.
type namespace struct{ Dict }

// callable is a function, a method of a value, or a macro.
type callable struct {
	call  func(f *frame, a arguments) Value
	macro bool // in Python it has fields, such as name and caller
}

// arguments are the arguments of a call.
type arguments struct {
	list  []Value
	names []string // of the last ones of list
}

func (a *arguments) positional() []Value { return a.list[:len(a.list)-len(a.names)] }

// named is the argument of that name.
func (a *arguments) named(name string) (Value, bool) {
	if i := slices.Index(a.names, name); i >= 0 {
		return a.list[len(a.list)-len(a.names)+i], true
	}
	return nil, false
}

// without returns the arguments except the one of that name.
func (a *arguments) without(name string) arguments {
	i := slices.Index(a.names, name)
	if i < 0 {
		return *a
	}
	at := len(a.positional()) + i
	return arguments{slices.Concat(a.list[:at], a.list[at+1:]), slices.Concat(a.names[:i], a.names[i+1:])}
}

// get is the n-th argument, or the one of that name.
func (a *arguments) get(n int, name string) (Value, bool) {
	if p := a.positional(); n < len(p) {
		return p[n], true
	}
	return a.named(name)
}

// or is get with a default.
func (a *arguments) or(n int, name string, otherwise Value) Value {
	if v, ok := a.get(n, name); ok {
		return v
	}
	return otherwise
}

// must is get of an argument without which a call fails.
func (a *arguments) must(n int, name string) Value {
	v, ok := a.get(n, name)
	if !ok {
		fail("argument %q is missing", name)
	}
	return v
}

// atMost fails a call that has surplus or unknown arguments. Ignoring them could render a wrong
// prompt.
func (a *arguments) atMost(n int, names ...string) {
	if len(a.positional()) > n {
		fail("%d arguments, want at most %d", len(a.positional()), n)
	}
	for _, name := range a.names {
		if !slices.Contains(names, name) {
			fail("unknown argument %q", name)
		}
	}
}

// truth is bool(v).
func truth(v Value) bool {
	switch v := v.(type) {
	case nil, Undefined:
		return false
	case bool:
		return v
	case int64:
		return v != 0
	case float64:
		return v != 0
	case string:
		return v != ""
	case Markup:
		return v != ""
	case *List:
		return len(v.Items) > 0 || v.kind == generator
	case *Dict:
		return v.Len() > 0
	}
	return true
}

// comparisons are what ==, < and the like ask.
var comparisons = map[string]func(a, b Value) bool{
	"==":     equal,
	"!=":     func(a, b Value) bool { return !equal(a, b) },
	"<":      func(a, b Value) bool { return compare(a, b) < 0 },
	"<=":     func(a, b Value) bool { return compare(a, b) <= 0 },
	">":      func(a, b Value) bool { return compare(a, b) > 0 },
	">=":     func(a, b Value) bool { return compare(a, b) >= 0 },
	"in":     func(a, b Value) bool { return contains(b, a) },
	"not in": func(a, b Value) bool { return !contains(b, a) },
}

// equal is a == b.
func equal(a, b Value) bool {
	switch x := a.(type) {
	case nil:
		return b == nil
	case string:
		y, ok := unmarked(b).(string)
		return ok && x == y
	case Markup:
		return equal(string(x), b)
	case BigInt, *namespace, *loop, *callable:
		return a == b
	case Undefined:
		_, ok := b.(Undefined)
		return ok
	case *List:
		y, ok := b.(*List)
		return ok && x.kind == y.kind && slices.EqualFunc(x.Items, y.Items, equal)
	case *Dict:
		y, ok := b.(*Dict)
		return ok && equalDicts(x, y)
	}
	x, okX := toFloat(a)
	y, okY := toFloat(b)
	if okX && okY {
		if n, ok := toInt(a); ok {
			if m, ok := toInt(b); ok {
				return n == m
			}
		}
		return x == y
	}
	return !okX && !okY && a == b
}

func equalDicts(x, y *Dict) bool {
	if x.Len() != y.Len() {
		return false
	}
	for i := range x.keys {
		if v, ok := y.get(x.key(i)); !ok || !equal(x.values[i], v) {
			return false
		}
	}
	return true
}

// compare orders numbers, strings and lists. Other values have no order.
func compare(a, b Value) int {
	if x, ok := a.(string); ok {
		if y, ok := b.(string); ok {
			return strings.Compare(x, y)
		}
	}
	if x, ok := a.(*List); ok {
		if y, ok := b.(*List); ok && x.kind == y.kind && x.kind <= tuple {
			for i := range min(len(x.Items), len(y.Items)) {
				if !equal(x.Items[i], y.Items[i]) {
					return compare(x.Items[i], y.Items[i])
				}
			}
			return cmp.Compare(len(x.Items), len(y.Items))
		}
	}
	if n, ok := toInt(a); ok {
		if m, ok := toInt(b); ok {
			return cmp.Compare(n, m)
		}
	}
	x, y := operands("comparison", a, b)
	if math.IsNaN(x) || math.IsNaN(y) {
		fail("comparison with nan is not supported")
	}
	return cmp.Compare(x, y)
}

// contains is v in of.
func contains(of, v Value) bool {
	switch of := of.(type) {
	case Undefined:
		return false
	case string:
		s, ok := v.(string)
		if !ok {
			fail("'in <string>' requires string as left operand, not %s", typeName(v))
		}
		return strings.Contains(of, s)
	case *Dict:
		switch v.(type) {
		case *List, *Dict:
			fail("unhashable type: %s", typeName(v))
		}
		_, ok := of.get(v)
		return ok
	case *List:
		if of.kind == generator {
			fail("'in' with a generator is not supported")
		}
		return slices.ContainsFunc(of.Items, func(item Value) bool { return equal(item, v) })
	}
	fail("a %s is not iterable", typeName(of))
	return false
}
