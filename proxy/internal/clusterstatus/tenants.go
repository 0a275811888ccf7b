package clusterstatus

import (
	"cmp"
	"math"

	"kvca/proxy/internal/accounting"
	"kvca/proxy/internal/finding"
)

// classOn returns a tenant's class. ok is false if it may not use the model, or is no longer in the keys file.
func (s *Sources) classOn(name, model string) (class int, ok bool) {
	t := s.Roster.Named(name)
	if t == nil {
		return s.DefaultClass, name == accounting.NoTenant
	}
	return t.Class, s.Allows(t, model)
}

// classRange has the classes of the highest and the lowest priority among some tenants.
type classRange struct{ first, last int }

func (s *Sources) classesOn(names []string, model string) classRange {
	r := classRange{first: math.MaxInt}
	for _, name := range names {
		if class, ok := s.classOn(name, model); ok {
			r = classRange{min(r.first, class), max(r.last, class)}
		}
	}
	return r
}

// paces adds the tenants' settings to their times per token.
func (s *Sources) paces(measured []accounting.Pace) []finding.Pace {
	paces, byModel := make([]finding.Pace, len(measured)), make(map[string]classRange)
	for i, p := range measured {
		paces[i].Pace = p
		t := s.Roster.Named(p.Tenant)
		if t == nil {
			continue
		}
		classes, known := byModel[p.Model]
		if !known {
			classes = s.classesOn(s.Roster.Names(), p.Model)
			byModel[p.Model] = classes
		}
		paces[i].Goal = t.TimePerToken
		paces[i].IsBatch = t.Class > classes.first && t.Class == classes.last
	}
	return paces
}

// markLowerPriorities sets BehindHigherPriority. Peers don't report which tenant uses which model, so permissions stand in.
func (s *Sources) markLowerPriorities(usage *accounting.Overview) {
	var active []string
	for _, row := range usage.Tenants {
		if row.MakesProgress() {
			active = append(active, row.Name)
		}
	}
	for _, model := range usage.Models {
		if model.Waiting == 0 {
			continue
		}
		first := s.classesOn(active, model.Name).first
		for i, row := range usage.Tenants {
			if class, ok := s.classOn(row.Name, model.Name); ok && row.Waiting > 0 && class > first {
				usage.Tenants[i].BehindHigherPriority = true
			}
		}
	}
}

// setShares sets RoomShare and DueShare. Both are parts of what all tenants have together, and not of the engines' size, since
// headroom and pacing keep a busy engine from being held in full. shares may be nil.
func setShares(tenants []accounting.Row, shares *[]SlotShare) {
	if shares == nil {
		return
	}
	type pool struct{ model, group string }
	type amount struct{ held, due float64 }
	plus := func(a, b amount) amount { return amount{a.held + b.held, a.due + b.due} }
	pools := make(map[pool]amount)
	for _, s := range *shares {
		key := pool{s.Model, s.Group}
		pools[key] = plus(pools[key], amount{float64(s.Held), s.Due})
	}
	own, all := make(map[string]amount), make(map[string]amount)
	for _, s := range *shares {
		if name := cmp.Or(s.Tenant, accounting.NoTenant); s.Held+s.Waiting > 0 {
			own[name] = plus(own[name], amount{float64(s.Held), s.Due})
			all[name] = plus(all[name], pools[pool{s.Model, s.Group}])
		}
	}
	for i, row := range tenants {
		if sum := all[row.Name]; sum.due > 0 {
			tenants[i].RoomShare = new(own[row.Name].held / max(sum.held, 1))
			tenants[i].DueShare = new(own[row.Name].due / sum.due)
		}
	}
}
