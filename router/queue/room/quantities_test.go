package room

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

var (
	memoryFields  = []string{"Prompt", "Prompts", "Answer", "Answers", "Memory", "Overhead", "PromptMemory", "AnswerMemory"}
	prefillFields = []string{"Prefill", "Length"}
	// conversions are the functions that turn one quantity into the other.
	conversions = []string{"pendingMemory"}
	// foldersWithNeeds are the directories whose code uses Need.
	foldersWithNeeds = []string{".", "../admission", "../pace", "../..", "../../*", "../../../proxy/request/waiting"}
)

// Need.Prompt is memory and Need.Prefill is a length, but both are int64. This test checks what the
// compiler cannot.
func TestMemoryAndPrefillAreNeverComparedAddedOrAssigned(t *testing.T) {
	for _, folder := range foldersWithNeeds {
		paths, _ := filepath.Glob(folder + "/*.go")
		if len(paths) == 0 {
			t.Errorf("%s has no Go files", folder)
		}
		for _, path := range paths {
			if !strings.HasSuffix(path, "_test.go") {
				for _, at := range findMixes(t, path, nil) {
					t.Errorf("%v mixes memory with a length: use Need.Length, or convert with Engine.NeedOf", at)
				}
			}
		}
	}
}

func TestEachWayOfMixingIsFound(t *testing.T) {
	for statement, want := range map[string]int{
		"_ = 2*n.Prefill < n.Prompt":               1,
		"_ = float64(e.Prompts - e.Prefill)":       1,
		"_ = min(n.Prefill, n.Prompt)":             1,
		"n.Prefill = n.Prompt":                     1,
		"_ = Need{Prefill: e.Prompts / requests}":  1,
		"_ = n.Prefill > 0 && n.Prompt < e.Memory": 0,
	} {
		if got := findMixes(t, "example.go", "package p; func f() {"+statement+"}"); len(got) != want {
			t.Errorf("%s: found %d mixes, want %d", statement, len(got), want)
		}
	}
}

// findMixes returns the places that mix the two quantities. It reads the file at path if source is
// nil.
func findMixes(t *testing.T, path string, source any) (found []token.Position) {
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, path, source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	ast.Inspect(file, func(node ast.Node) bool {
		if f, isFunction := node.(*ast.FuncDecl); isFunction {
			return !slices.Contains(conversions, f.Name.Name)
		}
		operands := likeOperands(node)
		if usesField(operands, memoryFields) && usesField(operands, prefillFields) {
			found = append(found, files.Position(node.Pos()))
			return false
		}
		return true
	})
	return found
}

// likeOperands returns the operands of a node that must be the same quantity.
func likeOperands(node ast.Node) []ast.Expr {
	switch n := node.(type) {
	case *ast.BinaryExpr:
		if n.Op != token.LAND && n.Op != token.LOR {
			return []ast.Expr{n.X, n.Y}
		}
	case *ast.AssignStmt:
		if len(n.Lhs) == 1 {
			return []ast.Expr{n.Lhs[0], n.Rhs[0]}
		}
	case *ast.KeyValueExpr:
		if key, isField := n.Key.(*ast.Ident); isField {
			return []ast.Expr{&ast.SelectorExpr{Sel: key}, n.Value}
		}
	case *ast.CallExpr:
		if keepsQuantity(n) {
			return n.Args
		}
	}
	return nil
}

func keepsQuantity(call *ast.CallExpr) bool {
	name, isBuiltIn := call.Fun.(*ast.Ident)
	return isBuiltIn && slices.Contains([]string{"min", "max", "int64", "float64", "Length"}, name.Name)
}

// usesField reports whether one of the values is computed from one of the fields by arithmetic
// alone.
func usesField(values []ast.Expr, fields []string) bool {
	return slices.ContainsFunc(values, func(value ast.Expr) bool {
		switch v := ast.Unparen(value).(type) {
		case *ast.SelectorExpr:
			return slices.Contains(fields, v.Sel.Name)
		case *ast.BinaryExpr:
			return usesField(likeOperands(v), fields)
		case *ast.CallExpr:
			return usesField(likeOperands(v), fields)
		}
		return false
	})
}
