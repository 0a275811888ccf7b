package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"maps"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
)

// The codes and their statuses come from the source. The meanings are written in the
// page, and -update keeps them.
func TestManualListsErrorCodes(t *testing.T) {
	longtest.SkipIfShort(t)
	const page = "docs/errors.md"
	meanings := make(map[string]string)
	for _, row := range regexp.MustCompile("(?m)^(\\| \\d+ \\| `\\w+`) \\| (.*) \\|$").FindAllStringSubmatch(readPage(t, repository+page), -1) {
		meanings[row[1]] = row[2]
	}
	rows := make(map[string]bool)
	packages := parsePackages(t, "cmd", "proxy", "state/cbr")
	for _, files := range packages {
		findErrorCodes(slices.Concat(files, packages[repository+"proxy/request/apierror"]), func(status int, code string) {
			start := fmt.Sprintf("| %d | `%s`", status, code)
			if meanings[start] == "" {
				t.Errorf("%s does not explain %s: run make docs and fill in its row", page, code)
			}
			rows[start+" | "+meanings[start]+" |\n"] = true
		})
	}
	checkGenerated(t, page, "\n| status | code | meaning |\n|---|---|---|\n"+strings.Join(slices.Sorted(maps.Keys(rows)), ""))
}

// parsePackages parses the non-test files below the given directories, by package directory.
func parsePackages(t *testing.T, folders ...string) map[string][]*ast.File {
	t.Helper()
	packages := make(map[string][]*ast.File)
	for _, folder := range folders {
		err := filepath.WalkDir(repository+folder, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
			packages[filepath.Dir(path)] = append(packages[filepath.Dir(path)], file)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return packages
}

// findErrorCodes reports each string literal that a package uses as an error code: as a
// field or an argument named code, or as a constant named Code*, which body parsers use.
func findErrorCodes(files []*ast.File, report func(status int, code string)) {
	functions := make(map[string]*ast.FuncDecl)
	for _, file := range files {
		for _, d := range file.Decls {
			if f, ok := d.(*ast.FuncDecl); ok && f.Recv == nil && codeParameter(f) >= 0 {
				functions[f.Name.Name] = f
			}
		}
	}
	found := func(status int, code ast.Expr) {
		if text, ok := code.(*ast.BasicLit); ok && text.Kind == token.STRING {
			report(status, strings.Trim(text.Value, `"`))
		}
	}
	for _, file := range files {
		for node := range ast.Preorder(file) {
			switch n := node.(type) {
			case *ast.CompositeLit:
				for _, element := range n.Elts {
					if field, ok := element.(*ast.KeyValueExpr); ok && strings.EqualFold(fmt.Sprint(field.Key), "code") {
						found(statusIn(n), field.Value)
					}
				}
			case *ast.CallExpr:
				if f := functions[strings.TrimPrefix(types.ExprString(n.Fun), "apierror.")]; f != nil {
					found(statusIn(n, f), n.Args[codeParameter(f)])
				}
			case *ast.ValueSpec:
				if strings.HasPrefix(n.Names[0].Name, "Code") && len(n.Values) == 1 {
					found(http.StatusBadRequest, n.Values[0])
				}
			}
		}
	}
}

// codeParameter returns the position of the parameter named code, or -1.
func codeParameter(f *ast.FuncDecl) int {
	var names []*ast.Ident
	for _, field := range f.Type.Params.List {
		names = append(names, field.Names...)
	}
	return slices.IndexFunc(names, func(n *ast.Ident) bool { return n.Name == "code" })
}

// statusIn returns the first HTTP error status that occurs in the syntax nodes. It returns 200 if
// there is none, because such an error can only be an event in a stream.
func statusIn(nodes ...ast.Node) int {
	for _, root := range nodes {
		for node := range ast.Preorder(root) {
			name, ok := node.(*ast.Ident)
			for status := 400; ok && status < 600; status++ {
				if text := http.StatusText(status); text != "" && name.Name == "Status"+strings.ReplaceAll(text, " ", "") {
					return status
				}
			}
		}
	}
	return http.StatusOK
}
