package proxy

import (
	"slices"
	"time"

	"kvca/proxy/tenant"
	"kvca/router"
)

// reserveTableTTL is how long a change of the fleet's models may take to reach the reserves.
const reserveTableTTL = time.Second

// roster returns the tenants, or nil if Services.Tenants does not list them.
func (p *Proxy) roster() *tenant.Roster {
	if all, ok := p.services.Tenants.(interface{ Roster() *tenant.Roster }); ok {
		return all.Roster()
	}
	return nil
}

// headroom is the part of the node's shared limits that the request must leave to more important tenants.
func (x *admission) headroom() float64 { return x.p.roster().Headroom(x.caller.tenant) }

// reserveTable has the tenants' reserved percent for each group of models that share backends. A tenant has
// its reserve in the groups of the models that it may use. The table is immutable.
type reserveTable struct {
	roster  *tenant.Roster
	expires time.Time
	percent map[string]map[string]float64 // by group and tenant
}

// reservedPercent returns the table's percent, or nil if no tenant has a reserve.
func (p *Proxy) reservedPercent() map[string]map[string]float64 {
	roster := p.roster()
	if len(roster.Reserving()) == 0 {
		return nil
	}
	table := p.reserves.Load()
	if table == nil || table.roster != roster || !time.Now().Before(table.expires) {
		table = p.buildReserveTable(roster)
		p.reserves.Store(table)
	}
	return table.percent
}

func (p *Proxy) buildReserveTable(roster *tenant.Roster) *reserveTable {
	table := &reserveTable{roster: roster, expires: time.Now().Add(reserveTableTTL), percent: make(map[string]map[string]float64)}
	resolver := modelResolver{pool: p.pool}
	for _, model := range p.pool.Models() {
		group := p.groupOf(model)
		if table.percent[group] == nil {
			table.percent[group] = make(map[string]float64)
		}
		for _, t := range roster.Reserving() {
			if resolver.allows(t, model) {
				table.percent[group][t.Name] = t.ReservedPercent
			}
		}
	}
	return table
}

// reservesOf is the function of tenant.Queue.SetReserves. A request must leave free the reserves of its model,
// and those of the group's first model if all its backends serve that too, as an adapter's do. Each side of a
// trial has its own.
func (p *Proxy) reservesOf(pool string) (all []tenant.Reserves) {
	byGroup, most := p.reservedPercent(), p.config().MaxActive
	if byGroup == nil || most == 0 {
		return nil
	}
	model, side, _ := parsePool(pool)
	sharing := p.pool.SlotSharing(model)
	add := func(members []*router.Backend) {
		if slots, free := p.router.Slots(members, most); slots > 0 && len(byGroup[sharing.Group]) > 0 {
			all = append(all, tenant.Reserves{Slots: slots, Free: free, Percent: byGroup[sharing.Group]})
		}
	}
	own := p.backendsOnSide(model, side)
	add(own)
	if sharing.Pool == sharing.Group {
		return all
	}
	first := p.backendsOnSide(sharing.Group, side)
	if !slices.ContainsFunc(own, func(b *router.Backend) bool { return !slices.Contains(first, b) }) {
		add(first)
	}
	return all
}
