package study

import (
	"io/fs"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestEachSwitchHasAWorkloadThatMeasuresIt(t *testing.T) {
	uses, used := regexp.MustCompile(`heuristic\.Uses\(([^)]*)\)`), make(map[string]bool)
	tree := os.DirFS("../../..")
	for _, dir := range []string{"router", "state", "proxy"} {
		err := fs.WalkDir(tree, dir, func(name string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(name, ".go") {
				return err
			}
			source, err := fs.ReadFile(tree, name)
			for _, found := range uses.FindAllSubmatch(source, -1) {
				used[strings.Trim(string(found[1]), `"`)] = true
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	var measured []string
	for _, n := range heuristicNeeds {
		measured = append(measured, n.name)
	}
	ofQueue, err := fs.ReadFile(tree, "cmd/kvca/test/admissiontest/heuristics_test.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, found := range regexp.MustCompile(`heuristic: "(.*?)"`).FindAllSubmatch(ofQueue, -1) {
		measured = append(measured, string(found[1]))
	}
	slices.Sort(measured)
	if want := slices.Sorted(maps.Keys(used)); !slices.Equal(measured, want) {
		t.Errorf("workloads measure %v, and the code has the switches %v", measured, want)
	}
}
