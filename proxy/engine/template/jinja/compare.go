package jinja

import (
	"cmp"
	"math"
	"slices"
	"strings"
)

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
		y, ok := b.(string)
		return ok && x == y
	case Markup, BigInt, *namespace, *loop, *callable:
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

// compare orders numbers, strings and lists; all else has no order.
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
