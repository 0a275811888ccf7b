package jinja

import (
	"strconv"
	"strings"
)

var constants = map[string]Value{"true": true, "True": true, "false": false, "False": false, "none": nil, "None": nil}

func (p *parser) primary() expr {
	t := p.next()
	switch {
	case t.kind == name:
		if v, ok := constants[t.text]; ok {
			return &constExpr{v}
		}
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
