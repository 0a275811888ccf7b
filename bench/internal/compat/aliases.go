package main

import (
	"context"
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"os"
	"strings"
)

// withdrawn is a promise of 0.5.0 that contradicts one of 0.4.0, whose Finding is comparable. The changelog names it.
const withdrawn = "Finding.Backends is []string"

// compareTypes compares what programs can do with the exported types of two trees. Unlike apidiff, it follows
// aliases into internal packages.
func compareTypes(ctx context.Context, w io.Writer, releaseTree, currentTree string) error {
	before, err := readTypes(ctx, releaseTree)
	if err != nil {
		return err
	}
	after, err := readTypes(ctx, currentTree)
	if err != nil {
		return err
	}
	for promise := range before {
		if strings.HasSuffix(promise, withdrawn) && !after[promise] {
			fmt.Fprintf(w, "known   this version breaks: %s\n", promise)
			delete(before, promise)
		}
	}
	return compare(w, "properties of exported Go types", before, after)
}

// readTypes describes the exported types of a module's packages outside internal folders.
func readTypes(ctx context.Context, tree string) (names, error) {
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
	all := names{}
	for _, path := range public {
		p, err := packages.Import(path)
		if err != nil {
			return nil, fmt.Errorf("read the types of %s: %w", path, err)
		}
		for _, name := range p.Scope().Names() {
			if t, isType := p.Scope().Lookup(name).(*types.TypeName); isType && t.Exported() {
				all.describe(path+"."+name, t.Type(), make(map[types.Type]bool))
			}
		}
	}
	return all, nil
}

func isInternal(path string) bool { return strings.Contains(path+"/", "/internal/") }

// describe adds whether a type is comparable, its methods and its fields, and the same for the internal types of
// those fields. outer has the types that contain this one.
func (all names) describe(name string, t types.Type, outer map[types.Type]bool) {
	t = types.Unalias(t)
	if outer[t] {
		return
	}
	outer[t] = true
	defer delete(outer, t)
	if types.Comparable(t) {
		all[name+" is comparable"] = true
	}
	for receiver, of := range map[string]types.Type{name: t, "*" + name: types.NewPointer(t)} {
		for method := range types.NewMethodSet(of).Methods() {
			if method.Obj().Exported() {
				all[receiver+"."+method.Obj().Name()+" is "+spell(method.Type())] = true
			}
		}
	}
	members, isStruct := t.Underlying().(*types.Struct)
	if !isStruct {
		if _, isInterface := t.Underlying().(*types.Interface); !isInterface {
			all[name+" is "+spell(t.Underlying())] = true
		}
		return
	}
	for field := range members.Fields() {
		if !field.Exported() {
			continue
		}
		all[name+"."+field.Name()+" is "+spell(field.Type())] = true
		if inner, isNamed := elementOf(field.Type()).(*types.Named); isNamed && inner.Obj().Pkg() != nil && isInternal(inner.Obj().Pkg().Path()) {
			all.describe(name+"."+field.Name()+"'s "+inner.Obj().Name(), inner, outer)
		}
	}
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

// spell writes a type without the names of packages and parameters, so that a type may move and leave an alias.
func spell(t types.Type) string {
	signature, isFunc := t.(*types.Signature)
	if !isFunc {
		return types.TypeString(t, func(*types.Package) string { return "" })
	}
	list := func(tuple *types.Tuple) string {
		var spelled []string
		for v := range tuple.Variables() {
			spelled = append(spelled, spell(v.Type()))
		}
		return strings.Join(spelled, ", ")
	}
	parameters := list(signature.Params())
	if signature.Variadic() {
		parameters += "..."
	}
	return "func(" + parameters + ") (" + list(signature.Results()) + ")"
}
