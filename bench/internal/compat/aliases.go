package main

import (
	"context"
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
)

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
