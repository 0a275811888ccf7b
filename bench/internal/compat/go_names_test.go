package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// moduleWith returns a module whose exported names are an alias of the internal type T, and the internal function New.
func moduleWith(t *testing.T, declarations string) string {
	t.Helper()
	tree := t.TempDir()
	if err := os.MkdirAll(filepath.Join(tree, "internal"), 0o700); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"go.mod":            "module m\ngo 1.24\n",
		"m.go":              "package m\nimport \"m/internal\"\ntype T = internal.T\nvar New = internal.New\n",
		"internal/types.go": "package internal\n" + declarations,
	} {
		if err := os.WriteFile(filepath.Join(tree, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return tree
}

func TestBreaksBehindAnAliasAreFound(t *testing.T) {
	const released = "type T struct{ A int; In *U }\ntype U struct{ B int }\nfunc (T) M(n int) {}\nfunc New() (t T) { return }\n"
	release := moduleWith(t, released)
	for _, c := range []struct{ old, changed, want string }{
		{"A int", "A, More int", ""},
		{"n int", "renamed int", ""},
		{"*U }\ntype U", "*renamed }\ntype renamed", ""},
		{"In *U", "In []U", "m.T.In is *value"},
		{"(n int)", "(n *U)", "m.T.M is func(int)"},
		{"A int", "A int; list []int", "m.T is comparable"},
		{"A int", "A int64", "m.T.A is int"},
		{"(t T)", "(t U)", "m.New is func() (m.T)"},
		{"B int", "C int", "m.T.In's value.B is int"},
		{"(T) M", "(*T) M", " m.T.M is func(int)"},
	} {
		var report strings.Builder
		err := compareTypes(t.Context(), &report, release, moduleWith(t, strings.Replace(released, c.old, c.changed, 1)))
		if (err == nil) != (c.want == "") || !strings.Contains(report.String(), c.want) {
			t.Errorf("%s for %s: error %v, report %q", c.changed, c.old, err, &report)
		}
	}
}

func TestOnlyTheValuesOfListedConstantsMayChange(t *testing.T) {
	for line, want := range map[string]bool{
		"- ./state/cbr.Version: value changed from 2 to 3":  true,
		"- ./state/cbr.Version: removed":                    false,
		"- ./state/cbr.MaxDepth: value changed from 2 to 3": false,
	} {
		if isMeantValueChange(line) != want {
			t.Errorf("%s: want %t", line, want)
		}
	}
}
