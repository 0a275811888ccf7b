package node

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"kvca/proxy/tenant"
)

// How often names in the keys file are held against the backends' models, and how many of
// those that nobody knows one warning names.
const (
	compareModelsEvery = 30 * time.Second
	mostUnknownModels  = 20
)

// warnOfUnknownModels logs names of the keys file that no backend has, each new one once: a
// limit for a misspelt model holds for nothing. It runs until ctx ends.
func (n *Node) warnOfUnknownModels(ctx context.Context) {
	tick := time.NewTicker(compareModelsEvery)
	defer tick.Stop()
	var warned []string
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if !n.proxy.Ready() {
			continue
		}
		unknown := unknownModels(n.front.tenants.Tenants(), n.proxy.Knows)
		added := slices.DeleteFunc(slices.Clone(unknown), func(name string) bool { return slices.Contains(warned, name) })
		if warned = unknown; len(added) > 0 {
			list := strings.Join(added[:min(len(added), mostUnknownModels)], ", ")
			n.log.Warn("keys file names models that no backend has: limits for them hold for nothing", "count", len(added), "models", list)
		}
	}
}

// unknownModels are the names in tenants' per_model and models that are known to nobody, as
// TENANT: MODEL, sorted. Beginnings of names are left out.
func unknownModels(tenants []*tenant.Tenant, known func(model string) bool) (list []string) {
	for _, t := range tenants {
		names := slices.Clone(t.Models)
		for name := range t.PerModel {
			names = append(names, name)
		}
		slices.Sort(names)
		for _, name := range slices.Compact(names) {
			if !strings.HasSuffix(name, "*") && !known(name) {
				list = append(list, fmt.Sprintf("%s: %q", t.Name, name))
			}
		}
	}
	return list
}
