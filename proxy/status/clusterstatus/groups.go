package clusterstatus

import (
	"cmp"
	"maps"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
	"kvca/proxy/backend/group"
	"kvca/proxy/status/backendstats"
	"kvca/proxy/status/finding"
	"kvca/proxy/status/trial"
	"kvca/router/fleet"
)

// GroupStatus describes the backends of one model that are in one group. Its JSON form is part of
// /cluster/status.
type GroupStatus struct {
	Model string `json:"model"`
	// Group is "" for the backends without one.
	Group string `json:"group"`
	// SharePercent is the group's share of the conversations on this node. Rest says that it has
	// none of its own, and divides what is left with the others that have none.
	SharePercent float64 `json:"share_percent"`
	Rest         bool    `json:"rest"`
	// Backends counts them all, and Eligible those that are in service.
	Backends int `json:"backends"`
	Eligible int `json:"eligible"`
	// LastMinute is what they have served for all nodes, whichever model was asked for.
	LastMinute backendstats.Figures `json:"last_minute"`
	// Trial is what they have served of this model since the shares were set, and the verdict.
	Trial trial.Result `json:"trial"`
}

// Groups lists the groups of the base models that have any, by model and name. minute may be nil.
func (s *Sources) Groups(minute map[string]backendstats.Tally) (list []GroupStatus) {
	if !s.Pool.MayHaveGroups() {
		return nil
	}
	records := s.Stats.Trials.Records()
	for _, model := range s.Pool.BaseModels() {
		members, _ := s.Pool.Model(model)
		if !slices.ContainsFunc(members, func(b *fleet.Backend) bool { return b.Group() != "" }) {
			continue
		}
		sides := s.Shares.Divide(members)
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
func describeGroups(model string, side group.Side, minute map[string]backendstats.Tally, results map[string]trial.Result) (list []GroupStatus) {
	byName := make(map[string][]*fleet.Backend)
	for _, b := range side.Backends {
		byName[b.Group()] = append(byName[b.Group()], b)
	}
	for name, backends := range byName {
		g := GroupStatus{Model: model, Group: name, SharePercent: side.Percent, Rest: side.Name == group.Rest, Backends: len(backends)}
		var sum backendstats.Tally
		for _, b := range backends {
			sum.Add(new(minute[b.ID]))
			if b.Eligibility() == fleet.Eligible {
				g.Eligible++
			}
		}
		g.LastMinute = sum.Figures()
		g.Trial = results[name]
		list = append(list, g)
	}
	return list
}

// unmatchedGroups lists, by name, the groups that have a share and no backend, and those that have
// backends and no share. The share 0 may outlast its canary rollout, so it is listed only together
// with one of the latter, which may be a misspelling of it.
func (s *Sources) unmatchedGroups() (withoutBackend, withoutShare []string) {
	shares := s.Shares
	empty, unshared := maps.Clone(shares), make(map[string]bool)
	for _, b := range s.Pool.All() {
		delete(empty, b.Group())
		if _, hasShare := shares[b.Group()]; !hasShare && b.Group() != "" {
			unshared[b.Group()] = true
		}
	}
	maps.DeleteFunc(empty, func(_ string, percent float64) bool { return percent == 0 && len(unshared) == 0 })
	return slices.Sorted(maps.Keys(empty)), slices.Sorted(maps.Keys(unshared))
}

// undividedModels returns the groups that have no model in common with another side, each with one
// of its models. It leaves out a group with the share 100, whose canary rollout is over, and one
// that is the whole fleet.
func (s *Sources) undividedModels() map[string]string {
	shares := s.Shares
	if len(shares) == 0 {
		return nil
	}
	models, divided := make(map[string]string), make(map[string]bool)
	for _, model := range s.Pool.BaseModels() {
		members, _ := s.Pool.Model(model)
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

// GroupsCollector returns the gauges of the groups. It calls sources at each scrape.
func GroupsCollector(sources func() *Sources) prometheus.Collector {
	rows := func() []GroupStatus { return sources().Groups(nil) }
	table := collect.Rows(rows, func(g GroupStatus) []string { return backendstats.Group{Model: g.Model, Name: g.Group}.Labels() }, "model", "group")
	table.Gauge("kvca_group_share_ratio", "Share of the model's conversations that this node gives the group; groups without --group-share show the rest, which they divide.",
		func(g GroupStatus) float64 { return g.SharePercent / 100 })
	table.Gauge("kvca_group_eligible_backends", "Backends of the group that can get requests.",
		func(g GroupStatus) float64 { return float64(g.Eligible) })
	return table
}

// GroupsOfModels names the groups of each base model, in order. The backends without one count as
// "".
func (s *Sources) GroupsOfModels() map[string][]string {
	groups := make(map[string][]string)
	if s.Pool.MayHaveGroups() {
		for _, model := range s.Pool.BaseModels() {
			members, _ := s.Pool.Model(model)
			groups[model] = groupNames(members)
		}
	}
	return groups
}

func groupNames(backends []*fleet.Backend) []string {
	names := make([]string, len(backends))
	for i, b := range backends {
		names[i] = b.Group()
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// trials lists the groups that are compared with another side.
func (s *Sources) trials() (list []finding.Trial) {
	groups := s.Groups(nil)
	for _, g := range groups {
		if g.Trial.Comparison != nil {
			outOfService := slices.ContainsFunc(groups, func(o GroupStatus) bool { return o.Model == g.Model && o.SharePercent > 0 && o.Eligible == 0 })
			list = append(list, finding.Trial{Model: g.Model, Group: g.Group, SharePercent: g.SharePercent, OutOfService: outOfService, Result: g.Trial})
		}
	}
	return list
}
