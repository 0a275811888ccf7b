package jinja

import "slices"

// expr is an expression.
type expr interface{ eval(f *frame) Value }

// exprFunc is an expression whose structure is never inspected.
type exprFunc func(f *frame) Value

func (e exprFunc) eval(f *frame) Value { return e(f) }

// The expressions whose structure the survey or an assignment inspects.
type (
	nameExpr  struct{ name string }
	constExpr struct{ value Value }
	attrExpr  struct {
		of   expr
		name string
	}
	itemExpr  struct{ of, key expr }
	sliceExpr struct{ of, start, stop, step expr }
	callExpr  struct {
		of   expr
		args argumentExprs
	}
	filterExpr struct {
		of   expr // nil: the body of a filter block
		do   filter
		args argumentExprs
	}
	testExpr struct {
		of   expr
		do   test
		args argumentExprs
	}
	tupleExpr struct{ items []expr }
)

type argumentExprs struct {
	list     []expr
	names    []string
	unpacked expr // the dict behind **, or nil
}

func (e *nameExpr) eval(f *frame) Value  { return f.get(e.name) }
func (e *constExpr) eval(*frame) Value   { return e.value }
func (e *attrExpr) eval(f *frame) Value  { return attribute(e.of.eval(f), e.name) }
func (e *itemExpr) eval(f *frame) Value  { return item(e.of.eval(f), e.key.eval(f)) }
func (e *tupleExpr) eval(f *frame) Value { return newTuple(evalAll(f, e.items)...) }

func (e *sliceExpr) eval(f *frame) Value {
	bound := func(b expr) Value {
		if b == nil {
			return nil
		}
		return b.eval(f)
	}
	return slice(e.of.eval(f), bound(e.start), bound(e.stop), bound(e.step))
}

func (e *callExpr) eval(f *frame) Value {
	return call(f, e.of.eval(f), e.args.eval(f))
}

func (e *filterExpr) eval(f *frame) Value {
	f.run.step(1)
	return e.do(f, e.of.eval(f), e.args.eval(f))
}

func (e *testExpr) eval(f *frame) Value {
	return e.do(f, e.of.eval(f), e.args.eval(f))
}

func (a *argumentExprs) eval(f *frame) arguments {
	if a.unpacked != nil {
		return a.evalUnpacked(f)
	}
	if len(a.list) == 0 {
		return arguments{}
	}
	return arguments{evalAll(f, a.list), a.names}
}

// evalUnpacked returns the arguments, followed by the members of the dict behind ** as named ones. Each member
// costs a step. It fails for anything but a dict, for a key that is no string, and for a name that is given twice.
func (a *argumentExprs) evalUnpacked(f *frame) arguments {
	args := arguments{evalAll(f, a.list), slices.Clone(a.names)}
	v := a.unpacked.eval(f)
	d, ok := v.(*Dict)
	if !ok {
		fail("got a %s behind **, want a dict", typeName(v))
	}
	f.run.step(d.Len())
	for i := range d.Len() {
		key, ok := d.key(i).(string)
		switch {
		case !ok:
			fail("got a %s as a key behind **, want a string", typeName(d.key(i)))
		case key == "caller": // macros expect it as the last argument
			fail("caller behind ** is not supported")
		case slices.Contains(a.names, key):
			fail("argument %q is given twice", key)
		}
		args.names = append(args.names, key)
		args.list = append(args.list, d.values[i])
	}
	return args
}

func evalAll(f *frame, list []expr) []Value {
	values := make([]Value, len(list))
	for i, e := range list {
		values[i] = e.eval(f)
	}
	return values
}

// call calls what can be called.
func call(f *frame, of Value, a arguments) Value {
	f.run.step(1)
	switch of := of.(type) {
	case *callable:
		f.run.enter()
		defer f.run.leave()
		return of.call(f, a)
	case *loop:
		return of.recurse(f, a)
	case Undefined:
		fail("%q is undefined", of.name)
	}
	fail("a %s is not a function", typeName(of))
	return nil
}

// stmt is a statement.
type stmt interface{ exec(f *frame) flow }

type stmtFunc func(f *frame) flow

func (s stmtFunc) exec(f *frame) flow { return s(f) }

// flow says how to go on after a statement.
type flow uint8

const (
	nextStatement flow = iota
	breakLoop
	continueLoop
)

type body []stmt

func (b body) exec(f *frame) flow {
	for _, s := range b {
		if how := s.exec(f); how != nextStatement {
			return how
		}
	}
	return nextStatement
}
