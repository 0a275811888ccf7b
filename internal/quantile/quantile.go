// Package quantile finds exact quantiles of small samples.
package quantile

import (
	"cmp"
	"slices"
)

// Of returns the q-quantile of the items' values, for q from 0 to 1. Where it falls between two
// values, Of returns the lower one. It returns the zero value if there are no items.
func Of[Item any, Value cmp.Ordered](items []Item, q float64, value func(Item) Value) Value {
	values := make([]Value, max(len(items), 1))
	for i, item := range items {
		values[i] = value(item)
	}
	slices.Sort(values)
	return values[int(q*float64(len(values)-1))]
}
