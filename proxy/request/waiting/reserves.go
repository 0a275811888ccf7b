package waiting

import (
	"slices"
	"sync/atomic"

	"kvca/proxy/backend"
	"kvca/proxy/tenant"
	"kvca/router/queue"
	"kvca/router/queue/waitlist"
	"kvca/state/ring"
)

// Reserves finds the tenants' reserves that apply to a pool.
type Reserves struct {
	service *Service
	table   atomic.Pointer[reserveTable] // see currentReserves
}

// reserveTable has the tenants' reserves in each set of backends that serves a model. A tenant has
// its reserve in the sets of the models that it may use. The table is immutable.
type reserveTable struct {
	roster  *tenant.Roster
	sharing *backend.SharingTable
	sets    map[string]*reserveSet // by SlotSharing.Pool
	// narrow has, by SlotSharing.Group, the sets whose field only is not nil.
	narrow map[string][]*reserveSet
}

// reserveSet has the reserves in the backends of one model, and of all models with the same
// backends.
//
// The SharingTable gives each model two names, which are both names of models. Pool represents all
// models with exactly the same backends. Group represents all models that are connected by common
// backends, and is the first of them. For example, a base model runs on four engines, and its
// adapter on two of them. The adapter's set is then within the base model's set. If a tenant with a
// reserve may use only the adapter, the adapter's set is also called narrow, and is nested in the
// base model's set.
type reserveSet struct {
	model    string
	backends map[string]bool // by ID
	keys     []uint64        // ring.Key of each ID, sorted
	all      *waitlist.ReserveTable
	// only has the reserves of the tenants that may not use the group's first model, such as the
	// tenants of one adapter. It is nil if there are none.
	only *waitlist.ReserveTable
	// within has the other sets that contain all of these backends, and nested has the sets that
	// contain only some of them. Both lists consider only the group's first set and the narrow
	// sets.
	within, nested []*reserveSet
	// apart has the sets of the group's other base models that neither contain this set nor are
	// contained in it.
	apart []*reserveSet
}

// currentReserves returns the table, or nil if no tenant has a reserve. The first call after a
// change of the tenants or the models builds it.
func (x *Reserves) currentReserves() *reserveTable {
	roster := x.service.cfg.Roster()
	if len(roster.Reserving()) == 0 {
		return nil
	}
	table, sharing := x.table.Load(), x.service.cfg.Fleet.SharingTable()
	if table == nil || table.roster != roster || table.sharing != sharing {
		table = x.buildReserveTable(roster, sharing)
		x.table.Store(table)
	}
	return table
}

func (x *Reserves) buildReserveTable(roster *tenant.Roster, sharing *backend.SharingTable) *reserveTable {
	table := &reserveTable{roster: roster, sharing: sharing, sets: make(map[string]*reserveSet), narrow: make(map[string][]*reserveSet)}
	models := make(map[string][]string) // by pool
	for model, shared := range *sharing {
		models[shared.Pool] = append(models[shared.Pool], model)
	}
	tables := make(reserveTables)
	bases := make(map[string][]*reserveSet) // the sets of base models, by group
	mayUse := func(t *tenant.Tenant, pool string) bool {
		return slices.ContainsFunc(models[pool], func(model string) bool { return x.service.cfg.Allows(t, model) })
	}
	for pool := range models {
		group := (*sharing)[pool].Group
		set := &reserveSet{model: pool, backends: make(map[string]bool)}
		members, _ := x.service.cfg.Fleet.Model(pool)
		for _, b := range members {
			set.backends[b.ID] = true
			set.keys = append(set.keys, ring.Key(b.ID))
		}
		slices.Sort(set.keys)
		set.all = tables.of(roster, func(t *tenant.Tenant) bool { return mayUse(t, pool) })
		set.only = tables.of(roster, func(t *tenant.Tenant) bool { return !mayUse(t, group) && mayUse(t, pool) })
		table.sets[pool] = set
		if x.service.cfg.Fleet.Adapter(pool) == "" {
			bases[group] = append(bases[group], set)
		}
		if set.only != nil {
			table.narrow[group] = append(table.narrow[group], set)
		}
	}
	for pool, set := range table.sets {
		group := (*sharing)[pool].Group
		set.relateTo(table.sets[group])
		for _, other := range table.narrow[group] {
			set.relateTo(other)
		}
		for _, other := range bases[group] {
			if x.service.cfg.Fleet.Adapter(pool) == "" && !set.isPartOf(other) && !other.isPartOf(set) {
				set.apart = append(set.apart, other)
			}
		}
	}
	return table
}

// reserveTables lets sets with the same tenants share a table. A key has one byte for each tenant
// with a reserve.
type reserveTables map[string]*waitlist.ReserveTable

// of returns the table of the tenants that have a reserve and for which test returns true, or nil
// if there are none.
func (known reserveTables) of(roster *tenant.Roster, test func(*tenant.Tenant) bool) *waitlist.ReserveTable {
	passed := make([]byte, len(roster.Reserving()))
	for i, t := range roster.Reserving() {
		if test(t) {
			passed[i] = 1
		}
	}
	if known[string(passed)] == nil && slices.Contains(passed, 1) {
		percent := make(map[string]float64)
		for i, t := range roster.Reserving() {
			if passed[i] == 1 {
				percent[t.Name] = t.ReservedPercent
			}
		}
		known[string(passed)] = waitlist.NewReserveTable(percent)
	}
	return known[string(passed)]
}

func (s *reserveSet) relateTo(other *reserveSet) {
	switch {
	case s == other:
	case s.isPartOf(other):
		s.within = append(s.within, other)
	case other.only != nil && other.isPartOf(s):
		s.nested = append(s.nested, other)
	}
}

func (s *reserveSet) isPartOf(other *reserveSet) bool {
	for id := range s.backends {
		if !other.backends[id] {
			return false
		}
	}
	return true
}

// reserveSetOf returns the reserves in a model's backends. It returns nil if no tenant has a
// reserve, no backend serves the model, or slots are not limited.
func (x *Reserves) reserveSetOf(model string) *reserveSet {
	table := x.currentReserves()
	if table == nil || x.service.settings.Load().MaxActive == 0 {
		return nil
	}
	return table.sets[(*table.sharing)[model].Pool]
}

// reservesIn applies a table to the backends of a pool, counting the slots that are available to
// one model. table may be nil.
func (x *Reserves) reservesIn(table *waitlist.ReserveTable, in Pool, model string) waitlist.Reserves {
	slots, free := x.service.slots(in, model)
	if table == nil {
		table = noReserves
	}
	return table.Reserves(slots, free)
}

var noReserves = waitlist.NewReserveTable(nil)

// ofPool implements queue.Fleet.Reserves. A request must leave the reserves of its own model free.
// It must also leave the reserves of any model that all its backends serve, as an adapter's
// backends serve its base model. The reserves of models on only some of its backends are Nested.
// Each side of a canary has its own reserves.
func (x *Reserves) ofPool(pool string) []waitlist.Reserves {
	parsed := ParsePool(pool)
	model, side, pin := parsed.Model, parsed.Side, parsed.Only
	set := x.reserveSetOf(model)
	if set == nil {
		return nil
	}
	all := []waitlist.Reserves{x.reservesIn(set.all, Pool{Model: model, Side: side}, model)}
	for _, other := range set.apart {
		all[0].Apart = append(all[0].Apart, x.partName(other.model, side))
	}
	for _, other := range set.within {
		all = append(all, x.reservesIn(other.all, Pool{Model: other.model, Side: side}, model))
	}
	for _, other := range set.nested {
		r := x.reservesIn(other.only, Pool{Model: other.model, Side: side}, model)
		r.Nested = true
		r.Engines = other.keys
		r.Pinned = other.backends[pin]
		all = append(all, r)
	}
	all = slices.DeleteFunc(all, func(r waitlist.Reserves) bool { return r.Slots == 0 })
	if !slices.ContainsFunc(all, func(r waitlist.Reserves) bool { return len(r.Percent) > 0 }) {
		return nil
	}
	return all
}

// partName names the leases of one model within its group.
func (x *Reserves) partName(model, side string) string {
	return x.service.leasesName(model, side) + idSeparator + "model"
}

// countForModel keeps a lease from using up its tenant's reserves in the other models of the pool's
// group.
func (x *Reserves) countForModel(lease *queue.Lease, name string, pool Pool) {
	if set := x.reserveSetOf(pool.Model); set != nil && len(set.apart) > 0 {
		if t := x.service.cfg.Roster().Named(name); t != nil && t.ReservedPercent > 0 {
			lease.CountIn(x.partName(set.model, pool.Side))
		}
	}
}

// scopeOf returns the same name for all pools for which ofPool returns the same reserves.
func (x *Reserves) scopeOf(pool string) string {
	parsed := ParsePool(pool)
	model, side, pin := parsed.Model, parsed.Side, parsed.Only
	if set := x.reserveSetOf(model); set != nil && slices.ContainsFunc(set.nested, func(other *reserveSet) bool { return other.backends[pin] }) {
		return pool
	}
	return Pool{Model: model, Side: side}.Name()
}

// OfGroup returns the reserves of a group of models, as percentages of all the group's slots on one
// side. A tenant with reserves in several sets of the group gets the largest.
func (x *Reserves) OfGroup(group, side string, slots int) waitlist.Reserves {
	whole := waitlist.Reserves{Slots: slots, Percent: make(map[string]float64)}
	table := x.currentReserves()
	if table == nil || table.sets[group] == nil || slots == 0 {
		return whole
	}
	add := func(r waitlist.Reserves) {
		for name, percent := range r.Percent {
			whole.Percent[name] = max(whole.Percent[name], percent*float64(r.Slots)/float64(slots))
		}
	}
	add(x.reservesIn(table.sets[group].all, Pool{Model: group, Side: side}, group))
	for _, set := range table.narrow[group] {
		add(x.reservesIn(set.only, Pool{Model: set.model, Side: side}, set.model))
	}
	return whole
}
