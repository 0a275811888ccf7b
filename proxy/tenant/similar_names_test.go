package tenant

import (
	"strings"
	"testing"
)

func TestSimilarNamesListsTheClosestFirst(t *testing.T) {
	names := strings.Fields("dev-platform devs Search ml batch t1 t2 t3 t4 t5 t6")
	for name, want := range map[string]string{
		"dev":        "devs dev-platform",
		"SAERCH":     "Search",
		"batch-jobs": "batch",
		"t7":         "t1 t2 t3 t4 t5",
		"qa":         "",
		"finance":    "",
		"":           "",
	} {
		if got := strings.Join(SimilarNames(name, names), " "); got != want {
			t.Errorf("%q: got %q, want %q", name, got, want)
		}
	}
}
