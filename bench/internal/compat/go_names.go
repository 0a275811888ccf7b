package main

import (
	"context"
	"errors"
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// This file checks that this version keeps the exported Go names of a release. A "tree" is a version's source folder. A "property" or
// "promise" is one sentence about a name that programs may rely on, such as "T is comparable".

// compareGoNames prints the incompatible changes that apidiff finds in the module's packages outside
// internal folders, and fails if there are any.
func compareGoNames(ctx context.Context, w io.Writer, apidiff, releaseTree, currentTree string) error {
	folder, err := os.MkdirTemp("", "kvca-compat-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(folder)
	exports := filepath.Join(folder, "release")
	if _, err := runIn(ctx, releaseTree, apidiff, "-m", "-w", exports, "kvca"); err != nil {
		return err
	}
	// apidiff exits with 0 whatever it finds.
	changes, err := runIn(ctx, currentTree, apidiff, "-m", "-incompatible", exports, "kvca")
	if err != nil {
		return err
	}
	isHarmless := func(line string) bool { return isMove(line) || isMeantValueChange(line) }
	changes = strings.Join(slices.DeleteFunc(strings.Split(changes, "\n"), isHarmless), "\n")
	if changes == "" {
		fmt.Fprintln(w, "ok      exported Go names: no incompatible change")
		return nil
	}
	fmt.Fprintf(w, "BROKEN  exported Go names:\n%s\n", changes)
	return errors.New("exported Go names of the release have changed")
}

var changedType = regexp.MustCompile(`^- \S+: changed from (.*) to (.*)$`)

// changingConstants describe the release that they are in, so their values are meant to change. Their names and types are not.
var changingConstants = []string{"./state/cbr.Version", "./bench/engine.ProfileNames"}

// isMeantValueChange reports whether a line of apidiff is about a new value of one of changingConstants.
func isMeantValueChange(line string) bool {
	name, _, isValue := strings.Cut(strings.TrimPrefix(line, "- "), ": value changed ")
	return isValue && slices.Contains(changingConstants, name)
}

// isMove reports whether a line of apidiff is about a type that has moved into an internal package, or one that mentions
// such a type. apidiff can't follow the alias that it has left, so compareTypes judges these.
func isMove(line string) bool {
	m := changedType.FindStringSubmatch(line)
	return m != nil && (m[1] == m[2] || strings.Contains(m[2], "/internal/"))
}

// runIn returns a program's trimmed standard output, or an error with its standard error.
func runIn(ctx context.Context, folder, program string, args ...string) (string, error) {
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir = folder
	cmd.Stderr = &stderr
	output, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("run %s in %s: %w: %s", program, folder, err, &stderr)
	}
	return strings.TrimSpace(string(output)), nil
}

// withdrawn is a promise of 0.5.0 that contradicts one of 0.4.0, whose Finding is comparable. The changelog names it.
const withdrawn = "Finding.Backends is []string"

// compareTypes compares what programs can do with the exported names of two trees. Unlike apidiff, it follows
// aliases into internal packages.
func compareTypes(ctx context.Context, w io.Writer, releaseTree, currentTree string) error {
	release, err := readExports(ctx, releaseTree)
	if err != nil {
		return err
	}
	current, err := readExports(ctx, currentTree)
	if err != nil {
		return err
	}
	released := slices.Sorted(maps.Keys(release))
	before, after := describeExports(release, released), describeExports(current, released)
	for promise := range before {
		if strings.HasSuffix(promise, withdrawn) && !after[promise] {
			fmt.Fprintf(w, "known   this version breaks: %s\n", promise)
			delete(before, promise)
		}
	}
	return compare(w, "properties of exported Go types", before, after)
}

// readExports returns the exported objects of a module's packages outside internal folders, by path and name.
func readExports(ctx context.Context, tree string) (map[string]types.Object, error) {
	list, err := runIn(ctx, tree, "go", "list", "-export", "-deps", "-f", "{{.ImportPath}} {{and (not .DepOnly) (ne .Name `main`)}} {{.Export}}", "./...")
	if err != nil {
		return nil, err
	}
	var public []string
	exports := make(map[string]string)
	for line := range strings.Lines(list) {
		path, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		own, file, _ := strings.Cut(rest, " ")
		exports[path] = file
		if own == "true" && file != "" && !isInternal(path) {
			public = append(public, path)
		}
	}
	packages := importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) })
	all := make(map[string]types.Object)
	for _, path := range public {
		p, err := packages.Import(path)
		if err != nil {
			return nil, fmt.Errorf("read the types of %s: %w", path, err)
		}
		for _, name := range p.Scope().Names() {
			if token.IsExported(name) {
				all[path+"."+name] = p.Scope().Lookup(name)
			}
		}
	}
	return all, nil
}

func isInternal(path string) bool { return strings.Contains(path+"/", "/internal/") }

// unnamedType stands for a field's type that programs can't name. Only its properties count, so it may move or be renamed.
const unnamedType = "value"

// describer lists the properties of one tree's exports.
type describer struct {
	properties names
	// publicNames has, for each type that programs of the release can name, the first such name.
	publicNames map[*types.TypeName]string
	// outer has the types that contain the one that is being described.
	outer map[types.Type]bool
}

// describeExports describes the exports that have the released names, which are sorted.
func describeExports(exports map[string]types.Object, released []string) names {
	d := describer{properties: names{}, publicNames: make(map[*types.TypeName]string), outer: make(map[types.Type]bool)}
	for _, name := range released {
		if object, isType := exports[name].(*types.TypeName); isType {
			if t, isNamed := types.Unalias(object.Type()).(*types.Named); isNamed && d.publicNames[t.Obj()] == "" {
				d.publicNames[t.Obj()] = name
			}
		}
	}
	for _, name := range released {
		switch object := exports[name].(type) {
		case *types.TypeName:
			d.describe(name, object.Type())
		case *types.Func, *types.Var, *types.Const:
			d.properties[name+" is "+d.spell(object.Type(), nil)] = true
		}
	}
	return d.properties
}

// describe adds whether a type is comparable, its methods and its fields, and the same for those types of the fields that
// programs can't name.
func (d *describer) describe(name string, t types.Type) {
	t = types.Unalias(t)
	if d.outer[t] {
		return
	}
	d.outer[t] = true
	defer delete(d.outer, t)
	if types.Comparable(t) {
		d.properties[name+" is comparable"] = true
	}
	for receiver, of := range map[string]types.Type{name: t, "*" + name: types.NewPointer(t)} {
		for method := range types.NewMethodSet(of).Methods() {
			if method.Obj().Exported() {
				d.properties[receiver+"."+method.Obj().Name()+" is "+d.spell(method.Type(), nil)] = true
			}
		}
	}
	switch members := t.Underlying().(type) {
	case *types.Interface:
	case *types.Struct:
		for field := range members.Fields() {
			if field.Exported() {
				d.describeField(name+"."+field.Name(), field.Type())
			}
		}
	default:
		d.properties[name+" is "+d.spell(members, nil)] = true
	}
}

func (d *describer) describeField(name string, t types.Type) {
	inner, isNamed := elementOf(t).(*types.Named)
	if !isNamed || !d.isUnnamed(inner.Obj()) {
		d.properties[name+" is "+d.spell(t, nil)] = true
		return
	}
	d.properties[name+" is "+d.spell(t, inner)] = true
	d.describe(name+"'s "+unnamedType, inner)
}

func (d *describer) isUnnamed(t *types.TypeName) bool {
	return d.publicNames[t] == "" && t.Pkg() != nil && (!t.Exported() || isInternal(t.Pkg().Path()))
}

// elementOf returns the type behind pointers, slices, arrays, maps and channels.
func elementOf(t types.Type) types.Type {
	for {
		container, isContainer := types.Unalias(t).(interface{ Elem() types.Type })
		if !isContainer {
			return types.Unalias(t)
		}
		t = container.Elem()
	}
}

// spell writes a type by its public names and without those of parameters, so that a type may move and leave an alias.
// unnamed, which may be nil, is written as unnamedType.
func (d *describer) spell(t types.Type, unnamed *types.Named) string {
	switch t := types.Unalias(t).(type) {
	case *types.Named:
		if t == unnamed {
			return unnamedType
		}
		if name := d.publicNames[t.Obj()]; name != "" && t.TypeArgs().Len() == 0 {
			return name
		}
	case *types.Pointer:
		return "*" + d.spell(t.Elem(), unnamed)
	case *types.Slice:
		return "[]" + d.spell(t.Elem(), unnamed)
	case *types.Array:
		return fmt.Sprintf("[%d]%s", t.Len(), d.spell(t.Elem(), unnamed))
	case *types.Map:
		return "map[" + d.spell(t.Key(), nil) + "]" + d.spell(t.Elem(), unnamed)
	case *types.Signature:
		parameters := d.spellAll(t.Params())
		if t.Variadic() {
			parameters += "..."
		}
		return "func(" + parameters + ") (" + d.spellAll(t.Results()) + ")"
	}
	return types.TypeString(types.Unalias(t), func(*types.Package) string { return "" })
}

func (d *describer) spellAll(tuple *types.Tuple) string {
	var spelled []string
	for v := range tuple.Variables() {
		spelled = append(spelled, d.spell(v.Type(), nil))
	}
	return strings.Join(spelled, ", ")
}
