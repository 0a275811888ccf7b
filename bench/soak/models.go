package soak

import (
	"fmt"
	"slices"
)

// absentModel is served by no engine, so its fallback always answers.
const absentModel = "absent"

// adaptersOf lists the adapters of engine i: one of its own, one that it shares with a neighbour, and
// some that all engines have. Any fault of an engine thus takes all backends from one adapter.
func adaptersOf(i int) []string {
	return []string{fmt.Sprint("own-", i), fmt.Sprint("pair-", i/2), "common-0", "common-1", "common-2", "common-3"}
}

// otherModels lists the adapters of all engines, and absentModel. The base model is the fallback of each.
func otherModels() []string {
	models := []string{absentModel}
	for i := range backendCount {
		models = append(models, adaptersOf(i)...)
	}
	slices.Sort(models)
	return slices.Compact(models)
}
