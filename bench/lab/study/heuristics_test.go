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

func TestEachHeuristicHasTheWorkloadThatNeedsIt(t *testing.T) {
	uses, used := regexp.MustCompile(`heuristic\.Uses\(([^)]*)\)`), make(map[string]bool)
	tree := os.DirFS("../../..")
	for _, room := range []string{"router", "state", "proxy"} {
		err := fs.WalkDir(tree, room, func(name string, _ fs.DirEntry, err error) error {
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
	var listed []string
	for _, n := range allHeuristicNeeds() {
		listed = append(listed, n.name)
	}
	slices.Sort(listed)
	if want := slices.Sorted(maps.Keys(used)); !slices.Equal(listed, want) {
		t.Errorf("the table has %v, and the code %v", listed, want)
	}
}
