package waitlist

import (
	"math"
	"slices"
)

// maxReserveUses bounds the sums that a group keeps up to date, one for each ReserveTable and number of slots.
const maxReserveUses = 64

// Reserves are the parts of one model's slots that are kept for tenants. In the list of those that bind a pool, the first
// are of the pool's own model.
type Reserves struct {
	// Slots is how many the model has, and Free how many of them no request holds.
	Slots, Free int
	// Unbooked is how many requests are about to take some of Free. Each counts as the next waiter does.
	Unbooked int
	// Percent is each tenant's part.
	Percent map[string]float64
	// Nested says that these slots are only some of those that the pool can take, such as an adapter's. They stop no
	// request by themselves. What they keep free comes on top of the pool's other Reserves.
	Nested bool
	// Engines has the sorted keys of the engines with these Nested slots, for the scheduler.
	Engines []uint64
	// Pinned says that the pool has only slots of these Nested ones, so they do stop its requests.
	Pinned bool
	// Apart names groups that count those of the tenants' slots again which belong to other models, and so use none of these
	// reserves. It has an effect only through List.SetApart.
	Apart []string

	apart map[string]int // the slots in those groups, by tenant
	table *ReserveTable  // nil unless they are from one
}

// ReserveTable is each tenant's reserved percent. It is immutable, so a List can keep sums for it. Reserves that are
// not from a table are summed up anew at each step.
type ReserveTable struct {
	percent map[string]float64
	sum     float64
}

// NewReserveTable returns a table that owns percent.
func NewReserveTable(percent map[string]float64) *ReserveTable {
	t := &ReserveTable{percent: percent}
	for _, p := range percent {
		t.sum += p
	}
	return t
}

// Reserves returns the table's reserves of so many slots.
func (t *ReserveTable) Reserves(slots, free int) Reserves {
	return Reserves{Slots: slots, Free: free, Percent: t.percent, table: t}
}

// Of returns the number of slots that are kept for a tenant, rounded up.
func (r Reserves) Of(tenant string) int { return roundUp(r.slotsOf(r.Percent[tenant])) }

// Exceeds reports whether a tenant's reserve is more than it uses with so many of the group's slots.
func (r Reserves) Exceeds(tenant string, slots int) bool { return r.used(tenant, slots) < r.Of(tenant) }

func (r Reserves) used(tenant string, slots int) int { return max(slots-r.apart[tenant], 0) }

// SetApart returns r with the slots that are held in r.Apart at this moment.
func (l *List) SetApart(r Reserves) Reserves {
	for _, name := range r.Apart {
		g := l.groups[name]
		if g == nil {
			continue
		}
		if r.apart == nil {
			r.apart = make(map[string]int)
			r.table = nil // its sums lack them
		}
		for tenant, h := range g.holdings {
			r.apart[tenant] += h.slots
		}
	}
	return r
}

func (r Reserves) slotsOf(percent float64) float64 { return percent * float64(r.Slots) / 100 }

func roundUp(slots float64) int {
	const rounding = 1e-9 // 8.8 % of 375 is 33, and a little more in floating point
	return int(math.Ceil(slots - rounding))
}

// reserveKey stands for Reserves apart from their free slots.
type reserveKey struct {
	table *ReserveTable
	slots int
}

func (r Reserves) key() reserveKey { return reserveKey{r.table, r.Slots} }

// reserveUse sums up what the tenants hold of some Reserves.
type reserveUse struct {
	reserves Reserves
	unused   float64 // slots, not rounded
	held     int     // whole slots
}

func newReserveUse(r Reserves) *reserveUse {
	table := r.table
	if table == nil {
		table = NewReserveTable(r.Percent)
	}
	return &reserveUse{reserves: r, unused: r.slotsOf(table.sum)}
}

// change records that a tenant holds another number of slots.
func (u *reserveUse) change(tenant string, from, to int) {
	exact := u.reserves.slotsOf(u.reserves.Percent[tenant])
	u.unused -= min(float64(to), exact) - min(float64(from), exact)
	u.held += min(to, roundUp(exact)) - min(from, roundUp(exact))
}

// kept returns how many slots must stay free for these reserves and for so many nested ones. Only the sum is rounded.
// One slot is never reserved, or rounding would lock all other tenants out of a small fleet.
func (u *reserveUse) kept(nested float64) int {
	const drift = 1e-6 // of a sum that has been changed billions of times
	return max(min(roundUp(u.unused+nested-drift), u.reserves.Slots-1-u.held), 0)
}

func (g *group) useOf(r Reserves) *reserveUse {
	if use := g.inUse[r.key()]; use != nil {
		return use
	}
	use := newReserveUse(r)
	for tenant, h := range g.holdings {
		use.change(tenant, 0, r.used(tenant, h.slots))
	}
	if r.table != nil {
		if g.inUse == nil || len(g.inUse) == maxReserveUses {
			g.inUse = make(map[reserveKey]*reserveUse)
		}
		g.inUse[r.key()] = use
	}
	return use
}

// Kept returns how many of r's slots must stay free, for the tenants that do not use their reserves in a group.
func (l *List) Kept(group string, r Reserves) int {
	if g := l.groups[group]; g != nil {
		return g.useOf(r).kept(0)
	}
	return newReserveUse(r).kept(0)
}

// reserveBar stops the tenants that may not take a free slot of a pool. The zero value stops none.
type reserveBar struct {
	own   Reserves   // of the pool's own model
	tight []Reserves // those that leave no free slot to other tenants
}

// barOf returns the bar for a pool whose next waiter would take so many slots.
func (g *group) barOf(all []Reserves, slots int) (bar reserveBar) {
	nested := 0.0
	for _, r := range all {
		if r.Nested {
			nested += min(g.useOf(r).unused, float64(max(r.Free-r.Unbooked*slots, 0)))
		}
	}
	for _, r := range all {
		if !r.Nested && !r.leaves(g.useOf(r).kept(nested), slots) || r.Pinned && !r.leaves(g.useOf(r).kept(0), slots) {
			bar.own = all[0]
			bar.tight = append(bar.tight, r)
		}
	}
	return bar
}

// leaves reports whether a request of so many slots leaves those free that are kept. It counts as half of all other slots at
// most, or it might never go.
func (r Reserves) leaves(kept, slots int) bool {
	return r.Free-r.Unbooked*slots-min(slots, max((r.Slots-kept)/2, 1)) >= kept
}

func (b reserveBar) allows(a *account) bool {
	for _, r := range b.tight {
		if !a.isBelow(r) {
			return a.isBelow(b.own)
		}
	}
	return true
}

func (a *account) isBelow(r Reserves) bool { return r.Exceeds(a.tenant, a.holding.slots) }

// setReserves files the pool's flows anew, unless the tenants' reserves are known to be the same as before.
func (p *pool) setReserves(all []Reserves) {
	same := slices.EqualFunc(p.reserves, all, func(a, b Reserves) bool { return a.table != nil && a.key() == b.key() })
	p.reserves = all
	if same {
		return
	}
	for _, f := range slices.Collect(p.flows) {
		f.refile()
	}
}
