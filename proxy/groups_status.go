package proxy

import (
	"cmp"
	"maps"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/internal/backendstats"
	"kvca/proxy/internal/group"
	"kvca/proxy/internal/trial"
	"kvca/router"
	"kvca/state/collect"
)

// GroupStatus describes the backends of one model that are in one group. Its JSON form is part of /cluster/status.
type GroupStatus struct {
	Model string `json:"model"`
	// Group is "" for the backends without one.
	Group string `json:"group"`
	// SharePercent is the group's share of the conversations on this node. Rest says that it has none of its own, and
	// divides what is left with the others that have none.
	SharePercent float64 `json:"share_percent"`
	Rest         bool    `json:"rest"`
	// Backends counts them all, and Eligible those that are in service.
	Backends int `json:"backends"`
	Eligible int `json:"eligible"`
	// LastMinute is what they have answered for all nodes, whichever model was asked for.
	LastMinute BackendFigures `json:"last_minute"`
	// Trial is what they have answered of this model since the shares were set, and the verdict.
	Trial TrialResult `json:"trial"`
}

// groupStatus lists the groups of the base models that have any, by model and name. minute may be nil.
func (p *Proxy) groupStatus(minute map[string]backendstats.Tally) (list []GroupStatus) {
	if !p.pool.MayHaveGroups() {
		return nil
	}
	records := p.backendStats.Trials.Records()
	for _, model := range p.pool.BaseModels() {
		members, _ := p.pool.Model(model)
		if !slices.ContainsFunc(members, func(b *router.Backend) bool { return b.Group() != "" }) {
			continue
		}
		sides := p.config().shares().Divide(members)
		results := records[model].Results(trialSides(sides))
		for _, side := range sides {
			list = append(list, describeGroups(model, side, minute, results)...)
		}
	}
	slices.SortFunc(list, func(a, b GroupStatus) int {
		return cmp.Or(cmp.Compare(a.Model, b.Model), cmp.Compare(a.Group, b.Group))
	})
	return list
}

func trialSides(sides []group.Side) (list []trial.Side) {
	for _, side := range sides {
		list = append(list, trial.Side{Name: side.Name, Groups: groupNames(side.Backends), Percent: side.Percent})
	}
	return list
}

// describeGroups returns the groups of one side.
func describeGroups(model string, side group.Side, minute map[string]backendstats.Tally, results map[string]TrialResult) (list []GroupStatus) {
	byName := make(map[string][]*router.Backend)
	for _, b := range side.Backends {
		byName[b.Group()] = append(byName[b.Group()], b)
	}
	for name, backends := range byName {
		g := GroupStatus{Model: model, Group: name, SharePercent: side.Percent, Rest: side.Name == group.Rest, Backends: len(backends)}
		var sum backendstats.Tally
		for _, b := range backends {
			sum.Add(new(minute[b.ID]))
			if isAvailable(b) {
				g.Eligible++
			}
		}
		g.LastMinute = sum.Figures()
		g.Trial = results[name]
		list = append(list, g)
	}
	return list
}

// unmatchedGroups lists, by name, the groups that have a share and no backend, and those that have backends and no share.
// The share 0 may outlast its trial, so it is listed only beside one of the latter, which may be a misspelling of it.
func (p *Proxy) unmatchedGroups() (withoutBackend, withoutShare []string) {
	shares := p.config().GroupShares
	empty, unshared := maps.Clone(shares), make(map[string]bool)
	for _, b := range p.pool.All() {
		delete(empty, b.Group())
		if _, hasShare := shares[b.Group()]; !hasShare && b.Group() != "" {
			unshared[b.Group()] = true
		}
	}
	maps.DeleteFunc(empty, func(_ string, percent float64) bool { return percent == 0 && len(unshared) == 0 })
	return slices.Sorted(maps.Keys(empty)), slices.Sorted(maps.Keys(unshared))
}

// undividedModels returns the groups that have no model in common with another side, each with one of its models.
// It leaves out a group with the share 100, whose trial is over, and one that is the whole fleet.
func (p *Proxy) undividedModels() map[string]string {
	shares := p.config().shares()
	if len(shares) == 0 {
		return nil
	}
	models, divided := make(map[string]string), make(map[string]bool)
	for _, model := range p.pool.BaseModels() {
		members, _ := p.pool.Model(model)
		sides := shares.Divide(members)
		for _, side := range sides {
			models[side.Name] = model
			divided[side.Name] = divided[side.Name] || len(sides) > 1
		}
	}
	if len(models) < 2 {
		return nil
	}
	maps.DeleteFunc(models, func(name, _ string) bool { return name == group.Rest || divided[name] || shares[name] == 100 })
	return models
}

// groupOfBackend returns where the group metrics count a backend. It returns false while no backend has had a group.
func (p *Proxy) groupOfBackend(id string) (backendstats.Group, bool) {
	if !p.pool.MayHaveGroups() {
		return backendstats.Group{}, false
	}
	b := p.pool.Get(id)
	if b == nil {
		return backendstats.Group{}, false
	}
	return backendstats.Group{Model: b.BaseModel(), Name: b.Facts().Group()}, true
}

func (p *Proxy) groupsCollector() prometheus.Collector {
	rows := func() []GroupStatus { return p.groupStatus(nil) }
	table := collect.Rows(rows, func(g GroupStatus) []string { return backendstats.Group{Model: g.Model, Name: g.Group}.Labels() }, "model", "group")
	table.Gauge("kvca_group_share_ratio", "Share of the model's conversations that this node gives the group; groups without --group-share show the rest, which they divide.",
		func(g GroupStatus) float64 { return g.SharePercent / 100 })
	table.Gauge("kvca_group_eligible_backends", "Backends of the group that decisions may choose.",
		func(g GroupStatus) float64 { return float64(g.Eligible) })
	return table
}
