package jinja

import "slices"

// parameters are the parameters of a macro or of the body of a call block.
type parameters struct {
	names    []string
	defaults []expr // of the last names
}

func (p *parser) parameters() (ps parameters) {
	p.want(operator, "(")
	p.commaList(")", func() {
		ps.names = append(ps.names, p.wantKind(name, "a parameter").text)
		if p.skip(operator, "=") {
			ps.defaults = append(ps.defaults, p.expression())
		} else if len(ps.defaults) > 0 {
			p.fail("parameter without a default after one with a default")
		}
	})
	return ps
}

// bind sets the parameters in the frame of a call.
func (ps *parameters) bind(f *frame, a arguments) {
	given := a.positional()
	if len(given) > len(ps.names) {
		fail("%d arguments for %d parameters", len(given), len(ps.names))
	}
	for _, n := range a.names {
		if !slices.Contains(ps.names, n) {
			fail("no parameter is named %q", n)
		}
	}
	optional := len(ps.names) - len(ps.defaults)
	for i, n := range ps.names {
		v, ok := a.get(i, n)
		switch {
		case ok:
		case i >= optional:
			v = ps.defaults[i-optional].eval(f)
		default:
			v = Undefined{n}
		}
		f.set(n, v)
	}
}

// hiddenParameters are the names that Jinja treats specially within a macro.
//
// Jinja gives a macro the hidden parameters caller, varargs and kwargs if its body reads those
// names. Only caller is supported: in {% call m() %}text{% endcall %}, it is the function by which
// m gets "text".
var hiddenParameters = []string{"caller", "varargs", "kwargs"}

// nameUse is a place where the source reads or sets a name.
type nameUse struct {
	name string
	set  bool
}

// hiddenUses lists the uses of hiddenParameters in the source so far.
type hiddenUses []nameUse

// note adds a use, if it is of a hidden parameter.
func (h *hiddenUses) note(use nameUse) {
	if slices.Contains(hiddenParameters, use.name) {
		*h = append(*h, use)
	}
}

// boundName reads a name that a statement sets.
func (p *parser) boundName(what string) string {
	n := p.wantKind(name, what).text
	p.hidden.note(nameUse{name: n, set: true})
	return n
}

// macro is a body that can be called. The bodies of call blocks and of generation blocks are macros
// too, without a name.
type macro struct {
	parameters
	body body
	// takesCaller says that the body, or a macro within it, reads the name caller.
	takesCaller bool
}

// macroBody reads the block of a macro. Python compiles it to a function, so it can't break or
// continue a loop around it.
func (p *parser) macroBody(ps parameters, ends string) *macro {
	defer p.setInLoop(false)()
	line := p.peek().line
	before := len(p.hidden)
	for _, n := range ps.names {
		p.hidden.note(nameUse{name: n, set: true})
	}
	m := &macro{parameters: ps, body: p.block(ends)}
	uses := p.hidden[before:]
	for _, n := range hiddenParameters {
		read := slices.Contains(uses, nameUse{name: n})
		set := slices.Contains(uses, nameUse{name: n, set: true})
		switch {
		case !read:
		case n == "caller" && set:
			failAt(line, "a macro's own parameter or variable named caller is not supported")
		case n == "caller":
			m.takesCaller = true
		case !set:
			failAt(line, "%s in a macro is not supported", n)
		}
	}
	return m
}

// value returns the macro as a value. Its body sees the names of f.
func (m *macro) value(f *frame) *callable {
	return &callable{call: func(_ *frame, a arguments) Value { return m.render(f, a) }, macro: true}
}

// render returns the output of one call.
func (m *macro) render(f *frame, a arguments) string {
	in := f.inner()
	if m.takesCaller {
		caller, _ := a.named("caller")
		if caller == nil {
			caller = Undefined{"caller"}
		}
		in.set("caller", caller)
		a = a.without("caller")
	}
	m.bind(in, a)
	return f.run.capture(func() { m.body.exec(in) })
}

func (p *parser) macro() stmt {
	called := p.wantKind(name, "the macro's name").text
	ps := p.parameters()
	done := p.survey.macro(called, ps.names)
	m := p.macroBody(ps, "endmacro")
	done()
	return stmtFunc(func(f *frame) flow {
		f.set(called, m.value(f))
		return nextStatement
	})
}

// callBlock calls a macro that may call the body of the block by the name caller.
func (p *parser) callBlock() stmt {
	var ps parameters
	if p.is(operator, "(") {
		ps = p.parameters()
	}
	e, ok := p.expression().(*callExpr)
	if !ok {
		p.fail("call block without a call")
	}
	caller := p.macroBody(ps, "endcall")
	return stmtFunc(func(f *frame) flow {
		a := e.args.eval(f)
		if slices.Contains(a.names, "caller") {
			fail(`argument "caller" is given twice`)
		}
		a.list = append(slices.Clip(a.list), caller.value(f))
		a.names = append(slices.Clip(a.names), "caller")
		f.run.write(str(call(f, e.of.eval(f), a)))
		return nextStatement
	})
}
