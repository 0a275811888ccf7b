package clusterstatus

import (
	"cmp"
	"math"

	"kvca/internal/waitlist"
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

// isBatch reports whether a class is the lowest of several.
func (r classRange) isBatch(class int) bool { return class > r.first && class == r.last }

func (s *Sources) classesOn(names []string, model string) classRange {
	r := classRange{first: math.MaxInt}
	for _, name := range names {
		if class, ok := s.classOn(name, model); ok {
			r = classRange{min(r.first, class), max(r.last, class)}
		}
	}
	return r
}

// paces adds the tenants' settings to their times per token. --time-per-token is no goal for a batch, which has no lower
// priority to be protected from.
func (s *Sources) paces(measured []accounting.Pace) []finding.Pace {
	paces, byModel := make([]finding.Pace, len(measured)), make(map[string]classRange)
	for i, p := range measured {
		classes, known := byModel[p.Model]
		if !known {
			classes = s.classesOn(s.Roster.Names(), p.Model)
			byModel[p.Model] = classes
		}
		t := s.Roster.Named(p.Tenant)
		paces[i] = finding.Pace{Pace: p, IsBatch: t != nil && classes.isBatch(t.Class)}
		switch {
		case t != nil && t.TimePerToken > 0:
			paces[i].Goal = t.TimePerToken
			paces[i].HasOwnGoal = true
		case !paces[i].IsBatch:
			paces[i].Goal = s.TimePerToken
		}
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
		first, all := s.classesOn(active, model.Name).first, s.classesOn(s.Roster.Names(), model.Name)
		for i, row := range usage.Tenants {
			if class, ok := s.classOn(row.Name, model.Name); ok && row.Waiting > 0 && (class > first || all.isBatch(class)) {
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
	rows := make(map[string]accounting.Row, len(tenants))
	for _, row := range tenants {
		rows[row.Name] = row
	}
	pools := make(map[[2]string][]SlotShare)
	for _, s := range *shares {
		if key := [2]string{s.Model, s.Group}; s.Held+s.Waiting > 0 {
			s.Tenant = cmp.Or(s.Tenant, accounting.NoTenant)
			pools[key] = append(pools[key], s)
		}
	}
	held, due, all := make(map[string]float64), make(map[string]float64), make(map[string]float64)
	for _, pool := range pools {
		inUse, dues := divideUse(pool, rows)
		for i, s := range pool {
			held[s.Tenant] += float64(s.Held)
			due[s.Tenant] += dues[i]
			all[s.Tenant] += float64(inUse)
		}
	}
	for i, row := range tenants {
		if sum := all[row.Name]; sum > 0 {
			tenants[i].RoomShare = new(held[row.Name] / sum)
			tenants[i].DueShare = new(min(due[row.Name]/sum, 1))
		}
	}
}

// divideUse returns the slots that a pool's tenants hold together, and how many of those each is due. A waiter counts as one of its
// tenant's running requests, or as wanting all if none runs. Flex requests and those that only pass through the queue claim nothing.
func divideUse(pool []SlotShare, rows map[string]accounting.Row) (inUse int, due []float64) {
	for _, s := range pool {
		inUse += s.Held
	}
	reserves := waitlist.Reserves{Slots: inUse, Percent: make(map[string]float64)}
	demands := make([]waitlist.Demand, len(pool))
	for i, s := range pool {
		row, wanted := rows[s.Tenant], s.Held
		switch waiting := min(s.Waiting, int(row.Waiting-row.Flex.Waiting)); {
		case waiting == 0:
		case s.Held == 0, row.Running == 0:
			wanted = inUse
		default:
			wanted += waiting * max(s.Held/int(row.Running), 1)
		}
		demands[i] = waitlist.Demand{Tenant: s.Tenant, Class: s.Class, Weight: s.Weight, Requests: wanted}
		if used := min(s.Reserved, wanted, inUse); used > 0 {
			reserves.Percent[s.Tenant] = 100 * float64(used) / float64(inUse)
		}
	}
	return inUse, waitlist.Due(reserves, demands)
}
