package tenant

import (
	"cmp"
	"slices"
	"strings"

	"github.com/xrash/smetrics"
)

const (
	// maxSimilarNames bounds the result of SimilarNames, so that it fits into a message.
	maxSimilarNames = 5
	// maxTypos is how many letters may be added, left out or replaced in a similar name.
	maxTypos = 2
	// maxNameBytes is the length of the longest valid name of a tenant.
	maxNameBytes = 64
)

// SimilarNames returns up to five of names that a person may have meant by name, the closest first.
// A name is similar if it contains name, is contained in it, or differs from it by at most two
// typos. Upper and lower case count as the same.
func SimilarNames(name string, names []string) []string {
	if name == "" || len(name) > maxNameBytes+maxTypos {
		return nil
	}
	name = strings.ToLower(name)
	typos := make(map[string]int)
	var similar []string
	for _, candidate := range names {
		other := strings.ToLower(candidate)
		n := smetrics.WagnerFischer(name, other, 1, 1, 1)
		sharesLetters := n < max(len(name), len(other))
		if n <= maxTypos && sharesLetters || strings.Contains(other, name) || strings.Contains(name, other) {
			typos[candidate] = n
			similar = append(similar, candidate)
		}
	}
	slices.SortFunc(similar, func(a, b string) int { return cmp.Or(cmp.Compare(typos[a], typos[b]), cmp.Compare(a, b)) })
	return similar[:min(len(similar), maxSimilarNames)]
}
