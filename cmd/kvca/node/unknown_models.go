package node

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"kvca/proxy/tenant"
	"kvca/proxy/timing"
)

// How often the keys file's models are checked, and how many one warning lists.
const (
	compareModelsEvery = 30 * time.Second
	maxListedModels    = 20
)

// warnUnknownModels warns once about each model in the keys file that no backend serves, since a
// limit on a misspelt model has no effect. It runs until ctx ends.
func (n *Node) warnUnknownModels(ctx context.Context) {
	var warned []string
	for timing.Sleep(ctx, compareModelsEvery) {
		if !n.proxy.Ready() {
			continue
		}
		unknown := unknownModels(n.tenants.Tenants(), n.proxy.Knows)
		added := slices.DeleteFunc(slices.Clone(unknown), func(name string) bool { return slices.Contains(warned, name) })
		if warned = unknown; len(added) > 0 {
			list := strings.Join(added[:min(len(added), maxListedModels)], ", ")
			n.log.Warn("keys file names models that no backend has: their limits have no effect", "count", len(added), "models", list)
		}
	}
}

// unknownModels lists the tenants' unknown model names as TENANT: MODEL, skipping prefixes.
func unknownModels(tenants []*tenant.Tenant, known func(model string) bool) (list []string) {
	for _, t := range tenants {
		names := slices.AppendSeq(slices.Clone(t.Models), maps.Keys(t.PerModel))
		slices.Sort(names)
		for _, name := range slices.Compact(names) {
			if !strings.HasSuffix(name, "*") && !known(name) {
				list = append(list, fmt.Sprintf("%s: %q", t.Name, name))
			}
		}
	}
	return list
}
