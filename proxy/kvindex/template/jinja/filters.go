package jinja

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
)

// filter is what "v | name(arguments)" gives.
type filter func(f *frame, v Value, a arguments) Value

// filters is filled in init, since filters such as map refer back to it.
var filters map[string]filter

func init() {
	filters = map[string]filter{
		"tojson":     filterToJSON,
		"default":    filterDefault,
		"d":          filterDefault,
		"length":     func(_ *frame, v Value, _ arguments) Value { return length(v) },
		"count":      func(_ *frame, v Value, _ arguments) Value { return length(v) },
		"string":     keepMarkup(func(_ *frame, v Value, _ arguments) Value { return str(v) }),
		"safe":       func(_ *frame, v Value, _ arguments) Value { return Markup(str(v)) },
		"escape":     filterEscape,
		"e":          filterEscape,
		"format":     filterFormat,
		"lower":      keepMarkup(onString(lowered)),
		"upper":      keepMarkup(onString(uppered)),
		"title":      onString(titledBySpace),
		"capitalize": keepMarkup(onString(capitalized)),
		"trim":       keepMarkup(filterTrim),
		"replace":    filterReplace,
		"indent":     keepMarkup(filterIndent),
		"int":        filterInt,
		"float":      filterFloat,
		"abs":        filterAbs,
		"round":      filterRound,
		"join":       filterJoin,
		"items":      filterItems,
		"list":       func(f *frame, v Value, _ arguments) Value { return NewList(slices.Clone(iterate(f, v))...) },
		"first":      filterFirst,
		"last":       filterLast,
		"reverse":    filterReverse,
		"sort":       filterSort,
		"unique":     filterUnique,
		"min":        extreme(-1),
		"max":        extreme(1),
		"sum":        filterSum,
		"dictsort":   filterDictSort,
		"batch":      filterBatch,
		"map":        filterMap,
		"select":     choose(true, false),
		"reject":     choose(false, false),
		"selectattr": choose(true, true),
		"rejectattr": choose(false, true),
		"attr":       func(_ *frame, v Value, a arguments) Value { return attribute(v, needString(a.must(0, "name"))) },
		"wordcount":  func(_ *frame, v Value, _ arguments) Value { return int64(len(strings.FieldsFunc(str(v), isSpace))) },
	}
}

func onString(to func(string) string) filter {
	return func(f *frame, v Value, a arguments) Value {
		a.atMost(0)
		s := str(v)
		f.run.chargeBytes(len(s))
		return to(s)
	}
}

func filterFormat(f *frame, v Value, a arguments) Value {
	if len(a.names) > 0 {
		fail("format with names is not supported")
	}
	if _, ok := v.(Markup); ok {
		fail("format of a safe or escaped string is not supported")
	}
	return modulo(f, str(v), newTuple(a.list...))
}

func filterDefault(_ *frame, v Value, a arguments) Value {
	a.atMost(2, "default_value", "boolean")
	_, undefined := v.(Undefined)
	if undefined || truth(a.or(1, "boolean", false)) && !truth(v) {
		return a.or(0, "default_value", "")
	}
	return v
}

func filterTrim(f *frame, v Value, a arguments) Value {
	a.atMost(1, "chars")
	args := arguments{list: []Value{a.or(0, "chars", nil)}}
	return strip(true, true)(f, str(v), args)
}

func filterReplace(f *frame, v Value, a arguments) Value {
	a.atMost(3, "old", "new", "count")
	return replaced(f, str(v), str(a.must(0, "old")), str(a.must(1, "new")), a.or(2, "count", nil))
}

func filterIndent(f *frame, v Value, a arguments) Value {
	a.atMost(3, "width", "first", "blank")
	pad, ok := a.or(0, "width", int64(4)).(string)
	if !ok {
		pad = strings.Repeat(" ", int(min(max(needInt(a.or(0, "width", int64(4))), 0), 1<<10)))
	}
	lines := splitLines(f, str(v)+"\n", arguments{}).(*List).Items
	blank := truth(a.or(2, "blank", false))
	parts := make([]string, len(lines))
	for i, l := range lines {
		parts[i] = l.(string)
		if i > 0 && (blank || parts[i] != "") {
			parts[i] = pad + parts[i]
		}
	}
	s := joined(f, parts, "\n")
	if truth(a.or(1, "first", false)) {
		s = pad + s
	}
	return s
}

// filterInt is int(v), and the default where v is not a number.
func filterInt(_ *frame, v Value, a arguments) Value {
	a.atMost(1, "default")
	otherwise := a.or(0, "default", int64(0))
	switch v := unmarked(v).(type) {
	case Undefined:
		fail("%q is undefined", v.name)
	case BigInt:
		return v
	case float64:
		if math.IsNaN(v) || math.Abs(v) >= math.MaxInt64 {
			fail("int of %v is not supported", v)
		}
		return int64(v)
	case string:
		s := strings.TrimFunc(v, isSpace)
		if n, err := strconv.ParseInt(s, 10, 64); err == nil {
			return n
		}
		if x, err := strconv.ParseFloat(s, 64); err == nil && math.Abs(x) < math.MaxInt64 {
			return int64(x)
		}
		return otherwise
	}
	if n, ok := toInt(v); ok {
		return n
	}
	return otherwise
}

func filterFloat(_ *frame, v Value, a arguments) Value {
	a.atMost(1, "default")
	if s, ok := unmarked(v).(string); ok {
		if x, err := strconv.ParseFloat(strings.TrimFunc(s, isSpace), 64); err == nil {
			return x
		}
	}
	if u, ok := v.(Undefined); ok {
		fail("%q is undefined", u.name)
	}
	if x, ok := toFloat(v); ok {
		return x
	}
	return a.or(0, "default", 0.0)
}

func filterAbs(_ *frame, v Value, a arguments) Value {
	a.atMost(0)
	if x, ok := v.(float64); ok {
		return math.Abs(x)
	}
	if n := needInt(v); n < 0 {
		return signed("-", v)
	}
	return signed("+", v)
}

// filterRound rounds half to even, as Python's round does, or down or up.
func filterRound(_ *frame, v Value, a arguments) Value {
	a.atMost(2, "precision", "method")
	x, ok := toFloat(v)
	digits := needInt(a.or(0, "precision", int64(0)))
	if !ok || digits < 0 || digits > 15 {
		fail("round of a %s to %d digits is not supported", typeName(v), digits)
	}
	scale := math.Pow(10, float64(digits))
	switch how := str(a.or(1, "method", "common")); how {
	case "common":
		if n, whole := toInt(v); whole {
			return n
		}
		rounded, _ := strconv.ParseFloat(strconv.FormatFloat(x, 'f', int(digits), 64), 64)
		return rounded
	case "ceil":
		return math.Ceil(x*scale) / scale
	case "floor":
		return math.Floor(x*scale) / scale
	default:
		fail("round: method %q, want common, ceil or floor", how)
		return nil
	}
}

// test is what "v is name(arguments)" asks.
type test func(f *frame, v Value, a arguments) Value

// plainTest is a test without arguments.
func plainTest(holds func(v Value) bool) test {
	return func(_ *frame, v Value, a arguments) Value {
		a.atMost(0)
		return holds(v)
	}
}

// tests is filled below, since select and similar filters refer to it.
var tests map[string]test

func init() {
	tests = map[string]test{
		"defined":   plainTest(func(v Value) bool { return !isUndefined(v) }),
		"undefined": plainTest(isUndefined),
		"none":      plainTest(func(v Value) bool { return v == nil }),
		"boolean":   plainTest(func(v Value) bool { _, ok := v.(bool); return ok }),
		"true":      plainTest(func(v Value) bool { return v == Value(true) }),
		"false":     plainTest(func(v Value) bool { return v == Value(false) }),
		"string":    plainTest(func(v Value) bool { return typeName(v) == "str" }),
		"mapping":   plainTest(func(v Value) bool { _, ok := v.(*Dict); return ok }),
		"float":     plainTest(func(v Value) bool { _, ok := v.(float64); return ok }),
		"integer":   plainTest(func(v Value) bool { return typeName(v) == "int" }),
		"number":    plainTest(func(v Value) bool { _, ok := toFloat(v); _, big := v.(BigInt); return ok || big }),
		"iterable":  plainTest(isIterable),
		"sequence":  plainTest(isSequence),
		"callable":  plainTest(func(v Value) bool { _, ok := v.(*callable); return ok }),
		"odd":       plainTest(func(v Value) bool { return needInt(v)&1 == 1 }),
		"even":      plainTest(func(v Value) bool { return needInt(v)&1 == 0 }),
		"upper":     plainTest(func(v Value) bool { return isCase(str(v), unicode.IsUpper, unicode.IsLower) }),
		"lower":     plainTest(func(v Value) bool { return isCase(str(v), unicode.IsLower, unicode.IsUpper) }),
		"filter":    plainTest(func(v Value) bool { return filters[needString(v)] != nil }),
		"test":      plainTest(func(v Value) bool { return tests[needString(v)] != nil }),
		"sameas":    comparing(same),
		"divisibleby": func(f *frame, v Value, a arguments) Value {
			return needInt(modulo(f, v, a.must(0, "num"))) == 0
		},
	}
	for op, names := range map[string][]string{
		"==": {"eq", "equalto"}, "!=": {"ne"}, "in": {"in"},
		"<": {"lt", "lessthan"}, "<=": {"le"}, ">": {"gt", "greaterthan"}, ">=": {"ge"},
	} {
		for _, n := range append(names, op) {
			tests[n] = comparing(comparisons[op])
		}
	}
}

func comparing(holds func(a, b Value) bool) test {
	return func(_ *frame, v Value, a arguments) Value {
		a.atMost(1, "other")
		return holds(v, a.must(0, "other"))
	}
}

func isSequence(v Value) bool {
	if l, ok := v.(*List); ok {
		return l.kind <= tuple
	}
	return isIterable(v)
}

func isIterable(v Value) bool {
	switch v.(type) {
	case Undefined, string, Markup, *List, *Dict:
		return true
	}
	return false
}

// same is "a is b", as far as values show it: small constants are the same object.
func same(a, b Value) bool {
	switch a.(type) {
	case nil, bool, *List, *Dict:
		return a == b
	}
	fail("sameas of a %s is not supported", typeName(a))
	return false
}

// isCase is str.isupper with the functions of upper case: some letter of that case,
// none of the other.
func isCase(s string, of, other func(rune) bool) bool {
	return strings.ContainsFunc(s, of) && !strings.ContainsFunc(s, func(r rune) bool { return other(r) || unicode.IsTitle(r) })
}

// globals are the functions that every template sees.
var globals = map[string]Value{}

func init() {
	for name, do := range map[string]func(f *frame, a arguments) Value{
		"namespace":       globalNamespace,
		"dict":            func(f *frame, a arguments) Value { return &globalNamespace(f, a).(*namespace).Dict },
		"range":           globalRange,
		"joiner":          globalJoiner,
		"cycler":          func(*frame, arguments) Value { fail("cycler is not supported"); return nil },
		"lipsum":          func(*frame, arguments) Value { fail("lipsum is random"); return nil },
		"raise_exception": globalRaise,
		"strftime_now":    globalNow,
	} {
		globals[name] = &callable{call: do}
	}
}

func globalNamespace(_ *frame, a arguments) Value {
	ns := &namespace{}
	for _, v := range a.positional() {
		d, ok := v.(*Dict)
		if !ok {
			fail("got a %s, want a dict", typeName(v))
		}
		for i := range d.keys {
			ns.set(d.key(i), d.values[i])
		}
	}
	for i, n := range a.names {
		ns.Set(n, a.list[len(a.list)-len(a.names)+i])
	}
	return ns
}

// maxRange is the limit on range() in Jinja's sandbox.
const maxRange = 100_000

func globalRange(f *frame, a arguments) Value {
	a.atMost(3)
	if len(a.list) == 0 {
		fail("range without arguments")
	}
	start, stop, step := int64(0), needInt(a.list[0]), int64(1)
	if len(a.list) > 1 {
		start, stop = stop, needInt(a.list[1])
	}
	if len(a.list) > 2 {
		step = needInt(a.list[2])
	}
	if step == 0 {
		fail("range step must not be zero")
	}
	l := NewList()
	for i := start; step > 0 && i < stop || step < 0 && i > stop; i += step {
		if len(l.Items) == maxRange {
			fail("range of more than %d", maxRange)
		}
		l.Items = append(l.Items, i)
	}
	f.run.step(len(l.Items))
	return l
}

func globalJoiner(_ *frame, a arguments) Value {
	a.atMost(1, "sep")
	sep, used := a.or(0, "sep", ", "), false
	return &callable{call: func(*frame, arguments) Value {
		if !used {
			used = true
			return ""
		}
		return sep
	}}
}

func globalRaise(_ *frame, a arguments) Value {
	panic(fault{fmt.Errorf("%w: %s", ErrRaised, str(a.must(0, "message")))})
}

func globalNow(f *frame, a arguments) Value {
	a.atMost(1, "format")
	return strftime(f.run.now(), needString(a.must(0, "format")))
}

var timeLayouts = map[byte]string{
	'Y': "2006", 'y': "06", 'm': "01", 'd': "02", 'H': "15", 'I': "03", 'M': "04", 'S': "05", 'p': "PM",
	'B': "January", 'b': "Jan", 'h': "Jan", 'A': "Monday", 'a': "Mon", 'j': "002",
	'F': "2006-01-02", 'T': "15:04:05", 'D': "01/02/06", 'R': "15:04", 'e': "_2",
}

// strftime formats as Python does in the C locale.
func strftime(t time.Time, format string) string {
	var b strings.Builder
	for i := 0; i < len(format); i++ {
		if format[i] != '%' || i+1 == len(format) {
			b.WriteByte(format[i])
			continue
		}
		i++
		verb := format[i]
		bare := verb == '-' && i+1 < len(format)
		if bare { // without leading zeros
			i++
			verb = format[i]
		}
		layout, ok := timeLayouts[verb]
		switch {
		case verb == '%':
			b.WriteByte('%')
		case !ok:
			fail("strftime: %%%c is not supported", verb)
		case bare:
			b.WriteString(cmp.Or(strings.TrimLeft(t.Format(layout), "0"), "0"))
		default:
			b.WriteString(t.Format(layout))
		}
	}
	return b.String()
}
