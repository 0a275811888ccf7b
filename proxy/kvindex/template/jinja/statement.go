package jinja

import (
	"slices"
)

// body parses statements up to a tag with one of these names, and leaves that name unread.
func (p *parser) body(ends ...string) body {
	defer p.enterNested()()
	var b body
	for {
		switch t := p.peek(); t.kind {
		case end:
			if len(ends) > 0 {
				p.fail("the template ends, want %q", ends[len(ends)-1])
			}
			return b
		case text:
			p.pos++
			b = append(b, stmtFunc(func(f *frame) flow { f.run.write(t.text); return nextStatement }))
		case printBegin:
			p.pos++
			e := p.tuple(false, func() bool { return p.peek().kind == printEnd })
			p.wantKind(printEnd, "}}")
			b = append(b, stmtFunc(func(f *frame) flow { f.run.write(str(e.eval(f))); return nextStatement }))
		default:
			p.pos++
			t := p.wantKind(name, "a statement")
			if slices.Contains(ends, t.text) {
				p.pos--
				return b
			}
			b = append(b, p.statement(t))
		}
	}
}

// block reads the rest of a block's tag, what is in the block and its end.
func (p *parser) block(ends string) body {
	p.wantKind(blockEnd, "%}")
	b := p.body(ends)
	p.pos++
	p.wantKind(blockEnd, "%}")
	return b
}

// setInLoop says whether the statements that follow may break or continue. The returned function
// restores the setting.
func (p *parser) setInLoop(inLoop bool) func() {
	before := p.inLoop
	p.inLoop = inLoop
	return func() { p.inLoop = before }
}

func (p *parser) statement(t token) stmt {
	switch t.text {
	case "if":
		return p.conditional()
	case "for":
		return p.loop()
	case "set":
		return p.set()
	case "macro":
		return p.macro()
	case "call":
		return p.callBlock()
	case "filter":
		return p.filterBlock()
	// Hugging Face's tag marks the assistant's text for training, and changes no output.
	case "generation":
		m := p.macroBody(parameters{}, "endgeneration")
		return stmtFunc(func(f *frame) flow {
			f.run.write(m.render(f, arguments{}))
			return nextStatement
		})
	case "break", "continue":
		if !p.inLoop {
			failAt(t.line, "%s outside of a loop", t.text)
		}
		p.wantKind(blockEnd, "%}")
		how := breakLoop
		if t.text == "continue" {
			how = continueLoop
		}
		return stmtFunc(func(*frame) flow { return how })
	}
	failAt(t.line, "statement %q is not supported", t.text)
	return nil
}

func (p *parser) conditional() stmt {
	type branch struct {
		cond expr
		body body
	}
	var branches []branch
	var otherwise body
	tag := "elif"
	for ; tag == "elif"; tag = p.next().text {
		cond := p.expression()
		p.wantKind(blockEnd, "%}")
		branches = append(branches, branch{cond, p.body("elif", "else", "endif")})
	}
	if tag == "else" {
		otherwise = p.block("endif")
	} else {
		p.wantKind(blockEnd, "%}")
	}
	return stmtFunc(func(f *frame) flow {
		for _, b := range branches {
			if truth(b.cond.eval(f)) {
				return b.body.exec(f)
			}
		}
		return otherwise.exec(f)
	})
}

// target is what is assigned to: names, or a field of a namespace.
type target struct {
	names  []string
	tuple  bool
	member string
}

func (p *parser) target(member bool) target {
	t := target{names: []string{p.boundName("a name")}}
	if member && p.skip(operator, ".") {
		t.member = p.wantKind(name, "a name").text
		return t
	}
	for p.skip(operator, ",") {
		t.tuple = true
		if p.peek().kind != name || p.is(name, "in") {
			break
		}
		t.names = append(t.names, p.boundName("a name"))
	}
	return t
}

func (t *target) assign(f *frame, v Value) {
	if t.member != "" {
		ns, ok := f.get(t.names[0]).(*namespace)
		if !ok {
			fail("cannot set a member of %q: no namespace", t.names[0])
		}
		ns.Set(t.member, v)
		return
	}
	if !t.tuple {
		f.set(t.names[0], v)
		return
	}
	items := iterate(f, v)
	if len(items) != len(t.names) {
		fail("%d values for %d names", len(items), len(t.names))
	}
	for i, n := range t.names {
		f.set(n, items[i])
	}
}

func (p *parser) set() stmt {
	to := p.target(true)
	if !p.skip(operator, "=") {
		return p.setBlock(to)
	}
	e := p.tuple(false, func() bool { return p.peek().kind == blockEnd })
	p.wantKind(blockEnd, "%}")
	p.survey.assigns = append(p.survey.assigns, assignment{to, e})
	return stmtFunc(func(f *frame) flow { to.assign(f, e.eval(f)); return nextStatement })
}

func (p *parser) setBlock(to target) stmt {
	e := p.filters(exprFunc(func(f *frame) Value { return f.get(bodyName) }))
	b := p.block("endset")
	return stmtFunc(func(f *frame) flow {
		return filterBody(f, b, e, func(v Value) { to.assign(f, v) })
	})
}

// bodyName holds the body of a block while its filters run; no template can name it.
const bodyName = "\x00body"

// filterBody runs a body, and passes what the filters make of its output to use. A break or
// continue in the body discards the output.
func filterBody(f *frame, b body, filters expr, use func(Value)) (how flow) {
	in := f.inner()
	s := f.run.capture(func() { how = b.exec(in) })
	if how == nextStatement {
		in.set(bodyName, s)
		use(filters.eval(in))
	}
	return how
}

func (p *parser) filterBlock() stmt {
	e := p.filters(p.filter(exprFunc(func(f *frame) Value { return f.get(bodyName) })))
	b := p.block("endfilter")
	return stmtFunc(func(f *frame) flow {
		return filterBody(f, b, e, func(v Value) { f.run.write(str(v)) })
	})
}

// loop is the variable loop.
type loop struct {
	items []Value
	at    int
	depth int
	again func(f *frame, v Value, depth int) // runs the loop over other items, nil unless recursive
	last  Value                              // of changed()
	seen  bool
}

// forLoop is a for statement.
type forLoop struct {
	to        target
	over      expr
	where     expr // nil: all
	body      body
	otherwise body
	recursive bool
}

func (p *parser) loop() stmt {
	l := &forLoop{to: p.target(false)}
	p.want(name, "in")
	l.over = p.or()
	if p.skip(operator, ",") {
		items := []expr{l.over}
		for p.peek().kind != blockEnd {
			items = append(items, p.or())
			if !p.skip(operator, ",") {
				break
			}
		}
		l.over = &tupleExpr{items}
	}
	if p.skip(name, "if") {
		l.where = p.expression()
	}
	l.recursive = p.skip(name, "recursive")
	p.survey.loop(l)
	p.wantKind(blockEnd, "%}")
	restore := p.setInLoop(true)
	l.body = p.body("else", "endfor")
	restore()
	if p.next().text == "else" {
		// The else block belongs to the loop around this one, but a recursive loop is a function in
		// Python.
		defer p.setInLoop(p.inLoop && !l.recursive)()
		l.otherwise = p.block("endfor")
	} else {
		p.wantKind(blockEnd, "%}")
	}
	return l
}

func (l *forLoop) exec(f *frame) flow { return l.run(f, l.over.eval(f), 0) }

// run goes over the items. As in Jinja, the else block runs unless some iteration reached the end
// of the body, and so even if break or continue ended every iteration. The result is the result of
// the else block.
func (l *forLoop) run(f *frame, over Value, depth int) flow {
	items := iterate(f, over)
	if l.where != nil {
		items = l.filterItems(f, items)
	}
	state := &loop{items: items, depth: depth}
	if l.recursive {
		state.again = func(in *frame, v Value, depth int) { l.run(f, v, depth) }
	}
	reachedEnd := false
	for i, v := range items {
		f.run.step(1)
		state.at = i
		in := f.inner()
		in.set("loop", state)
		l.to.assign(in, v)
		how := l.body.exec(in)
		if how == breakLoop {
			break
		}
		reachedEnd = reachedEnd || how == nextStatement
	}
	if reachedEnd {
		return nextStatement
	}
	return l.otherwise.exec(f.inner())
}

func (l *forLoop) filterItems(f *frame, items []Value) (some []Value) {
	for _, v := range items {
		f.run.step(1)
		in := f.inner()
		l.to.assign(in, v)
		if truth(l.where.eval(in)) {
			some = append(some, v)
		}
	}
	return some
}

func (l *loop) recurse(f *frame, a arguments) Value {
	if l.again == nil {
		fail("the loop is not recursive")
	}
	f.run.enter()
	defer f.run.leave()
	over := a.must(0, "iterable")
	return f.run.capture(func() { l.again(f, over, l.depth+1) })
}

// member is loop.name.
func (l *loop) member(of string) (Value, bool) {
	at, n := int64(l.at), int64(len(l.items))
	switch of {
	case "index":
		return at + 1, true
	case "index0":
		return at, true
	case "revindex":
		return n - at, true
	case "revindex0":
		return n - at - 1, true
	case "first":
		return at == 0, true
	case "last":
		return at == n-1, true
	case "length":
		return n, true
	case "depth":
		return int64(l.depth + 1), true
	case "depth0":
		return int64(l.depth), true
	case "previtem":
		return l.near(-1), true
	case "nextitem":
		return l.near(1), true
	case "cycle":
		return &callable{call: l.cycle}, true
	case "changed":
		return &callable{call: l.changed}, true
	}
	return nil, false
}

func (l *loop) near(by int) Value {
	if i := l.at + by; i >= 0 && i < len(l.items) {
		return l.items[i]
	}
	return Undefined{"the item beside the loop"}
}

func (l *loop) cycle(_ *frame, a arguments) Value {
	if len(a.list) == 0 {
		fail("cycle without items")
	}
	return a.list[l.at%len(a.list)]
}

func (l *loop) changed(_ *frame, a arguments) Value {
	now := Value(newTuple(a.list...))
	same := l.seen && equal(l.last, now)
	l.last, l.seen = now, true
	return !same
}
