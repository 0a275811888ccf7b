package tenant

import "math"

// Tokens is what a request has used, or is expected to.
type Tokens struct {
	// Total is the prompt and the output. Cached is the part of the prompt that came from a cache.
	Total, Cached int64
}

// weighted returns what the tokens count for in a limit with this weight of a cached one.
func (t Tokens) weighted(cachedWeight float64) int64 {
	total := max(t.Total, 0)
	cached := min(max(t.Cached, 0), total)
	return total - cached + int64(math.Round(cachedWeight*float64(cached)))
}

// cachedWeight returns what a cached token counts for in the limits under a name of PerModel, or under "" in Limits.
func (t *Tenant) cachedWeight(name string) float64 {
	for _, name := range [...]string{name, ""} {
		if weight, ok := t.CachedTokenWeights[name]; ok {
			return weight
		}
	}
	return 1
}

func (t *Tenant) setCachedWeight(name string, weight float64) {
	if t.CachedTokenWeights == nil {
		t.CachedTokenWeights = make(map[string]float64)
	}
	t.CachedTokenWeights[name] = weight
}
