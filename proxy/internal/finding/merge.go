package finding

import (
	"fmt"
	"strings"
)

// maxSeparate is how many backends may have a finding of their own with one kind and advice. It is also how
// many further ones a merged finding names in its text.
const maxSeparate = 3

// mergeAlike puts one finding in the place of many that have the same kind and advice, and keeps the order.
func mergeAlike(findings []Finding) []Finding {
	type remedy struct{ kind, advice string }
	backends := make(map[remedy][]string)
	for _, f := range findings {
		if key := (remedy{f.Kind, f.Advice}); f.Backend != "" {
			backends[key] = append(backends[key], f.Backend)
		}
	}
	merged := []Finding{}
	for _, f := range findings {
		switch ids := backends[remedy{f.Kind, f.Advice}]; {
		case len(ids) <= maxSeparate:
			merged = append(merged, f)
		case f.Backend == ids[0]:
			f.Backends = ListBackends(ids...)
			f.Problem += fmt.Sprintf(" %d more backends have the same finding: %s.", len(ids)-1, listSome(ids[1:]))
			merged = append(merged, f)
		}
	}
	return merged
}

func listSome(ids []string) string {
	if len(ids) <= maxSeparate {
		return strings.Join(ids, ", ")
	}
	return strings.Join(ids[:maxSeparate], ", ") + " and others"
}
