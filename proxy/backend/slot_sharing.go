package backend

import (
	"cmp"
	"slices"

	"kvca/router/fleet"
)

// SlotSharing says with which other models a model competes for its engines' slots. Each name is a
// model's name, preferably a base model's, and is the same on all nodes that have the same
// backends.
type SlotSharing struct {
	// Pool represents all models that have exactly the same backends.
	Pool string
	// Group represents all models that are connected by a common backend, directly or through
	// others.
	Group string
}

// SharingTable has the SlotSharing of each model that a backend serves. It must not be changed. The
// queue uses it to keep the requests of models that compete for the same engines in one order.
type SharingTable map[string]SlotSharing

// SlotSharing returns the model's pool and group. Both are its own name if no backend serves it.
func (p *Pool) SlotSharing(model string) SlotSharing {
	return cmp.Or((*p.SharingTable())[model], SlotSharing{Pool: model, Group: model})
}

// SharingTable returns the same table until the models or their backends change. The first call
// after that builds another; it takes no lock but the directory's.
func (p *Pool) SharingTable() *SharingTable {
	if table := p.directory.sharing.Load(); table != nil {
		return table
	}
	return p.directory.buildSharing()
}

func (d *directory) buildSharing() *SharingTable {
	d.mu.Lock()
	defer d.mu.Unlock()
	if table := d.sharing.Load(); table != nil {
		return table
	}
	models := d.servedModels()
	groups := newModelGroups(len(models))
	firstOfSet := make(map[uint64]int) // by fingerprint
	firstOfBackend := make(map[*fleet.Backend]int)
	for i, m := range models {
		if first, seen := firstOfSet[m.set.fingerprint]; seen {
			groups.join(first, i)
			continue
		}
		firstOfSet[m.set.fingerprint] = i
		for _, b := range m.set.sorted {
			if first, seen := firstOfBackend[b]; seen {
				groups.join(first, i)
			} else {
				firstOfBackend[b] = i
			}
		}
	}
	table := make(SharingTable, len(models))
	for i, m := range models {
		table[m.name] = SlotSharing{Pool: models[firstOfSet[m.set.fingerprint]].name, Group: models[groups.first(i)].name}
	}
	d.sharing.Store(&table)
	return &table
}

type servedModel struct {
	name string
	set  *backendSet
}

// servedModels lists the models that have backends: base models by name, and then adapters. d.mu is
// held.
func (d *directory) servedModels() (models []servedModel) {
	d.models.Range(func(name, set any) bool {
		if s := set.(*backendSet); len(s.sorted) > 0 {
			models = append(models, servedModel{name.(string), s})
		}
		return true
	})
	slices.SortFunc(models, func(a, b servedModel) int {
		return cmp.Or(cmp.Compare(min(a.set.adapters, 1), min(b.set.adapters, 1)), cmp.Compare(a.name, b.name))
	})
	return models
}

// modelGroups is a union-find structure over the indexes of models. Each points to a lower index in
// its group, or to itself.
type modelGroups []int

func newModelGroups(models int) modelGroups {
	g := make(modelGroups, models)
	for i := range g {
		g[i] = i
	}
	return g
}

// first returns the lowest index in the group of i.
func (g modelGroups) first(i int) int {
	for g[i] != i {
		g[i] = g[g[i]]
		i = g[i]
	}
	return i
}

func (g modelGroups) join(i, j int) {
	a, b := g.first(i), g.first(j)
	g[max(a, b)] = min(a, b)
}
