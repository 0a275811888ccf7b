package jinja

import (
	"slices"
	"strconv"
	"strings"
)

// parser reads tokens by recursive descent, in the structure of Jinja's own grammar.
type parser struct {
	tokens []token
	pos    int
	depth  int
	inLoop bool // break and continue have a loop to go to
	hidden hiddenUses
	survey survey
}

// maxParseDepth bounds expressions and blocks within one another.
const maxParseDepth = 200

func (p *parser) peek() token { return p.tokens[p.pos] }

func (p *parser) next() token {
	t := p.tokens[p.pos]
	if t.kind != end {
		p.pos++
	}
	return t
}

func (p *parser) fail(format string, args ...any) { failAt(p.peek().line, format, args...) }

func (p *parser) is(k kind, s string) bool {
	t := p.peek()
	return t.kind == k && t.text == s
}

func (p *parser) skip(k kind, s string) bool {
	if p.is(k, s) {
		p.pos++
		return true
	}
	return false
}

func (p *parser) want(k kind, s string) {
	if !p.skip(k, s) {
		p.fail("got %q, want %q", p.peek().text, s)
	}
}

func (p *parser) wantKind(k kind, what string) token {
	if p.peek().kind != k {
		p.fail("got %q, want %s", p.peek().text, what)
	}
	return p.next()
}

func (p *parser) operator(ops ...string) (string, bool) {
	if t := p.peek(); t.kind == operator && slices.Contains(ops, t.text) {
		return p.next().text, true
	}
	return "", false
}

// commaList calls item for each element of a list, and reads the closing bracket.
func (p *parser) commaList(closer string, item func()) {
	for more := true; more && !p.is(operator, closer); more = p.skip(operator, ",") {
		item()
	}
	p.want(operator, closer)
}

// enterNested bounds the parser's recursion. The caller defers the returned function.
func (p *parser) enterNested() func() {
	if p.depth++; p.depth > maxParseDepth {
		p.fail("nested more than %d deep", maxParseDepth)
	}
	return func() { p.depth-- }
}

// expression parses an expression, including inline "if" and "else".
func (p *parser) expression() expr {
	defer p.enterNested()()
	e := p.or()
	for p.skip(name, "if") {
		yes, cond := e, p.or()
		no := expr(exprFunc(func(*frame) Value { return Undefined{"the value without an else"} }))
		if p.skip(name, "else") {
			no = p.expression()
		}
		e = exprFunc(func(f *frame) Value {
			if truth(cond.eval(f)) {
				return yes.eval(f)
			}
			return no.eval(f)
		})
	}
	return e
}

func (p *parser) or() expr  { return p.shortCircuit(p.and, "or", true) }
func (p *parser) and() expr { return p.shortCircuit(p.not, "and", false) }

// shortCircuit reads operands that word joins. The first one whose truth is decisive is the result.
func (p *parser) shortCircuit(operand func() expr, word string, decisive bool) expr {
	left := operand()
	for p.skip(name, word) {
		a, b := left, operand()
		left = exprFunc(func(f *frame) Value {
			if v := a.eval(f); truth(v) == decisive {
				return v
			}
			return b.eval(f)
		})
	}
	return left
}

func (p *parser) not() expr {
	if !p.skip(name, "not") {
		return p.compare()
	}
	defer p.enterNested()()
	e := p.not()
	return exprFunc(func(f *frame) Value { return !truth(e.eval(f)) })
}

// comparison is an operator and what is at the right of it.
type comparison struct {
	holds func(a, b Value) bool
	right expr
}

func (p *parser) compare() expr {
	first := p.sum()
	var chain []comparison
	for {
		op, ok := p.operator("==", "!=", "<", "<=", ">", ">=")
		if !ok {
			switch {
			case p.skip(name, "in"):
				op = "in"
			case p.is(name, "not") && p.tokens[p.pos+1].kind == name && p.tokens[p.pos+1].text == "in":
				p.pos += 2
				op = "not in"
			default:
				return compared(first, chain)
			}
		}
		chain = append(chain, comparison{comparisons[op], p.sum()})
	}
}

func compared(first expr, chain []comparison) expr {
	if len(chain) == 0 {
		return first
	}
	return exprFunc(func(f *frame) Value {
		left := first.eval(f)
		for _, c := range chain {
			right := c.right.eval(f)
			if !c.holds(left, right) {
				return false
			}
			left = right
		}
		return true
	})
}

// binary reads operands of one precedence, grouped to the left.
func (p *parser) binary(operand func() expr, ops ...string) expr {
	e := &binaryExpr{first: operand()}
	for op, ok := p.operator(ops...); ok; op, ok = p.operator(ops...) {
		e.terms = append(e.terms, term{operand: operand(), do: operators[op], isAdd: op == "+"})
	}
	if len(e.terms) == 0 {
		return e.first
	}
	return e
}

func (p *parser) sum() expr     { return p.binary(p.concat, "+", "-") }
func (p *parser) product() expr { return p.binary(p.power, "*", "/", "//", "%") }
func (p *parser) power() expr   { return p.binary(func() expr { return p.unary(true) }, "**") }

func (p *parser) concat() expr {
	parts := []expr{p.product()}
	for p.skip(operator, "~") {
		parts = append(parts, p.product())
	}
	if len(parts) == 1 {
		return parts[0]
	}
	return exprFunc(func(f *frame) Value {
		var b strings.Builder
		for _, part := range parts {
			b.WriteString(str(part.eval(f)))
		}
		f.run.chargeBytes(b.Len())
		return b.String()
	})
}

func (p *parser) unary(filters bool) expr {
	defer p.enterNested()()
	var e expr
	if op, ok := p.operator("-", "+"); ok {
		of := p.unary(false)
		e = exprFunc(func(f *frame) Value { return signed(op, of.eval(f)) })
	} else {
		e = p.primary()
	}
	e = p.postfix(e)
	if filters {
		e = p.filters(e)
	}
	return e
}

// postfix reads fields, subscripts and calls after an expression.
func (p *parser) postfix(e expr) expr {
	for {
		switch op, _ := p.operator(".", "[", "("); op {
		case ".":
			e = p.member(e)
		case "[":
			e = p.subscript(e)
		case "(":
			e = p.call(e)
		default:
			return e
		}
	}
}

func (p *parser) member(of expr) expr {
	t := p.next()
	switch t.kind {
	case name:
		return &attrExpr{of, t.text}
	case integer:
		return &itemExpr{of, p.number(t)}
	}
	failAt(t.line, "got %q after a point, want a name", t.text)
	return nil
}

func (p *parser) subscript(of expr) expr {
	var bounds [3]expr
	n := 0
	for {
		if !p.is(operator, ":") && !p.is(operator, "]") {
			bounds[n] = p.expression()
		}
		if n == 2 || !p.skip(operator, ":") {
			break
		}
		n++
	}
	p.want(operator, "]")
	if n > 0 {
		return &sliceExpr{of, bounds[0], bounds[1], bounds[2]}
	}
	if bounds[0] == nil {
		p.fail("empty subscript")
	}
	return &itemExpr{of, bounds[0]}
}

func (p *parser) call(of expr) expr {
	e := &callExpr{of, p.arguments()}
	p.survey.calls = append(p.survey.calls, e)
	return e
}

// arguments reads the arguments of a call, after its parenthesis.
func (p *parser) arguments() (a argumentExprs) {
	p.commaList(")", func() {
		if a.unpacked != nil {
			p.fail("argument after one with **")
		}
		if p.is(operator, "*") {
			p.fail("arguments with * are not supported")
		}
		if p.skip(operator, "**") {
			a.unpacked = p.expression()
			return
		}
		next := p.tokens[min(p.pos+1, len(p.tokens)-1)]
		switch {
		case p.peek().kind == name && next.kind == operator && next.text == "=":
			a.names = append(a.names, p.next().text)
			p.pos++
		case len(a.names) > 0:
			p.fail("argument without a name after one with a name")
		}
		a.list = append(a.list, p.expression())
	})
	return a
}

// filters reads filters and tests after an expression. Both have the same precedence.
func (p *parser) filters(e expr) expr {
	for {
		switch {
		case p.skip(operator, "|"):
			e = p.filter(e)
		case p.skip(name, "is"):
			e = p.test(e)
		case p.skip(operator, "("):
			e = p.call(e)
		default:
			return e
		}
	}
}

func (p *parser) filter(of expr) expr {
	t := p.wantKind(name, "the name of a filter")
	do, ok := filters[t.text]
	if !ok { // it fails only when used, since templates may check first
		do = func(*frame, Value, arguments) Value { failAt(t.line, "filter %q is not supported", t.text); return nil }
	}
	e := &filterExpr{of: of, do: do}
	if p.skip(operator, "(") {
		e.args = p.arguments()
	}
	return e
}

func (p *parser) test(of expr) expr {
	negated := p.skip(name, "not")
	t := p.wantKind(name, "the name of a test")
	do, ok := tests[t.text]
	if !ok {
		do = func(*frame, Value, arguments) Value { failAt(t.line, "test %q is not supported", t.text); return nil }
	}
	e := &testExpr{of: of, do: do}
	if p.skip(operator, "(") {
		e.args = p.arguments()
	} else if p.beginsArgument() {
		e.args.list = []expr{p.postfix(p.primary())}
	}
	if !negated {
		return e
	}
	return exprFunc(func(f *frame) Value { return !truth(e.eval(f)) })
}

// beginsArgument reports whether the argument of a test comes, which needs no parentheses.
func (p *parser) beginsArgument() bool {
	switch t := p.peek(); t.kind {
	case name:
		switch t.text {
		case "else", "or", "and", "if", "in", "not", "is", "recursive":
			return false
		}
		return true
	case literal, integer, float:
		return true
	case operator:
		return t.text == "[" || t.text == "{"
	}
	return false
}

var constants = map[string]Value{"true": true, "True": true, "false": false, "False": false, "none": nil, "None": nil}

func (p *parser) primary() expr {
	t := p.next()
	switch {
	case t.kind == name:
		if v, ok := constants[t.text]; ok {
			return &constExpr{v}
		}
		p.hidden.note(nameUse{name: t.text})
		return &nameExpr{t.text}
	case t.kind == literal:
		s := t.text
		for p.peek().kind == literal {
			s += p.next().text
		}
		return &constExpr{s}
	case t.kind == integer || t.kind == float:
		return p.number(t)
	case t.kind == operator && t.text == "(":
		e := p.tuple(true, func() bool { return p.is(operator, ")") })
		p.want(operator, ")")
		return e
	case t.kind == operator && t.text == "[":
		return p.list()
	case t.kind == operator && t.text == "{":
		return p.dict()
	}
	failAt(t.line, "unexpected %q", t.text)
	return nil
}

func (p *parser) number(t token) expr {
	digits := strings.ReplaceAll(t.text, "_", "")
	if t.kind == float {
		v, err := strconv.ParseFloat(digits, 64)
		if err != nil {
			p.fail("number %s: %v", t.text, err)
		}
		return &constExpr{v}
	}
	v, err := strconv.ParseInt(digits, 10, 64)
	if err != nil {
		p.fail("number %s: %v", t.text, err)
	}
	return &constExpr{v}
}

// tuple reads one expression or, separated by commas, a tuple of them. An empty one
// needs parentheses.
func (p *parser) tuple(parentheses bool, ended func() bool) expr {
	var items []expr
	tuple := false
	for !ended() {
		items = append(items, p.expression())
		if !p.skip(operator, ",") {
			break
		}
		tuple = true
	}
	switch {
	case len(items) == 1 && !tuple:
		return items[0]
	case len(items) == 0 && !parentheses:
		p.fail("got %q, want an expression", p.peek().text)
	}
	return &tupleExpr{items}
}

func (p *parser) list() expr {
	var items []expr
	p.commaList("]", func() {
		items = append(items, p.expression())
	})
	return exprFunc(func(f *frame) Value { return NewList(evalAll(f, items)...) })
}

func (p *parser) dict() expr {
	var keys, values []expr
	p.commaList("}", func() {
		keys = append(keys, p.expression())
		p.want(operator, ":")
		values = append(values, p.expression())
	})
	return exprFunc(func(f *frame) Value {
		d := &Dict{}
		for i, k := range keys {
			d.set(k.eval(f), values[i].eval(f))
		}
		return d
	})
}
