package study

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"kvca/router"
)

func TestEveryRuleHasItsWorkloadOrItsTest(t *testing.T) {
	var tests []byte
	files, _ := filepath.Glob("../../router/internal/*/*_test.go")
	for _, file := range append(files, "../sim/burst_test.go") {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		tests = append(tests, text...)
	}
	var listed []string
	for _, n := range needs {
		listed = append(listed, n.rule)
		if n.setup.workload == "" && !bytes.Contains(tests, []byte("func "+n.test+"(")) {
			t.Errorf("%s has no workload, and there is no test %q", n.rule, n.test)
		}
	}
	if !slices.Equal(listed, router.CostRules()) {
		t.Errorf("the study has the rules %v, want %v", listed, router.CostRules())
	}
}
