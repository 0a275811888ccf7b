package jinja

import (
	"slices"
	"strings"
)

// parser reads tokens by recursive descent, in the structure of Jinja's own grammar.
type parser struct {
	tokens []token
	pos    int
	depth  int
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
	left := operand()
	for {
		op, ok := p.operator(ops...)
		if !ok {
			return left
		}
		a, b, do := left, operand(), operators[op]
		left = exprFunc(func(f *frame) Value {
			f.run.step(1)
			return do(f, a.eval(f), b.eval(f))
		})
	}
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
