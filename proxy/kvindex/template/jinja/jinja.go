package jinja

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Template is a compiled template. Any number of goroutines may render it.
type Template struct {
	body     body
	iterates bool
	steps    int // of a rendering
}

// MaxSource is how long a template may be, in bytes.
const MaxSource = 4 << 20

// Compile reads a template.
func Compile(source string) (t *Template, err error) {
	defer catch(&err)
	if len(source) > MaxSource {
		return nil, fmt.Errorf("template of more than %d MiB", MaxSource>>20)
	}
	p := &parser{tokens: lex(source)}
	b := p.body()
	return &Template{body: b, iterates: p.survey.iteratesContent(), steps: MaxSteps}, nil
}

// IteratesContent reports whether the template loops over the parts of a message's
// content, and so wants them as a list.
func (t *Template) IteratesContent() bool { return t.iterates }

// Render renders the template with these variables, which stay as they are. Now is what
// strftime_now returns. expectedBytes is a guess at the result's length, which saves copies.
func (t *Template) Render(variables map[string]Value, now func() time.Time, expectedBytes int) (s string, err error) {
	defer catch(&err)
	var out strings.Builder
	out.Grow(min(expectedBytes, MaxOutput))
	f := &frame{run: &run{out: &out, steps: t.steps, now: now}}
	for n, v := range variables {
		f.set(n, v)
	}
	t.body.exec(f.inner())
	return out.String(), nil
}

// The bounds of one rendering.
const (
	// MaxOutput is how long a rendering, or any string on the way to it, may be in bytes.
	MaxOutput = 64 << 20
	// MaxSteps bounds statements, calls and loop iterations, and long copies by their length: one
	// to three seconds of work.
	MaxSteps = 2_000_000
	// maxDepth bounds calls within calls.
	maxDepth = 200
	// stepBytes is how many copied bytes count as one step.
	stepBytes = 1 << 10
)

// fault carries an error out of evaluation; nothing else panics on purpose.
type fault struct{ err error }

func fail(format string, args ...any) { panic(fault{fmt.Errorf(format, args...)}) }

func failAt(line int, format string, args ...any) {
	panic(fault{fmt.Errorf("line %d: %s", line, fmt.Sprintf(format, args...))})
}

// ErrRaised is what a template's raise_exception gives: the engine rejects the request too.
var ErrRaised = errors.New("refused by the template")

// catch turns a fault into an error.
func catch(err *error) {
	switch r := recover().(type) {
	case nil:
	case fault:
		*err = r.err
	default:
		panic(r)
	}
}

// run is one rendering.
type run struct {
	out   *strings.Builder
	steps int // that are left
	depth int
	now   func() time.Time
}

func (r *run) step(n int) {
	if r.steps -= n; r.steps < 0 {
		fail("more steps than the %d of a rendering", MaxSteps)
	}
}

// chargeBytes accounts for a new string or list of n bytes.
func (r *run) chargeBytes(n int) {
	if n > MaxOutput {
		fail("a string of more than %d MiB", MaxOutput>>20)
	}
	r.step(n / stepBytes)
}

func (r *run) write(s string) {
	if r.out.Len()+len(s) > MaxOutput {
		fail("more than %d MiB of output", MaxOutput>>20)
	}
	r.step(1 + len(s)/stepBytes)
	r.out.WriteString(s)
}

func (r *run) enter() {
	if r.depth++; r.depth > maxDepth {
		fail("calls nested more than %d deep", maxDepth)
	}
}

func (r *run) leave() { r.depth-- }

// capture runs do and returns its output instead of writing it.
func (r *run) capture(do func()) string {
	var b strings.Builder
	before := r.out
	r.out = &b
	do()
	r.out = before
	return b.String()
}

// frame is a scope: names set in it are not seen outside.
type frame struct {
	run    *run
	parent *frame
	names  []string
	values []Value
	// A loop iteration sets two names, which then need no allocation of their own.
	firstNames  [2]string
	firstValues [2]Value
}

func (f *frame) inner() *frame {
	in := &frame{run: f.run, parent: f}
	in.names, in.values = in.firstNames[:0], in.firstValues[:0]
	return in
}

func (f *frame) set(name string, v Value) {
	if i := slices.Index(f.names, name); i >= 0 {
		f.values[i] = v
		return
	}
	f.names, f.values = append(f.names, name), append(f.values, v)
}

func (f *frame) get(name string) Value {
	for s := f; s != nil; s = s.parent {
		if i := slices.Index(s.names, name); i >= 0 {
			return s.values[i]
		}
	}
	if v, ok := globals[name]; ok {
		return v
	}
	return Undefined{name}
}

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
	unpacked expr // the dict after **, or nil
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

// evalUnpacked returns the arguments, followed by the fields of the dict after ** as named ones.
// Each field costs a step. It fails for anything but a dict, for a key that is not a string, and
// for a name that is given twice.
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

// flow says how to continue after a statement.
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
