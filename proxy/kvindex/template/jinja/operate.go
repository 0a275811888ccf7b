package jinja

import (
	"math"
	"slices"
	"strings"
	"unicode/utf8"
)

// operators are the binary ones; what Python has no meaning for fails.
var operators = map[string]func(f *frame, a, b Value) Value{
	"+": add,
	"*": multiply,
	"-": func(_ *frame, a, b Value) Value {
		return arithmetic("-", a, b, subtractInt, func(x, y float64) float64 { return x - y })
	},
	"/": func(_ *frame, a, b Value) Value {
		x, y := operands("/", a, b)
		if y == 0 {
			fail("division by zero")
		}
		return x / y
	},
	"//": func(_ *frame, a, b Value) Value {
		return arithmetic("//", a, b, floorInt, func(x, y float64) float64 { return math.Floor(x / y) })
	},
	"%":  modulo,
	"**": power,
}

// binaryExpr is a chain of operators of one precedence, such as a + b - c.
type binaryExpr struct {
	first expr
	terms []term
}

// term is an operator and its right operand.
type term struct {
	operand expr
	do      func(f *frame, a, b Value) Value
	isAdd   bool
}

// eval joins a run of added strings in one go. Templates write '<|start|>' + content + '<|end|>' +
// '\n', which would copy a message three times.
func (e *binaryExpr) eval(f *frame) Value {
	left := e.first.eval(f)
	added, addedBytes := make([]string, 0, 8), 0 // what left, a string, still lacks
	for _, t := range e.terms {
		f.run.step(1)
		right := t.operand.eval(f)
		x, isLeftText := left.(string)
		if y, isRightText := right.(string); t.isAdd && isLeftText && isRightText {
			added = append(added, y)
			addedBytes += len(y)
			f.run.chargeBytes(len(x) + addedBytes)
			continue
		}
		left = t.do(f, withAdded(left, added, addedBytes), right)
		added, addedBytes = added[:0], 0
	}
	return withAdded(left, added, addedBytes)
}

func withAdded(left Value, added []string, addedBytes int) Value {
	if addedBytes == 0 {
		return left
	}
	var b strings.Builder
	b.Grow(len(left.(string)) + addedBytes)
	b.WriteString(left.(string))
	for _, s := range added {
		b.WriteString(s)
	}
	return b.String()
}

func subtractInt(x, y int64) (int64, bool) { d := x - y; return d, (x < y) == (d < 0) || x == y }

func floorInt(x, y int64) (int64, bool) {
	if x == math.MinInt64 && y == -1 {
		return 0, false
	}
	q := x / y
	if x%y != 0 && (x < 0) != (y < 0) {
		q--
	}
	return q, true
}

func multiplyInt(x, y int64) (int64, bool) {
	if x == 0 || y == 0 {
		return 0, true
	}
	p := x * y
	return p, p/y == x && !(x == -1 && y == math.MinInt64) && !(y == -1 && x == math.MinInt64)
}

// operands are both as floats.
func operands(op string, a, b Value) (x, y float64) {
	x, okX := toFloat(a)
	y, okY := toFloat(b)
	if !okX || !okY {
		fail("%s between %s and %s", op, typeName(a), typeName(b))
	}
	return x, y
}

func toFloat(v Value) (float64, bool) {
	if f, ok := v.(float64); ok {
		return f, true
	}
	n, ok := toInt(v)
	return float64(n), ok
}

// arithmetic calculates with integers if both are, else with floats.
func arithmetic(op string, a, b Value, ints func(x, y int64) (int64, bool), floats func(x, y float64) float64) Value {
	x, okX := toInt(a)
	y, okY := toInt(b)
	divides := op == "//" || op == "%"
	if okX && okY {
		if divides && y == 0 {
			fail("division by zero")
		}
		n, ok := ints(x, y)
		if !ok {
			fail("%d %s %d is beyond 64 bits", x, op, y)
		}
		return n
	}
	fx, fy := operands(op, a, b)
	if divides && fy == 0 {
		fail("division by zero")
	}
	return floats(fx, fy)
}

func add(f *frame, a, b Value) Value {
	switch x := a.(type) {
	case string:
		if y, ok := b.(string); ok {
			f.run.chargeBytes(len(x) + len(y))
			return x + y
		}
		if y, ok := b.(Markup); ok {
			return addMarkup(f, escaped(x), y)
		}
	case Markup:
		switch y := b.(type) {
		case string:
			return addMarkup(f, x, escaped(y))
		case Markup:
			return addMarkup(f, x, y)
		}
	case *List:
		if y, ok := b.(*List); ok && x.kind == y.kind && x.kind <= tuple {
			f.run.chargeBytes(16 * (len(x.Items) + len(y.Items)))
			return &List{slices.Concat(x.Items, y.Items), x.kind}
		}
	}
	return arithmetic("+", a, b, func(x, y int64) (int64, bool) {
		s := x + y
		return s, (s > x) == (y > 0) || y == 0
	}, func(x, y float64) float64 { return x + y })
}

func multiply(f *frame, a, b Value) Value {
	if _, ok := toInt(a); ok {
		a, b = b, a
	}
	if n, ok := toInt(b); ok {
		n = min(max(n, 0), MaxOutput+1)
		switch x := a.(type) {
		case string:
			f.run.chargeBytes(len(x) * int(n))
			return strings.Repeat(x, int(n))
		case *List:
			if x.kind > tuple {
				break
			}
			f.run.chargeBytes(16 * len(x.Items) * int(n))
			return &List{slices.Repeat(x.Items, int(n)), x.kind}
		}
	}
	return arithmetic("*", a, b, multiplyInt, func(x, y float64) float64 { return x * y })
}

func modulo(f *frame, a, b Value) Value {
	if s, ok := a.(string); ok {
		out := percentFormat(s, b)
		f.run.chargeBytes(len(out))
		return out
	}
	return arithmetic("%", a, b,
		func(x, y int64) (int64, bool) { return withSignOf(x%y, y), true },
		func(x, y float64) float64 { return withSignOf(math.Mod(x, y), y) })
}

// withSignOf turns Go's remainder into Python's, which has the sign of the divisor.
func withSignOf[T int64 | float64](remainder, divisor T) T {
	if remainder != 0 && (remainder < 0) != (divisor < 0) {
		return remainder + divisor
	}
	return remainder
}

// percentFormat is s % v, for %s, %d and %c.
func percentFormat(s string, v Value) string {
	args := []Value{v}
	if l, ok := v.(*List); ok && l.kind == tuple {
		args = l.Items
	}
	var b strings.Builder
	for {
		before, after, found := strings.Cut(s, "%")
		b.WriteString(before)
		if !found {
			break
		}
		if after == "" {
			fail("incomplete format")
		}
		verb := after[0]
		s = after[1:]
		if verb == '%' {
			b.WriteByte('%')
			continue
		}
		if len(args) == 0 {
			fail("not enough arguments for format string")
		}
		n, isInt := toInt(args[0])
		switch {
		case verb == 's':
			b.WriteString(str(args[0]))
		case verb == 'd' && isInt:
			b.WriteString(str(n))
		case verb == 'c' && isInt && n >= 0 && utf8.ValidRune(rune(n)) && int64(rune(n)) == n:
			b.WriteRune(rune(n))
		default:
			fail("format %%%c of a %s is not supported", verb, typeName(args[0]))
		}
		args = args[1:]
	}
	if len(args) > 0 {
		fail("not all arguments converted during string formatting")
	}
	return b.String()
}

func power(_ *frame, a, b Value) Value {
	x, okX := toInt(a)
	y, okY := toInt(b)
	if okX && okY && y >= 0 {
		n, ok := int64(1), true
		for i := int64(0); i < y && ok && i < 64; i++ {
			n, ok = multiplyInt(n, x)
		}
		if !ok || y >= 64 && (x < -1 || x > 1) {
			fail("%d ** %d is beyond 64 bits", x, y)
		}
		if y >= 64 && x == -1 && y%2 == 1 {
			n = -1
		}
		return n
	}
	fx, fy := operands("**", a, b)
	return math.Pow(fx, fy)
}

// signed is -v or +v.
func signed(op string, v Value) Value {
	zero := Value(int64(0))
	if op == "-" {
		if x, ok := v.(float64); ok {
			return -x
		}
		return operators["-"](nil, zero, v)
	}
	return arithmetic("+", zero, v, func(_, y int64) (int64, bool) { return y, true }, func(_, y float64) float64 { return y })
}
